//! Consumer offsets, tables, Kafka's retention rules and the list of problems, through the facade and the CLI.

use crate::common::{StoreDir, assert_output, cli, run, until};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;
use strandline_embed::{Cleanup, Log, Policy, Record, RetentionRules, Strandline};
use strandline_testkit::mounted::Mounted;

fn open(root: &Path) -> Strandline {
    Strandline::builder(root).admin_socket().open().expect("a store")
}

fn log(store: &Strandline) -> Log {
    store.log("t", 0).expect("a log")
}

fn append(store: &Strandline, records: usize) {
    (0..records).for_each(|_| _ = log(store).append("payload").expect("stored"));
}

fn committed(store: &Strandline, group: &str) -> Option<u64> {
    store.committed(group, &log(store)).expect("offsets")
}

#[test]
fn offsets_are_durable_can_be_reset_and_never_outrun_a_shortened_log() {
    let dir = StoreDir::new();
    let store = open(&dir.root());
    append(&store, 5);
    store.commit("g", &log(&store), 4).expect("committed");
    dir.json(&["group", "reset", "new", "--topic", "t", "--to", "2", "--yes"]);
    assert_eq!(Vec::from_iter(store.consumer_lag().expect("lag").iter().map(|lag| lag.lag)), [1, 3]);
    // Imitates a snapshot taken under load, whose committed offsets can be past the end of their log.
    log(&store).engine().truncate_to(strandline::Offset(3)).wait().expect("truncated");
    drop(store);
    for _ in 0..2 {
        let store = open(&dir.root());
        append(&store, 5);
        assert_eq!(["g", "new"].map(|group| committed(&store, group)), [Some(3), Some(2)]);
    }
    open(&dir.root()).delete_consumer_group("g").expect("deleted");
    assert_eq!(committed(&open(&dir.root()), "g"), None);
}

#[test]
fn a_topic_that_was_deleted_on_a_full_disk_leaves_its_successor_no_offsets() {
    let Some(disk) = Mounted::new(512, &["mkfs.ext4", "-q", "-m0"], &[], "rw") else { return };
    let store = open(&disk.root());
    append(&store, 3);
    store.commit("g", &log(&store), 2).expect("committed");
    let filler = std::fs::File::create(disk.at("filler")).expect("a file");
    let fill = || {
        while rustix::fs::fallocate(
            &filler,
            rustix::fs::FallocateFlags::empty(),
            filler.metadata().expect("a size").len(),
            1 << 20,
        )
        .is_ok()
        {}
    };
    until(|| {
        fill();
        store.problems().expect("problems").iter().any(|problem| problem.code == "disk_full")
    });
    store.delete_topic("t").expect("deleted");
    store.create_topic("t", 1, &Policy::default()).expect("created");
    assert_eq!(committed(&store, "g"), None);
    store.commit("other", &log(&store), 0).expect("commits have the reserve");
    assert_eq!(committed(&store, "g"), None);
    drop(store);
    filler.set_len(0).expect("freed");
    let store = open(&disk.root());
    until(|| log(&store).append("v").is_ok());
    store.commit("other", &log(&store), 1).expect("committed");
    drop(store);
    assert_eq!(["g", "other"].map(|group| committed(&open(&disk.root()), group)), [None, Some(1)]);
}

#[test]
fn offsets_come_back_from_the_bucket_but_not_ahead_of_the_data() {
    let [lost, restored] = [StoreDir::new(), StoreDir::new()];
    let objects = tempfile::tempdir().expect("a directory");
    let url = format!("file://{}", objects.path().display());
    let open = |root: &Path| {
        let bucket = strandline_remote::Remote::new(&url).connect().expect("a bucket");
        Strandline::builder(root).options(|options| options.remote(bucket)).open().expect("a store")
    };
    let store = open(&lost.root());
    append(&store, 3);
    log(&store).engine().seal().wait().expect("sealed");
    append(&store, 3);
    for (group, offset) in [("ahead", 5), ("behind", 2)] {
        store.commit(group, &log(&store), offset).expect("committed");
    }
    store.close().expect("closed");
    let output = run(&["restore", &url, "--take-over", "--to", restored.root().to_str().expect("text")], &[]);
    assert!(output.code == 0 && !output.out.contains("not restored"), "{}{}", output.out, output.err);
    assert_eq!(["ahead", "behind"].map(|group| committed(&open(&restored.root()), group)), [Some(3), Some(2)]);
}

#[test]
fn concurrent_compare_and_sets_lose_no_update() {
    let dir = StoreDir::new();
    let store = open(&dir.root());
    let count = || {
        let table = store.table("counters").expect("a table");
        let increment = || {
            let old = table.get("n").expect("a read");
            table
                .compare_and_set("n", old.as_deref(), Some(&[old.as_ref().map_or(1, |old| old[0] + 1)]))
                .expect("a write")
        };
        (0..25).for_each(|_| while !increment() {});
    };
    std::thread::scope(|scope| (0..4).for_each(|_| _ = scope.spawn(count)));
    drop(store);
    let store = open(&dir.root());
    let table = store.table("counters").expect("a table");
    table.put("gone", "v").and_then(|()| table.delete("gone")).expect("written");
    assert_eq!(Vec::from_iter(table.rows().expect("rows")), [(b"n".to_vec(), vec![100])]);

    let mut batch = log(&store).batch();
    batch.push(&Record { value: Some(b"v"), ..Record::default() }).expect("pushed");
    assert_eq!(log(&store).append_at(0, batch.clone()).expect("stored"), 0..1);
    assert!(log(&store).append_at(0, batch).expect_err("taken").is_conflict());
    assert!(store.table("t").is_err(), "its rows could expire");
}

