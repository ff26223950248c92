//! Negative controls: injected defects that the power-cut and fault tests must detect as the expected violations. All
//! test tiers share one table of controls.

use crate::error::{RunError, system};
use crate::faults;
use crate::options::{Options, TestCommand};
use crate::run::Run;
use crate::shape::Defect;
use clap::{Args, Parser, ValueEnum};
use std::collections::BTreeSet;
use std::time::Instant;
use strandline_measure::Interrupt;
use strandline_measure::table::header;
use strandline_tests::tiers::controls::{self, By, Control, Tier};
use strandline_tests::tiers::promise::Promise;

/// Options of `controls`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ControlOptions {
    /// Seed for each run.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

/// Runs this program's controls. Returns whether every defect caused an expected violation.
pub(crate) fn run(options: &ControlOptions) -> Result<bool, RunError> {
    let mut all = true;
    print!("{}", header("defect | tier | verdict | seconds | of"));
    for control in controls::table() {
        let Some(arguments) = arguments(&control, options.seed) else { continue };
        let since = Instant::now();
        let verdict = match run_control(&arguments, &control)? {
            Ok(how) => how,
            Err(why) => {
                all = false;
                format!("MISSED: {why}")
            }
        };
        let (seconds, tier) = (since.elapsed().as_secs_f64(), control.tier());
        println!("| {} | {tier:?} | {verdict} | {seconds:.1} | {} |", control.defect, arguments[1..].join(" "));
    }
    Ok(all)
}

/// The command line for a control, or `None` if another program runs it.
fn arguments(control: &Control, seed: u64) -> Option<Vec<String>> {
    let defect = |defect: &Defect| in_table(*defect) == control.defect;
    let mut words: Vec<String> = match control.by {
        By::PowerCuts { cuts, mode } => {
            let mode = mode.map_or(Vec::new(), |mode| vec!["--mode".to_owned(), mode.to_owned()]);
            ["--fs", "ext4", "--cuts", &cuts.to_string()].map(str::to_owned).into_iter().chain(mode).collect()
        }
        By::FaultsBelow { cases } => ["faults", "--cases", &cases.to_string()].map(str::to_owned).to_vec(),
        _ => return None,
    };
    let sabotage = Defect::value_variants().iter().find(|variant| defect(variant));
    let sabotage = sabotage.and_then(Defect::to_possible_value).map(|value| value.get_name().to_owned());
    words.insert(0, "strandline-powercut".to_owned());
    words.extend(["--seed".to_owned(), seed.to_string(), "--expect-violation".to_owned(), "--sabotage".to_owned()]);
    words.extend(sabotage);
    Some(words)
}

fn in_table(defect: Defect) -> controls::Defect {
    controls::Defect::Engine(defect.engine())
}

fn run_control(arguments: &[String], control: &Control) -> Result<Result<String, String>, RunError> {
    let parsed = Options::try_parse_from(arguments)
        .map_err(|error| system("a row of the table")(std::io::Error::other(error)))?;
    let interrupt = Interrupt::listen_without_exit().map_err(system("installing signal handlers"))?;
    let (broken, tried) = match &parsed.other {
        Some(TestCommand::Faults(options)) => faults::broken(options, interrupt)?,
        _ => {
            let report = Run::new(&parsed, interrupt)?.run()?;
            (report.broken, report.total.cuts)
        }
    };
    Ok(judge(control.noticed_as, &broken).map(|()| format!("noticed, {tried} tried: {broken:?}")))
}

/// The violations that this defect is expected to cause. Fails if the table has no such control.
pub(crate) fn expected_violations(sabotage: Option<Defect>, tier: Tier) -> Result<&'static [&'static str], String> {
    let defect = sabotage.map(in_table);
    let is_row = |control: &Control| Some(&control.defect) == defect.as_ref() && control.tier() == Some(tier);
    let row = controls::table().into_iter().find(is_row).map(|control| control.noticed_as);
    row.ok_or_else(|| format!("the table of controls does not say what {tier:?} should notice of {sabotage:?}"))
}

/// Succeeds if at least one of the violations found was expected.
pub(crate) fn judge(expected_violations: &[&str], broken: &BTreeSet<Promise>) -> Result<(), String> {
    if broken.is_empty() {
        return Err("no violation was found, and one was expected".to_owned());
    }
    if broken.iter().any(|promise| expected_violations.contains(&promise.text())) {
        return Ok(());
    }
    Err(format!("it was noticed as something else than {expected_violations:?}: {broken:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_control_is_a_valid_command_and_names_known_guarantees() {
        const ALL: [Promise; 8] = [
            Promise::Kept,
            Promise::Right,
            Promise::Readable,
            Promise::Placed,
            Promise::GoesOn,
            Promise::Apart,
            Promise::Survives,
            Promise::Mounts,
        ];
        let mut rows = 0;
        for control in controls::table() {
            let Some(arguments) = arguments(&control, 3) else { continue };
            let parsed = Options::try_parse_from(&arguments).expect("a command");
            let (sabotage, tier) = match &parsed.other {
                Some(TestCommand::Faults(options)) => (options.sabotage, Tier::T5Below),
                _ => (parsed.sabotage, Tier::T3),
            };
            assert_eq!(expected_violations(sabotage, tier), Ok(control.noticed_as));
            for promise in control.noticed_as {
                assert!(ALL.iter().any(|known| known.text() == *promise), "{promise}");
            }
            assert!(!control.noticed_as.is_empty());
            rows += 1;
        }
        assert!(rows >= 5, "{rows}");
    }

    #[test]
    fn a_defect_must_cause_an_expected_violation() {
        let expected = [Promise::Kept.text()];
        assert!(judge(&expected, &BTreeSet::new()).is_err());
        assert!(judge(&expected, &BTreeSet::from([Promise::Survives, Promise::Mounts])).is_err(), "another kind");
        assert!(judge(&expected, &BTreeSet::from([Promise::Kept, Promise::Readable])).is_ok());
        assert!(expected_violations(None, Tier::T3).is_err());
    }
}
