//! The node's problems and advice about the machine, as `doctor`, `GET /warnings` and the dashboard show them.

use super::AdminService;
use crate::advice::{self, Advice};
use crate::error::OpsError;
use strandline::LogInfo;
use strandline_sweeper::decide::LogExplained;
use strandline_sweeper::node::Problem;

/// The warnings before they become text.
pub(crate) struct Findings {
    pub(crate) problems: Vec<Problem>,
    pub(crate) advice: Vec<Advice>,
}

impl Findings {
    pub(crate) fn lines(&self) -> Vec<String> {
        let problems = self.problems.iter().map(|problem| problem.message.clone());
        problems.chain(self.advice.iter().map(Advice::line)).collect()
    }
}

impl AdminService {
    pub(super) fn warnings(&self) -> Result<Vec<String>, OpsError> {
        let (logs, quarantined) = match self.explain_all() {
            Ok(logs) => (logs, self.store.held_orphans()?.len()),
            // The other warnings matter most when the store does not respond.
            Err(skip) => return Ok([self.warnings_of(&[], 0), vec![skip.to_string()]].concat()),
        };
        Ok(self.warnings_of(&logs, quarantined))
    }

    /// The most urgent come first.
    fn warnings_of(&self, logs: &[(LogInfo, LogExplained)], quarantined: usize) -> Vec<String> {
        self.findings(logs, quarantined).lines()
    }

    pub(crate) fn findings(&self, logs: &[(LogInfo, LogExplained)], quarantined: usize) -> Findings {
        Findings {
            problems: self.node().problems_of(self.node.home(), &self.schedule(), logs, quarantined),
            advice: advice::for_host(self.store.capabilities()),
        }
    }
}
