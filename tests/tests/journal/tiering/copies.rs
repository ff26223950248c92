//! A segment that is both on disk and in the bucket survives damage to either copy.

use super::*;
use strandline::Time;
use strandline_disk::sim::{FaultEffect, Times};
use strandline_disk::{Errno, OperationKind};

/// File positions inside the first and the last of a segment's three batches.
const FIRST: usize = 4096 + 500;
const LAST: usize = 4096 + 2_600;

/// Log 0 has one sealed segment, which is uploaded and stays local.
fn with_two_copies() -> Tiered {
    let mut store = Tiered::filled(1, 1);
    store.defaults.tiering.local_max_bytes = None;
    store.run_until_idle();
    store
}

#[test]
fn reads_use_the_bucket_and_the_next_pass_heals_the_file() {
    let damages: [fn(&SimWorld); 5] = [
        |world| world.corrupt(SEGMENT, FIRST as u64, 1),
        |world| world.corrupt(SEGMENT, 4096 + 20, 1),
        |world| world.spoil(SEGMENT, 4096),
        |world| world.truncate_file(SEGMENT, 4096),
        |world| world.remove_file(SEGMENT),
    ];
    for damage in damages {
        let store = with_two_copies();
        let world = store.sim.power_cut();
        damage(&world);
        let mut store = store.reopen(world, store.bucket.fork());
        store.defaults.tiering.local_max_bytes = None;
        store.bucket.fail(("GET", Failure::Refused));
        assert!(store.sim.read(0, Offset(0), 1).expect_err("an outage").is_retryable());
        store.bucket.fail(None);
        assert_eq!(store.sim.wait(store.sim.logs[0].offset_at(Time::Client(1))), Ok(Offset(0)));
        assert_eq!(store.read_back(0), 0..4);
        store.run_until_idle();
        store.assert_exact_objects();
        assert_eq!(store.restorable(0), 0..3);
        store.reopen(store.sim.power_cut(), SimBucket::new(1, Default::default())).check();
    }
}

#[test]
fn a_repair_drops_only_what_neither_copy_has() {
    for (in_object, lost) in [(LAST, 0), (FIRST, 1)] {
        let mut store = with_two_copies();
        store.sim.world.corrupt(SEGMENT, FIRST as u64, 1);
        store.corrupt_object(&store.bucket.keys("segments/")[0], in_object);
        let repaired = store.repair(0, Seq::default()).expect("a repair");
        assert_eq!(
            repaired.corruption.iter().map(|corruption| corruption.to.since(corruption.from)).sum::<u64>(),
            lost
        );
        assert_eq!(store.sim.read(0, Offset(0), 1).expect("a read").len() as u64, 4 - lost);
    }
}

#[test]
fn a_repair_survives_an_outage_a_full_disk_and_a_crash_at_any_step() {
    let mut store = with_two_copies();
    store.sim.world.corrupt(SEGMENT, FIRST as u64, 1);
    store.bucket.fail(("GET", Failure::Refused));
    store.repair(0, Seq::default()).expect_err("the bucket may have the record");
    store.bucket.fail(("GET", Failure::Rejected(strandline::remote::RemoteErrorKind::NotFound)));
    store.repair(0, Seq::default()).expect_err("the prefix may be the wrong one");
    store.bucket.fail(None);
    inject(&store.sim.world, OperationKind::Allocate, "t0-r0-s0/", FaultEffect::Errno(Errno::NOSPC), Times::Once);
    store.repair(0, Seq::default()).expect_err("a full disk");
    store.sim.crash_points = Some(Vec::new());
    store.repair(0, Seq::default()).expect("a repair");
    store.sim.check_crash_points().expect("all records");
}

#[test]
fn a_damaged_object_is_uploaded_again_and_never_replaces_its_file() {
    for is_missing in [false, true] {
        let mut store = with_two_copies();
        store.sim.advance_secs(3_601);
        store.corrupt_object(&store.bucket.keys("segments/")[0], LAST);
        store.bucket.lock().objects.retain(|key, _| !is_missing || !key.starts_with("segments/"));
        store.defaults.tiering.local_max_bytes = (!is_missing).then_some(0);
        assert!(store.pass().error.is_some_and(|error| error.to_string().contains("uploaded again")));
        assert!(store.sweep.status().total.backlog_bytes > 0);
        store.run_until_idle();
        // The hour has also sealed the quiet log's active segment.
        assert_eq!([store.read_back(0), store.restorable(0)], [0..4, 0..4]);
    }
}

