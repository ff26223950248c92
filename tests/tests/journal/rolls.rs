//! A log rolls without waiting for its write-back. The old segment is read from memory and stays unsealed until then.

use crate::fixture::*;
use crate::reads::check_reads_and_lookups;
use strandline::config::Sabotage;
use strandline::{Config, SegmentState};
use strandline_disk::sim::{FaultEffect, Loss, SimWorld, Times};
use strandline_disk::{Errno, OperationKind};

/// A segment takes 14 records of this size.
const BYTES: usize = 8_000;
const RECORDS: usize = 18;

fn options() -> Config {
    large_journal(Config { shards: 1, segment_bytes: 128 << 10, tail_cache_bytes: 0, ..config() })
}

/// Log 0 has rolled, and the write-back of all but its first `written_back` records has met `effect`.
fn rolled(mut sim: Sim, written_back: usize, effect: FaultEffect) -> Sim {
    for count in 0..RECORDS {
        if count == written_back {
            sim.write_back(0);
            for kind in [OperationKind::Write, OperationKind::DurableWrite] {
                inject(&sim.world, kind, SEGMENT, effect.clone(), Times::Forever);
            }
        }
        sim.world.let_pass(2);
        let appends = [sim.send(0, BYTES), sim.send(1, 100)];
        for append in appends {
            sim.finish(append).expect("an append");
        }
    }
    assert_eq!(in_segments(&sim.world, 0), written_back);
    sim
}

fn first_state(sim: &mut Sim) -> SegmentState {
    sim.wait(sim.logs[0].stats()).expect("the log's state").segments[0].state
}

#[test]
fn a_roll_waits_for_no_write_back_and_its_records_stay_readable_and_durable() {
    for written_back in [0, 5] {
        for sim in [Sim::new(options(), 2), Sim::write_through(options(), 2)] {
            let mut sim = rolled(sim, written_back, FaultEffect::Delay(15_000));
            check_reads_and_lookups(&mut sim, 0);
            sim.assert_durable();
            assert_eq!(in_segments(&sim.world, 0), written_back);

            sim.world.clear_faults();
            assert_eq!(first_state(&mut sim), SegmentState::Sealed);
            check_reads_and_lookups(&mut sim, 0);
            sim.assert_durable();
        }
    }
}

#[test]
fn a_seal_before_the_write_back_is_detected() {
    for defect in [None, Some(Sabotage::SealBeforeWriteBack)] {
        let mut sim = Sim::write_through(options().sabotage(defect), 2);
        sim.crash_points = Some(Vec::new());
        for _ in 0..RECORDS {
            sim.append(0, BYTES).expect("an append");
            sim.append(1, 100).expect("an append");
        }
        sim.advance_secs(0);
        let is_whole = |(point, histories): &(SimWorld, Vec<History>)| {
            let mut sim = Sim::open(point.crash_image(1, Loss::DropAll), options(), histories.clone());
            sim.check().is_ok()
        };
        assert_eq!(sim.crash_points.iter().flatten().all(is_whole), defect.is_none());
    }
}

/// As [`rolled`], but the write-back has failed with `errno`, after appends went to the next segment.
fn failed(errno: Errno) -> Sim {
    let mut sim = Sim::new(options(), 2);
    inject(&sim.world, OperationKind::Write, SEGMENT, FaultEffect::Delay(400), Times::Once);
    for _ in 0..RECORDS {
        sim.append(0, BYTES).expect("an append");
        sim.append(1, 100).expect("an append");
    }
    for kind in [OperationKind::Write, OperationKind::Sync] {
        inject(&sim.world, kind, SEGMENT, FaultEffect::Errno(errno), Times::Forever);
    }
    for _ in 0..5 {
        sim.advance_secs(1);
    }
    assert!(sim.append(0, BYTES).is_err());
    sim
}

#[test]
fn both_backlogs_survive_a_failed_write_back_of_the_rolled_segment() {
    let mut sim = failed(Errno::IO);
    sim.wrap_journal(1);
    assert_eq!(paths(&sim.world, RESCUE).len(), 1);
    assert_eq!(first_state(&mut sim), SegmentState::Closed);
    sim.write_back(0); // Verifying reports no corruption in what was never written.
    sim.assert_durable();
}

#[test]
fn a_rolled_segment_is_written_back_and_sealed_once_there_is_space() {
    let mut sim = failed(Errno::NOSPC);
    sim.wrap_journal(1);
    sim.world.clear_faults();
    sim.crash_points = Some(Vec::new());
    let resumed = (0..10).any(|_| {
        sim.advance_secs(1);
        sim.append(0, BYTES).is_ok()
    });
    assert!(resumed);
    sim.check_crash_points().expect("nothing is lost");
    sim.crash_points = None;
    assert_eq!(first_state(&mut sim), SegmentState::Sealed);
    assert_eq!(paths(&sim.world, RESCUE), [""; 0]);
    sim.assert_durable();
}

#[test]
fn deleting_a_log_drops_both_backlogs() {
    for mut sim in [failed(Errno::IO), rolled(Sim::new(options(), 2), 0, FaultEffect::Delay(2_000))] {
        sim.delete(0);
        sim.world.clear_faults();
        sim.recreate(0);
        sim.wrap_journal(1);
        sim.advance_secs(1);
        assert_eq!(paths(&sim.world, RESCUE), [""; 0]);
        sim.assert_durable();
    }
}
