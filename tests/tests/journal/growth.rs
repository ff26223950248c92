//! A journal starts small, and a larger one replaces it when the store gets busy.

use crate::fixture::*;
use strandline::{Config, Level};
use strandline_disk::sim::{FaultEffect, Times};
use strandline_disk::{Errno, OperationKind};

/// The journal grows from 64 KiB to 512 KiB for each busy log.
fn growing() -> Sim {
    Sim::new(config().write_back_bytes(256 << 10), 2)
}

fn sizes_kib(sim: &Sim) -> Vec<u64> {
    sim.world
        .files()
        .into_iter()
        .filter(|(path, _)| path.starts_with("journal/"))
        .map(|(_, bytes)| bytes >> 10)
        .collect()
}

#[test]
fn the_journal_stays_small_in_a_quiet_store_and_grows_with_the_number_of_busy_logs() {
    let options = Config { segment_bytes: 8 << 20, ..config() }.write_back_bytes(1 << 20);
    let mut sim = Sim::write_through(options, 2);
    for _ in 0..40 {
        sim.commit(&[0, 1], 1);
        sim.advance_secs(11);
    }
    assert_eq!(sizes_kib(&sim), [128]);
    sim.commit(&[0, 1], 30);
    sim.advance_secs(31);
    assert_eq!(sizes_kib(&sim), [1_024]);
    (2..8).for_each(|_| sim.create());
    sim.commit(&Vec::from_iter(0..8), 40);
    sim.advance_secs(31);
    assert_eq!(sizes_kib(&sim), [4_096]);
    sim.wrap_journal(0);
    sim.assert_durable();
    assert_eq!(sizes_kib(&sim.reopen(sim.killed())), [4_096]);
}

#[test]
fn a_crash_at_any_step_of_the_replacement_loses_nothing() {
    let mut sim = growing();
    sim.crash_points = Some(Vec::new());
    sim.commit(&[0, 1], 25);
    assert_eq!(sizes_kib(&sim), [1_024]);
    let has_both = |(world, _): &(_, _)| paths(world, RING).len() == 2;
    assert!(sim.crash_points.iter().flatten().any(has_both));
    sim.check_crash_points().expect("every crash");
}

#[test]
fn frames_that_await_a_sync_are_durable_in_the_journal_that_has_them() {
    let mut sim = growing();
    for round in 0..120 {
        let batch = sim.batch(round % 2, 900);
        let append = sim.logs[round % 2].append_with(batch, Level::Written).expect("queued");
        sim.wait(append).expect("written");
        let durable = Vec::from_iter(sim.logs.iter().map(|log| log.latest()));
        let recovered = sim.reopen(sim.power_cut());
        assert!(recovered.logs.iter().zip(durable).all(|(log, durable)| log.latest() >= durable), "round {round}");
    }
    assert_eq!(sizes_kib(&sim), [1_024]);
}

#[test]
fn without_space_for_a_larger_journal_the_small_one_goes_on() {
    for kind in [OperationKind::Open, OperationKind::Allocate, OperationKind::Write] {
        let mut sim = growing();
        inject(&sim.world, kind, "journal/new.", FaultEffect::Errno(Errno::NOSPC), Times::Forever);
        sim.commit(&[0, 1], 60);
        assert_eq!((sizes_kib(&sim), sim.world.faults_fired()), (vec![64], 1), "{kind:?}");
        sim.assert_durable();
        sim.world.clear_faults();
        sim.advance_secs(11);
        sim.commit(&[0, 1], 30);
        assert_eq!(sizes_kib(&sim), [1_024], "{kind:?}");
    }
}
