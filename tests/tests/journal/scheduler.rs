//! Cold reads are split into pieces only while commits run. Appends are throttled when space reclamation falls behind.

use crate::fixture::*;
use strandline::simulation::IoClass as Class;
use strandline::{AppendError, Config, Level, Offset, Stage, Work};
use strandline_disk::sim::{FaultEffect, SimWorld, Times};
use strandline_disk::{Disk, Errno, OperationKind};

/// A store without caches, whose first log has most of a MiB on the disk.
fn uncached() -> Sim {
    let config = Config {
        segment_bytes: 2 << 20,
        arena_bytes: 16 << 20,
        read_bytes_max: 1 << 20,
        tail_cache_bytes: 0,
        ..config()
    };
    let world = SimWorld::new(1);
    world.set_pool_bytes(config.arena_bytes);
    let mut sim = Sim::open(world, large_journal(config).block_cache_bytes(0), vec![History::default(); 2]);
    (0..60).for_each(|_| sim.append(0, 15_000).expect("an append"));
    sim.write_back(0);
    sim
}

#[test]
fn waiting_reads_leave_half_of_the_arena_to_commits() {
    let mut sim = uncached();
    let reads = Vec::from_iter((0..40).map(|_| sim.logs[0].read(Offset(0), 1 << 20)));
    (0..5).for_each(|_| sim.turn());
    assert!(sim.machine.running().disks[0].pool().take(4 << 20).is_some());
    sim.append(1, 15_000).expect("an append");
    for read in reads {
        assert!(!sim.wait(read).expect("readable").batches.is_empty());
    }
}

/// Like `uncached`, with that log's segment sealed and not open.
fn unopened() -> Sim {
    let mut sim = uncached();
    sim.wait(sim.logs[0].seal()).expect("a seal");
    sim.reopen(sim.killed())
}

#[test]
fn queued_reads_hold_no_file_let_small_ones_pass_and_are_skipped_once_dropped() {
    let mut sim = unopened();
    sim.commit(&[1], 1);
    sim.world.keep_trace(true);
    let reads = Vec::from_iter((0..150).map(|_| sim.logs[0].read(Offset(0), 1 << 20)));
    let [last, small] = [1 << 20, 1].map(|bytes| sim.logs[0].read(Offset(0), bytes));
    sim.wait(small).expect("readable");
    drop(reads);
    assert_eq!(serials(&sim.wait(last).expect("readable").batches), sim.histories[0].sent);
    let opened = traced(&sim.world, &["start", "Open", SEGMENT]);
    assert!(opened < 100, "{opened}");
}

#[test]
fn segment_opens_are_limited_while_commits_run_and_a_failed_open_blocks_no_other() {
    for (is_busy, expected) in [(true, 1..=16), (false, 17..=40)] {
        let mut sim = unopened();
        if is_busy {
            sim.commit(&[1], 1);
        }
        sim.world.keep_trace(true);
        inject(&sim.world, OperationKind::Open, SEGMENT, FaultEffect::Errno(Errno::IO), Times::Once);
        let reads = Vec::from_iter((0..40).map(|_| sim.logs[0].read(Offset(0), 1)));
        sim.until("the first read of the index", |sim| traced(&sim.world, &["Read", SEGMENT]) > 0);
        let opened = traced(&sim.world, &["start", "Open", SEGMENT]) - 1;
        assert!(expected.contains(&opened), "{opened}");
        assert_eq!(reads.into_iter().filter_map(|read| sim.wait(read).ok()).count(), 39);
    }
}

#[test]
fn a_cold_read_is_split_only_beside_commits_and_survives_a_failed_piece() {
    let mut sim = uncached();
    sim.world.keep_trace(true);
    let reads = |sim: &mut Sim| {
        let before = traced(&sim.world, &["Read", SEGMENT]);
        assert_eq!(serials(&sim.read(0, Offset(0), 1 << 20).expect("readable")), sim.histories[0].sent);
        traced(&sim.world, &["Read", SEGMENT]) - before
    };
    let busy = reads(&mut sim);
    for what in [FaultEffect::Short, FaultEffect::Errno(Errno::IO)] {
        inject(&sim.world, OperationKind::Read, SEGMENT, what, Times::Once);
        reads(&mut sim);
    }
    (0..2).for_each(|_| sim.advance_secs(1));
    let idle = reads(&mut sim);
    assert!(idle > 0 && busy >= 3 * idle && sim.world.faults_fired() == 2, "{busy} and {idle}");
}

fn now_ns(sim: &mut Sim) -> u64 {
    sim.machine.running().disks[0].now().boot_ns
}

