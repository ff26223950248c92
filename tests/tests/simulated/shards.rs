//! The shards of one process share a manifest, a failed flush in one affects all, and their number may change between
//! opens.

use std::cell::Cell;
use std::rc::Rc;
use strandline::Level;
use strandline::config::Config;
use strandline_disk::OperationKind;
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, Times};
use strandline_tests::harness::images::crash_at_sampled_turns;
use strandline_tests::harness::machine::small;
use strandline_tests::harness::running::shard_of;
use strandline_tests::harness::seeds::{for_each_seed, outcome};
use strandline_tests::harness::workload::{self, Variation};
use strandline_tests::harness::{At, LogOp, Machine, Step};

const LOGS: usize = 5;

fn config(shards: usize) -> Config {
    Config { shards, ..small() }
}

fn each(step: impl Fn(usize) -> Step) -> Vec<Step> {
    (0..LOGS).map(step).collect()
}

fn append(batches: usize, bytes: usize) -> Vec<Step> {
    each(|log| Step::Append { log, batches, records: 2, bytes })
}

fn opened(seed: u64, shards: usize) -> Machine {
    let mut machine = Machine::new(seed, config(shards));
    machine.open().expect("an open");
    machine.run(&each(Step::OpenLog)).and_then(|()| machine.apply(Step::Idle)).expect("logs");
    machine
}

#[test]
fn logs_are_spread_over_the_shards() {
    let mut machine = opened(1, 3);
    let homes: std::collections::BTreeSet<usize> =
        (0..LOGS).map(|log| shard_of(&machine.model.log(log).id.clone(), 3)).collect();
    assert!(homes.len() > 1, "all logs are in one shard: {homes:?}");
}

#[test]
fn a_crash_at_any_turn_of_several_shards_keeps_what_was_acknowledged() {
    for (seed, shards) in [(2, 2), (3, 3)] {
        let mut machine = opened(seed, shards);
        let count = Rc::new(Cell::new(0));
        machine.observer = Some(crash_at_sampled_turns(machine.config.clone(), 1, count.clone()));
        let mut script = append(3, 5_500);
        script.extend([
            Step::Turn(2),
            Step::Operation { log: 0, op: LogOp::Truncate(At::Back(3)) },
            Step::Operation { log: 1, op: LogOp::Seal },
            Step::Operation { log: 2, op: LogOp::Trim(At::Back(2)) },
            Step::Operation { log: 3, op: LogOp::Delete },
            Step::Respond,
            Step::OpenLog(3),
            Step::Respond,
        ]);
        script.extend(append(1, 300));
        script.push(Step::Reopen);
        outcome(|| machine.run(&script)).unwrap_or_else(|text| panic!("seed {seed}, {shards} shards: {text}"));
        eprintln!("{} crash images", count.get());
    }
}

#[test]
fn the_number_of_shards_may_change_between_opens() {
    let count = if strandline_testkit::is_whole() { 40 } else { 12 };
    for_each_seed(count, |seed| {
        workload::run(seed, 120, &Variation { shards: Some(1 + seed as usize % 4), ..Variation::default() })
    });
}

/// A failed flush may have dropped what any shard had written.
#[test]
fn a_failed_journal_flush_loses_nothing_that_any_shard_acknowledged() {
    for seed in 0..60_u64 {
        let mut machine = Machine::new(seed, config(1 + seed as usize % 3));
        let run = outcome(|| {
            machine.open()?;
            machine.run(&each(Step::OpenLog))?;
            machine.apply(Step::Idle)?;
            machine.tolerant = true;
            let (when, times) = (FaultTrigger::KindOnPath(OperationKind::Write, "journal/".to_owned()), Times::Once);
            machine.world.inject(Fault { when, what: FaultEffect::FailedSyncDropsDevice, times });
            for _ in 0..4 {
                machine.run(&append(2, 900))?;
                machine.apply(Step::Turn(1 + seed as usize % 4))?;
            }
            machine.apply(Step::Respond)?;
            machine.world.clear_faults();
            machine.tolerant = false;
            let loss = [Loss::DropAll, Loss::KeepAll][seed as usize % 2];
            machine.apply(Step::PowerFailure { loss, again_after: None })?;
            machine.run(&append(1, 300)).and_then(|()| machine.apply(Step::Reopen))
        });
        run.unwrap_or_else(|text| panic!("seed {seed}: {text}"));
        assert!(machine.world.faults_fired() > 0, "seed {seed}: no flush failed");
    }
}

#[test]
fn a_failed_journal_flush_fails_the_logs_of_other_shards_that_have_unflushed_writes() {
    let mut machine = Machine::new(7, Config { flush_interval: std::time::Duration::from_secs(1), ..config(2) });
    machine.open().expect("an open");
    machine.run(&each(Step::OpenLog)).and_then(|()| machine.apply(Step::Idle)).expect("logs");
    let homes: Vec<usize> = (0..LOGS).map(|log| shard_of(&machine.model.log(log).id.clone(), 2)).collect();
    let (one, other) = (0, homes.iter().position(|home| *home != homes[0]).expect("two shards are used"));
    machine.tolerant = true;
    let written = |log| Step::AppendAt { log, batches: 1, records: 1, bytes: 300, level: Level::Written };
    // Leave data in the other shard that stays unflushed until its interval ends.
    machine.run(&[written(other), Step::Respond]).expect("a written append");
    let when = FaultTrigger::KindOnPath(OperationKind::Write, "journal/".to_owned());
    machine.world.inject(Fault { when, what: FaultEffect::FailedSyncDropsDevice, times: Times::Once });
    machine.run(&[Step::Append { log: one, batches: 1, records: 1, bytes: 300 }, Step::Respond]).expect("a response");
    machine.run(&[Step::UntilDurable { log: other, now: true }, Step::Respond]).expect("a response");
    let info = machine.info(other).expect("a response").expect("statistics");
    assert!(info.failed.is_some(), "its unflushed write may be lost, but the log has not failed: {info:?}");
}
