//! Negative controls, which inject deliberate defects to show that each test tier can detect a failure.

use super::corruption::{Shutdown, Stores};
use super::exhaustive::{self, Coverage, Operation};
use super::faults::{FailureMode, Plan, Setup};
use super::histories::{self, Size};
use super::kills::{self, Kills};
use super::promise::Promise;
use super::scripts::{self, Script};
use crate::harness::seeds::{NO_OVERLAP, outcome};
use crate::harness::violation::Checked;
use crate::harness::workload::Variation;
use std::fmt;
use std::process::Command;
use strandline::config::Sabotage;
use strandline_disk::Errno;
use strandline_disk::sim::{FaultEffect, Lie, Times};

/// A test tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    /// Random histories.
    T1,
    /// Scripts with a crash after every turn.
    Scripts,
    /// Every short sequence of operations, with every crash point and every subset of unflushed changes.
    T1b,
    /// Kill -9 on real files.
    T2,
    /// Power cuts under a real file system, run by a separate command.
    T3,
    /// The k-th operation fails.
    T5,
    /// The k-th operation of a real file system fails, run by a separate command.
    T5Below,
    /// Flipped bits and truncated files.
    T6,
}

/// Every tier.
pub const TIERS: [Tier; 8] =
    [Tier::T1, Tier::Scripts, Tier::T1b, Tier::T2, Tier::T3, Tier::T5, Tier::T5Below, Tier::T6];

/// A deliberate defect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Defect {
    /// A defect of the engine.
    Engine(Sabotage),
    /// A defect of the disk.
    Disk(Lie),
}

impl fmt::Display for Defect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Defect::Engine(sabotage) => write!(f, "{sabotage:?}"),
            Defect::Disk(lie) => write!(f, "disk: {lie:?}"),
        }
    }
}

/// The test that must detect a defect.
#[derive(Clone, Copy, Debug)]
pub enum By {
    /// Random histories.
    Histories,
    /// One of the scripts.
    Script(fn() -> Script),
    /// A sequence from the exhaustive tier.
    Sequence(&'static [Operation]),
    /// A child that is killed.
    Kills,
    /// Power cuts on ext4, run by `strandline-powercut controls` as root.
    PowerCuts {
        /// The most cuts to try.
        cuts: u64,
        /// The loss mode, by its command-line name. `None` cycles through all modes.
        mode: Option<&'static str>,
    },
    /// Failing file system operations, run by the same command.
    FaultsBelow {
        /// The most cases to try.
        cases: u64,
    },
    /// An operation that fails.
    Fault,
    /// A damaged file.
    Damage,
    /// A dedicated test, by file and name.
    Test(&'static str, &'static str),
    /// None, since this is a test aid and not a defect. The text gives its purpose.
    Aid(&'static str),
}

/// A negative control: a row of [`table`].
#[derive(Clone, Debug)]
pub struct Control {
    /// The defect.
    pub defect: Defect,
    /// The variation that injects it.
    pub variation: Variation,
    /// The test that must detect it.
    pub by: By,
    /// The test must report one of these guarantees as violated.
    pub noticed_as: &'static [&'static str],
}

impl Control {
    /// The tier that must detect it, or `None` for a test aid.
    #[must_use]
    pub fn tier(&self) -> Option<Tier> {
        match self.by {
            By::Histories => Some(Tier::T1),
            By::Script(_) | By::Test(..) => Some(Tier::Scripts),
            By::Sequence(_) => Some(Tier::T1b),
            By::Kills => Some(Tier::T2),
            By::PowerCuts { .. } => Some(Tier::T3),
            By::FaultsBelow { .. } => Some(Tier::T5Below),
            By::Fault => Some(Tier::T5),
            By::Damage => Some(Tier::T6),
            By::Aid(_) => None,
        }
    }

    /// Whether [`run`] leaves it to a test, or to another command.
    #[must_use]
    pub fn is_run_elsewhere(&self) -> bool {
        matches!(self.by, By::Test(..) | By::PowerCuts { .. } | By::FaultsBelow { .. })
    }
}

fn engine(sabotage: Sabotage, by: By, noticed_as: &'static [&'static str]) -> Control {
    let variation = Variation { sabotage: Some(sabotage), ..Variation::default() };
    Control { defect: Defect::Engine(sabotage), variation, by, noticed_as }
}

fn disk(lie: Lie, by: By, noticed_as: &'static [&'static str]) -> Control {
    Control {
        defect: Defect::Disk(lie.clone()),
        variation: Variation { lie: Some(lie), ..Variation::default() },
        by,
        noticed_as,
    }
}

