//! Ranks the node's warnings by how soon an operator has to act.

use crate::service::Findings;
use crate::topic_text::show;
use serde::Serialize;
use std::collections::HashSet;
use std::mem::discriminant;
use strandline::{LogInfo, Policies};
use strandline_sweeper::decide::{LogExplained, Warning};

/// The code of warnings about a topic's policy.
const POLICY: &str = "policy";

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

/// A code that is not listed is a warning, so that a new one is never hidden among the notes.
fn severity_of(code: &str, has_full_queue: bool) -> Severity {
    if CRITICAL_CODES.contains(&code) || (code == "queue_held" && has_full_queue) {
        Severity::Critical
    } else {
        Severity::Warning
    }
}

/// A policy needs attention if data never expires under it.
fn severity_of_policy(warning: &Warning) -> Severity {
    match warning {
        Warning::RollLongAgainstMaxAge { .. } | Warning::RollNearWriteRhythm { .. } | Warning::ManySegments { .. } => {
            Severity::Note
        }
        Warning::Unresolved | Warning::NeverRolls { .. } => Severity::Warning,
    }
}

/// One alert for each topic and kind of warning, however many partitions have it.
pub(super) fn of_policies(logs: &[(LogInfo, LogExplained)], policies: &Policies) -> Vec<Alert> {
    let mut seen = HashSet::new();
    let mut alerts = Vec::new();
    for (_, log) in logs {
        let topic = &log.log.topic;
        for warning in log.warnings.iter().filter(|warning| seen.insert((topic, discriminant(*warning)))) {
            let name = show(topic);
            let message = match (warning, policies.bindings.get(topic)) {
                (Warning::Unresolved, Some(policy)) => {
                    let fate = match log.effective.max_age_ms.value {
                        Some(_) => "Its data expires only by `retention.backstop_max_age`",
                        None => "Its data is being kept",
                    };
                    format!(
                        "Topic {name} is bound to undefined policy {policy}. {fate}. Define that policy, or bind another."
                    )
                }
                _ => format!("Topic {name}: {warning}"),
            };
            alerts.push(Alert { severity: severity_of_policy(warning), code: POLICY, message });
        }
    }
    alerts
}

/// Sorts by severity, and otherwise keeps the order. The alerts of [`of_policies`] replace the findings about policies,
/// which are only text.
pub(super) fn rank(findings: Findings, of_policies: Vec<Alert>, has_full_queue: bool) -> Vec<Alert> {
    let mut alerts = Vec::new();
    for problem in findings.problems.into_iter().filter(|problem| problem.code != POLICY) {
        let severity =
            if problem.is_critical() { Severity::Critical } else { severity_of(problem.code, has_full_queue) };
        alerts.push(Alert { severity, code: problem.code, message: problem.message });
    }
    alerts.extend(of_policies);
    for advice in findings.advice {
        let severity = if advice.risks_records { Severity::Warning } else { Severity::Note };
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
        assert_eq!(severity_of("queue_held", true), Severity::Critical);
        assert_eq!(severity_of("queue_held", false), Severity::Warning);
    }

    #[test]
    fn a_policy_is_a_warning_only_if_data_never_expires() {
        assert_eq!(severity_of_policy(&Warning::Unresolved), Severity::Warning);
        assert_eq!(severity_of_policy(&Warning::ManySegments { per_day: 500, kept: None }), Severity::Note);
    }

    #[test]
    fn an_unknown_code_is_a_warning() {
        assert_eq!(severity_of("new_code", false), Severity::Warning);
        assert_eq!(severity_of("drive_offline", false), Severity::Critical);
    }

    #[test]
    fn advice_is_a_note_unless_records_are_at_risk() {
        let mut capabilities = Capabilities::default();
        capabilities.direct.effective = true;
        capabilities.warnings.push("The file system is mounted with `discard`.".to_owned());
        let severities = |capabilities: &Capabilities| {
            let findings = Findings { problems: Vec::new(), advice: crate::advice::for_host(capabilities) };
            Vec::from_iter(rank(findings, Vec::new(), false).iter().map(|alert| alert.severity))
        };
        assert_eq!(severities(&capabilities), [Severity::Note]);
        capabilities.filesystem.kind = "tmpfs".to_owned();
        assert_eq!(severities(&capabilities), [Severity::Warning, Severity::Note]);
        capabilities.filesystem.kind = "ext4".to_owned();
        capabilities.filesystem.options.push("nobarrier".to_owned());
        capabilities.warnings.extend(capabilities.filesystem.data_loss_warning());
        assert_eq!(severities(&capabilities), [Severity::Warning, Severity::Note]);
    }
}
