//! One test for each fault that tiered storage has had in other systems.

use super::*;
use strandline::remote::RemoteErrorKind;
use strandline_disk::sim::{FaultEffect, Times};
use strandline_disk::{Errno, OperationKind};
use strandline_sweeper::tiering::TierError;

const OUTAGE: (&str, Failure) = ("", Failure::Refused);

fn is_conflict(report: TierReport) -> bool {
    matches!(report.error, Some(TierError::Remote(error)) if error.kind == RemoteErrorKind::Conflict)
}

#[test]
fn failed_copies_do_not_count_towards_size_and_are_cleaned_up() {
    let mut store = Tiered::filled(1, 3);
    let size = |store: &mut Tiered| {
        store
            .sim
            .wait(store.sim.logs[0].stats())
            .expect("stats")
            .segments
            .iter()
            .filter(|segment| segment.sealed_at_ms.is_some())
            .map(|segment| segment.byte_size)
            .sum::<u64>()
    };
    let before = size(&mut store);
    store.bucket.fail(("PUT segments", Failure::ResponseLost));
    assert!((0..3).all(|_| store.pass().error.is_some()));
    assert_eq!((size(&mut store), store.sweep.status().total.uploaded_bytes), (before, 0));
    assert!(!store.bucket.keys("segments/").is_empty());
    store.bucket.fail(None);
    store.trim(0, 6);
    let trimmed = size(&mut store);
    store.run_until_idle();
    assert_eq!((size(&mut store), store.bucket.keys("segments/").len()), (trimmed, 1));
}

#[test]
fn a_quiet_log_is_sealed_and_uploaded() {
    let mut store = Tiered::filled(1, 0);
    store.defaults.tiering.local_max_age_ms = Some(100_000);
    store.run_until_idle();
    assert_eq!(store.locations(), []);
    store.sim.advance_secs(101);
    store.run_until_idle();
    assert_eq!(store.restore(&store.bucket, RestoreMode::ReadOnly).read_back(0), 0..1);
}

#[test]
fn during_an_outage_data_expires_but_is_not_evicted() {
    let mut store = Tiered::filled(1, 3);
    store.bucket.fail(OUTAGE);
    store.trim(0, 3);
    assert!(store.pass().error.is_some());
    store.sim.advance_secs(1);
    assert_eq!((paths(&store.sim.world, "t0-r0-s0/"), store.locations()), (vec![], vec![Location::Local; 2]));
    store.fill(0, 1);
    store.check();
    store.bucket.fail(None);
    store.run_until_idle();
    assert_eq!((store.locations(), store.sweep.status().total.backlog_bytes), (vec![Location::Remote; 3], 0));
}

#[test]
fn a_hung_upload_shows_as_backlog_and_is_repeated() {
    let (mut store, mut turns) = (Tiered::filled(1, 2), 0..300);
    store.bucket.fail(("PUT segments", Failure::Hangs));
    assert!(store.watch_pass(|_| turns.next().is_some()).is_none());
    store.sim.advance_secs(90);
    assert!(store.sweep.status().total.backlog_age_ms(store.sim.machine.running().disks[0].now().wall_ms) >= 90_000);
    store.bucket.fail(None);
    store.run_until_idle();
    assert_eq!(store.locations(), [Location::Remote; 2]);
}

#[test]
fn an_unknown_outcome_deletes_nothing() {
    for request in ["PUT segments", "PUT catalog", "PUT owner"] {
        let mut store = Tiered::filled(1, 1);
        store.run_until_idle();
        store.fill(0, 1);
        let deletions = store.bucket.requests("DELETE");
        store.bucket.fail((request, Failure::ResponseLost));
        assert!((0..3).all(|_| store.pass().error.is_some()), "{request}");
        assert_eq!((store.bucket.requests("DELETE"), store.locations()[1] < Location::Remote), (deletions, true));
        store.restore(&store.bucket.fork(), RestoreMode::ReadOnly).read_back(0);
        store.bucket.fail((request, Failure::Repeated));
        store.run_until_idle();
        assert_eq!(store.restore(&store.bucket, RestoreMode::ReadOnly).read_back(0), 0..7);
    }
}

#[test]
fn a_local_file_stays_until_its_eviction_is_durable() {
    let mut store = Tiered::filled(1, 1);
    store.defaults.tiering.local_max_bytes = None;
    store.run_until_idle();
    store.defaults.tiering.local_max_bytes = Some(0);
    inject(&store.sim.world, OperationKind::Write, "manifest/", FaultEffect::Errno(Errno::IO), Times::Forever);
    assert!(store.pass().error.is_some());
    store.sim.advance_secs(5);
    assert!(store.sim.world.read_file(SEGMENT).is_some());
    store.reopen(store.sim.power_cut(), SimBucket::new(1, Default::default())).check();
}

