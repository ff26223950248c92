//! Shows the state of the cluster and of its certificate among the store's problems and metrics.

use super::host::Host;
use super::unblock;
use crate::rules::status::{ClusterStatus, Health};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use strandline_embed::sweeper::node::ClusterState;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_millis(500);
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The result of the last check.
#[derive(Clone, Default)]
pub struct Findings {
    pub has_quorum: bool,
    /// The codes of the store's own problems.
    pub problems: Vec<String>,
}

/// Whether a problem is the cluster's, and says nothing about this member.
pub fn is_of_cluster(code: &str) -> bool {
    code.starts_with("cluster_")
}

fn state_of(status: &ClusterStatus) -> ClusterState {
    let groups = || status.placements.values();
    ClusterState {
        has_quorum: status.has_quorum,
        members: status.members.len() as u64,
        members_down: status.members.values().filter(|member| !member.is_running).count() as u64,
        copies_missing: groups().map(|group| group.missing.len() as u64).sum(),
        groups_unavailable: groups().filter(|group| group.health == Health::Outage).count() as u64,
        problems: status.coded_problems(),
    }
}

pub async fn run(host: &Host) -> Infallible {
    loop {
        if let Ok(node) = host.store.node() {
            let status = host.observe(host.peers.alive(), |observation| observation.summary());
            node.set_cluster_state(Some(state_of(&status)));
            let codes = BTreeSet::from_iter(node.failures().into_iter().map(|problem| problem.code));
            let problems = codes.into_iter().filter(|code| !is_of_cluster(code)).map(str::to_owned).collect();
            host.findings.send_replace(Findings { has_quorum: status.has_quorum, problems });
        }
        sleep(INTERVAL).await;
    }
}

pub async fn reload_certificates(host: &Host) -> Infallible {
    let mut has_failed = false;
    loop {
        let tls = host.peers.tls.clone();
        if let Some((node, at_ms)) = host.store.node().ok().zip(tls.expiry_ms()) {
            node.set_certificate_expiry(at_ms);
        }
        sleep(RELOAD_INTERVAL).await;
        let reloaded = unblock(move || tls.reload()).await;
        match &reloaded {
            Ok(true) => tracing::info!("the certificates are reloaded"),
            Err(error) if !has_failed => tracing::warn!("the previous certificates stay in use: {error:#}"),
            _ => {}
        }
        has_failed = reloaded.is_err();
    }
}
