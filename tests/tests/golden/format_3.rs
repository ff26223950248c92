//! Stores of format 3 as a kill leaves them, with and without encryption. Each archive has `store` and its `bucket`.

use super::store::tar;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline::encryption::MasterKey;
use strandline::{Config, Offset, Policy, Store};
use strandline_remote::Remote;
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::tiering::{RestoreMode, TierLimits, TierSweep, restore};
use strandline_tests::real::{append, log_of, small, temp_dir, values};

/// Ten records each are only in the bucket, in the bucket and on disk, in a local sealed segment, and in the journal.
const RECORDS: u64 = 40;

fn archive(is_encrypted: bool) -> PathBuf {
    Path::new("golden").join(if is_encrypted { "store-3-encrypted.tar.gz" } else { "store-3-plain.tar.gz" })
}

fn options(dir: &Path, name: &str, is_encrypted: bool) -> Config {
    let bucket = Remote::new(format!("file://{}", dir.join("bucket").display())).connect().expect("a bucket");
    let options = Config { reserve_bytes: 0, ..small(&dir.join(name)) }.journal_bytes(1 << 20).remote(bucket);
    if is_encrypted { options.encryption(Arc::new(MasterKey::new([3; 32]))) } else { options }
}

fn events(count: u64) -> Vec<Vec<u8>> {
    (0..count).map(|number| format!("event {number}").into_bytes()).collect()
}

fn tiering_pass(store: &Store) {
    let report = TierSweep::new(SharedClock::of(store)).pass(store, read_of(store), &TierLimits::default());
    assert!(report.as_ref().is_ok_and(|report| report.error.is_none()), "{report:?}");
}

#[test]
fn stores_and_buckets_of_format_3_open_whole_and_accept_appends() {
    for is_encrypted in [false, true] {
        let dir = temp_dir();
        tar(&["-xzf"], &archive(is_encrypted), dir.path());
        restore(options(dir.path(), "restored", is_encrypted), RestoreMode::ReadOnly).expect("a restore");
        for (name, count) in [("restored", 20), ("store", RECORDS), ("store", RECORDS + 1)] {
            let store = Store::open(options(dir.path(), name, is_encrypted)).expect("a store");
            let log = log_of(&store, "events");
            assert_eq!((values(&log), log.latest(), store.report().damaged.len()), (events(count), Offset(count), 0));
            assert_eq!(store.policies().stored().global, Policy::default().with_local_max_bytes(3_000));
            if name == "store" {
                append(&log, &events(count + 1)[count as usize]);
                tiering_pass(&store);
            }
        }
        let keyless = Store::open(options(dir.path(), "store", false)).expect("a store");
        assert_eq!(keyless.lacks_master_key(), is_encrypted);
    }
}

#[test]
#[ignore = "writes into the source tree"]
fn write_golden_stores() {
    for is_encrypted in [false, true].into_iter().filter(|is_encrypted| !archive(*is_encrypted).exists()) {
        let dir = temp_dir();
        std::fs::create_dir(dir.path().join("bucket")).expect("a directory");
        let store = Store::open(options(dir.path(), "store", is_encrypted)).expect("a store");
        store.policies().set_global(Policy::default().with_local_max_bytes(3_000), "golden").expect("a policy");
        let log = log_of(&store, "events");
        for (index, values) in events(RECORDS).chunks(10).enumerate() {
            values.iter().for_each(|value| _ = append(&log, value));
            (index < 3).then(|| log.seal().wait().expect("a seal"));
            (index < 2).then(|| tiering_pass(&store));
        }
        assert!(log.stats().wait().expect("stats").segments[0].is_remote());
        tar(&["--sparse", "--owner=0", "--group=0", "--sort=name", "-czf"], &archive(is_encrypted), dir.path());
    }
}