#[test]
fn objects_are_deleted_only_after_the_catalog_has_dropped_them_for_a_while() {
    let mut store = Tiered::filled(1, 3);
    store.run_until_idle();
    store.limits.delete_delay = Duration::from_secs(60);
    store.trim(0, 6);
    for (rule, seconds, objects) in
        [(Some(("PUT owner", Failure::Refused)), 100, 3), (None, 50, 3), (None, 20, 3), (None, 0, 1)]
    {
        store.bucket.fail(rule);
        store.pass();
        assert_eq!(store.bucket.keys("segments/").len(), objects);
        store.sim.advance_secs(seconds);
    }
}

#[test]
fn the_owner_object_outlives_all_data_and_fences_the_previous_owner() {
    let mut old = Tiered::filled(1, 2);
    old.run_until_idle();
    let mut copy = old.reopen(old.sim.killed(), old.bucket.clone());
    let mut new = old.restore(&old.bucket, RestoreMode::TakeOver);
    new.sim.delete(0);
    new.run_until_idle();
    assert_eq!((old.bucket.keys("segments/"), old.bucket.keys("owner").len()), (vec![], 1));
    let objects = old.bucket.lock().objects.clone();
    for fenced in [&mut old, &mut copy] {
        fenced.fill(0, 1);
        assert!(is_conflict(fenced.pass()));
        assert!(fenced.bucket.lock().objects == objects);
        assert_eq!(fenced.locations()[2], Location::Local);
    }
}

#[test]
fn of_two_copies_of_a_directory_only_one_writes() {
    let mut first = Tiered::filled(1, 1);
    first.run_until_idle();
    let mut second = first.reopen(first.sim.killed(), first.bucket.clone());
    second.run_until_idle();
    first.trim(0, 3);
    assert!(is_conflict(first.pass()));
    second.check();
}

#[test]
fn another_stores_prefix_is_neither_used_nor_restored_by_accident() {
    let mut first = Tiered::filled(1, 1);
    first.run_until_idle();
    let (objects, other_world) = (first.bucket.lock().objects.clone(), SimWorld::new(2));
    other_world.set_pool_bytes(config().arena_bytes);
    let mut other = Tiered::open(other_world, large_journal(config()), first.bucket.clone(), vec![History::default()]);
    other.fill(0, 1);
    assert!(is_conflict(other.pass()) && first.bucket.lock().objects == objects);
    let empty = SimBucket::new(1, Default::default());
    let error = strandline::pending::block_on(restored_state(&empty, RestoreMode::TakeOver)).expect_err("no store");
    assert!(error.message.contains("no store at this prefix") && empty.keys("").is_empty());
    let error = first.reopen(first.sim.killed(), empty).pass().error.expect("the wrong prefix");
    assert!(error.to_string().contains("correct remote.url"), "{error}");
}

#[test]
fn a_full_cache_keeps_downloads_until_they_are_read() {
    let (logs, segments) = (6, 30);
    let mut store = Tiered::filled(logs, segments);
    store.run_until_idle();
    for offset in 0..3 * segments as u64 {
        let reads = Vec::from_iter(store.sim.logs.iter().map(|log| log.read(Offset(offset), 1)));
        reads.into_iter().for_each(|read| assert_eq!(store.sim.wait(read).expect("a read").next, Offset(offset + 1)));
    }
    // The tail cache may hold the last segments.
    assert!((logs * (segments - 1)..=logs * segments).contains(&store.bucket.requests("GET segments")));
}

#[test]
fn remote_reads_starve_neither_tail_reads_nor_appends() {
    let mut store = Tiered::filled(1, 20);
    store.run_until_idle();
    store.bucket.fail(("GET", Failure::Hangs));
    let mut hung = Vec::new();
    for number in 0..2 * store.sim.machine.config.outstanding_max as u64 + 50 {
        hung.push(store.sim.logs[0].read(Offset(number % 60), 1));
        store.sim.turn();
    }
    store.sim.commit(&[0], 2);
    assert_eq!(store.sim.read(0, Offset(60), 1).expect("the tail").len(), 3);
    store.bucket.fail(None);
    let results = Vec::from_iter(hung.into_iter().map(|read| store.sim.wait(read).map(drop)));
    assert!(
        results[0].is_ok()
            && results.iter().all(|result| result.as_ref().err().is_none_or(|error| error.is_retryable()))
    );
    assert!(results.iter().any(Result::is_err), "their number is bounded");
}
