//! The preview, the dry run, the problems and the metrics show what the retention passes do.

use crate::common::until;
use crate::host::{ALL, Host, has_problem};
use crate::queues::{fill, queue};
use std::time::Duration;
use strandline::policy::RetentionRules;
use strandline::{Offset, PolicyName, Store, Topic};
use strandline_embed::{Log, Policy, Strandline};
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::decide::Caps;
use strandline_sweeper::pass::{Limits, Sweep};
use strandline_sweeper::preview::Preview;
use strandline_testkit::{Random, seeds};

fn random_policy(random: &mut Random) -> Policy {
    let mut policy = Policy::default().with_expires_consumed(random.one_in(2));
    if random.chance(2, 3) {
        policy = policy.with_max_bytes(random.pick(&[0, 30_000, 150_000, 400_000]));
    }
    if random.one_in(4) {
        policy = policy.with_rules(RetentionRules::Kafka).with_max_age(Duration::from_secs(3_600));
    }
    policy
}

fn random_history(random: &mut Random, node: &Strandline, log: &Log) -> Option<strandline::Pin> {
    let old = random.below(40);
    for number in 0..random.below(40) {
        let value = vec![7; random.pick(&[10, 20_000, 40_000])];
        let timestamp_ms = (number < old).then_some(1);
        let record = strandline_embed::Record { value: Some(&value), timestamp_ms, ..Default::default() };
        log.submit(&record).expect("queued").wait().expect("stored");
        if random.one_in(12) {
            log.engine().seal().wait().expect("sealed");
        }
    }
    let end = log.offsets().end;
    let start = if random.one_in(4) { random.below_u64(end / 2 + 1) } else { 0 };
    log.trim(start).expect("trimmed");
    for group in ["one", "other"] {
        node.commit(group, log, end.min(random.below_u64(2 * end + 1))).expect("committed");
    }
    let pinned = Offset(start + random.below_u64(end - start + 1));
    random.one_in(4).then(|| log.engine().pin(pinned).expect("pinned"))
}

#[test]
fn the_preview_equals_what_the_passes_then_delete() {
    for drives in [&ALL[..1], ALL] {
        let host = Host::new();
        let node = host.open(drives);
        for seed in seeds(25) {
            let random = &mut Random::salted(seed, drives.len() as u64);
            let policy = random_policy(random);
            node.create_topic("model", 1, &policy).expect("created");
            let logs = node.create_topic("t", 3, &Policy::default()).expect("created");
            let _pins = Vec::from_iter(logs.iter().map(|log| random_history(random, &node, log)));
            let starts = || Vec::from_iter(logs.iter().map(|log| log.offsets().start));
            let mut announced = starts();
            for (log, start) in logs.iter().zip(&mut announced) {
                let preview = |store: &Store, _: &_| {
                    let binding = (&Topic::new("t").expect("a name"), &PolicyName::new("topic:model").expect("a name"));
                    Preview::in_detail(
                        (store, &SharedClock::of(store), &Default::default()),
                        binding,
                        &Default::default(),
                    )
                };
                let preview = node.with_drive_of("t", log.partition(), preview).expect("online").expect("previewed");
                let last = preview.deletions.iter().rfind(|planned| planned.segment.log == *log.engine().id());
                *start = last.map_or(*start, |planned| planned.offsets.end.0);
            }
            node.set_policy("t", &policy).expect("set");
            let caps = Caps { segments_per_pass: 1 + random.below(4), segments_per_log: 1 + random.below(2) };
            let pass = move |store: &Store, _: &_| {
                let mut sweep = Sweep::new(SharedClock::of(store));
                for _ in 0..30 {
                    sweep.pass_in_detail(store, read_of(store), &Limits { caps, ..Limits::default() }).expect("a pass");
                }
            };
            node.with_each_drive(pass).expect("open");
            assert_eq!(starts(), announced, "seed {seed}: {policy:?}");
            for topic in ["t", "model"] {
                node.delete_topic(topic).expect("deleted");
            }
        }
    }
}

