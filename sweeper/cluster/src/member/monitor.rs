//! Shows the state of the cluster and of its certificate among the store's problems and metrics.

use super::controller::sweep_interval;
use super::host::Host;
use super::unblock;
use crate::metadata::declaration;
use crate::net::tls::RELOAD_INTERVAL;
use crate::rules::status::{ClusterStatus, Health};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::{Duration, Instant};
use strandline_sweeper::node::ClusterState;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_millis(500);
/// Every start, election and move looks like a problem for a moment.
const PROBLEM_DELAY: Duration = Duration::from_secs(5);

/// The result of the last check.
#[derive(Clone, Default)]
pub(crate) struct Findings {
    pub has_quorum: bool,
    /// The codes of the store's own problems.
    pub problems: Vec<String>,
}

/// Whether a problem is the cluster's, and says nothing about this member.
fn is_of_cluster(code: &str) -> bool {
    code.starts_with("cluster_")
}

/// The problems that have lasted for a while. `since` has the time at which each was first seen.
fn lasting_problems(
    status: &ClusterStatus,
    since: &mut BTreeMap<&'static str, Instant>,
) -> Vec<(&'static str, String)> {
    let mut problems = status.coded_problems();
    since.retain(|code, _| problems.iter().any(|(other, _)| other == code));
    problems.retain(|(code, _)| since.entry(code).or_insert_with(Instant::now).elapsed() >= PROBLEM_DELAY);
    problems
}

fn state_of(status: &ClusterStatus, problems: Vec<(&'static str, String)>) -> ClusterState {
    let groups = || status.placements.values();
    ClusterState {
        has_quorum: status.has_quorum,
        members: status.members.len() as u64,
        members_down: status.members.values().filter(|member| !member.is_running).count() as u64,
        copies_missing: groups().map(|group| group.missing.len() as u64).sum(),
        groups_unavailable: groups().filter(|group| group.health == Health::Outage).count() as u64,
        problems,
    }
}

fn unapplied_declarations(host: &Host) -> Option<(&'static str, String)> {
    let metadata = host.metadata();
    let mut topics = Vec::new();
    host.unapplied.lock().retain(|name, config| {
        let outcome =
            metadata.topics.get(name).and_then(|topic| declaration::compare(&metadata, name, topic, config).ok());
        outcome
            .and_then(|outcome| outcome.unapplied)
            .map(|setting| topics.push(format!("{name} ({setting})")))
            .is_some()
    });
    (!topics.is_empty()).then(|| ("policy_not_applied", format!(
        "The application has passed new settings for these existing topics, and they are not applied: {}. A start never applies a limit that deletes more, or another number of copies. Use the cluster's set_policy, set_limits or set_copies.",
        topics.join(", ")
    )))
}

pub(crate) async fn run(host: &Host) -> Infallible {
    let mut since = BTreeMap::new();
    let mut has_had_quorum = false;
    loop {
        if let Ok(node) = host.store.node() {
            let status = host.observe(host.peers.alive(), |observation| observation.summary());
            let mut problems = lasting_problems(&status, &mut since);
            has_had_quorum |= status.has_quorum;
            if !has_had_quorum && problems.is_empty() {
                problems.push(("cluster_joining", format!("Member {} is joining its cluster.", status.reporter)));
            }
            problems.extend(unapplied_declarations(host));
            node.set_cluster_state(Some(state_of(&status, problems)));
            let codes = BTreeSet::from_iter(node.failures().into_iter().map(|problem| problem.code));
            let problems = codes.into_iter().filter(|code| !is_of_cluster(code)).map(str::to_owned).collect();
            host.findings.send_replace(Findings { has_quorum: status.has_quorum, problems });
        }
        sleep(INTERVAL.max(sweep_interval(&host.metadata()))).await;
    }
}

pub(crate) async fn reload_certificates(host: &Host) -> Infallible {
    let mut has_failed = false;
    loop {
        let tls = host.peers.tls.clone();
        if let Some((node, at_ms)) = host.store.node().ok().zip(tls.expiry_ms()) {
            node.set_certificate_expiry(at_ms);
        }
        sleep(RELOAD_INTERVAL).await;
        let reloaded = unblock(move || tls.reload()).await;
        if let Err(error) = &reloaded
            && !has_failed
        {
            tracing::warn!("the previous certificates stay in use: {error:#}");
        }
        has_failed = reloaded.is_err();
    }
}
