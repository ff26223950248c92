//! With a write cache, background writes wait for one checkpoint, and the journal keeps their data until then.

use crate::fixture::*;
use std::time::Duration;
use strandline::{Config, WriteCache, WriteRoute};
use strandline_disk::sim::{FaultEffect, Lie, SimWorld, Times};
use strandline_disk::{Errno, OperationKind};

const LOGS: [usize; 3] = [0, 1, 2];
/// Its appends keep commits running.
const BUSY: usize = 3;
/// A full segment has so many records of 8,000 bytes.
const RECORDS: usize = 14;
/// The file whose sync commits the file system.
const COMMIT: &str = "journal/new.";

fn options() -> Config {
    let config = Config { shards: 1, segment_bytes: 128 << 10, spare_bytes_max: 4 << 20, ..config() };
    large_journal(config).journal_bytes(4 << 20).write_route(WriteRoute::Journal)
}

/// A drive with a write cache, and a file system like default XFS or, without `has_log`, like btrfs.
fn world_with(has_log: bool) -> SimWorld {
    let world = world();
    world.set_barrier_works(false);
    if has_log {
        world.commit_in_order();
    }
    world
}

/// Commits for so many milliseconds, without a pause that would start a checkpoint.
fn keep_busy(sim: &mut Sim, ms: u64) {
    for _ in 0..ms / 50 {
        sim.world.let_pass(50);
        sim.append(BUSY, 10).expect("an append");
    }
}

fn roll_all(sim: &mut Sim) {
    for _ in 0..17 {
        for append in LOGS.map(|log| sim.send(log, 8_000)) {
            sim.finish(append).expect("an append");
        }
    }
}

/// Three logs have rolled. Their old segments are written, and wait for the checkpoint.
fn unsynced(world: SimWorld) -> Sim {
    let mut sim = Sim::open(world, options(), vec![History::default(); 4]);
    roll_all(&mut sim);
    sim.world.keep_trace(true);
    // Write-back is paced by the appends.
    for _ in 0..45 {
        sim.append(BUSY, 2_000).expect("an append");
    }
    sim.advance_secs(0);
    assert_eq!(LOGS.map(|log| in_segments(&sim.world, log)), [RECORDS; 3]);
    assert_eq!(LOGS.map(|log| in_segments(&sim.power_cut(), log)), [0; 3]);
    sim
}

#[test]
fn background_writes_wait_for_the_checkpoint_and_share_its_flush() {
    for has_log in [true, false] {
        let mut sim = unsynced(world_with(has_log));
        sim.crash_points = Some(Vec::new());
        keep_busy(&mut sim, 2_200);
        assert_eq!(LOGS.map(|log| in_segments(&sim.power_cut(), log)), [RECORDS; 3]);
        // One checkpoint for the data, and one for the footers.
        let flushes = (traced(&sim.world, &["land", "Barrier", COMMIT]), traced(&sim.world, &["land", "Sync", "-s0/"]));
        assert_eq!(flushes, if has_log { (2, 0) } else { (0, 6) }, "{:#?}", sim.world.trace());
        sim.check_crash_points().expect("nothing is lost");
    }
}

#[test]
fn a_checkpoint_that_commits_nothing_is_detected() {
    let mut sim = unsynced(world_with(true));
    sim.world.sabotage(Lie::SkipSyncOf(COMMIT.to_owned()));
    keep_busy(&mut sim, 2_200);
    assert!(sim.reopen(sim.power_cut()).check().is_err());
}

#[test]
fn after_a_failed_checkpoint_everything_is_written_again_from_memory() {
    let faults = [
        (OperationKind::Barrier, FaultEffect::FailedSyncDropsDevice),
        (OperationKind::Truncate, FaultEffect::Errno(Errno::NOSPC)),
    ];
    for (kind, effect) in faults {
        let mut sim = unsynced(world_with(true));
        inject(&sim.world, kind, COMMIT, effect, Times::Once);
        sim.crash_points = Some(Vec::new());
        keep_busy(&mut sim, 3_200);
        assert_eq!(sim.world.faults_fired(), 1);
        assert_eq!(LOGS.map(|log| in_segments(&sim.power_cut(), log) >= RECORDS), [true; 3]);
        sim.check_crash_points().expect("nothing is lost");
        sim.crash_points = None;
        sim.commit(&LOGS, 1);
        sim.assert_durable();
    }
}

#[test]
fn a_failed_sync_in_a_checkpoint_fails_only_its_own_log() {
    let mut sim = unsynced(world_with(false));
    inject(&sim.world, OperationKind::Sync, SEGMENT, FaultEffect::FailedSyncDropsDevice, Times::Once);
    keep_busy(&mut sim, 3_200);
    assert_eq!(LOGS.map(|log| sim.append(log, 100).is_ok()), [false, true, true]);
    sim.assert_durable();
}

#[test]
fn no_caller_waits_for_the_periodic_checkpoint() {
    let mut sim = unsynced(world_with(true));
    let now_ms = |sim: &mut Sim| strandline_disk::Disk::now(&sim.machine.running().disks[0]).boot_ns / 1_000_000;
    let calls: [fn(&mut Sim); 4] =
        [|sim| drop(sim.wait(sim.logs[0].seal()).expect("a seal")), Sim::create, roll_all, |sim| sim.truncate(1, 3)];
    for (number, call) in calls.into_iter().enumerate() {
        sim.commit(&[BUSY], 1);
        let started_ms = now_ms(&mut sim);
        call(&mut sim);
        let waited_ms = now_ms(&mut sim) - started_ms;
        assert!(waited_ms < 60, "call {number} took {waited_ms} ms");
    }
    sim.assert_durable();
}

