//! Stores with many small partitions or groups.

use crate::host::{Host, values};
use std::os::unix::fs::MetadataExt;
use strandline_embed::{Policy, Strandline};

#[test]
fn a_small_partition_among_many_takes_little_space_and_grows_for_any_record() {
    let host = Host::new();
    let open = || Strandline::builder(host.path("a")).configure(|config| config.shards = 1).open().expect("opened");
    let node = open();
    node.create_topic("idle", 300, &Policy::default()).expect("created");
    let mut expected = Vec::new();
    for bytes in [1, 3_900, 4_096, 8_000, 9_000, 200_000] {
        let log = node.log(&format!("t{bytes}"), 0).expect("created");
        let records = vec!["x".repeat(bytes); 3];
        for record in &records {
            log.append(record).expect("stored");
        }
        expected.push((bytes, records));
    }
    node.close().expect("closed");
    let files = std::fs::read_dir(host.path("a").join("t1-r0-s0")).expect("a segment");
    let blocks: u64 = files.map(|file| file.and_then(|file| file.metadata()).expect("a file").blocks()).sum();
    // Ext4 without a journal needs twice the 20 KiB.
    assert!((1..=40 << 10).contains(&(blocks * 512)), "{blocks} blocks");
    let node = open();
    for (bytes, records) in expected {
        assert_eq!(values(&node.log(&format!("t{bytes}"), 0).expect("opened")), records);
    }
}

#[test]
fn removing_small_partitions_counts_their_blocks_and_not_their_length() {
    const PARTITIONS: u32 = 300;
    // Twice what a segment preallocates at first. Its length is 64 MiB until it is shrunk, which happens one at a time.
    const BYTES_MAX: u64 = PARTITIONS as u64 * (256 << 10);
    let host = Host::new();
    let node = Strandline::builder(host.path("a")).configure(|config| config.shards = 1).open().expect("opened");
    let logs = node.create_topic("t", PARTITIONS, &Policy::default()).expect("created");
    for log in &logs {
        log.append("x").expect("stored");
    }
    for sealed in Vec::from_iter(logs.iter().map(|log| log.engine().seal())) {
        sealed.wait().expect("sealed");
    }
    let store = node.node().expect("open").store().clone();
    for log in &logs {
        log.trim(1).expect("trimmed");
    }
    crate::common::until(|| {
        let pending = store.reclaim_status().pending_bytes;
        assert!(pending <= BYTES_MAX, "{pending} bytes are pending");
        store.counters().removal.files >= u64::from(PARTITIONS)
    });
    let removed = store.counters().removal;
    assert!((1..=BYTES_MAX).contains(&removed.bytes), "{removed}");
}

#[test]
fn the_builder_sets_the_limit_on_groups() {
    let host = Host::new();
    for limit in [2, 3] {
        let node = Strandline::builder(host.path("a")).groups_max(limit).open().expect("opened");
        let log = node.log("t", 0).expect("created");
        for group in 0..limit {
            node.commit(&group.to_string(), &log, 0).expect("committed");
        }
        let error = node.commit("extra", &log, 0).expect_err("refused").to_string();
        assert!(error.contains(&format!("limit of {limit} consumer groups")), "{error}");
        node.close().expect("closed");
    }
}

/// All requests are queued before the first is served, so the groups do not depend on the machine's speed.
#[test]
fn concurrent_topic_changes_share_commits_and_keep_their_own_outcomes() {
    use strandline_sweeper::node::{NewPolicy, Node};
    for drives in [1, 3] {
        let host = Host::new();
        let config = strandline::Config { logs_max: 400, ..strandline::Config::new(host.path("a")) };
        let node = Node::open_drives(config, &[host.path("b"), host.path("c")][..drives - 1]).expect("opened");
        let topics =
            Vec::from_iter((0..205).map(|number| strandline::Topic::new(format!("t{number}")).expect("a name")));
        let policy = NewPolicy::Own(Policy::default().with_max_bytes(1 << 30).into());
        let invalid = node.queue_creation(&topics[0], 1, &NewPolicy::Named("undefined".to_owned()), &[], "test");
        let queued = Vec::from_iter(
            [&topics[0]].into_iter().chain(&topics).map(|topic| node.queue_creation(topic, 2, &policy, &[], "test")),
        );
        let created = Vec::from_iter(queued.iter().map(|queued| node.ensure_queued(queued).is_ok()));
        assert_eq!(created, Vec::from_iter((0..206).map(|index| index <= 200)), "the limit holds");
        drop(invalid);
        assert_eq!(node.stored_policies().bindings.len(), 200);
        assert_eq!(node.stored_policies().definitions.len(), 400, "each has its policy and its declaration");

        let queued = Vec::from_iter(topics.iter().map(|topic| node.queue_deletion(topic, "test")));
        assert_eq!(node.delete_queued(&queued[0]).expect("deleted").done.partitions, 2);
        assert!(node.topic(&topics[100]).expect("listed").is_none(), "the first caller deletes for the others");
        assert_eq!(queued.iter().filter(|queued| node.delete_queued(queued).is_ok()).count(), 200);
        assert!(
            node.catalog().expect("listed").topics().next().is_none() && node.stored_policies().definitions.is_empty()
        );
        let files =
            (0..4).map(|file| std::fs::read_to_string(host.path(&format!("a/audit/{file}.jsonl"))).expect("read"));
        let audit = String::from_iter(files);
        for event in ["topic_created", "topic_deleted"] {
            assert_eq!(
                audit.lines().filter(|line| line.contains(event) && line.contains("\"done\"")).count(),
                200,
                "{event}"
            );
        }
    }
}

#[test]
fn a_cancelled_change_is_not_overtaken_by_a_later_call_on_its_name() {
    use futures_util::FutureExt;
    let host = crate::host::Host::new();
    let node = host.open(&["a"]);
    let policy = strandline_embed::Policy::default();
    for _ in 0..5 {
        node.log("t", 0).expect("created").append("old").expect("stored");
        node.delete_topic_async("t").now_or_never();
        assert_eq!(node.create_topic("t", 1, &policy).expect("created")[0].append("new").expect("stored"), 0);
        node.create_topic_async("u", 1, &policy).now_or_never();
        node.delete_topic("u").expect("deleted");
        assert!(node.existing_log("u", 0).is_err());
    }
}
