//! The node's problems and advice about the machine, as `doctor`, `GET /warnings` and the dashboard show them.

use super::AdminService;
use crate::advice;
use crate::error::OpsError;
use strandline::LogInfo;
use strandline_sweeper::decide::LogExplained;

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
    pub(crate) fn warnings_of(&self, logs: &[(LogInfo, LogExplained)], quarantined: usize) -> Vec<String> {
        let problems = self
            .node()
            .problems_of(self.node.home(), &self.schedule(), logs, quarantined)
            .into_iter()
            .map(|problem| problem.message);
        problems.chain(advice::for_host(self.store.capabilities()).iter().map(advice::Advice::line)).collect()
    }
}
