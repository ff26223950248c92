//! A whole store as a crash leaves it, to test that the files work together. It is packed with `tar`, holes included.

use std::path::{Path, PathBuf};
use std::process::Command;
use strandline::{Bound, Config, Log, Offset, Policy, PolicyName, Store};
use strandline_tests::real::{append, log_of, open, small, temp_dir, topic, values, values_from};

/// The records of the log `events`. The first 20 were trimmed, and the next 40 are in a sealed segment.
const RECORDS: u64 = 100;
const START: u64 = 20;
const SEALED: u64 = 60;

fn packed() -> PathBuf {
    PathBuf::from("golden").join("store-1.tar.gz")
}

fn config(root: &Path) -> Config {
    // Spare files would contain only holes.
    Config { reserve_bytes: 0, ..small(root) }
}

fn value(number: u64) -> Vec<u8> {
    format!("event {number}").into_bytes()
}

fn append_events(log: &Log, numbers: std::ops::Range<u64>) {
    for number in numbers {
        append(log, &value(number));
    }
}

pub(crate) fn tar(arguments: &[&str], archive: &Path, directory: &Path) {
    let run = Command::new("tar").args(arguments).arg(archive).arg("-C").arg(directory).arg(".").status();
    assert!(run.expect("tar is there").success(), "tar {arguments:?}");
}

/// Populates `root` and returns the store still open, so that a copy of its files is a crash image.
fn make(root: &Path) -> Store {
    let store = open(config(root));
    let log = log_of(&store, "events");
    let policies = store.policies();
    policies.define("week", week(), "golden").expect("defined");
    policies.bind(&topic("events"), "week", "golden").expect("bound");
    append_events(&log, 0..START);
    log.seal().wait().expect("sealed");
    append_events(&log, START..SEALED);
    log.seal().wait().expect("sealed");
    log.trim(Offset(START)).wait().expect("trimmed");
    append_events(&log, SEALED..RECORDS);
    append(&log_of(&store, "other"), b"alone");
    store
}

fn week() -> Policy {
    Policy { max_age_ms: Bound::Is(7 * 24 * 3_600_000), ..Policy::default() }
}

/// Opens a store that any release created with [`make`], and appends to it.
fn check(root: &Path) {
    for end in [RECORDS, RECORDS + 10, RECORDS + 20] {
        let store = open(config(root));
        assert!(root.join("journal").exists());
        let log = log_of(&store, "events");
        assert_eq!((log.earliest(), log.latest()), (Offset(START), Offset(end)));
        assert_eq!(values_from(&log, Offset(START)), (START..end).map(value).collect::<Vec<_>>());
        assert_eq!(values(&log_of(&store, "other")), [b"alone"]);
        let resolved = store.policies().get(&topic("events")).expect("a policy");
        assert_eq!((resolved.policy.as_ref().map(PolicyName::as_str), resolved.fields), (Some("week"), week()));
        append_events(&log, end..end + 10);
        store.close().expect("closed");
    }
}

#[test]
fn a_crashed_store_of_format_1_opens_whole_and_accepts_appends() {
    let dir = temp_dir();
    tar(&["-xzf"], &packed(), dir.path());
    check(dir.path());
}

#[test]
#[ignore = "writes into the source tree"]
fn write_golden_store() {
    if packed().exists() {
        return; // The archive represents deployed stores.
    }
    let dir = temp_dir();
    let store = make(dir.path());
    tar(&["--sparse", "--owner=0", "--group=0", "--sort=name", "-czf"], &packed(), dir.path());
    store.close().expect("closed");
}