#[test]
fn the_commands_announce_a_trim_whether_the_node_runs_or_not() {
    for drives in [&ALL[..1], ALL] {
        let host = Host::new();
        let node = host.open(drives);
        let log = node.log("t", 0).expect("created");
        fill(&log);
        node.commit("group", &log, 5).expect("committed");
        host.succeed("a", &["policy", "define", "queue", "--set", "retention.consumed=true"]);
        let preview = host.succeed("a", &["policy", "preview", "t", "queue"]);
        assert!(preview.contains("5 records") && preview.contains("below offset 5"), "{preview}");
        node.close().expect("closed");
        // Closing adds a marker to the segment, and so changes the bytes in the first line.
        assert!(host.succeed("a", &["policy", "preview", "t", "queue"]).lines().skip(1).eq(preview.lines().skip(1)));
        host.succeed("a", &["policy", "bind", "t", "queue"]);
        let dry_run = ["sweep", "--dry-run", "--all-drives"];
        for command in [&["explain", "t"][..], &dry_run, &["sweep", "--once", "--all-drives"]] {
            let text = host.succeed("a", command);
            assert!(text.contains("below offset 5"), "{command:?}: {text}");
        }
        assert!(!host.succeed("a", &dry_run).contains("below offset"));
    }
}

#[test]
fn an_offline_pass_leaves_the_queues_of_a_kafka_broker_alone() {
    for drives in [&ALL[..1], ALL] {
        let host = Host::new();
        let node = host.open(drives);
        let log = node.log("t", 0).expect("created");
        fill(&log);
        node.commit("fast", &log, 6).expect("committed");
        let state = strandline::Topic::new(strandline_sweeper::node::STATE_TOPIC).expect("a name");
        node.with(|store, _| store.log(&state, Default::default())).expect("open").expect("created");
        node.close().expect("closed");
        host.succeed("a", &["policy", "define", "queue", "--set", "retention.consumed=true"]);
        host.succeed("a", &["policy", "bind", "t", "queue"]);
        let text = host.succeed("a", &["sweep", "--once", "--all-drives"]);
        assert!(text.contains("the stopped Kafka broker"), "{text}");
        host.succeed("a", &["policy", "unbind", "t", "--force"]);
        assert_eq!(host.open(drives).log("t", 0).expect("opened").offsets(), 0..6);
    }
}

fn metric(node: &Strandline, name: &str, label: &str) -> u64 {
    let text = node.metrics().expect("open");
    let lines = text.lines().filter(|line| line.starts_with(name) && line.contains(label));
    lines.map(|line| line.rsplit(' ').next().and_then(|value| value.parse::<u64>().ok()).expect("a number")).sum()
}

#[test]
fn a_forgotten_group_is_named_and_what_it_releases_is_counted() {
    for drives in [&ALL[..1], ALL] {
        let host = Host::new();
        let node = host.open(drives);
        let log = node.create_topic("t", 1, &queue().with_backlog_max_bytes(100_000)).expect("created").remove(0);
        node.register_consumer_group("forgotten", "t").expect("registered");
        log.append(vec![7; 10_000]).expect("stored");
        assert!(!has_problem(&node, "queue_held"));
        while log.append(vec![7; 10_000]).is_ok() {}
        node.commit("workers", &log, 9).expect("committed");
        let problems = node.problems().expect("open");
        assert!(problems.iter().any(|own| own.code == "queue_held" && own.message.contains("\"forgotten\"")));
        assert_eq!(metric(&node, "strandline_consumer_lag", "group=\"forgotten\""), log.offsets().end);
        assert!(metric(&node, "strandline_queue_held_bytes", "group=\"forgotten\"") >= 100_000);
        assert!(host.succeed("a", &["group", "list"]).contains("forgotten"));

        node.delete_consumer_group("forgotten").expect("deleted");
        until(|| metric(&node, "strandline_retention_deleted_offsets_total", "reason=\"consumed\"") == 9);
        // The markers that pauses between the appends leave count too.
        until(|| (90_000..130_000).contains(&metric(&node, "strandline_expired_bytes_total", "topic=\"t\"")));
        assert!(!has_problem(&node, "queue_held"));
    }
}
