//! Ranks the node's warnings by how soon an operator has to act.

use crate::advice::Advice;
use serde::Serialize;
use std::collections::BTreeSet;
use strandline::LogInfo;
use strandline_sweeper::decide::{LogExplained, Warning};
use strandline_sweeper::node::Problem;

/// The code of advice about the machine.
const HOST: &str = "host";

/// Problems that leave the node healthy, but with which some data is rejected, unreadable or about to be lost.
const CRITICAL_CODES: [&str; 17] = [
    "append_failed",
    "cluster_conflict",
    "cluster_unavailable",
    "copy_damaged",
    "corruption",
    "drive_full",
    "drive_offline",
    "drive_unhealthy",
    "file_missing",
    "log_failed",
    "master_key_missing",
    "no_majority",
    "partition_missing",
    "read_failed",
    "replica_conflict",
    "replication_stalled",
    "roles_missing",
];

/// The most urgent comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Severity {
    /// Requests fail, or data is being lost.
    Critical,
    /// The store works, but needs attention.
    Warning,
    /// A property of the setup that may stay as it is.
    Note,
}

/// A warning with its rank.
#[derive(Debug, Serialize)]
pub(super) struct Alert {
    severity: Severity,
    code: &'static str,
    message: String,
}

/// Tells apart the problems that share a code.
#[derive(Debug, Default)]
pub(super) struct Circumstances {
    has_full_queue: bool,
    /// The texts of those policy warnings under which data never expires.
    never_expiring: BTreeSet<String>,
}

impl Circumstances {
    pub(super) fn new(logs: &[(LogInfo, LogExplained)], has_full_queue: bool) -> Circumstances {
        let mut never_expiring = BTreeSet::new();
        for warning in logs.iter().flat_map(|(_, log)| &log.warnings) {
            if matches!(warning, Warning::Unresolved | Warning::NeverRolls { .. }) {
                never_expiring.insert(warning.to_string());
            }
        }
        Circumstances { has_full_queue, never_expiring }
    }

    /// A code that is not listed is a warning, so that a new one is never hidden among the notes.
    fn severity(&self, code: &str, message: &str) -> Severity {
        match code {
            _ if CRITICAL_CODES.contains(&code) => Severity::Critical,
            "queue_held" if self.has_full_queue => Severity::Critical,
            "policy" if !self.never_expiring.iter().any(|text| message.ends_with(text)) => Severity::Note,
            _ => Severity::Warning,
        }
    }
}

/// Sorts by severity, and otherwise keeps the order.
pub(super) fn rank(problems: Vec<Problem>, advice: &[Advice], circumstances: &Circumstances) -> Vec<Alert> {
    let mut alerts = Vec::new();
    for problem in problems {
        let severity = if problem.is_critical() {
            Severity::Critical
        } else {
            circumstances.severity(problem.code, &problem.message)
        };
        alerts.push(Alert { severity, code: problem.code, message: problem.message });
    }
    for advice in advice {
        let severity = if advice.risks_records() { Severity::Warning } else { Severity::Note };
        alerts.push(Alert { severity, code: HOST, message: advice.line() });
    }
    alerts.sort_by_key(|alert| alert.severity);
    alerts
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline::Capabilities;

    #[test]
    fn a_held_queue_is_critical_only_once_it_is_full() {
        let full = Circumstances { has_full_queue: true, ..Circumstances::default() };
        assert_eq!(full.severity("queue_held", ""), Severity::Critical);
        assert_eq!(Circumstances::default().severity("queue_held", ""), Severity::Warning);
    }

    #[test]
    fn a_policy_is_a_warning_only_if_data_never_expires() {
        let never_expiring = [Warning::Unresolved.to_string()].into();
        let circumstances = Circumstances { never_expiring, ..Circumstances::default() };
        let severity = |warning: Warning| circumstances.severity("policy", &format!("clicks-r0: {warning}"));
        assert_eq!(severity(Warning::Unresolved), Severity::Warning);
        assert_eq!(severity(Warning::ManySegments { per_day: 500, kept: None }), Severity::Note);
    }

    #[test]
    fn an_unknown_code_is_a_warning() {
        assert_eq!(Circumstances::default().severity("new_code", ""), Severity::Warning);
        assert_eq!(Circumstances::default().severity("drive_offline", ""), Severity::Critical);
    }

    #[test]
    fn advice_is_a_note_unless_records_are_at_risk() {
        let mut capabilities = Capabilities::default();
        capabilities.direct.effective = true;
        capabilities.warnings.push("The file system is mounted with `discard`.".to_owned());
        let severities = |capabilities: &Capabilities| {
            let alerts = rank(Vec::new(), &crate::advice::for_host(capabilities), &Circumstances::default());
            Vec::from_iter(alerts.iter().map(|alert| alert.severity))
        };
        assert_eq!(severities(&capabilities), [Severity::Note]);
        capabilities.filesystem.kind = "tmpfs".to_owned();
        assert_eq!(severities(&capabilities), [Severity::Warning, Severity::Note]);
    }
}