#[test]
fn a_creation_that_fails_halfway_leaves_nothing() {
    let dir = StoreDir::new();
    let store = Strandline::builder(dir.root()).configure(|config| config.logs_max = 4).open().expect("a store");
    append(&store, 1);
    assert!(store.create_topic("other", 4, &Policy::default().with_max_bytes(1 << 20)).is_err());
    assert_eq!(store.topics().expect("topics").len(), 1);
    assert_eq!(store.with(|store, _| store.policies().stored().definitions.len()).expect("policies"), 0);
}

#[test]
fn one_partition_without_settings_is_created_without_an_intent() {
    let dir = StoreDir::new();
    let store = open(&dir.root());
    let commits = || store.with(|store, _| store.tiers().changes()).expect("it is open");
    // Background work can only add commits.
    let fewest = |partitions: u32| {
        let counts = (0..10).map(|number| {
            let before = commits();
            store.create_topic(&format!("t{partitions}.{number}"), partitions, &Policy::default()).expect("created");
            commits() - before
        });
        counts.min().expect("there are ten")
    };
    let [one, two] = [1, 2].map(fewest);
    assert!(one + 2 <= two, "{one} commits for one partition, and {two} for two");
    drop(store);
    assert_eq!(open(&dir.root()).topics().expect("topics").len(), 20);
}

#[test]
fn a_stuck_consumer_is_a_problem_until_the_repair() {
    let dir = StoreDir::new();
    let store = open(&dir.root());
    append(&store, 3);
    let segment = log(&store).engine().seal().wait().expect("sealed").segment.expect("a segment");
    drop(store);
    let directory = dir.root().join(strandline::layout::directory_name(&segment).as_str());
    let path = directory.read_dir().expect("files").next().expect("a file").expect("a file").path();
    let position =
        std::fs::read(&path).expect("read").windows(7).position(|bytes| bytes == b"payload").expect("a record");
    std::fs::File::options()
        .write(true)
        .open(path)
        .expect("opened")
        .write_all_at(b"X", position as u64)
        .expect("written");
    let store = open(&dir.root());
    let stuck = || store.problems().expect("problems").into_iter().find(|problem| problem.code == "read_failed");
    assert!(stuck().is_none() && log(&store).records(0).any(|record| record.is_err()));
    assert!(stuck().expect("listed").message.contains("strandline repair"));
    assert!(dir.run(&["doctor"]).out.contains("Consumers of t-r0 are stuck at offset 0"));
    store.with(|store, _| store.repair_segment(&segment, None, "test").map(drop)).expect("open").expect("repaired");
    until(|| stuck().is_none());
}

#[test]
fn kafka_rules_keep_the_size_limit_and_count_from_record_timestamps() {
    let dir = StoreDir::new();
    let store = open(&dir.root());
    for topic in ["size", "age", "lag"] {
        let log = store.log(topic, 0).expect("a log");
        // The last segment has no timestamps, so it ages from its seal time.
        for timestamp_ms in [Some(1_000), Some(2_000), Some(3_000), None] {
            log.append_record(&Record {
                key: Some(b"k"),
                value: Some(&[7; 10_000]),
                timestamp_ms,
                ..Record::default()
            })
            .expect("stored");
            log.engine().seal().wait().expect("sealed");
        }
    }
    drop(store);
    let store = open(&dir.root());
    let hour = Duration::from_secs(3_600);
    let cases = [
        ("size", Policy::default().with_max_bytes(25_000), [2, 1], 1),
        ("age", Policy::default().with_max_age(hour), [0, 3], 3),
        ("lag", Policy::default().with_cleanup(Cleanup::Compact).with_min_compaction_lag(hour), [0, 0], 2),
    ];
    for (topic, policy, previewed, first) in cases {
        let expiring = [RetentionRules::Strandline, RetentionRules::Kafka].map(|rules| {
            store
                .with(|store, _| store.policies().define(topic, policy.clone().with_rules(rules), "test"))
                .expect("open")
                .expect("defined");
            dir.json(&["policy", "preview", topic, topic])["expires"].as_array().expect("a list").len()
        });
        assert_eq!(expiring, previewed, "{topic}");
        store.set_policy(topic, &policy.with_rules(RetentionRules::Kafka)).expect("set");
        let log = store.log(topic, 0).expect("a log");
        until(|| log.records(log.offsets().start).flatten().next().is_some_and(|record| record.offset() == first));
        let explained = dir.run(&["explain", topic]).out;
        assert!(explained.contains("kafka") && !explained.contains("due: 3"), "{explained}");
    }
}

#[test]
fn settings_are_explained_truthfully() {
    let dir = StoreDir::filled("t", 1);
    let file = dir.root().with_file_name("settings.toml");
    let get = |text: &str| {
        std::fs::write(&file, text).expect("written");
        cli(&dir.root(), &["--config", file.to_str().expect("text"), "policy", "get", "t"])
    };
    assert_output(get("[orphans]\nshards = 2"), 2, "move it to the top level");
    assert!((1..400).contains(&get(&format!("{} = 1", "x".repeat(1_000_000))).err.len()));
    assert!(get("spread_by = 'rack'").out.contains("spread_by\track\t(global)"));
    let store = dir.open();
    let policies = store.policies();
    policies
        .define("p", Policy::default(), "test")
        .and(policies.bind(&strandline::Topic::new("t").expect("a name"), "p", "test"))
        .and(policies.delete("p", true, "test"))
        .expect("undefined");
    drop(store);
    assert!(get("retention.backstop_max_age = '1d'").out.contains("expires by retention.backstop_max_age"));
}
