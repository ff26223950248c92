//! One failure does not stop other work, and readers do not waste each other's downloads.

use super::*;
use strandline::remote::RemoteErrorKind;

#[test]
fn failed_uploads_stop_neither_eviction_nor_deletion_and_a_full_bucket_is_emptied() {
    for rule in [("PUT segments", Failure::Refused), ("PUT", Failure::Rejected(RemoteErrorKind::Full))] {
        let mut store = Tiered::filled(1, 3);
        store.defaults.tiering.local_max_bytes = None;
        store.run_until_idle();
        store.defaults.tiering.local_max_bytes = Some(0);
        store.fill(0, 1);
        store.trim(0, 3);
        store.bucket.fail(rule);
        let report = store.pass();
        assert_eq!((report.uploaded, report.evicted, report.deleted), (0, 2, 1), "{report}");
        store.check();
    }
}

#[test]
fn a_rejected_object_key_blocks_only_its_segment() {
    let mut store = Tiered::filled(3, 2);
    store.limits.segments_per_pass = 2;
    let first = store.state().uids().next().expect("a segment");
    store.bucket.lock().locked = Some(format!("{:032x}", first.0));
    assert_eq!((0..6).map(|_| store.pass().evicted).sum::<u64>(), 4);
    (0..3).for_each(|log| store.sim.delete(log));
    assert_eq!((0..6).map(|_| store.pass().deleted).sum::<u64>(), 5);
}

#[test]
fn a_replica_copies_local_records_during_an_outage() {
    for failure in [Failure::Refused, Failure::Hangs] {
        let mut store = Tiered::filled(0, 0);
        (0..2).for_each(|_| store.sim.create());
        store.fill(0, 1);
        store.replicate(0, 1).expect("an update");
        store.sim.wait(store.sim.logs[1].seal()).expect("a seal");
        store.run_until_idle();
        store.bucket.fail(("", failure));
        store.sim.commit(&[0], 1);
        store.replicate(0, 1).expect("an update");
        assert_eq!(store.sim.logs[1].latest(), Offset(4));
    }
}

#[test]
fn a_truncation_does_not_wait_for_the_erasure_of_an_evicted_segment() {
    let mut store = Tiered::filled_with(large_journal(config()).erase_within(Duration::from_secs(4)), 1, 1);
    store.run_until_idle();
    store.trim(0, 1);
    store.sim.world.let_pass(4_000);
    store.sim.until("the rewrite starts", |sim| sim.world.read_file("t0-r0-s0/data.1").is_some());
    store.sim.truncate(0, 2);
    store.sim.commit(&[0], 1);
    assert_eq!(store.read_back(0), 1..3);
}

#[test]
fn many_readers_download_little_more_than_they_read() {
    let logs = 128;
    let config =
        strandline::Config { segment_bytes: 1 << 20, read_bytes_max: 256 << 10, manifest_bytes: 1 << 20, ..config() };
    let mut store = Tiered::filled_with(large_journal(config), logs, 0);
    for log in 0..logs {
        for append in Vec::from_iter((0..45).map(|_| store.sim.send(log, 15_000))) {
            store.sim.finish(append).expect("an append");
        }
        store.sim.wait(store.sim.logs[log].seal()).expect("a seal");
    }
    store.run_until_idle();
    let mut next = Offset(0);
    while next < Offset(46) {
        let reads = (0..logs).map(|log| store.sim.wait(store.sim.logs[log].read(next, 200_000)).expect("a read").next);
        next = reads.max().expect("logs");
    }
    let ratio = store.bucket.lock().bytes_read as f64 / store.sweep.status().total.remote_only_bytes as f64;
    assert!((1.0..1.3).contains(&ratio), "{ratio}");
}

#[test]
fn space_in_a_full_bucket_goes_to_the_catalog_and_then_to_the_oldest_segment() {
    let full = Failure::Rejected(RemoteErrorKind::Full);
    let mut store = Tiered::filled(1, 1);
    store.run_until_idle();
    store.fill(0, 3);
    store.trim(0, 3);
    store.limits.segments_per_pass = 1;
    for rule in [("PUT", full), ("PUT catalog", full)] {
        store.bucket.fail(rule);
        assert_eq!(store.pass().uploaded, 0);
    }
    store.bucket.fail(None);
    store.pass();
    assert_eq!(store.restorable(0), 3..7);
}

#[test]
fn the_upload_backlog_is_known_during_a_pass() {
    use strandline::{Backlog, Work};
    let backlog = |sim: &mut Sim| {
        sim.machine.running().tiers().scheduler().backlog(Work::Upload, |backlog: &mut Backlog| backlog.bytes())
    };
    let mut store = Tiered::filled(1, 4);
    let mut seen = std::collections::BTreeSet::new();
    store.watch_pass(|sim| {
        seen.insert(backlog(sim));
        true
    });
    assert!(seen.last() > Some(&10_000) && backlog(&mut store.sim) == 0, "{seen:?}");
}
