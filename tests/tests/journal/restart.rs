//! A restart scans only what was appended since the last index checkpoint, which is never more than a hint.

use crate::fixture::*;
use strandline::{Config, Offset, ReadError, Time};
use strandline_disk::sim::{FaultEffect, SimWorld, Times};
use strandline_disk::{Errno, OperationKind};

const CHECKPOINTS: &str = "manifest/index.";
const BATCHES: usize = 1_000;

/// A checkpoint is due after every 128 KiB.
fn options() -> Config {
    large_journal(Config { segment_bytes: 4 << 20, ..config() }).write_back_bytes(64 << 10)
}

/// Two logs of about 1 MiB.
fn filled() -> Sim {
    let mut sim = Sim::new(options(), 2);
    for _ in 0..BATCHES / 10 {
        sim.world.let_pass(2);
        sim.commit(&[[0; 10], [1; 10]].concat(), 1);
    }
    sim
}

fn closed(mut sim: Sim) -> (Sim, SimWorld) {
    sim.machine.close().expect("a clean close");
    let world = sim.power_cut();
    (sim, world)
}

fn scanned(sim: &mut Sim) -> u64 {
    sim.machine.running().report.scanned_bytes
}

/// Counts the disk reads of log 0's segment for a reopen, one read of the last batch and one append.
fn reads_until_ready(sim: &Sim, world: SimWorld) -> usize {
    world.keep_trace(true);
    let mut sim = sim.reopen(world);
    sim.read(0, Offset(BATCHES as u64 - 1), 1).expect("a read");
    sim.append(0, 10).expect("an append");
    let reads = traced(&sim.world, &["start", "Read", SEGMENT]);
    sim.assert_durable();
    reads
}

#[test]
fn a_clean_restart_reads_only_the_end_of_a_segment() {
    let (sim, world) = closed(filled());
    assert!((1..=4).contains(&reads_until_ready(&sim, world.snapshot())));
    assert!(reads_until_ready(&sim, without(world, CHECKPOINTS)) > 16, "without checkpoints it scans");
}

#[test]
fn a_crash_scans_what_followed_the_last_checkpoint() {
    let sim = filled();
    for (crash, world) in crashes(&sim.world, 1) {
        let (mut fast, mut slow) = (sim.reopen(world.snapshot()), sim.reopen(without(world, CHECKPOINTS)));
        assert!(scanned(&mut fast) < 400 << 10 && scanned(&mut slow) > 2_000_000, "{crash:?}: {}", scanned(&mut fast));
        fast.assert_durable();
        for (offset, batch) in slow.read(0, Offset(0), 1).expect("a read").iter().enumerate().step_by(37) {
            assert_eq!(
                serials(&fast.read(0, batch.first(), 64 << 10).expect("a read")),
                sim.histories[0].sent[offset..]
            );
            for time in [Time::Client(sim.histories[0].sent[offset]), Time::Store(batch.store_time_ms())] {
                assert_eq!(fast.wait(fast.logs[0].offset_at(time)), slow.wait(slow.logs[0].offset_at(time)));
            }
        }
    }
}

#[test]
fn a_crash_at_any_step_of_a_checkpoint_loses_nothing() {
    let mut sim = Sim::new(options().write_back_bytes(16 << 10), 1);
    sim.commit(&[0; 8], 3);
    sim.crash_points = Some(Vec::new());
    for _ in 0..12 {
        sim.world.let_pass(1); // A checkpoint waits for an idle window between commits.
        sim.commit(&[0; 8], 1);
    }
    assert_eq!(paths(&sim.world, CHECKPOINTS).len(), 2);
    sim.check_crash_points().expect("every crash");
}

#[test]
fn a_checkpoint_from_before_a_truncation_is_ignored() {
    let mut sim = filled();
    let old = Vec::from_iter(paths(&sim.world, CHECKPOINTS).into_iter().map(|path| (sim.world.read_file(&path), path)));
    sim.truncate(0, 100);
    (0..400).for_each(|_| sim.append(0, 3_000).expect("an append"));
    let (sim, world) = closed(sim);
    old.iter().for_each(|(bytes, path)| world.put_file(path, bytes.as_ref().expect("a checkpoint")));
    sim.reopen(world).assert_durable();
}

#[test]
fn a_damaged_or_unreadable_checkpoint_only_costs_a_scan() {
    let (sim, whole) = closed(filled());
    for position in (0..2_000).step_by(97) {
        let world = whole.snapshot();
        for path in paths(&world, CHECKPOINTS) {
            match position % 3 {
                0 => world.corrupt(&path, position, 4),
                1 => world.truncate_file(&path, position),
                _ => world.spoil(&path, position),
            }
        }
        sim.reopen(world).check().unwrap_or_else(|error| panic!("byte {position}: {error}"));
    }
}

#[test]
fn a_checkpoint_that_cannot_be_written_affects_no_append() {
    for (kind, errno) in
        [(OperationKind::Open, Errno::NOSPC), (OperationKind::Write, Errno::NOSPC), (OperationKind::Write, Errno::IO)]
    {
        let mut sim = Sim::new(options(), 1);
        inject(&sim.world, kind, CHECKPOINTS, FaultEffect::Errno(errno), Times::Forever);
        sim.commit(&[0; 10], 40);
        let (sim, world) = closed(sim);
        sim.reopen(world).assert_durable();
    }
}

#[test]
fn corruption_before_a_checkpoint_is_reported_by_the_read_that_meets_it() {
    let live = filled();
    let killed = live.killed();
    let (sim, clean) = closed(live);
    for world in [killed, clean] {
        world.corrupt(SEGMENT, 100_000, 1);
        let mut sim = sim.reopen(world);
        sim.append(0, 10).expect("an append");
        let Err(ReadError::Corrupt { from, to, .. }) = sim.read(0, Offset(0), 64 << 10) else { panic!("not reported") };
        assert_eq!(to, from.plus(1));
        assert_eq!(serials(&sim.read(0, to, 64 << 10).expect("the rest")), sim.histories[0].sent[to.0 as usize..]);
    }
}

#[test]
fn recovery_syncs_a_replayed_segment_once_and_reads_none_of_its_unwritten_space() {
    let options = large_journal(Config { segment_bytes: 4 << 20, ..config() }).journal_bytes(4 << 20);
    let mut sim = Sim::new(options, 1);
    sim.commit(&[0; 4], 150); // About 620 KiB.
    assert_eq!(in_segments(&sim.world, 0), 0);
    let world = sim.killed();
    assert!(world.allocated_blocks(SEGMENT) > 170, "the file is allocated well past its batches");
    world.keep_trace(true);
    let mut reopened = sim.reopen(world);
    assert_eq!(traced(&reopened.world, &["start", "Sync", SEGMENT]), 1);
    let trace = reopened.world.trace();
    let reads = trace.iter().filter(|line| line.contains("start") && line.contains("Read") && line.contains(SEGMENT));
    let ends = reads.map(|line| {
        let (_, rest) = line.rsplit_once("..").expect("a range");
        rest.split(' ').next().and_then(|end| end.parse::<u64>().ok()).expect("a position")
    });
    let end = ends.max().expect("the segment is scanned");
    assert!((600 << 10..640 << 10).contains(&end), "it has read up to {end}");
    reopened.assert_durable();
}
