//! Nodes that earlier releases have written migrate drive by drive, and not at all in a dry run.

use crate::common::until;
use crate::host::{ALL, Host, is_online, unpack};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline::{Config, Offset, Record, Store, Topic, needs_migration};
use strandline_embed::{Policy, Strandline};
use strandline_sweeper::node::{BACKUP_TOPIC, Node, reencode_fetch_message};
use strandline_testkit::mounted::Mounted;

/// Each has the drives `a` and `b`, with one partition of the topic `t` on each.
const TWO_DRIVES: [&str; 3] = ["node-4", "node-5", "node-7"];

/// The stored batches of each partition of `t`, and the offsets of all groups.
#[derive(Debug, PartialEq)]
struct Contents {
    batches: Vec<Vec<Vec<u8>>>,
    offsets: Vec<(String, u32, i64)>,
}

fn contents(node: &Node) -> Contents {
    let catalog = node.catalog().expect("listed");
    let mut batches = Vec::new();
    for log in catalog.get(&Topic::new("t").expect("a name")).expect("the topic").partitions.values() {
        let mut own = Vec::new();
        let mut next = log.earliest();
        loop {
            let read = log.read(next, 1 << 20).wait().expect("read");
            if read.next == next {
                break;
            }
            own.extend(read.batches.iter().map(|batch| batch.payload().to_vec()));
            next = read.next;
        }
        assert!(!own.is_empty(), "{} has records", log.id());
        batches.push(own);
    }
    let mut offsets = Vec::new();
    for group in node.topics_by_group().into_keys() {
        for (log, committed) in node.committed_by(&group) {
            offsets.push((group.clone(), log.id().partition.get(), committed.offset));
        }
    }
    Contents { batches, offsets }
}

fn contents_of(store: &Strandline) -> Contents {
    contents(&store.node().expect("open"))
}

/// What an archive holds when both of its drives migrate at once.
fn expected(archive: &str) -> Contents {
    contents_of(&unpack(archive).open(&ALL[..2]))
}

fn files(directory: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut all = BTreeMap::new();
    for entry in std::fs::read_dir(directory).expect("listed") {
        let path = entry.expect("listed").path();
        if path.is_dir() {
            all.extend(files(&path));
        }
        all.insert(path.clone(), std::fs::read(path).ok());
    }
    all
}

#[test]
fn a_drive_that_is_absent_during_the_migration_migrates_when_it_returns() {
    for archive in TWO_DRIVES {
        let expected = expected(archive);
        for (present, absent) in [("a", "b"), ("b", "a")] {
            let host = unpack(archive);
            host.unmount(absent);
            let node = host.open(&[present, absent]);
            // Only the first of two drives is a majority.
            let is_created = node.create_topic("new", 1, &Policy::default()).is_ok();
            assert_eq!(is_created, present == "a", "{archive}");
            node.close().expect("closed");
            assert!(!needs_migration(&host.path(present)), "{archive}");
            assert!(needs_migration(&host.path(&format!("{absent}.away"))), "{archive}");

            let node = host.open(&[present, absent]);
            host.mount(absent);
            until(|| is_online(&node) && node.create_topic("later", 2, &Policy::default()).is_ok());
            assert_eq!(contents_of(&node), expected, "{archive}");
            assert_eq!(node.topics().expect("listed").contains_key("new"), is_created, "{archive}");
            node.close().expect("closed");
            assert!(!needs_migration(&host.path(absent)), "{archive}");
            assert_eq!(contents_of(&host.open(&[absent])), expected, "{archive}");
        }
    }
}

#[test]
fn a_node_migrates_on_a_full_disk() {
    for archive in TWO_DRIVES {
        let Some(disk) = Mounted::in_memory(64) else { return };
        let host = unpack(archive);
        for drive in &ALL[..2] {
            let copied = std::process::Command::new("cp").arg("-a").args([host.path(drive), disk.at(drive)]).status();
            assert!(copied.expect("cp is there").success());
        }
        let mut ballast = std::fs::File::create(disk.at("ballast")).expect("created");
        while ballast.write_all(&[1; 4_096]).is_ok() {}
        let builder = Strandline::builder(disk.at("a")).drive(disk.at("b")).config_file(host.path("config.toml"));
        let node = builder.open().expect(archive);
        assert_eq!(contents_of(&node), expected(archive), "{archive}");
        ballast.set_len(0).expect("emptied");
        for partition in 0..2 {
            until(|| node.log("t", partition).is_ok_and(|log| log.append("more").is_ok()));
        }
        node.close().expect("closed");
        assert!(!needs_migration(&disk.at("a")) && !needs_migration(&disk.at("b")), "{archive}");
    }
}

