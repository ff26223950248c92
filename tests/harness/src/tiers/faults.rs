//! Tier T5 fails the k-th I/O of a script in every way, once or from then on. A case is a setup, script, failure and k.

use super::tally::Tally;
use crate::harness::machine::{Machine, small};
use crate::harness::step::{At, LogOp, Step};
use crate::harness::violation::{Checked, Violation};
use strandline::config::{Config, Sabotage, SyncMode};
use strandline_disk::Errno;
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, Times};

/// How an operation fails, and how often.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailureMode {
    /// The fault.
    pub what: FaultEffect,
    /// Whether it fires once or from then on.
    pub times: Times,
}

/// All failure modes.
#[must_use]
pub fn failure_modes() -> Vec<FailureMode> {
    let errnos =
        [Errno::IO, Errno::NOSPC, Errno::DQUOT, Errno::FBIG, Errno::ROFS, Errno::AGAIN, Errno::INTR, Errno::CANCELED];
    let repeatable = errnos.map(FaultEffect::Errno).into_iter().chain([
        FaultEffect::Short,
        FaultEffect::Nothing,
        FaultEffect::FailedSyncDropsDirty,
        FaultEffect::FailedSyncDropsDevice,
    ]);
    let each = |what: FaultEffect| [Times::Once, Times::Forever].map(|times| FailureMode { what: what.clone(), times });
    // A permanent delay would never finish.
    repeatable.flat_map(each).chain([FailureMode { what: FaultEffect::Delay(200), times: Times::Once }]).collect()
}

/// The store's write path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setup {
    /// The defaults: the journal and direct I/O.
    Chosen,
    /// A durable direct write for each log.
    Dsync,
    /// The journal, through the page cache.
    BufferedJournal,
    /// A write through the page cache and a sync of the file for each log.
    Buffered,
}

/// Every setup.
pub const SETUPS: [Setup; 4] = [Setup::Chosen, Setup::Dsync, Setup::BufferedJournal, Setup::Buffered];

impl Setup {
    fn config(self) -> Config {
        match self {
            Setup::Chosen | Setup::BufferedJournal => small(),
            Setup::Dsync => Config { sync: SyncMode::Dsync, ..small() },
            Setup::Buffered => Config { sync: SyncMode::PerFile, ..small() },
        }
    }
}

const fn append(log: usize, batches: usize, bytes: usize) -> Step {
    Step::Append { log, batches, records: 2, bytes }
}

/// A script with appends, rolls, seals, a new log, a durable marker and a reopen.
#[must_use]
pub fn appends() -> Vec<Step> {
    let read = Step::Read { log: 0, per_mille: 0, bytes: 1 << 16 };
    vec![
        append(0, 9, 5_500),
        Step::Turn(3),
        append(0, 3, 5_500),
        append(1, 2, 700),
        Step::Respond,
        read,
        Step::OpenLog(2),
        Step::Respond,
        append(2, 1, 90),
        Step::Idle,
        Step::Reopen,
        append(0, 2, 3_000),
        append(1, 1, 300),
        Step::Respond,
        read,
        Step::Idle,
    ]
}

/// A script with truncations, trims, fences and other operations.
#[must_use]
pub fn log_operations() -> Vec<Step> {
    let op_step = |log, op| Step::Operation { log, op };
    vec![
        append(0, 9, 5_500),
        op_step(0, LogOp::Stats),
        append(0, 12, 5_500),
        op_step(0, LogOp::Truncate(At::Back(30))),
        Step::Respond,
        append(0, 2, 300),
        op_step(0, LogOp::Truncate(At::Back(3))),
        append(1, 2, 700),
        op_step(1, LogOp::Fence(Some(At::Past(2)))),
        Step::Follow { log: 1, records: 2, bytes: 90, off: 0 },
        Step::Respond,
        op_step(0, LogOp::Trim(At::PerMille(400))),
        op_step(0, LogOp::Seal),
        op_step(1, LogOp::Unfence),
        op_step(1, LogOp::SealAt(At::Back(1))),
        Step::Respond,
        op_step(0, LogOp::Verify),
        Step::DeleteSegment { log: 0, place: 0 },
        Step::RebuildIndex { log: 0, place: 0 },
        append(0, 1, 90),
        op_step(1, LogOp::Delete),
        Step::Respond,
        Step::OpenLog(1),
        Step::Respond,
        append(1, 2, 400),
        Step::Idle,
        Step::Reopen,
        op_step(0, LogOp::Truncate(At::Back(1))),
        Step::Respond,
        append(0, 1, 300),
        Step::Idle,
    ]
}

