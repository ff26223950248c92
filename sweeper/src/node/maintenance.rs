//! The node's background thread: retries recovery, rolls short-lived segments, backs up offsets and logs problems.

use super::backup::Backup;
use super::rolling::Followed;
use super::ticker::Ticker;
use super::{Node, Problem, Result, intent, lock};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const TICK: Duration = Duration::from_secs(1);
/// Recovery and failed reads are retried every so many ticks.
const RETRY_TICKS: u64 = 5;
/// The problems that need a listing of all segments are logged every so many ticks.
const LISTING_TICKS: u64 = 300;

/// Stops the threads when it is dropped.
#[derive(Debug)]
pub(super) struct Maintenance {
    _work: Ticker,
    _watch: Option<Arc<Ticker>>,
}

impl Node {
    /// Starts the node's background work unless it runs already, for a node that was [attached](Node::attach).
    pub fn with_maintenance(self) -> Result<Node> {
        if self.maintenance.is_some() || self.has_several_drives() {
            return Ok(self);
        }
        let node = self.local();
        let mut work = Work::default();
        node.follow_policies(&mut work.followed)?;
        let thread = Ticker::start("strandline-node", TICK, move |ticks| {
            ticks.filter(|_| node.store().is_available()).for_each(|tick| work.tick(&node, tick));
            if let Err(error) = work.backup.step(&node, true) {
                tracing::warn!(%error, "the bucket may lack the latest consumer offsets");
            }
        })?;
        Ok(Node { maintenance: Some(Arc::new(Maintenance { _work: thread, _watch: self.drive.watch()? })), ..self })
    }
}

#[derive(Default)]
struct Work {
    followed: Followed,
    backup: Backup,
    /// The codes of the problems that have been logged and persist.
    failures: BTreeSet<&'static str>,
    others: BTreeSet<&'static str>,
}

impl Work {
    fn tick(&mut self, node: &Node, tick: u64) {
        if tick.is_multiple_of(RETRY_TICKS) {
            node.probe_reads();
            node.drive.forget_cured_damage();
            node.check_host();
            if lock(&node.shared.lifecycle.error).is_some()
                || node.has_void_offsets()
                || intent::all(&node.drive.store.policies().stored()).next().is_some()
            {
                node.recover();
            }
        }
        if node.has_offsets()
            && let Err(error) = node.follow_offsets().and_then(|()| node.store_truncations())
        {
            tracing::debug!(%error, "cannot read the latest consumer offsets; retrying");
        }
        if let Err(error) = node.follow_policies(&mut self.followed) {
            tracing::debug!(%error, "cannot apply segment sizes; retrying");
        }
        if tick.is_multiple_of(RETRY_TICKS) || lock(&node.drive.state.backup_error).is_none() {
            let error = self.backup.step(node, false).err().filter(|_| node.drive.store.config().bucket().is_some());
            *lock(&node.drive.state.backup_error) = error.map(|error| error.to_string());
        }
        node.roll_early(&Vec::from_iter(self.followed.short.values().flatten().cloned()));
        log_changes(&mut self.failures, node.failures());
        if tick.is_multiple_of(LISTING_TICKS) {
            let others = node.problems().into_iter().filter(|problem| !self.failures.contains(problem.code));
            log_changes(&mut self.others, others.collect());
        }
    }
}

fn log_changes(logged: &mut BTreeSet<&'static str>, problems: Vec<Problem>) {
    let mut current = BTreeSet::new();
    for Problem { code, message } in problems {
        if current.insert(code) && !logged.remove(code) {
            tracing::warn!(problem = code, "{message}");
        }
    }
    std::mem::replace(logged, current).into_iter().for_each(|code| tracing::info!(problem = code, "resolved"));
}
