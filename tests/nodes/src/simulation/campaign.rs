//! Runs many histories, each in a child process, and shrinks one that fails.

use super::Case;
use super::coverage::CHECKS;
use super::oracle::Rule;
use super::plan::{self, FAULTS, FEATURES, STEPS};
use crate::kernel::xfs::Lie;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read};
use std::ops::Range;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use strandline_sweeper::node::Defect;

/// Each defect, and the rules whose violation shows it. A panic does not count.
const CONTROLS: [(Defect, &[Rule]); 10] = [
    (Defect::DecideAlone, &[Rule::SkippedInput, Rule::TornWrite]),
    (Defect::ReadUndecided, &[Rule::LostRecord, Rule::TornWrite]),
    (Defect::KeepIncomplete, &[Rule::TornWrite]),
    (Defect::RespondAlone, &[Rule::DeposedLeader]),
    (Defect::ScanAtOnce, &[Rule::ShortScan]),
    (Defect::IgnoreConflicts, &[Rule::LostRecord, Rule::ShortScan]),
    (Defect::IgnoreTombstones, &[Rule::WrongRow, Rule::UnequalCopies]),
    (Defect::ExpireIdleGroups, &[Rule::EarlyDeletion]),
    (Defect::IgnoreMembers, &[Rule::EarlyDeletion]),
    (Defect::ExpireWithoutLeading, &[Rule::EarlyDeletion]),
];
/// The same for the histories of `strandline-cluster`.
const CLUSTER_CONTROLS: [(Defect, &[Rule]); 2] =
    [(Defect::ReadAlone, &[Rule::StaleRead]), (Defect::AppendAlone, &[Rule::LostRecord, Rule::StaleRead])];
/// The same for the drill of atomic writes.
const ATOMIC_CONTROLS: [(Defect, &[Rule]); 3] = [
    (Defect::SkipRecords, &[Rule::TornWrite]),
    (Defect::FollowWithoutLeader, &[Rule::TornWrite]),
    (Defect::WriteBackFailedParts, &[Rule::TornWrite]),
];
/// From this many histories on, every feature must have met every fault.
const COVERING_HISTORIES: u64 = 160;
/// From there on, each check must also have had one chance to fail in this many histories.
const HISTORIES_PER_CHANCE: u64 = 25;
/// Only a thread that never waits makes a history take this long, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(1_800);

pub(crate) fn parse_defect(name: &str) -> Result<Defect, String> {
    let all =
        Vec::from_iter(CONTROLS.iter().chain(&CLUSTER_CONTROLS).chain(&ATOMIC_CONTROLS).map(|(defect, _)| *defect));
    all.iter().copied().find(|defect| format!("{defect:?}") == name).ok_or_else(|| format!("use one of {all:?}"))
}

impl Case {
    fn arguments(&self) -> Vec<String> {
        let mut all = vec!["replay".to_owned(), self.seed.to_string()];
        if let Some(defect) = self.defect {
            all.push(format!("--defect={defect:?}"));
        }
        if let Some(lie) = self.lie {
            all.push(format!("--lie={lie:?}").to_lowercase());
        }
        if let Some(drill) = self.drill {
            all.push(format!("--drill={drill}"));
        }
        if self.cluster {
            all.push("--cluster".to_owned());
        }
        if let Some(steps) = &self.steps {
            all.push("--steps".to_owned());
            all.push(Vec::from_iter(steps.iter().map(u16::to_string)).join(","));
        }
        all.retain(|argument| !argument.is_empty());
        all
    }

    pub(crate) fn command(&self) -> io::Result<Command> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(self.arguments()).env_clear().env("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1");
        Ok(command)
    }
}

/// What a history has printed, as an error if it has failed.
type Outcome = Result<String, String>;

struct Running {
    case: Case,
    child: Child,
    started: Instant,
}

impl Running {
    fn start(case: Case) -> io::Result<Running> {
        let child = case.command()?.arg("--quiet").stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        Ok(Running { case, child, started: Instant::now() })
    }

