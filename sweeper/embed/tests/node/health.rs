//! Anything that would fail appends, reads, expiry or the next start is reported as a problem first.

use crate::common::{StoreDir, fill, log};
use std::path::Path;
use std::sync::Arc;
use strandline::encryption::{KeyFile, MasterKey};
use strandline::pending::block_on;
use strandline::{Config, Offset, Store};
use strandline_embed::Strandline;
use strandline_sweeper::node::{Node, Problem};
use strandline_testkit::mounted::Mounted;

fn codes(problems: &[Problem]) -> Vec<&'static str> {
    problems.iter().map(|problem| problem.code).collect()
}

fn segment_file(root: &Path, seq: u32) -> std::path::PathBuf {
    root.join(format!("t-r0-s{seq}/data.0"))
}

#[test]
fn a_missing_segment_is_a_failure_from_the_start_until_it_is_back() {
    for seq in 0..3 {
        let dir = StoreDir::filled("t", 3);
        let file = segment_file(&dir.root(), seq);
        let aside = dir.root().with_file_name("aside");
        std::fs::rename(&file, &aside).expect("moved");
        let node = Node::open(Config::new(dir.root())).expect("a node");
        assert_eq!(codes(&node.failures()), ["read_failed"], "segment {seq}");
        std::fs::rename(&aside, &file).expect("moved back");
        assert!(!codes(&node.problems()).contains(&"read_failed"), "segment {seq}");
    }
}

#[test]
fn a_log_that_fails_at_open_is_a_failure_until_it_is_deleted() {
    let dir = StoreDir::new();
    let store = dir.open();
    fill(&log(&store, "t"), 1);
    // A copy of an open store looks like a crashed one, so its logs need recovery.
    let copy = dir.root().with_file_name("copy");
    assert!(std::process::Command::new("cp").arg("-a").args([&dir.root(), &copy]).status().expect("cp").success());
    std::fs::remove_file(segment_file(&copy, 0)).expect("removed");
    let node = Node::open(Config::new(&copy)).expect("a node");
    assert!(codes(&node.failures()).contains(&"log_failed"), "{:?}", node.failures());
    node.store().delete_topic(&strandline::Topic::new("t").expect("a name")).expect("deleted");
    assert!(!codes(&node.failures()).contains(&"log_failed"));
}

#[test]
fn a_replaced_master_key_is_named_and_an_added_one_is_not() {
    let dir = StoreDir::new();
    let path = dir.root().with_file_name("master.key");
    let file = KeyFile::new(&path);
    let first = file.generate().expect("a key");
    let store = Strandline::builder(dir.root()).key_file(&path).open().expect("a store");
    store.log("t", 0).expect("a log").append("v").expect("stored");
    let message = || {
        let problems = store.problems().expect("open");
        problems.into_iter().find(|problem| problem.code == "master_key_changed").map(|problem| problem.message)
    };
    file.add_key().expect("another key");
    assert_eq!(message(), None);
    std::fs::remove_file(&path).expect("removed");
    assert!(message().is_some_and(|message| message.contains("master.key")));
    file.generate().expect("a key");
    assert!(message().is_some_and(|message| message.contains(&first.to_string())));
}

#[test]
fn a_snapshot_keeps_the_oldest_readable_run_of_segments() {
    for (lost, offsets) in [(0, 10..40), (1, 0..10), (2, 0..20)] {
        let dir = StoreDir::filled("t", 4);
        std::fs::remove_file(segment_file(&dir.root(), lost)).expect("removed");
        let snapshot = dir.open().snapshot("s", "test").expect("a snapshot").done;
        assert_eq!((snapshot.left_out.len(), snapshot.cut_short.len()), (0, 1), "{snapshot:?}");
        let restored = dir.root().with_file_name("restored");
        let source = dir.root().join(&snapshot.path);
        let output = dir.run(&["restore", source.to_str().expect("text"), "--to", restored.to_str().expect("text")]);
        assert_eq!(output.code, 0, "{}{}", output.out, output.err);
        let store = Store::open(Config::new(&restored)).expect("a store");
        let bounds = log(&store, "t").bounds();
        assert_eq!(bounds.start.0..bounds.end.0, offsets);
    }
}

#[test]
fn a_lack_of_inodes_is_named() {
    let Some(disk) = Mounted::new(512, &["mkfs.ext4", "-q", "-N", "256"], &[], "rw") else { return };
    let store = Strandline::builder(disk.root()).open().expect("a store");
    let log = store.log("t", 0).expect("a log");
    log.append("v").expect("stored");
    (0..).take_while(|number| std::fs::File::create(disk.at(&format!("other{number}"))).is_ok()).for_each(drop);
    assert!(
        store.problems().expect("open").iter().any(|problem| problem.message.contains("inodes")),
        "before any failure"
    );
    let roll = |_| log.engine().seal().wait().map(|_| log.append("v").err()).expect("sealed");
    let error = (0..3).find_map(roll).expect("no segment can be created").to_string();
    assert!(error.contains("no free inodes") && !error.contains("free space"), "{error}");
    let problems = store.problems().expect("open");
    assert!(problems[0].is_critical() && problems[0].message.contains("inodes"), "{problems:?}");
}