/// A script that merges segments.
#[must_use]
pub fn merges() -> Vec<Step> {
    let (seal, merge) = (Step::Operation { log: 0, op: LogOp::Seal }, |count| Step::Merge { log: 0, place: 0, count });
    vec![
        seal,
        append(0, 3, 900),
        Step::Respond,
        seal,
        append(0, 3, 900),
        Step::Respond,
        seal,
        Step::Respond,
        merge(2),
        append(0, 1, 300),
        Step::Respond,
        merge(2),
        Step::Operation { log: 0, op: LogOp::Trim(At::PerMille(700)) },
        Step::Respond,
        // Not `Idle`, since a seal that cannot open its file is retried forever.
        Step::Turn(200),
        Step::Reopen,
        append(0, 2, 900),
        Step::Respond,
    ]
}

/// A history that fills the write-back buffer, advances the journal's tail, and replays the journal after a kill.
#[must_use]
pub fn replays() -> Vec<Step> {
    let round = [append(0, 1, 700), append(1, 1, 3_000), Step::Respond];
    [&round.repeat(12)[..], &[Step::Kill { again_after: None }], &round].concat()
}

/// Opens the store of two logs that every script starts from.
///
/// # Errors
/// If that violates a guarantee.
pub fn begin(seed: u64, setup: Setup, sabotage: Option<Sabotage>) -> Checked<Machine> {
    let mut machine = Machine::new(seed, Config { sabotage, ..setup.config() });
    machine.world.set_direct(matches!(setup, Setup::Chosen | Setup::Dsync));
    machine.open()?;
    machine.run(&[
        Step::OpenLog(0),
        Step::OpenLog(1),
        Step::Idle,
        append(0, 4, 5_500),
        append(1, 1, 100),
        Step::Respond,
    ])?;
    Ok(machine)
}

/// Enumerates the cases by setup, then script, then failure mode.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Each script in each setup, with its I/O count in a fault-free run plus a margin.
    scripts: Vec<(Setup, Vec<Step>, u64)>,
    failure_modes: Vec<FailureMode>,
    sabotage: Option<Sabotage>,
}

impl Plan {
    /// Plans every case for these failure modes and setups.
    ///
    /// # Errors
    /// If a fault-free run violates a guarantee.
    pub fn new(failure_modes: Vec<FailureMode>, setups: &[Setup], sabotage: Option<Sabotage>) -> Checked<Plan> {
        let each = setups
            .iter()
            .flat_map(|setup| [appends(), log_operations(), merges(), replays()].map(|script| (*setup, script)));
        let scripts = each.map(|(setup, script)| {
            let mut machine = begin(1, setup, None)?;
            let start = machine.world.operations();
            machine.run(&script)?;
            Ok((setup, script, machine.world.operations() - start + 5))
        });
        Ok(Plan { scripts: scripts.collect::<Checked<Vec<_>>>()?, failure_modes, sabotage })
    }

    /// The number of cases.
    #[must_use]
    pub fn cases(&self) -> u64 {
        self.scripts.iter().map(|(_, _, operations)| operations * self.failure_modes.len() as u64).sum()
    }

    /// Runs a case.
    ///
    /// # Errors
    /// The first violation, with the fault.
    ///
    /// # Panics
    /// When there is no such case.
    pub fn run(&self, number: u64) -> Checked<Tally> {
        let mut rest = number;
        for (index, (setup, script, operations)) in self.scripts.iter().enumerate() {
            let cases = operations * self.failure_modes.len() as u64;
            if rest < cases {
                let (mode, k) = (&self.failure_modes[(rest / operations) as usize], rest % operations + 1);
                return with_fault_at((*setup, script), k, mode, self.sabotage).map_err(|violation| {
                    let seen = format!("{} ({setup:?}, script {index}, operation {k}, {mode:?})", violation.seen);
                    Violation { seen, ..violation }
                });
            }
            rest -= cases;
        }
        panic!("there is no case {number}");
    }
}

/// Runs the script with a fault at the k-th I/O, then clears the fault and checks that every log recovers and resumes.
fn with_fault_at(
    (setup, script): (Setup, &[Step]),
    k: u64,
    mode: &FailureMode,
    sabotage: Option<Sabotage>,
) -> Checked<Tally> {
    let mut machine = begin(k, setup, sabotage)?;
    machine.tolerant = true;
    machine.world.inject(Fault { when: FaultTrigger::KthOperation(k), what: mode.what.clone(), times: mode.times });
    machine.run(script)?;
    let faults = machine.world.faults_fired();
    machine.world.clear_faults();
    machine.tolerant = false;
    let loss = [Loss::DropAll, Loss::KeepAll, Loss::Random][(k % 3) as usize];
    machine.apply(Step::PowerFailure { loss, again_after: None })?;
    let unfence = |log| Step::Operation { log, op: LogOp::Unfence };
    machine.run(&[Step::OpenLog(1), Step::Respond, unfence(0), unfence(1), Step::Respond])?;
    machine.run(&[append(0, 2, 900), append(1, 1, 900), Step::Respond, Step::Reopen, Step::Idle])?;
    Ok(Tally { crashes: 1, dropped: machine.world.lost_changes(), faults })
}