#[test]
fn a_dry_run_reads_a_node_and_changes_no_file() {
    let several = TWO_DRIVES.map(|archive| (archive, &ALL[..2]));
    for (archive, drives) in several.into_iter().chain([("node-6-leader", &ALL[..1])]) {
        let host = unpack(archive);
        let before = files(&host.path(""));
        let options = Config::new(host.path("a")).dry_run(true);
        let others = Vec::from_iter(drives[1..].iter().map(|drive| host.path(drive)));
        let node = Node::open_drives(options, &others).expect(archive);
        let read = contents(&node);
        node.add_drive(&host.path("c"), "test").expect_err("refused");
        // Long enough for a heartbeat of the drives, and for copying their audit records.
        std::thread::sleep(Duration::from_millis(1_200));
        node.close().expect("closed");
        assert!(files(&host.path("")) == before, "{archive} has changed");
        assert_eq!(read, contents_of(&host.open(drives)), "{archive}");
    }
}

#[test]
fn a_store_that_cannot_become_a_drive_is_not_migrated() {
    let old = unpack("node-6-replica");
    let host = Host::new();
    let node = host.open(&["a"]);
    node.create_topic("t", 1, &Policy::default()).expect("created");
    let error = node.add_drive(old.path("a")).expect_err("refused");
    assert!(error.to_string().contains("and so has this node"), "{error}");
    assert!(needs_migration(&old.path("a")));
}

/// Writes what a restore of a bucket of format 3 has in place of the offsets' topic: a whole copy, and a torn one.
fn write_offset_copies(root: &Path) {
    let store = Store::open(Config::new(root)).expect("opened");
    let append = |topic: &str, rows: &[(&str, Option<&str>)]| {
        let log = store.log(&Topic::new(topic).expect("a name"), Default::default()).expect("created");
        let mut batch = log.batch();
        for (key, value) in rows {
            let record = Record { key: Some(key.as_bytes()), value: value.map(str::as_bytes), ..Record::default() };
            batch.push(&record).expect("it fits");
        }
        log.append_blocking(batch.build().expect("built")).expect("appended");
        assert_eq!(log.latest(), Offset(rows.len() as u64));
    };
    append("t", &[("key", Some("record")); 3]);
    let key = r#"["group","t",0]"#;
    let rows = [
        ("copying", Some("")),
        (key, Some(r#"{"offset":1,"at_ms":1,"reached":true}"#)),
        ("copying", None),
        ("copying", Some("")),
        (key, Some(r#"{"offset":2,"at_ms":2,"reached":true}"#)),
    ];
    append(BACKUP_TOPIC, &rows);
    store.close().expect("closed");
}

#[test]
fn the_last_whole_copy_of_the_offsets_of_format_3_is_imported_once() {
    let host = Host::new();
    write_offset_copies(&host.path("a"));
    for committed in [1, 3] {
        let node = host.open(&["a"]);
        let log = node.existing_log("t", 0).expect("listed");
        assert_eq!(node.committed("group", &log).expect("known"), Some(committed));
        node.commit("group", &log, 3).expect("committed");
        node.close().expect("closed");
    }
}

/// The seeds of the fuzzer are messages between two nodes of an earlier release.
#[test]
fn fetch_messages_keep_their_bytes() {
    for name in ["request-6-0", "request-6-1", "response-6-0", "response-6-1"] {
        let message = std::fs::read(format!("../../fuzz/corpus/fetch/{name}")).expect("a seed");
        // Only the fields are encoded again, which follow the updates.
        assert!(message.ends_with(&reencode_fetch_message(&message).expect(name)), "{name}");
    }
}