#[test]
fn a_lookup_whose_file_is_evicted_and_cleared_under_it_is_repeated() {
    let store = with_two_copies();
    let mut store = store.reopen(store.sim.power_cut(), store.bucket.fork());
    // The file looks like this while it is being freed.
    store.sim.world.truncate_file(SEGMENT, 4096);
    let mut lookups = Vec::new();
    store.watch_pass(|sim| {
        lookups.push(sim.logs[0].offset_at(Time::Client(3)));
        true
    });
    assert_eq!(store.locations(), [Location::Remote]);
    lookups.into_iter().for_each(|lookup| assert_eq!(store.sim.wait(lookup), Ok(Offset(2))));
}

#[test]
fn a_rewrite_that_is_corrupt_before_its_upload_is_healed_from_its_predecessor() {
    for in_object in [LAST, 100] {
        let mut store = Tiered::filled(1, 1);
        store.run_until_idle();
        store.sim.truncate(0, 2);
        store.sim.world.corrupt("t0-r0-s0/data.1", FIRST as u64, 1);
        store.corrupt_object(&store.bucket.keys("segments/")[0], in_object);
        let mut store = store.reopen(store.sim.power_cut(), store.bucket.fork());
        assert!(store.pass().error.is_some());
        store.run_until_idle();
        assert_eq!([store.read_back(0), store.restorable(0)], [0..2, 0..2]);
    }
}

#[test]
fn a_repair_uses_the_parts_after_a_missing_one() {
    let mut store =
        Tiered::filled_with(large_journal(strandline::Config { segment_bytes: 16 << 20, ..config() }), 1, 0);
    (0..600).for_each(|_| store.sim.append(0, 15_000).expect("an append"));
    store.fill(0, 1);
    store.defaults.tiering.local_max_bytes = None;
    store.run_until_idle();
    let first_part = store.bucket.keys("segments/").remove(0);
    store.bucket.lock().objects.remove(&first_part);
    store.sim.world.truncate_file(SEGMENT, (8 << 20) - 4096);
    let repaired = store.repair(0, Seq::default()).expect("a repair");
    let lost: u64 = repaired.corruption.iter().map(|corruption| corruption.to.since(corruption.from)).sum();
    assert!((1..=2).contains(&lost), "{repaired:?}");
    assert_eq!(store.sim.read(0, Offset(0), 1).expect("a read").len() as u64, 604 - lost);
}

#[test]
fn reads_that_fall_back_to_a_hung_bucket_leave_local_reads_their_capacity() {
    let mut store = Tiered::filled(2, 1);
    store.defaults.tiering.local_max_bytes = None;
    store.run_until_idle();
    store.sim.world.corrupt(SEGMENT, FIRST as u64, 1);
    let mut store = store.reopen(store.sim.power_cut(), store.bucket.fork());
    store.bucket.fail(("GET", Failure::Hangs));
    let _hung = Vec::from_iter((0..config().outstanding_max).map(|_| store.sim.logs[0].read(Offset(0), 1)));
    (0..10).for_each(|_| store.sim.advance_secs(0));
    assert_eq!(store.read_back(1), 0..4);
}

#[test]
fn lookups_that_fall_back_to_a_hung_bucket_leave_local_lookups_their_turn() {
    let mut store = Tiered::filled(2, 1);
    store.defaults.tiering.local_max_bytes = None;
    store.run_until_idle();
    store.sim.world.corrupt(SEGMENT, FIRST as u64, 1);
    let mut store = store.reopen(store.sim.power_cut(), store.bucket.fork());
    store.bucket.fail(("GET", Failure::Hangs));
    let _hung = Vec::from_iter((0..10).map(|_| store.sim.logs[0].offset_at(Time::Store(0))));
    (0..10).for_each(|_| store.sim.advance_secs(0));
    let mut local = store.sim.logs[1].offset_at(Time::Store(0));
    (0..100).for_each(|_| store.sim.advance_secs(0));
    assert_eq!(local.try_take(), Some(Ok(Offset(0))));
}

#[test]
fn a_read_only_restore_has_no_upload_backlog() {
    let store = with_two_copies();
    let mut restored = store.restore(&store.bucket, RestoreMode::ReadOnly);
    restored.sim.truncate(0, 2);
    restored.pass();
    assert_eq!(restored.sweep.status().total.backlog_bytes, 0);
}
