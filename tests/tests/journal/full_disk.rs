//! Recovery on a disk without free space.

use crate::fixture::*;
use strandline::Offset;
use strandline_disk::sim::{FaultEffect, SimWorld, Times};
use strandline_disk::{Errno, OperationKind};

/// A store whose log 0 has three durable batches, then a torn one, then a whole one that was never acknowledged.
fn with_a_torn_tail() -> (Sim, SimWorld) {
    let mut sim = Sim::new(strandline::Config { sync: strandline::config::SyncMode::Dsync, ..config() }, 1);
    sim.commit(&[0], 3);
    sim.advance_secs(0);
    let histories = sim.histories.clone();
    [sim.send(0, 5_000), sim.send(0, 5_000)].into_iter().for_each(|append| sim.finish(append).expect("an append"));
    let (world, torn) = (sim.killed(), sim.read(0, Offset(3), 1).expect("a read")[0].position().0);
    world.zero(SEGMENT, torn..torn + 512);
    sim.histories = histories;
    (sim, world)
}

#[test]
fn a_torn_tail_that_cannot_be_saved_or_cleared_leaves_the_log_readable_and_deletable() {
    for (kind, path) in
        [(OperationKind::Open, "torn."), (OperationKind::Write, "torn."), (OperationKind::Write, SEGMENT)]
    {
        let (sim, world) = with_a_torn_tail();
        inject(&world, kind, path, FaultEffect::Errno(Errno::NOSPC), Times::Forever);
        let mut sim = sim.reopen(world);
        assert!(sim.world.faults_fired() > 0);
        assert_eq!((sim.check(), sim.logs[0].latest()), (Ok(()), Offset(3)), "{path}");

        let mut trimmed = sim.reopen(sim.world.snapshot());
        assert_eq!(trimmed.wait(trimmed.logs[0].trim(Offset(2))), Ok(Offset(2)));
        trimmed.delete(0);

        sim.reopen(sim.world.snapshot()).machine.close().expect("a clean close");

        sim.world.clear_faults();
        sim.until("appends resume", |sim| sim.append(0, 900).is_ok());
        sim.assert_durable();
    }
}

#[test]
fn a_sparse_file_is_allocated_before_a_batch_is_journalled() {
    let mut sim = Sim::new(large_journal(config()), 2);
    sim.commit(&[0, 1], 1);
    let world = sim.killed();
    world.truncate_file(SEGMENT, config().segment_bytes);
    let mut sim = sim.reopen(world);
    sim.commit(&[0, 1], 1);
    inject(&sim.world, OperationKind::Allocate, SEGMENT, FaultEffect::Errno(Errno::NOSPC), Times::Forever);
    assert!((0..20).any(|_| sim.append(0, 10_000).is_err()), "batches were acknowledged into a hole");
    sim.assert_durable();
}

#[test]
fn erasure_deletes_a_torn_tail_that_was_saved_before_it_was_on() {
    let (sim, world) = with_a_torn_tail();
    let sim = sim.reopen(world);
    let saved = |world: &SimWorld| paths(world, "t0-r0-s0/torn.").len();
    let world = sim.killed();
    assert_eq!(saved(&world), 1);

    inject(&world, OperationKind::Unlink, "torn.", FaultEffect::Errno(Errno::IO), Times::Once);
    let options = sim.options().erase_within(std::time::Duration::from_secs(4));
    let mut sim = Sim::open(world, options, sim.histories.clone());
    (0..4).for_each(|_| sim.advance_secs(1));
    assert_eq!((sim.world.faults_fired(), saved(&sim.power_cut())), (1, 0));
    sim.assert_durable();
}

#[test]
fn a_trim_overtakes_an_append_that_waits_for_a_segment() {
    let mut sim = Sim::new(large_journal(config()), 1);
    let sweeper: std::sync::Arc<strandline::Listener> = std::sync::Arc::new(|_| {});
    sim.machine.running().scheduler().sweeps.listen(&sweeper);
    sim.commit(&[0], 3);
    inject(&sim.world, OperationKind::Allocate, "t0-r0-s", FaultEffect::Errno(Errno::NOSPC), Times::Forever);
    let mut appends = Vec::from_iter((0..30).map(|_| sim.send(0, 10_000).1));
    assert_eq!(sim.wait(sim.logs[0].trim(Offset(2))), Ok(Offset(2)));
    assert!(poll(&mut appends[29]).is_none(), "the last append is still waiting");
    sim.world.clear_faults();
    appends.into_iter().for_each(|append| sim.finish((0, append)).expect("an append"));
}

#[test]
fn a_footer_that_does_not_fit_does_not_fail_a_close() {
    let mut sim = Sim::new(large_journal(config()), 1);
    sim.commit(&[0], 3);
    sim.write_back(0);
    sim.advance_secs(1);
    inject(&sim.world, OperationKind::Write, SEGMENT, FaultEffect::Errno(Errno::NOSPC), Times::Forever);
    sim.wait(sim.logs[0].seal()).expect_err("no space for the footer");
    sim.machine.close().expect("a clean close");
    sim.reopen(sim.power_cut()).check().expect("all records");
}

#[test]
fn large_segments_grow_until_the_disk_is_at_its_threshold() {
    strandline_tests::harness::seeds::for_each_seed(3, |seed| {
        let mut random = strandline_testkit::Random::new(seed);
        let world = world();
        world.reserve_whole_ranges();
        world.set_capacity((6 << 20) + (random.below_u64(1_000) << 12));
        let hard = 512 << 10;
        let config = strandline::Config {
            segment_bytes: random.pick(&[4 << 20, 64 << 20, 1 << 30]),
            free_soft_bytes: Some(hard),
            free_hard_bytes: Some(hard),
            ..config()
        };
        let logs = 1 + random.below(3);
        let mut sim = Sim::open(world, small_journal(config), vec![History::default(); logs]);
        while sim.append(random.below(logs), random.pick(&[7_000, 15_000])).is_ok() {}
        assert!(sim.world.free_bytes() < hard + hard / 4, "{} bytes are free", sim.world.free_bytes());
        sim.assert_durable();
        Ok(())
    });
}
