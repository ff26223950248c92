//! Scripted histories that open a narrow crash window, and crash after every turn. Each exposes a specific defect.

use crate::harness::images::crash_at_every_turn;
use crate::harness::machine::{Machine, small};
use crate::harness::step::{At, LogOp, Step};
use crate::harness::violation::Checked;
use crate::harness::workload::Variation;
use std::rc::Rc;
use std::time::Duration;
use strandline::Level;
use strandline::config::{Config, SyncMode};
use strandline_disk::OperationKind;
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, Times};

/// A script.
#[derive(Clone, Debug)]
pub struct Script {
    /// How the store is configured.
    pub config: Config,
    /// Setup steps, which run without crash images.
    pub before: Vec<Step>,
    /// The steps that are crashed after every turn.
    pub steps: Vec<Step>,
    /// How many images of each randomized kind are taken per turn.
    pub images: u64,
    /// Operations that complete late during `steps`, so that the window opens under every schedule.
    pub slow: Option<FaultTrigger>,
}

/// Runs a script with the defects of `variation`.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64, script: &Script, variation: &Variation) -> Checked {
    let mut machine = Machine::new(seed, script.config.clone());
    machine.config = variation.apply(script.config.clone());
    if let Some(lie) = &variation.lie {
        machine.world.sabotage(lie.clone());
    }
    if script.slow.is_some() {
        machine.world.report_write_through(); // Lets commits overtake a slow flush.
    }
    machine.open()?;
    machine.run(&script.before)?;
    if let Some(when) = script.slow.clone() {
        machine.world.inject(Fault { when, what: FaultEffect::Delay(300), times: Times::Forever });
    }
    let mut crash = crash_at_every_turn(machine.config.clone(), script.images, Rc::default());
    machine.observer = Some(Box::new(move |moment, model| {
        moment.clear_faults();
        crash(moment, model)
    }));
    machine.run(&script.steps)
}

const POWER_FAILURE: Step = Step::PowerFailure { loss: Loss::DropAll, again_after: None };

fn of(before: &[Step], steps: &[Step]) -> Script {
    let before = [&[Step::OpenLog(0), Step::Respond], before].concat();
    Script { config: small(), before, steps: steps.to_vec(), images: 2, slow: None }
}

fn direct() -> Config {
    Config { sync: SyncMode::Dsync, ..small() }
}

fn manifest_writes() -> Option<FaultTrigger> {
    Some(FaultTrigger::KindOnPath(OperationKind::Write, "manifest/".to_owned()))
}

const fn written(bytes: usize) -> Step {
    Step::AppendAt { log: 0, batches: 1, records: 2, bytes, level: Level::Written }
}

const fn append(batches: usize, records: usize, bytes: usize) -> Step {
    Step::Append { log: 0, batches, records, bytes }
}

/// Rolls that have to wait for their segment. Without the journal, since write-back would wait for the slow edit too.
#[must_use]
pub fn rolls() -> Script {
    Script { config: direct(), slow: manifest_writes(), ..of(&[], &[append(12, 2, 5_500), Step::Respond]) }
}

/// Two bursts, so that the second overwrites the remains of the first.
#[must_use]
pub fn two_bursts() -> Script {
    Script { config: direct(), images: 8, ..of(&[], &[append(9, 1, 1_000), Step::Respond].repeat(2)) }
}

/// Four logs fill the journal more than once, without a roll or a close that would sync their segments.
#[must_use]
pub fn journal_laps() -> Script {
    let round = (0..4).map(|log| Step::Append { log, batches: 1, records: 2, bytes: 3_000 }).chain([Step::Respond]);
    let rounds = std::iter::repeat_n(round, 12).flatten();
    of(&Vec::from_iter((1..4).map(Step::OpenLog).chain([Step::Respond]).chain(rounds).chain([POWER_FAILURE])), &[])
}

/// A direct write replaces truncated batches that are still in the journal.
#[must_use]
pub fn overwritten_truncation() -> Script {
    let (cut, sync) =
        (Step::Operation { log: 0, op: LogOp::Truncate(At::Back(4)) }, Step::UntilDurable { log: 0, now: true });
    of(&[append(3, 2, 900), cut, written(3_000), sync, POWER_FAILURE].map(|step| [step, Step::Respond]).concat(), &[])
}

/// Rolls after appends that are written but not flushed.
#[must_use]
pub fn rolls_behind_written_appends() -> Script {
    let steps = [written(100), Step::Respond, append(1, 2, 5_500), Step::Respond].repeat(3);
    let slow = Some(FaultTrigger::KindOnPath(OperationKind::Sync, "t0-r0-s0/".to_owned()));
    Script { config: direct(), slow, ..of(&[append(7, 2, 5_500), Step::Idle], &steps) }
}

/// Truncates the whole log. There are then no bytes to clear, which could take longer than the slow manifest edit.
#[must_use]
pub fn truncation() -> Script {
    let cut = Step::Operation { log: 0, op: LogOp::Truncate(At::Start) };
    let append = append(5, 2, 900);
    Script { slow: manifest_writes(), ..of(&[append, Step::Respond], &[cut, Step::Respond, append, Step::Respond]) }
}

/// A trim that releases full segments, which are recycled.
#[must_use]
pub fn release() -> Script {
    let trim = Step::Operation { log: 0, op: LogOp::Trim(At::Back(4)) };
    Script {
        slow: manifest_writes(),
        ..of(&[append(2, 2, 5_500), Step::Idle].repeat(12), &[trim, Step::Respond, Step::Idle])
    }
}

/// A log that goes idle and is then appended to.
#[must_use]
pub fn idle_then_append() -> Script {
    let append = append(2, 2, 900);
    let config = Config { idle_clean_after: Duration::from_millis(3), ..small() };
    Script { config, slow: manifest_writes(), ..of(&[append, Step::Idle], &[append, Step::Respond]) }
}