#[test]
fn a_crash_leaves_no_recycled_file_that_the_pool_does_not_recognize() {
    let mut sim = unsynced(world_with(true));
    keep_busy(&mut sim, 2_200);
    sim.delete(0);
    sim.recreate(0);
    sim.crash_points = Some(Vec::new());
    keep_busy(&mut sim, 3_200);
    assert!(!paths(&sim.world, "spare/").is_empty());
    let spares = paths(&sim.world, "spare/");
    roll_all(&mut sim);
    assert!(spares.iter().any(|spare| sim.world.read_file(spare).is_none()), "a spare file was reused");
    for (turn, (point, _)) in sim.crash_points.iter().flatten().enumerate() {
        for (crash, world) in crashes(point, turn as u64) {
            for path in paths(&world, "spare/") {
                assert!(path.contains(&uid(&world, &path).to_string()), "{crash:?} at turn {turn}: {path}");
            }
        }
    }
}

#[test]
fn a_short_erasure_deadline_shortens_the_interval() {
    let options = options().journal_bytes(1 << 20).erase_within(Duration::from_secs(1));
    let mut sim = Sim::open(world_with(true), options, vec![History::default(); 4]);
    let has_record = |sim: &Sim, byte: u8| {
        let mut files = paths(&sim.world, "").into_iter().filter_map(|path| sim.world.read_file(&path));
        files.any(|bytes| bytes.chunks(512).any(|chunk| chunk == [byte; 512]))
    };
    for _ in 0..3 {
        let byte = sim.next_serial() as u8 | 1;
        sim.append(0, 8_000).expect("an append");
        assert!(has_record(&sim, byte));
        sim.delete(0);
        let deadline_ns = sim.world.now().boot_ns + 1_000_000_000;
        while sim.world.now().boot_ns < deadline_ns {
            sim.advance_secs(0);
            sim.append(BUSY, 10).expect("an append");
        }
        assert!(!has_record(&sim, byte));
        sim.recreate(0);
    }
}

#[test]
fn a_parked_file_that_is_gone_is_replaced_at_once() {
    let config =
        Config { idle_close_after: Some(Duration::from_millis(200)), ..(*options().check().expect("valid")).clone() };
    let mut sim = Sim::open(world_with(true), large_journal(config), vec![History::default(); 4]);
    for _ in 0..RECORDS {
        sim.append(0, 8_000).expect("an append");
    }
    keep_busy(&mut sim, 3_000);
    sim.world.remove_file("t0-r0-s1/data.0");
    let started_ns = sim.world.now().boot_ns;
    sim.append(0, 8_000).expect("an append");
    assert_eq!(paths(&sim.world, "t0-r0-s2/").len(), 1);
    assert!(sim.world.now().boot_ns < started_ns + 60_000_000);
}

/// Whether an append completes while the sync of another log's write-back hangs.
fn overtakes_a_flush(world: SimWorld, cache: WriteCache, laps: usize) -> bool {
    let options = small_journal(Config { shards: 1, ..config() }).journal_bytes(256 << 10);
    let options = options.write_route(WriteRoute::Journal).write_cache(cache);
    let mut sim = Sim::open(world, options, vec![History::default(); 2]);
    for _ in 0..laps {
        sim.wrap_journal(1);
    }
    sim.commit(&[0, 1], 1);
    for kind in [OperationKind::Sync, OperationKind::DurableWrite] {
        inject(&sim.world, kind, SEGMENT, FaultEffect::Delay(2_000), Times::Once);
    }
    let _verified = sim.logs[0].verify(None);
    sim.until("the flush starts", |sim| sim.world.faults_fired() > 0);
    let (_, mut append) = sim.send(1, 900);
    (0..100).any(|_| {
        sim.turn();
        poll(&mut append).is_some()
    })
}

#[test]
fn a_frame_waits_for_other_flushes_only_if_it_may_have_been_in_the_cache() {
    let nvme = || {
        let world = world_with(false);
        world.report_nvme();
        world
    };
    assert!(!overtakes_a_flush(world_with(false), WriteCache::Auto, 1), "a stacked device may emulate FUA");
    assert!(!overtakes_a_flush(nvme(), WriteCache::Auto, 0), "a write to unwritten extents uses no FUA");
    assert!(overtakes_a_flush(nvme(), WriteCache::Auto, 1));
    assert!(overtakes_a_flush(world_with(false), WriteCache::Off, 0));
}

#[test]
fn on_ext4_without_a_journal_a_new_file_does_not_wait_for_the_checkpoint() {
    for lacks_journal in [true, false] {
        let world = world_with(false);
        if lacks_journal {
            world.report_no_journal();
        }
        let mut sim = Sim::open(world, options(), vec![History::default(); 4]);
        sim.world.keep_trace(true);
        assert!(paths(&sim.world, "t0-r0-s1/").is_empty());
        // Enough to prepare the next segment, but not to need it.
        for _ in 0..RECORDS * 2 / 3 {
            sim.append(0, 8_000).expect("an append");
        }
        for _ in 0..10 {
            sim.append(BUSY, 10).expect("an append");
        }
        assert_eq!(paths(&sim.world, "t0-r0-s1/").len(), 1);
        let syncs = traced(&sim.world, &["land", "Sync", "t0-r0-s1"]);
        assert_eq!(syncs, if lacks_journal { 2 } else { 0 }, "{:#?}", sim.world.trace());
    }
}
