//! Deleted records leave every file within `erase_within`, and erasing them loses nothing else.

use crate::fixture::*;
use std::time::Duration;
use strandline::{Config, Offset, Record};
use strandline_disk::sim::{FaultEffect, SimWorld, Times};
use strandline_disk::{Errno, OperationKind};

const SECONDS: u64 = 40;
const SECRET: u8 = 0x5e;

fn erasing(options: Config) -> Config {
    options.erase_within(Duration::from_secs(SECONDS))
}

/// Appends to log 0, in the same commits as log 1.
fn append_secrets(sim: &mut Sim, count: usize) {
    for round in 0..count {
        let mut batch = sim.logs[0].batch();
        batch
            .push(&Record { value: Some(&vec![SECRET; 2_000 + round % 3 * 2_000]), ..Record::default() })
            .expect("fits");
        let append = sim.logs[0].append(batch.build().expect("a batch")).expect("admitted");
        sim.commit(&[1], 1);
        sim.wait(append).expect("an append");
    }
}

fn files_with_secret(world: &SimWorld) -> Vec<String> {
    let holds =
        |path: &String| world.read_file(path).is_some_and(|bytes| bytes.chunks(32).any(|chunk| chunk == [SECRET; 32]));
    paths(world, "").into_iter().filter(holds).collect()
}

#[track_caller]
fn assert_erased_in_time(sim: &mut Sim) {
    (0..8).for_each(|_| sim.advance_secs(SECONDS / 8));
    assert_eq!((files_with_secret(&sim.world), files_with_secret(&sim.power_cut())), (vec![], vec![]));
    sim.reopen(sim.power_cut()).check_log(1).expect("the other log is whole");
}

#[test]
fn without_erasure_deleted_records_stay_in_the_journal_and_for_five_minutes_in_spare_files() {
    let mut sim = Sim::new(large_journal(config()), 2);
    append_secrets(&mut sim, 80);
    sim.delete(0);
    sim.advance_secs(0);
    sim.advance_secs(200);
    assert!(files_with_secret(&sim.world).iter().any(|path| path.starts_with("spare/")));
    // A restart does not reset the age.
    for mut sim in [Sim::open(sim.killed(), sim.options(), Vec::new()), sim] {
        sim.advance_secs(101);
        assert_eq!(files_with_secret(&sim.world), [ring(&sim.world)]);
    }
}

#[test]
fn a_deleted_log_is_erased_at_any_journal_position() {
    for (count, later_commits) in (5..17).chain([80]).flat_map(|count| [(count, 0), (count, 30)]) {
        let mut sim = Sim::new(erasing(small_journal(config())), 3);
        append_secrets(&mut sim, count);
        sim.delete(0);
        sim.commit(&[1, 2, 1, 2, 1, 2], later_commits);
        assert_erased_in_time(&mut sim);
    }
}

#[test]
fn truncated_records_are_erased() {
    for count in [5, 80] {
        let mut sim = Sim::new(erasing(large_journal(config())), 2);
        sim.commit(&[0, 1], 3);
        append_secrets(&mut sim, count);
        sim.truncate(0, 3);
        assert_erased_in_time(&mut sim);
        sim.assert_durable();
    }
}

fn trimmed(options: Config, secrets: usize, kept: usize) -> Sim {
    let mut sim = Sim::new(options, 2);
    append_secrets(&mut sim, secrets);
    sim.commit(&[0, 1], kept);
    sim.wait(sim.logs[0].trim(Offset(secrets as u64))).expect("a trim");
    sim
}

fn assert_kept(sim: &mut Sim) {
    let start = sim.logs[0].bounds().start;
    assert_eq!(serials(&sim.read(0, start, 64 << 10).expect("readable")), sim.histories[0].sent);
    assert_eq!((sim.check_log(1), sim.damage()), (Ok(()), String::new()));
}

#[test]
fn trimmed_records_are_erased_from_active_and_sealed_segments_and_after_a_restart() {
    for (secrets, kept) in [(5, 0), (5, 5), (70, 230)] {
        let sim = trimmed(erasing(large_journal(config())), secrets, kept);
        for mut sim in [sim.reopen(sim.power_cut()), sim] {
            assert_erased_in_time(&mut sim);
            assert_kept(&mut sim);
        }
    }
}