    fn has_ended(&mut self) -> io::Result<bool> {
        if self.started.elapsed() > TIMEOUT {
            self.child.kill()?;
        }
        Ok(self.child.try_wait()?.is_some())
    }

    fn outcome(&mut self) -> io::Result<Outcome> {
        let mut text = String::new();
        self.child.stderr.take().expect("it is piped").read_to_string(&mut text)?;
        let status = self.child.wait()?;
        match status.code().map(|code| code as u8) {
            Some(0) => Ok(Ok(text)),
            Some(1) => Ok(Err(text.trim_end().to_owned())),
            Some(crate::UNSUPPORTED) => Err(io::Error::new(io::ErrorKind::Unsupported, text)),
            _ => Ok(Err(format!("Crash: {status} {text}"))),
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

/// Runs cases on all cores, and returns the first in their order that `is_wanted`.
fn find(
    mut cases: impl Iterator<Item = Case>,
    mut is_wanted: impl FnMut(&Case, Outcome) -> bool,
) -> io::Result<Option<Case>> {
    let cores = std::thread::available_parallelism()?.get();
    let mut queue = VecDeque::<Running>::new();
    loop {
        let mut idle = cores;
        for running in &mut queue {
            idle -= usize::from(!running.has_ended()?);
        }
        for case in cases.by_ref().take(idle.min(512 - queue.len())) {
            queue.push_back(Running::start(case)?);
        }
        let Some(first) = queue.front_mut() else { return Ok(None) };
        if !first.has_ended()? {
            std::thread::sleep(Duration::from_millis(3));
            continue;
        }
        let outcome = first.outcome()?;
        if is_wanted(&first.case, outcome) {
            return Ok(Some(first.case.clone()));
        }
        queue.pop_front();
    }
}

fn broken_rule(outcome: &Outcome) -> Option<&str> {
    outcome.as_ref().err()?.split(':').next()
}

/// Returns whether all histories are clean.
pub(crate) fn run(seeds: Range<u64>, keep_going: bool, kind: &Case) -> io::Result<bool> {
    let started = Instant::now();
    let count = seeds.end - seeds.start;
    let mut failures = 0;
    let mut counts = BTreeMap::<String, u64>::new();
    let failed = find(seeds.map(|seed| Case { seed, ..kind.clone() }), |case, outcome| {
        match outcome {
            Ok(text) => {
                for (name, count) in text.lines().filter_map(|line| line.rsplit_once(": ")) {
                    *counts.entry(name.to_owned()).or_default() += count.parse().unwrap_or(0);
                }
            }
            Err(violation) => {
                println!("seed {}: {violation}", case.seed);
                failures += 1;
            }
        }
        failures > 0 && !keep_going
    })?;
    if let Some(case) = failed {
        return shrink(case).and(Ok(false));
    }
    if kind.cluster {
        counts.retain(|_, count| *count > 0);
        println!("{counts:?}\n{count} histories of a cluster: {failures} failed");
        return Ok(failures == 0);
    }
    let count_of = |name: &str| counts.get(name).copied().unwrap_or(0);
    let mut unmet = 0;
    println!("{:14}{}", "", FEATURES.map(|feature| format!("{feature:>11}")).concat());
    for fault in FAULTS {
        let row = FEATURES.map(|feature| count_of(&format!("{fault:?} with {feature}")));
        unmet += row.iter().filter(|count| **count == 0).count();
        println!("{:14}{}", format!("{fault:?}"), row.map(|count| format!("{count:>11}")).concat());
    }
    let mut rare = 0;
    println!("\n{:16}{:>9}  It could fail when", "Check", "Chances");
    for (check, situation) in CHECKS {
        let name = format!("{check:?}");
        rare += usize::from(count_of(&name) * HISTORIES_PER_CHANCE < count);
        println!("{name:16}{:>9}  {situation}", count_of(&name));
    }
    let rate = count as f64 * 60.0 / started.elapsed().as_secs_f64();
    println!("{} calls succeeded, and {} returned an error", count_of("successes"), count_of("errors"));
    println!(
        "{count} histories of {STEPS} steps at {rate:.0} a minute: {failures} failed, {unmet} pairs never met, {rare} checks too rare"
    );
    Ok(failures == 0 && (unmet + rare == 0 || count < COVERING_HISTORIES || kind.drill.is_some()))
}

/// Whether a seed draws the smallest cluster that has the defect's code. Its steps do not matter.
fn is_cheap_for(defect: Defect, seed: u64) -> bool {
    let (configuration, _) = plan::draw(seed);
    let nodes = if matches!(defect, Defect::ExpireIdleGroups | Defect::IgnoreMembers) { 1 } else { 3 };
    (configuration.nodes, configuration.drives) == (nodes, 1)
}

/// Returns whether every defect was found.
pub(crate) fn run_controls(histories: usize) -> io::Result<bool> {
    let mut has_found_all = true;
    let kinds: [(&[_], Case); 3] = [
        (&CONTROLS, Case::default()),
        (&CLUSTER_CONTROLS, Case { cluster: true, ..Case::default() }),
        (&ATOMIC_CONTROLS, Case { drill: Some("atomic"), ..Case::default() }),
    ];
    for (&(defect, rules), kind) in
        kinds.iter().flat_map(|(controls, kind)| controls.iter().map(move |own| (own, kind)))
    {
        let seeds = (0..).filter(|seed| kind.cluster || kind.drill.is_some() || is_cheap_for(defect, *seed));
        let cases = seeds.take(histories).map(|seed| Case { seed, defect: Some(defect), ..kind.clone() });
        let found = find(cases, |case, outcome| {
            let shows = rules.iter().any(|rule| broken_rule(&outcome) == Some(&format!("{rule:?}")));
            if shows && let Err(violation) = outcome {
                println!("{defect:?} is found by seed {}: {violation}", case.seed);
            }
            shows
        })?;
        if found.is_none() {
            println!("{defect:?} is NOT found in {histories} histories");
            has_found_all = false;
        }
    }
    for lie in [Lie::Flush, Lie::Commit] {
        let cases = (0..histories as u64).map(|seed| Case { seed, lie: Some(lie), ..Case::default() });
        let found =
            find(cases, |_, outcome| broken_rule(&outcome).is_some_and(|rule| !["Crash", "Panic"].contains(&rule)))?;
        match &found {
            Some(case) => println!("A drive's false {lie:?} is found by seed {}", case.seed),
            None => println!("A drive's false {lie:?} was MISSED"),
        }
        has_found_all &= found.is_some();
    }
    Ok(has_found_all)
}

/// Returns whether the history is clean.
pub(crate) fn shrink(mut case: Case) -> io::Result<bool> {
    let mut original = Ok(String::new());
    find([case.clone()].into_iter(), |_, outcome| {
        original = outcome;
        true
    })?;
    if original.is_ok() {
        println!("seed {} is clean", case.seed);
        return Ok(true);
    }
    // The drills come first, so one that fails needs no step.
    let without_steps = Case { steps: Some(Vec::new()), ..case.clone() };
    case = find([without_steps].into_iter(), |_, outcome| outcome == original)?.unwrap_or(case);
    for size in [100, 50, 25, 12, 6, 3, 1] {
        let mut end = STEPS;
        loop {
            let steps = case.steps.clone().unwrap_or_else(|| Vec::from_iter(0..STEPS as u16));
            end = end.min(steps.len());
            let without = |end: usize| Case {
                steps: Some([&steps[..end.saturating_sub(size)], &steps[end..]].concat()),
                ..case.clone()
            };
            let shorter = find((1..=end).rev().step_by(size).map(without), |_, outcome| {
                end = end.saturating_sub(size);
                broken_rule(&outcome) == broken_rule(&original)
            })?;
            let Some(shorter) = shorter else { break };
            case = shorter;
        }
    }
    case.command()?.status()?;
    println!("To repeat it: strandline-nodes {}", case.arguments().join(" "));
    Ok(false)
}
