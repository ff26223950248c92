//! Creating many logs in a row, and appending to them.

use crate::fixture::*;
use strandline::Config;
use strandline_disk::OperationKind;
use strandline_disk::sim::{FaultEffect, Times};

fn store() -> Sim {
    Sim::new(large_journal(Config { shards: 1, logs_max: 300, ..config() }), 0)
}

/// Creates a log, and returns whether it has a durable first segment.
fn has_segment(sim: &mut Sim) -> bool {
    sim.create();
    !paths(&sim.power_cut(), &format!("t{}-r0-s0/data.", sim.logs.len() - 1)).is_empty()
}

#[test]
fn only_a_burst_of_new_logs_gets_no_segments() {
    let mut sim = store();
    let prepared = Vec::from_iter((0..20).map(|_| has_segment(&mut sim)));
    assert_eq!(prepared, Vec::from_iter((0..20).map(|log| log < 16)));
    sim.advance_secs(1);
    assert!(has_segment(&mut sim));
}

#[test]
fn a_log_from_a_burst_can_be_written_or_deleted_at_once() {
    let mut sim = store();
    (0..20).for_each(|_| sim.create());
    sim.crash_points = Some(Vec::new());
    sim.commit(&[18, 19], 2);
    sim.check_crash_points().expect("nothing acknowledged is lost");
    sim.crash_points = None;
    (0..20).for_each(|_| sim.create());
    sim.delete(39);
    sim.advance_secs(5);
    assert_eq!(paths(&sim.world, "t39-"), [""; 0]);
}

#[test]
fn appends_keep_their_order_among_hundreds_of_logs() {
    let mut sim = store();
    (0..260).for_each(|_| sim.create());
    sim.commit(&Vec::from_iter((0..29).map(|index| index % 3 * 100)), 3);
    assert_eq!(sim.logs[0].latest().0, 30);
    sim.assert_durable();
}

#[test]
fn logs_that_fill_together_grow_few_files_ahead_of_need() {
    let mut sim = Sim::new(large_journal(Config { shards: 1, descriptors_max: Some(1_024), ..config() }), 60);
    sim.commit(&Vec::from_iter(0..60), 1);
    sim.world.keep_trace(true);
    inject(&sim.world, OperationKind::Allocate, "s0/data.0", FaultEffect::Delay(1_000_000), Times::Forever);
    for log in 0..60 {
        for _ in 0..6 {
            sim.append(log, 16_000).expect("it fits the first allocation");
        }
    }
    assert_eq!(traced(&sim.world, &["start", "Allocate", "s0/data.0"]), 32);
}
