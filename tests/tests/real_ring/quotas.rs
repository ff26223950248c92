//! An exhausted quota (EDQUOT) and a full btrfs, and recovery once there is space again.
//! The quota is a btrfs qgroup, which needs no kernel feature beyond btrfs itself.

use crate::lifecycle::{attempt, directories, unprivileged_on, with_timeout, within};
use rustix::io::Errno;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use strandline::{AppendError, Config, Log, Offset, OpenError, RangeNumber, Store};
use strandline_testkit::mounted::Mounted;
use strandline_tests::real::{self, bytes_of, log_of, read_from, topic};

fn config(root: &Path) -> Config {
    Config { segment_bytes: 1 << 20, spare_bytes_max: 0, ..real::small(root) }
}

/// A btrfs image in which the store's root is a subvolume with a quota.
fn with_quota(megabytes: u64, options: &str) -> Option<Mounted> {
    let image = Mounted::new(512, &["mkfs.btrfs", "-q", "-f"], &[], options)?;
    let (top, root) = (path(&image.at("")), path(&image.root()));
    let limited = image.run_tool("btrfs", &["quota", "enable", &top])
        && image.run_tool("btrfs", &["-q", "subvolume", "create", &root])
        && image.run_tool("btrfs", &["qgroup", "limit", &format!("{megabytes}M"), &root]);
    limited.then_some(image)
}