// These must match the checkers' wording, or the rows that use them fail.
const READABLE: &[&str] = &["a record acknowledged as durable is readable after any crash"];
const OPENS: &[&str] = &["the store opens after any crash"];
const STAYS: &[&str] = &["a log that was made stays"];
const FILES: &[&str] = &["files on disk are those of the manifest and reported strays"];
const CHANGES: &[&str] = &["a change that was answered stays, and one that was not is whole or absent"];
const DROPPED: &[&str] = &["what recovery dropped never returns"];
/// Unsynced bytes that are lost below later batches show as either.
const HOLE: &[&str] = &[READABLE[0], DROPPED[0]];
const UNCUT: &[&str] = &["nothing is cut off below what is proven to be durable"];

/// The violations that count as data loss on a real file system. An acknowledged record is lost whether the store
/// reports it as corrupt or as missing.
const LOST: &[&str] = &[Promise::Kept.text(), Promise::Readable.text()];
const WRONG_OR_LOST: &[&str] = &[Promise::Right.text(), Promise::Kept.text(), Promise::Readable.text()];

/// All negative controls.
#[must_use]
pub fn table() -> Vec<Control> {
    [engine_and_disk_rows(), journal_rows()].concat()
}

fn journal_rows() -> Vec<Control> {
    use Sabotage::{IgnoreOtherFlushes, ReplayIgnoresTruncation, TailBeforeSpill, TailBeforeSync};
    vec![
        disk(Lie::SkipSyncOf("journal/ring".to_owned()), By::Script(scripts::journal_laps), READABLE),
        engine(Sabotage::SkipFlush, By::Script(scripts::journal_laps), READABLE),
        engine(TailBeforeSync, By::Script(scripts::journal_laps), READABLE),
        engine(TailBeforeSync, By::Histories, READABLE),
        engine(ReplayIgnoresTruncation, By::Script(scripts::overwritten_truncation), READABLE),
        engine(ReplayIgnoresTruncation, By::Histories, READABLE),
        engine(
            IgnoreOtherFlushes,
            By::Test("journal/flushes.rs", "a_direct_write_that_another_ring_dropped_is_not_acknowledged"),
            &[],
        ),
        disk(Lie::SkipBarrier, By::Test("journal/shared_flush.rs", "a_barrier_that_flushes_nothing_is_detected"), &[]),
        engine(
            Sabotage::SealBeforeWriteBack,
            By::Test("journal/rolls.rs", "a_seal_before_the_write_back_is_detected"),
            &[],
        ),
        disk(
            Lie::SkipSyncOf("journal/new".to_owned()),
            By::Test("journal/checkpoints.rs", "a_checkpoint_that_commits_nothing_is_detected"),
            &[],
        ),
        engine(
            TailBeforeSpill,
            By::Test("journal/spill.rs", "spilled_records_survive_a_crash_and_need_the_file_and_its_flush"),
            &[],
        ),
        engine(Sabotage::ExpireWithoutLeading, By::Test("../nodes/tests/nodes.rs", "every_defect_is_found"), &[]),
        engine(Sabotage::FollowWithoutLeader, By::Test("../nodes/tests/nodes.rs", "every_defect_is_found"), &[]),
        engine(Sabotage::WriteBackFailedParts, By::Test("../nodes/tests/nodes.rs", "every_defect_is_found"), &[]),
        engine(Sabotage::IgnoreMovedBlocks, By::PowerCuts { cuts: 400, mode: None }, LOST),
        engine(TailBeforeSync, By::FaultsBelow { cases: 80 }, LOST),
        engine(TailBeforeSync, By::PowerCuts { cuts: 400, mode: None }, LOST),
        engine(ReplayIgnoresTruncation, By::PowerCuts { cuts: 200, mode: None }, WRONG_OR_LOST),
    ]
}

