//! A file is removed only if its uid matches, never by its name alone.

use std::fs;
use std::os::unix::fs::FileExt;
use strandline::view::View;
use strandline::{Config, Log, Offset, OperationError, Store};
use strandline_tests::real::{append, eventually, log_of, open, small, temp_dir, topic, values};

fn wait_for_removal(store: &Store) {
    let view = View::open(&store.config().root).expect("a view");
    eventually("nothing is pending removal", || view.read().is_ok_and(|overview| overview.state.released.is_empty()));
}

fn sealed_log(store: &Store, name: &str) -> Log {
    let log = log_of(store, name);
    append(&log, name.as_bytes());
    log.seal().wait().expect("sealed");
    log
}

#[test]
fn removing_a_file_that_recovery_released_leaves_the_recreated_topic_intact() {
    let dir = temp_dir();
    let config = Config::new(dir.path().join("store"));
    drop(log_of(&open(config.clone()), "t"));

    let config = Config { commit_bytes_max: 4 << 20, ..config };
    let store = open(config.clone());
    store.delete_topic(&topic("t")).expect("deleted");
    append(&log_of(&store, "t"), b"live");
    store.snapshot("s", "test").expect("a snapshot");
    wait_for_removal(&store);
    store.close().expect("closes");

    let store = open(config);
    wait_for_removal(&store);
    assert_eq!(values(&log_of(&store, "t")), [b"live"]);
}

#[test]
fn another_linked_file_under_a_released_name_stays() {
    let dir = temp_dir();
    let root = dir.path().join("store");
    let store = open(small(&root));
    sealed_log(&store, "old");
    sealed_log(&store, "other");
    store.close().expect("closes");
    let path = root.join("old-r0-s0/data.0");
    fs::remove_file(&path).expect("removed");
    fs::hard_link(root.join("other-r0-s0/data.0"), &path).expect("linked");

    let store = open(small(&root));
    log_of(&store, "old").trim(Offset(1)).wait().expect("trimmed");
    log_of(&store, "old").stats().wait().expect("released");
    wait_for_removal(&store);
    assert!(path.exists());
}

#[test]
fn a_new_segment_does_not_replace_records_behind_a_corrupt_header() {
    let dir = temp_dir();
    let root = dir.path().join("store");
    let store = open(small(&root));
    sealed_log(&store, "source");
    let path = root.join("t-r0-s0/data.0");
    fs::create_dir(root.join("t-r0-s0")).expect("created");
    fs::copy(root.join("source-r0-s0/data.0"), &path).expect("copied");
    fs::File::options().write(true).open(&path).and_then(|file| file.write_all_at(b"xx", 20)).expect("corrupted");
    let before = fs::read(&path).expect("readable");

    append(&log_of(&store, "t"), b"new");
    assert!(fs::read(&path).expect("still there") == before);
}

#[test]
fn a_live_segment_in_a_renamed_directory_is_not_deleted_as_a_stray() {
    let dir = temp_dir();
    let root = dir.path().join("store");
    let store = open(small(&root));
    sealed_log(&store, "t");
    fs::rename(root.join("t-r0-s0"), root.join("u-r0-s0")).expect("renamed");

    let refused = store.delete_directory("u-r0-s0");
    assert!(matches!(refused, Err(OperationError::Foreign { .. })), "{refused:?}");
    assert!(root.join("u-r0-s0/data.0").exists());
}