fn path(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

fn value(number: u64) -> Vec<u8> {
    bytes_of(number, 30_000)
}

/// Appends until one is rejected. Returns the number of acknowledged records and the error.
fn fill(log: &Log, from: u64) -> (u64, AppendError) {
    for number in from.. {
        if let Err(error) = attempt(log, &value(number)) {
            return (number, error);
        }
    }
    unreachable!("the numbers end before the disk")
}

/// Checks the first `count` records. Appends that failed in flight may follow them.
fn assert_has_records(log: &Log, count: u64) {
    let batches = read_from(log, Offset(0)).expect("readable");
    let records = batches.iter().flat_map(|batch| batch.records()).map(|record| record.expect("a record"));
    let values: Vec<Vec<u8>> = records.map(|record| record.value.expect("a value").to_vec()).collect();
    assert!(values.len() as u64 >= count, "{} of {count} records", values.len());
    assert!(values.iter().zip(0..count).all(|(found, number)| *found == value(number)));
}

/// The errno behind an append error, whichever step failed.
fn errno_of(error: &AppendError) -> Option<Errno> {
    match error {
        AppendError::DiskFull { source, .. } | AppendError::Reopen { source, .. } => Some(source.errno),
        AppendError::Failed { failure, .. } | AppendError::Latched { failure, .. } => Some(failure.source.errno),
        AppendError::DiskAlmostFull { .. } => Some(Errno::NOSPC),
        _ => None,
    }
}

#[test]
fn an_exhausted_quota_rejects_only_appends_and_freed_space_is_noticed() {
    let test = "quotas::an_exhausted_quota_rejects_only_appends_and_freed_space_is_noticed";
    let Some(root) = unprivileged_on(test, || with_quota(24, "nodatacow")) else { return };
    with_timeout(move || {
        let store = Store::open(config(&root)).expect("a store");
        let (log, other) = (log_of(&store, "log"), log_of(&store, "other"));
        let (kept, refused) = fill(&log, 0);
        println!("{kept} records, then {refused}");
        assert!(kept > 300, "a quota of 24 MiB holds more than {kept} records of 30 KB");
        assert_eq!(errno_of(&refused), Some(Errno::DQUOT), "{refused}");
        assert!(matches!(refused, AppendError::DiskFull { .. }), "{refused:?}");
        assert!(refused.to_string().contains("free space or raise the quota"), "{refused}");
        let again = attempt(&log, &value(kept)).expect_err("it is used up");
        assert_eq!(errno_of(&again), Some(Errno::DQUOT), "{again}");
        assert_has_records(&log, kept);
        // Operations that free space still work: trimming one log and deleting another.
        let before = directories(&root, "log-");
        let pinned = read_from(&log, Offset(kept - 2)).expect("readable").len();
        log.trim(Offset(kept / 2)).wait().expect("a trim needs no space");
        assert!(within(30, || directories(&root, "log-") < before), "files are removed");
        assert!(within(30, || attempt(&other, b"v").is_ok()), "appends resume with free space");
        store.delete_log(&topic("other"), RangeNumber::default()).expect("a deletion needs no space");
        assert_eq!(read_from(&log, Offset(kept - 2)).expect("readable").len(), pinned);
        store.close().expect("a clean close");
    });
}

#[test]
fn an_exhausted_quota_blocks_no_open_and_lifting_it_needs_no_restart() {
    let Some(image) = with_quota(24, "nodatacow") else { return };
    with_timeout(move || {
        let root = image.root();
        let store = Store::open(config(&root)).expect("a store");
        let log = log_of(&store, "log");
        let (kept, _) = fill(&log, 0);
        drop(log);
        // A log that could not be marked clean is scanned at the next open.
        println!("closed: {:?}", store.close());
        let store = Store::open(config(&root)).expect("a quota that is used up stops no open");
        let log = log_of(&store, "log");
        assert_has_records(&log, kept);
        let (end, refused) = fill(&log, log.latest().0);
        println!("again: {end} records, then {refused}");
        assert_eq!(errno_of(&refused), Some(Errno::DQUOT), "{refused}");
        assert!(image.run_tool("btrfs", &["qgroup", "limit", "none", &path(&root)]));
        assert!(within(20, || attempt(&log, b"there is room").is_ok()), "{:?}", attempt(&log, b"?"));
        assert_has_records(&log, kept);
        store.close().expect("a clean close");
        let store = Store::open(config(&root)).expect("a store");
        assert_has_records(&log_of(&store, "log"), kept);
        store.close().expect("a clean close");
    });
}

/// Fills the disk, as another program might.
fn fill_disk(path: &PathBuf) {
    let mut file = File::options().append(true).create(true).open(path).expect("a file");
    let mut piece = vec![1; 1 << 20];
    while !piece.is_empty() {
        if file.write(&piece).and_then(|_| file.sync_all()).is_err() {
            piece.truncate(piece.len() / 2);
        }
    }
}

#[test]
fn df_02_a_full_nodatacow_btrfs_rejects_appends_serves_reads_trims_and_recovers() {
    let Some(image) = Mounted::new(160, &["mkfs.btrfs", "-q", "-f"], &[], "nodatacow") else { return };
    with_timeout(move || {
        let root = image.root();
        let store = Store::open(config(&root)).expect("a store");
        let log = log_of(&store, "log");
        for number in 0..150 {
            attempt(&log, &value(number)).expect("an append");
        }
        fill_disk(&image.at("ballast"));
        let (kept, refused) = fill(&log, 150);
        println!("{kept} records, then {refused}");
        assert_eq!(errno_of(&refused), Some(Errno::NOSPC), "{refused}");
        assert_has_records(&log, kept);
        drop(log);
        println!("closed: {:?}", store.close());
        let store = Store::open(config(&root)).expect("a full disk stops no open");
        let log = log_of(&store, "log");
        assert_has_records(&log, kept);
        let before = directories(&root, "log-");
        log.trim(Offset(kept - 1)).wait().expect("a trim needs no space");
        assert!(within(30, || directories(&root, "log-") < before), "files are removed");
        std::fs::remove_file(image.at("ballast")).expect("removed");
        assert!(within(30, || attempt(&log, b"there is room").is_ok()), "{:?}", store.pressure());
        assert!(!read_from(&log, Offset(kept - 1)).expect("readable").is_empty(), "btrfs");
        store.close().expect("a clean close");
    });
}

/// With copy-on-write an overwrite needs new blocks, so preallocation guarantees nothing, and even manifest writes fail
/// on a full disk. Less recovers automatically, but nothing acknowledged is lost.
#[test]
fn a_full_copy_on_write_file_system_rejects_writes_and_loses_nothing() {
    for quota in [true, false] {
        let image = match quota {
            true => with_quota(24, "datacow"),
            false => Mounted::new(160, &["mkfs.btrfs", "-q", "-f"], &[], "datacow"),
        };
        let Some(image) = image else { return };
        with_timeout(move || {
            let root = image.root();
            let store = Store::open(config(&root)).expect("a store");
            let log = log_of(&store, "log");
            for number in 0..150 {
                attempt(&log, &value(number)).expect("an append");
            }
            if !quota {
                fill_disk(&image.at("ballast"));
            }
            let (kept, refused) = fill(&log, 150);
            println!("{kept} records, then {refused}");
            // Some kernels, such as 6.1, occasionally report ENOSPC when a copy-on-write exceeds the quota.
            let is_expected = |errno| errno == Errno::NOSPC || quota && errno == Errno::DQUOT;
            assert!(errno_of(&refused).is_some_and(is_expected), "{refused}");
            assert_has_records(&log, kept);
            drop(log);
            println!("closed: {:?}", store.close());
            match Store::open(config(&root)) {
                Ok(store) => assert_has_records(&log_of(&store, "log"), kept),
                Err(OpenError::Disk(source)) if is_expected(source.errno) => {
                    let message = OpenError::Disk(source).to_string();
                    assert!(message.contains("free space"), "{message}");
                }
                Err(other) => panic!("{other}"),
            }
            if quota {
                assert!(image.run_tool("btrfs", &["qgroup", "limit", "none", &path(&root)]));
            } else {
                std::fs::remove_file(image.at("ballast")).expect("removed");
            }
            let store = Store::open(config(&root)).expect("there is free space");
            let log = log_of(&store, "log");
            assert_has_records(&log, kept);
            assert!(within(20, || attempt(&log, b"there is room").is_ok()), "{:?}", attempt(&log, b"?"));
            store.close().expect("a clean close");
        });
    }
}
