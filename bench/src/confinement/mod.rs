//! Confines the run to one core, if that stops a hypervisor from pausing the machine.
//!
//! Under a CPU quota, the pauses come when several cores keep waking. On the core that takes the disk's interrupts, a
//! load wakes no other.

mod decide;
mod interrupts;
mod trial;

use crate::bottleneck::{self, OTHER_CPU_PERCENT_MIN};
use crate::cores;
use crate::options::Options;
use crate::output::print_line;
use crate::quick_text::wrapped;
use crate::resources::Resources;
use anyhow::{Context as _, Result, bail};
use decide::{Decision, Trial};
use interrupts::{Interrupts, Source};
use serde::Serialize;
use std::path::Path;
use strandline_measure::table::figure;
use strandline_measure::{Host, Interrupt, describe};

/// Whether the run is confined, and why.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Confinement {
    decision: Decision,
    /// The cores that the process was started with.
    allowed_cores: Vec<usize>,
    /// The core that was tried.
    core: Option<usize>,
    core_source: Option<Source>,
    all_cores: Option<Trial>,
    one_core: Option<Trial>,
    error: Option<String>,
}

impl Confinement {
    /// Runs the trials in `directory`, and prints the result. If one core is kept, confines the calling thread, which
    /// must be the one that starts all later work, and corrects `host`.
    pub(crate) fn choose(
        options: &Options,
        directory: &Path,
        resources: &Resources,
        host: &mut Host,
        interrupt: &Interrupt,
    ) -> Confinement {
        let mut confinement = Confinement::off(cores::allowed());
        if options.may_confine() {
            match confinement.try_one_core(directory, resources, interrupt) {
                Ok(decision) => confinement.decision = decision,
                Err(error) => {
                    confinement.decision = Decision::Failed;
                    confinement.error = Some(describe(&error));
                }
            }
        }
        if confinement.is_kept() {
            host.cores = 1;
        }
        if let Some(text) = confinement.text() {
            print_line(wrapped(&text));
        }
        confinement
    }

    fn off(allowed_cores: Vec<usize>) -> Confinement {
        Confinement {
            decision: Decision::Off,
            allowed_cores,
            core: None,
            core_source: None,
            all_cores: None,
            one_core: None,
            error: None,
        }
    }

    fn try_one_core(&mut self, directory: &Path, resources: &Resources, interrupt: &Interrupt) -> Result<Decision> {
        let permitted = cores::permitted()?;
        if let Some(decision) = decide::without_trial(&self.allowed_cores, &permitted, bottleneck::has_ever_stolen()) {
            return Ok(decision);
        }
        if let Some(shortage) = resources.shortage(trial::NEEDS) {
            bail!("it {shortage}");
        }
        let root = directory.join("trial");
        let before = Interrupts::of(directory);
        let (all_cores, rate) = trial::run(&root, None, interrupt)?;
        self.all_cores = Some(all_cores);
        if !decide::shows_steal(&all_cores) {
            return Ok(Decision::NoSteal);
        }
        let busiest = Interrupts::of(directory).busiest_since(&before, &self.allowed_cores);
        let (core, source) = busiest.context("no core is allowed")?;
        self.core = Some(core);
        self.core_source = Some(source);
        let (one_core, _) = cores::on(&[core], || trial::run(&root, Some(rate), interrupt))?;
        self.one_core = Some(one_core);
        let decision = decide::after_trials(&all_cores, &one_core);
        if decision == Decision::Confined {
            cores::confine(&[core])?;
        }
        Ok(decision)
    }

    pub(crate) fn is_kept(&self) -> bool {
        self.decision == Decision::Confined
    }

    /// What a reader of the results has to know, if anything.
    pub(crate) fn text(&self) -> Option<String> {
        if let Some(error) = &self.error {
            return Some(format!("Not confined to one core, because the trial for CPU steal failed: {error}."));
        }
        let core = self.core?;
        let all_cores = self.all_cores?;
        let one_core = self.one_core?;
        let figures = |trial: Trial| format!("{:.1} % (p99 {} ms)", trial.steal_percent, figure(trial.p99_all_ms));
        let trials = format!(
            "In a short trial, CPU steal was {} on {} cores, and {} on core {core} alone.",
            figures(all_cores),
            self.allowed_cores.len(),
            figures(one_core),
        );
        let others = one_core.other_cpu_percent;
        Some(match self.decision {
            Decision::Confined => {
                let why =
                    if self.core_source == Some(Source::Guess) { "" } else { ", which takes the disk's interrupts" };
                format!(
                    "Confined to core {core}{why}. {trials} Run a broker here with `taskset -c {core}` too. To use all \
                     cores, pass --no-confine."
                )
            }
            Decision::TooSlow => format!("Not confined, because one core did not keep up. {trials}"),
            _ if others >= OTHER_CPU_PERCENT_MIN => format!(
                "Not confined, because the pauses did not stop. {trials} Other processes used {others:.0} % of the \
                 machine: stop them, and run again."
            ),
            _ => format!("Not confined, because the pauses did not stop. {trials} The results include the pauses."),
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn confined() -> Confinement {
        Confinement {
            decision: Decision::Confined,
            core: Some(1),
            core_source: Some(Source::Interrupts),
            all_cores: Some(Trial { steal_percent: 12.0, p99_all_ms: 14.5, ..Trial::default() }),
            one_core: Some(Trial { p99_all_ms: 0.92, ..Trial::default() }),
            ..Confinement::off(vec![0, 1])
        }
    }

    #[test]
    fn the_text_names_the_core_both_trials_and_the_flag() {
        let text = confined().text().expect("a text");
        for part in ["Confined to core 1, which", "12.0 % (p99 14.5 ms) on 2", "0.0 % (p99 0.92 ms)", "--no-confine"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert_eq!(Confinement::off(vec![0, 1]).text(), None);
    }

    #[test]
    fn other_processes_are_named_if_the_pauses_remain_beside_them() {
        for (other_cpu_percent, is_named) in [(50.0, true), (2.0, false)] {
            let one_core = Some(Trial { steal_percent: 9.0, other_cpu_percent, ..Trial::default() });
            let text = Confinement { decision: Decision::StealRemains, one_core, ..confined() }.text().expect("a text");
            assert!(text.starts_with("Not confined") && text.contains("Other processes") == is_named, "{text}");
        }
    }
}