fn engine_and_disk_rows() -> Vec<Control> {
    use Operation::{Append, Commit, Compact, Roll, Sync};
    vec![
        disk(Lie::SkipSync, By::Histories, OPENS),
        disk(Lie::SkipDirectorySync, By::Histories, STAYS),
        disk(Lie::SkipSyncOf("manifest".to_owned()), By::Histories, OPENS),
        disk(Lie::RespondBeforeCompletion, By::Histories, OPENS),
        engine(Sabotage::SkipFlush, By::Histories, READABLE),
        engine(Sabotage::SkipFlush, By::Sequence(&[Commit]), READABLE),
        engine(Sabotage::SkipFlush, By::Sequence(&[Append, Sync]), READABLE),
        engine(Sabotage::SkipDirectorySync, By::Histories, FILES),
        engine(Sabotage::SkipDirectorySync, By::Sequence(&[Roll, Commit]), FILES),
        engine(Sabotage::RespondBeforeCompletion, By::Histories, READABLE),
        engine(Sabotage::RespondBeforeCompletion, By::Sequence(&[Commit]), READABLE),
        engine(Sabotage::RespondBeforeCompletion, By::Kills, &[kills::KEPT, super::killed_table::KEPT]),
        engine(Sabotage::RespondBeforeCompletion, By::Fault, READABLE),
        engine(Sabotage::SkipFlush, By::PowerCuts { cuts: 40, mode: None }, LOST),
        engine(Sabotage::RespondBeforeCompletion, By::PowerCuts { cuts: 80, mode: None }, LOST),
        engine(Sabotage::SkipDirectorySync, By::FaultsBelow { cases: 80 }, LOST),
        engine(Sabotage::ReleaseBeforeSwap, By::PowerCuts { cuts: 200, mode: None }, LOST),
        engine(Sabotage::SkipFlush, By::FaultsBelow { cases: 40 }, LOST),
        engine(Sabotage::RespondBeforeCompletion, By::FaultsBelow { cases: 40 }, LOST),
        engine(Sabotage::TrustPageCache, By::Histories, HOLE),
        engine(Sabotage::TruncateOnBadChecksum, By::Damage, UNCUT),
        engine(Sabotage::RecordBeforeEdit, By::Script(scripts::rolls), READABLE),
        engine(Sabotage::KeepDeadTail, By::Script(scripts::two_bursts), DROPPED),
        engine(Sabotage::RollBeforeFlush, By::Script(scripts::rolls_behind_written_appends), READABLE),
        engine(Sabotage::CutBeforeEdit, By::Script(scripts::truncation), CHANGES),
        engine(Sabotage::WriteBeforeDirty, By::Script(scripts::idle_then_append), READABLE),
        engine(Sabotage::ReleaseBeforeEdit, By::Script(scripts::release), &[NO_OVERLAP]),
        engine(
            Sabotage::RespondToPolicyBeforeEdit,
            By::Test("policies/crashes.rs", "an_acknowledgement_before_the_manifest_write_is_detected"),
            &[],
        ),
        engine(
            Sabotage::MoveBeforeEdit,
            By::Test("simulated/orphans.rs", "an_orphan_that_is_moved_before_the_manifest_knows_is_noticed"),
            &[],
        ),
        engine(Sabotage::ReleaseBeforeSwap, By::Sequence(&[Compact]), FILES),
        engine(Sabotage::NeverClean, By::Aid("lets every open look at every log"), &[]),
        engine(Sabotage::PanicOnRead, By::Aid("shows what callers of a shard that panicked are told"), &[]),
        engine(Sabotage::PanicOnOpen, By::Aid("shows what an open that panicked answers"), &[]),
    ]
}

/// How many seeds may be tried to detect a defect.
const SEEDS: u64 = 1_000;
const HISTORY: Size = Size { operations: 200, crashes: 10 };
const SEQUENCE: Coverage = Coverage { all_subsets_of: 8, seeded_subsets: 64, one_in: 1 };

