//! Repeatedly compacts the workload's tables while they are written.

use crate::content::{self, LOGS};
use strandline::policy::{Bound, Policy};
use strandline::{Cleanup, OperationError, Store};
use strandline_sweeper::cleaning::Ended;
use strandline_sweeper::clock;
use strandline_sweeper::compact::{CompactLimits, CompactSweep};
use strandline_sweeper::decide::ClockGuard;
use strandline_testkit::Random;

/// Binds a table to a compaction policy; one table also gets `delete` cleanup. Deleting the topic drops the binding.
pub(crate) fn enable_compaction(store: &Store, table: usize) -> Result<(), String> {
    let cleanup = if table == LOGS { Cleanup::Compact } else { Cleanup::CompactDelete };
    let policy = Policy {
        cleanup: Some(cleanup),
        min_cleanable_dirty_ratio: Bound::Is(0),
        delete_retention_ms: Bound::Is(1),
        ..Policy::default()
    };
    let (name, context) = (format!("table-{table}"), |error| format!("the policy of a table: {error}"));
    store.policies().define(&name, &policy, "test").map_err(context)?;
    store.policies().bind(&content::topic(table), &name, "test").map_err(context).map(drop)
}

/// Runs compaction passes.
#[derive(Debug)]
pub(crate) struct Compactor {
    sweep: CompactSweep,
    random: Random,
}

impl Compactor {
    pub(crate) fn new(random: Random) -> Compactor {
        Compactor { sweep: CompactSweep::new(ClockGuard::open(clock::read(), None)), random }
    }

    /// Runs one pass with a random key map size, and returns whether it rewrote a segment. No faults are injected, so a
    /// failure to compact is an error.
    pub(crate) fn pass(&mut self, store: &Store) -> Result<bool, String> {
        let limits = CompactLimits { map_bytes: self.random.pick(&[64, 1 << 20]), ..CompactLimits::default() };
        let report = self.sweep.pass(store, clock::read(), &limits);
        let report = report.map_err(|skip| format!("a pass of compaction: {skip}"))?;
        // A log may be deleted during its compaction.
        let is_gone = |ended: &Ended| matches!(ended, Ended::Failed(OperationError::NoSuchLog { .. }));
        match report.logs.iter().find(|log| log.has_failed() && !is_gone(&log.outcome.ended)) {
            Some(failed) => Err(failed.to_string()),
            None => Ok(report.logs.iter().any(|log| log.outcome.bytes_before > 0)),
        }
    }
}