#[test]
fn a_damaged_segment_that_holds_up_retention_is_named() {
    use std::os::unix::fs::FileExt;
    let dir = StoreDir::filled("t", 1);
    let file = std::fs::File::options().write(true).open(segment_file(&dir.root(), 0)).expect("a file");
    file.write_all_at(&[0xff; 8], 4_096 + 130).expect("corrupted");
    let store = Strandline::builder(dir.root()).retention_bytes(1).open().expect("a store");
    fill(store.log("t", 0).expect("a log").engine(), 3);
    let problems = store.problems().expect("open");
    assert!(problems.iter().any(|problem| problem.message.contains("t-r0 (segment 0 is damaged")), "{problems:?}");
}

#[test]
fn a_file_that_is_deleted_while_in_use_is_named_and_takes_no_more_appends() {
    let dir = StoreDir::new();
    let store = Strandline::builder(dir.root()).open().expect("a store");
    let log = store.log("t", 0).expect("a log");
    log.append("lost").expect("stored");
    std::fs::remove_file(segment_file(&dir.root(), 0)).expect("removed");
    assert!(codes(&store.problems().expect("open")).contains(&"file_missing"));
    log.append("kept").expect("stored");
    assert_eq!(log.engine().stats().wait().expect("stats").segments.len(), 2);
    log.trim(1).expect("trimmed");
    assert!(!codes(&store.problems().expect("open")).contains(&"file_missing"));
}

/// Whichever file a store has lost, a read or an append fails only if a failure was listed before it.
#[test]
fn no_lost_file_is_first_noticed_by_a_client() {
    let dir = StoreDir::new();
    let options = |root: &Path| {
        let config = Config { reserve_bytes: 0, manifest_bytes: 256 << 10, ..Config::new(root) };
        config.journal_bytes(1 << 20).encryption(Arc::new(MasterKey::new([1; 32])))
    };
    let copy = |from: &Path, to: &Path| {
        assert!(std::process::Command::new("cp").arg("-a").args([from, to]).status().expect("cp").success());
    };
    let store = Store::open(options(&dir.root())).expect("a store");
    fill(&log(&store, "a"), 1);
    fill(&log(&store, "b"), 3);
    store.close().expect("closed");
    let entries =
        |directory: &Path| std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut harmful = 0;
    for file in entries(&dir.root()).flat_map(|directory| entries(&directory)).filter(|file| file.is_file()) {
        let damaged = StoreDir::new();
        copy(&dir.root(), &damaged.root());
        std::fs::remove_file(damaged.root().join(file.strip_prefix(dir.root()).expect("below"))).expect("removed");
        let Ok(node) = Node::open(options(&damaged.root())) else { continue };
        let listed = node.failures();
        let fails = |topic| {
            let log = log(node.store(), topic);
            let mut batch = log.batch();
            batch.push(&strandline::Record::default()).expect("space");
            (0..log.latest().0).any(|offset| log.read(Offset(offset), 1).wait().is_err())
                || log.append_blocking(batch.build().expect("a batch")).is_err()
        };
        if fails("a") || fails("b") {
            assert_ne!(listed, [], "{}", file.display());
            harmful += 1;
        }
    }
    assert!(harmful >= 6, "four segments and two keys, not {harmful}");
}

#[test]
fn a_replica_that_cannot_be_compared_is_a_problem_until_it_is_reset() {
    let dirs = [StoreDir::new(), StoreDir::new()];
    let [leader, replica] = [0, 1].map(|number| {
        let key = Arc::new(MasterKey::new([number as u8; 32]));
        let store = Strandline::builder(dirs[number].root())
            .options(|options| options.encryption(key))
            .open()
            .expect("a store");
        store.log("t", 0).expect("a log").append(["pay 100", "pay 999"][number]).expect("stored");
        store
    });
    let [from, to] = [&leader, &replica].map(|store| store.log("t", 0).expect("a log").engine().clone());
    let update = block_on(from.fetch_for_replica(to.replica_position(), 1)).expect("an update");
    block_on(to.replicate(&update)).expect("sizes and timestamps are equal");
    assert!(codes(&replica.problems().expect("open")).contains(&"replica_unverified"));
    to.reset(Offset(0)).wait().expect("reset");
    assert!(!codes(&replica.problems().expect("open")).contains(&"replica_unverified"));
}

#[test]
fn a_topic_key_that_is_lost_while_in_use_is_named_and_can_be_put_back() {
    let dir = StoreDir::new();
    let path = dir.root().with_file_name("master.key");
    KeyFile::new(&path).generate().expect("a key");
    let open = || Strandline::builder(dir.root()).key_file(&path).admin_socket().open().expect("a store");
    let store = open();
    store.log("t", 0).expect("a log").append("v").expect("stored");
    let is_named = || store.problems().expect("open").iter().any(|problem| problem.code == "file_missing");
    let key = std::fs::read_dir(dir.root().join("strandline.keys")).expect("keys").flatten().next().expect("a key");
    std::fs::remove_file(key.path()).expect("removed");
    assert!(is_named());
    dir.json(&["snapshot", "take", "keys"]);
    std::fs::copy(dir.root().join("snapshots/keys/strandline.keys").join(key.file_name()), key.path()).expect("copied");
    assert!(!is_named());
    drop(store);
    assert!(open().log("t", 0).expect("a log").records(0).next().is_some_and(|record| record.is_ok()));
}