/// Runs a control. The defect must be detected, and the same run without it must pass. `kill_child` is the command that
/// runs [`super::kills::child`]. Returns a description of how the defect was detected.
///
/// # Errors
/// If the defect was not detected, or the run without it failed.
pub fn run(control: &Control, kill_child: fn() -> Command) -> Result<String, String> {
    let Variation { sabotage, .. } = control.variation;
    let baseline = Variation { sabotage: None, lie: None, ..control.variation.clone() };
    match control.by {
        By::Histories => detect(control, 0..SEEDS, |seed, is_baseline| {
            let variation = if is_baseline { &baseline } else { &control.variation };
            histories::run(seed, HISTORY, variation).map(drop)
        }),
        By::Script(script) => detect(control, 1..61, |seed, is_baseline| {
            let variation = if is_baseline { &baseline } else { &control.variation };
            scripts::run(seed, &script(), variation)
        }),
        By::Sequence(sequence) => {
            let numbers = (0..exhaustive::cases()).filter(|number| exhaustive::case(*number).sequence == sequence);
            detect(control, numbers, |number, is_baseline| {
                // The `t1b` campaign has every crash point of the baseline.
                let one_in = if is_baseline && !strandline_testkit::is_whole() { 7 } else { 1 };
                exhaustive::run(number, Coverage { one_in, ..SEQUENCE }, sabotage.filter(|_| !is_baseline)).map(drop)
            })
        }
        By::Kills => {
            let mut kills = Kills::new(1, move || Kills::with_a_defect(kill_child()));
            // Kill timing is not reproducible, so the tier's normal test serves as the baseline.
            detect(control, 0..100, |_, is_baseline| if is_baseline { Ok(()) } else { kills.cycle().map(drop) })
        }
        By::Fault => {
            let failure_modes = vec![FailureMode { what: FaultEffect::Errno(Errno::IO), times: Times::Once }];
            let [one, other] =
                [sabotage, None].map(|sabotage| Plan::new(failure_modes.clone(), &[Setup::Dsync], sabotage));
            let (one, other) = (one.map_err(|error| error.to_string())?, other.map_err(|error| error.to_string())?);
            let plan = |is_baseline| if is_baseline { &other } else { &one };
            detect(control, 0..one.cases(), |case, is_baseline| plan(is_baseline).run(case).map(drop))
        }
        By::Damage => {
            let [one, other] = [sabotage, None].map(Stores::new);
            let (one, other) = (one.map_err(|error| error.to_string())?, other.map_err(|error| error.to_string())?);
            let stores = |is_baseline| if is_baseline { &other } else { &one };
            let cases =
                (0..one.non_manifest_cases()).step_by(211).filter(|case| one.case(*case).left == Shutdown::KilledBusy);
            detect(control, cases, |case, is_baseline| stores(is_baseline).run(case).map(drop))
        }
        By::PowerCuts { .. } | By::FaultsBelow { .. } => Ok("strandline-powercut controls".to_owned()),
        By::Test(file, name) => Ok(format!("the test {name} of {file}")),
        By::Aid(what) => Ok(format!("no defect: {what}")),
    }
}

/// Finds the first case that violates one of the row's guarantees with the defect, and checks that it passes without.
/// Other violations do not count, since they do not show that the tier detects this defect.
fn detect(
    control: &Control,
    numbers: impl IntoIterator<Item = u64>,
    mut run: impl FnMut(u64, bool) -> Checked,
) -> Result<String, String> {
    let (mut tried, mut found, mut other) = (0, None, None);
    for number in numbers {
        tried += 1;
        match outcome(|| run(number, false)) {
            Err(violation) if control.noticed_as.contains(&violation.promise) => {
                found = Some((number, violation));
                break;
            }
            Err(violation) => other = other.or(Some((number, violation))),
            Ok(()) => {}
        }
    }
    let (number, violation) = found.ok_or_else(|| match other {
        Some((number, violation)) => format!("run {number} noticed something else: {violation}"),
        None => format!("none of {tried} runs noticed it"),
    })?;
    outcome(|| run(number, true)).map_err(|violation| format!("the honest run {number} failed: {violation}"))?;
    Ok(format!("run {tried} ({number}): {violation}"))
}

/// Lists the table's gaps: defects in the source that have no row, and tiers that have no defect.
#[must_use]
pub fn missing() -> Vec<String> {
    let table = table();
    let source = include_str!("../../../../engine/src/config/sabotage.rs");
    let lies = include_str!("../../../../engine/disk/src/sim/lie.rs");
    let named = |variant: &String| {
        table.iter().any(|control| match &control.defect {
            Defect::Engine(sabotage) => format!("{sabotage:?}") == *variant,
            Defect::Disk(lie) => format!("{lie:?}").split('(').next() == Some(variant),
        })
    };
    let variants = [variants(source, "pub enum Sabotage {"), variants(lies, "pub enum Lie {")];
    let variants = variants.into_iter().flatten();
    let defects = variants.filter(|variant| !named(variant)).map(|variant| format!("no row for {variant}"));
    let noticed = |tier: &Tier| table.iter().any(|control| control.tier() == Some(*tier));
    let tiers = TIERS.iter().filter(|tier| !noticed(tier)).map(|tier| format!("no defect for {tier:?}"));
    defects.chain(tiers).collect()
}

/// The variant names of an enum in a source file.
fn variants(source: &str, declaration: &str) -> Vec<String> {
    let body = source.split_once(declaration).and_then(|(_, rest)| rest.split_once("\n}")).map_or("", |(body, _)| body);
    let lines = body.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("//"));
    let names = lines.map(|line| line.chars().take_while(|letter| letter.is_alphanumeric()).collect::<String>());
    names.filter(|name| !name.is_empty()).collect()
}