#[test]
fn a_crash_at_any_turn_of_an_erasure_loses_nothing() {
    let mut sim = trimmed(erasing(small_journal(config())), 4, 2);
    sim.crash_points = Some(Vec::new());
    for _ in 0..3 {
        sim.world.let_pass(SECONDS * 250);
        sim.commit(&[1], 6);
        sim.advance_secs(0);
    }
    assert_eq!(files_with_secret(&sim.world), [""; 0]);
    for (seed, (point, histories)) in (0..).zip(sim.crash_points.take().expect("crash points")) {
        crashes(&point, seed)
            .into_iter()
            .for_each(|(_, world)| assert_kept(&mut Sim::open(world, sim.options(), histories.clone())));
    }
}

#[test]
fn a_failed_rewrite_or_unlink_is_retried() {
    for (kind, path) in
        [(OperationKind::Open, "data.1"), (OperationKind::Write, "data.1"), (OperationKind::Unlink, SEGMENT)]
    {
        let mut sim = trimmed(erasing(large_journal(config())), 5, 5);
        inject(&sim.world, kind, path, FaultEffect::Errno(Errno::IO), Times::Once);
        assert_erased_in_time(&mut sim);
        assert_eq!(sim.world.faults_fired(), 1);
        assert_kept(&mut sim);
    }
}

/// A killed store whose log 1 has lost its segment, so that the journal is kept. Also returns the segment's uid.
fn with_a_missing_segment(options: Config) -> (Sim, strandline::id::Uid) {
    let mut sim = Sim::new(options, 3);
    sim.commit(&[0, 1, 2], 1);
    append_secrets(&mut sim, 5);
    sim.advance_secs(0);
    let world = sim.killed();
    let segment = uid(&world, "t1-r0-s0/data.0");
    let mut sim = sim.reopen(without(world, "t1-r0-s0/data.0"));
    assert!(sim.damage().contains("cannot be recovered"));
    (sim, segment)
}

#[test]
fn a_journal_kept_for_a_missing_segment_holds_only_that_segments_batches() {
    let (mut sim, needed) = with_a_missing_segment(erasing(large_journal(config())));
    let batches = journalled(&sim.world, needed);
    assert!(!batches.is_empty());
    inject(&sim.world, OperationKind::Write, "journal/new.", FaultEffect::Errno(Errno::NOSPC), Times::Once);
    sim.delete(0);
    (0..8).for_each(|_| sim.advance_secs(SECONDS / 8));
    assert_eq!((files_with_secret(&sim.world), files_with_secret(&sim.power_cut())), (vec![], vec![]));
    assert_eq!(journalled(&sim.power_cut(), needed), batches);

    [1, 2].into_iter().for_each(|log| sim.delete(log));
    (0..8).for_each(|_| sim.advance_secs(SECONDS / 8));
    assert_eq!(paths(&sim.power_cut(), "journal/"), [ring(&sim.world)]);
}

#[test]
fn a_shortened_segment_keeps_its_tail_across_a_crash_at_any_moment() {
    let mut sim = Sim::new(large_journal(config()), 1);
    (0..10).for_each(|_| sim.append(0, 15_000).expect("an append"));
    sim.wait(sim.logs[0].seal()).expect("sealed");
    let log = sim.logs[0].clone();
    let pin = sim.wait(log.pin_async(Offset(3))).expect("a pin");
    assert_eq!(sim.wait(log.shorten(Offset(8))), Ok(Offset(0)));
    drop(pin);

    sim.crash_points = Some(Vec::new());
    assert_eq!(sim.wait(log.shorten(Offset(8))), Ok(Offset(8)));
    sim.until("the old file is gone", |sim| sim.world.read_file(SEGMENT).is_none());
    for (turn, (point, _)) in sim.crash_points.take().expect("crash points").iter().enumerate() {
        for (crash, world) in crashes(point, turn as u64) {
            let mut sim = sim.reopen(world);
            assert_eq!(sim.wait(sim.logs[0].shorten(Offset(8))), Ok(Offset(8)));
            sim.until("the old file is gone", |sim| sim.world.read_file(SEGMENT).is_none());
            let tail = serials(&sim.read(0, Offset(8), 64 << 10).expect("readable"));
            assert_eq!(tail, sim.histories[0].sent[8..], "{crash:?} at turn {turn}");
        }
    }
}