#[test]
fn the_end_of_a_commit_admits_background_io_of_another_thread() {
    let mut sim = Sim::new(large_journal(config()), 1);
    sim.commit(&[0], 3);
    let scheduler = sim.machine.running().scheduler().clone();
    // This disk is never turned, so none of its timers fires.
    let disk = sim.world.open();
    scheduler.gaps.begin(now_ns(&mut sim));
    let mut piece = Box::pin(scheduler.admit(&disk, Class::Compaction, 1 << 20, || false));
    assert!(poll(&mut piece).is_none());
    sim.commit(&[0], 1);
    sim.advance_secs(0);
    assert!(poll(&mut piece).is_some());
}

/// Reports that expiry has fallen a gigabyte behind.
fn fall_behind(sim: &mut Sim) {
    let now_ns = now_ns(sim);
    let scheduler = sim.machine.running().scheduler();
    for _ in 0..1_024 {
        scheduler.backlog(Work::Expiry, |backlog| backlog.add(1 << 20, now_ns));
        scheduler.admit_appends(1 << 20, now_ns);
    }
}

#[test]
fn throttled_appends_keep_their_order_and_block_neither_reads_nor_a_close() {
    for closes in [false, true] {
        let mut sim = Sim::new(large_journal(config()), 2);
        fall_behind(&mut sim);
        let mut appends = Vec::from_iter((0..60).map(|index| sim.send(index % 2, 15_000)));
        drop(appends.remove(40)); // A cancelled append keeps its place.
        (0..4).for_each(|_| sim.advance_secs(0));
        assert!(sim.logs.iter().all(|log| log.latest() < Offset(30)), "nothing was held");
        sim.assert_durable();
        if closes {
            sim.machine.close().expect("a clean close");
        } else {
            sim.machine.running().scheduler().backlog(Work::Expiry, |backlog| backlog.cancel(u64::MAX));
        }
        appends.into_iter().for_each(|append| sim.finish(append).expect("an append"));
        sim.reopen(sim.power_cut()).check().expect("all are durable");
    }
}

#[test]
fn an_append_to_a_full_disk_waits_only_while_space_is_being_freed() {
    let config = Config { free_hard_bytes: Some(1 << 30), ..config() };
    let mut sim = Sim::new(large_journal(config), 1);
    sim.commit(&[0], 1);
    let sealed = sim.wait(sim.logs[0].seal()).expect("sealed");
    sim.commit(&[0], 1);
    let world = sim.killed();
    world.set_capacity(1 << 29);
    let mut sim = sim.reopen(world);
    assert_eq!(sim.machine.running().pressure().stage, Stage::Hard);

    let now_ns = now_ns(&mut sim);
    sim.machine.running().scheduler().backlog(Work::Expiry, |backlog| backlog.add(1, now_ns));
    let batch = sim.batch(0, 900);
    let mut append = sim.logs[0].append_with(batch, Level::Accepted).expect("queued");
    let expiry = sim.logs[0].expire_segment(sealed.segment.expect("a segment").seq, sealed.end);
    sim.wait(expiry).expect("it overtakes the append");
    assert!(poll(&mut append).is_none());
    sim.advance_secs(20);
    assert!(matches!(sim.wait(append), Err(AppendError::DiskAlmostFull { .. })));
}

/// How many bytes of new `work` the scheduler would attribute to the writes of `action`.
fn attributed(sim: &mut Sim, work: Work, action: impl FnOnce(&mut Sim)) -> u64 {
    let deficit = |sim: &mut Sim| {
        let mut backlog = sim.machine.running().scheduler().backlog(work, |backlog| *backlog);
        backlog.add(1 << 40, 0);
        backlog.deficit()
    };
    sim.machine.running().scheduler().backlog(work, |backlog| backlog.add(1, 0));
    sim.machine.running().scheduler().admit_appends(1 << 30, 0);
    let before = deficit(sim);
    action(sim);
    deficit(sim) - before
}

#[test]
fn unused_space_in_segments_counts_towards_the_lag_of_reclaiming() {
    for work in [Work::Expiry, Work::Removal] {
        let config =
            Config { batch_bytes_max: 96 << 10, commit_bytes_max: 128 << 10, arena_bytes: 16 << 20, ..config() };
        let world = SimWorld::new(1);
        world.set_pool_bytes(config.arena_bytes);
        let mut sim = Sim::open(world, large_journal(config), vec![History::default()]);
        // Two batches fill 70 % of a segment.
        let bytes = attributed(&mut sim, work, |sim| (0..42).for_each(|_| sim.append(0, 90_000).expect("an append")));
        assert!((19..=22).contains(&(bytes / (256 << 10))), "{work:?}: {bytes}");
    }
}

#[test]
fn the_output_of_compaction_counts_towards_the_lag_of_reclaiming() {
    let mut sim = Sim::new(large_journal(config()), 1);
    sim.commit(&[0], 30);
    sim.wait(sim.logs[0].seal()).expect("sealed");
    let bytes = attributed(&mut sim, Work::Expiry, crate::replication::compact);
    assert_eq!(bytes, sim.wait(sim.logs[0].stats()).expect("stats").segments[0].file_bytes);
}
