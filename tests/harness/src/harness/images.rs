//! Recovers and checks crash images, which are copies of a world as a crash would leave it. The original keeps running.

use super::machine::{Machine, Observer};
use super::model::Model;
use super::step::Step;
use super::violation::{Checked, Violation};
use std::cell::Cell;
use std::rc::Rc;
use strandline::config::CheckedConfig;
use strandline_disk::sim::{Loss, SimWorld};
use strandline_testkit::Random;
use strandline_testkit::Sample;

/// The kinds of data loss that power failures cycle through.
const LOSSES: [Loss; 4] = [Loss::DropAll, Loss::KeepAll, Loss::Random, Loss::Prefix];

/// An observer that crashes copies of the world after every turn, with a kill and two kinds of power failure.
/// Randomized crashes use `seeds` seeds each. `count` counts the images.
pub fn crash_at_every_turn(config: CheckedConfig, seeds: u64, count: Rc<Cell<usize>>) -> Observer {
    crash_at(Sample::ALL, config, seeds, count)
}

/// Like [`crash_at_every_turn`], for a long script: it takes the first turn and a [`Sample`] of the others.
pub fn crash_at_sampled_turns(config: CheckedConfig, seeds: u64, count: Rc<Cell<usize>>) -> Observer {
    crash_at(Sample::one_in(7), config, seeds, count)
}

fn crash_at(turns: Sample, config: CheckedConfig, seeds: u64, count: Rc<Cell<usize>>) -> Observer {
    let (mut turn, mut last, mut repeats) = (0, None, 0);
    Box::new(move |world, model| {
        let unflushed = world.loose_changes();
        let state = Some((world.changes(), unflushed, model.progress()));
        repeats = if state == last { repeats + 1 } else { 0 };
        last = state;
        // Many turns change nothing. Crash an unchanged state twice, to cover every kind of loss, or just once if
        // nothing is unflushed.
        if repeats > unflushed.min(1) {
            return Ok(());
        }
        turn += 1;
        if turn > 1 && !turns.has(turn) {
            return Ok(());
        }
        for seed in 0..seeds {
            let seed = seed * 1_000_003 + turn;
            check_killed(world, model, &config, seed)?;
            count.set(count.get() + 1);
            // Alternate between the kinds. The `t1b` campaign tries all of them at every crash point.
            for loss in LOSSES.into_iter().skip(turn as usize % 2).step_by(2) {
                let draws = matches!(loss, Loss::Random | Loss::Prefix);
                if seed >= 1_000_003 && !draws {
                    continue;
                }
                check_power_failure(world, model, &config, seed, loss)?;
                count.set(count.get() + 1);
            }
        }
        Ok(())
    })
}

/// Kills the process in a copy of the world, and checks recovery.
///
/// # Errors
/// The first violation, with the kind of crash and its seed.
pub fn check_killed(world: &SimWorld, model: &Model, config: &CheckedConfig, seed: u64) -> Checked {
    let image = world.snapshot();
    image.reseed(seed);
    image.kill();
    check(image, model, config, seed).map_err(|violation| at(violation, &format!("a kill, image seed {seed}")))
}

/// Cuts the power in a copy of the world, and checks recovery.
///
/// # Errors
/// The first violation, with the kind of crash and its seed.
pub fn check_power_failure(world: &SimWorld, model: &Model, config: &CheckedConfig, seed: u64, loss: Loss) -> Checked {
    let image = world.crash_image(seed, loss);
    let mut model = model.clone();
    model.power_failed();
    check(image, &model, config, seed).map_err(|violation| at(violation, &format!("{loss:?}, image seed {seed}")))
}

fn at(violation: Violation, crash: &str) -> Violation {
    Violation { seen: format!("{} (after {crash})", violation.seen), ..violation }
}

/// Checks that a crash image opens, even after further crashes during recovery, and holds the required data.
/// A second recovery must find the same, and every log must accept appends.
fn check(world: SimWorld, model: &Model, config: &CheckedConfig, seed: u64) -> Checked {
    let mut random = Random::new(seed);
    let mut machine = Machine::on(world, config.clone(), model.clone());
    for _ in 0..random.below(3) {
        let turns = random.below(60);
        let opened = machine.start(Some(turns))?;
        let loss = random.pick(&LOSSES);
        match (opened, random.chance(1, 3)) {
            (_, true) => machine.crash(|world| world.kill())?,
            (_, false) => machine.crash(|world| world.power_failure(loss))?,
        }
    }
    machine.open()?;
    let loss = random.pick(&LOSSES);
    let again = if random.chance(1, 2) {
        Step::Kill { again_after: None }
    } else {
        Step::PowerFailure { loss, again_after: None }
    };
    machine.apply(again)?;
    for log in 0..machine.model.logs.len() {
        let bytes = 200 + random.below(5_000);
        machine.run(&[Step::Append { log, batches: 2, records: 2, bytes }, Step::Turn(random.below(4))])?;
    }
    machine.apply(Step::Respond)?;
    machine.apply(if random.chance(1, 2) {
        Step::Reopen
    } else {
        Step::PowerFailure { loss: random.pick(&LOSSES), again_after: None }
    })
}
