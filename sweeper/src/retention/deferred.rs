//! Work that the per-pass limits deferred to later passes. Those passes read only the next logs in line, because
//! listing thousands of logs for every few expiries would limit the rate of retention. They still decide from current
//! state.

use super::report::Report;
use crate::decide::{Held, HeldBy, StampAhead};
use std::collections::BTreeSet;
use strandline::LogId;
use strandline::id::SegmentId;
use strandline::outlined;

pub(super) fn is_capped(held: &Held) -> bool {
    matches!(held.by, HeldBy::LogCap(_) | HeldBy::PassCap(_))
}

/// The last report's findings about the logs that a pass does not read.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    held: Vec<Held>,
    stamps_ahead: Vec<(SegmentId, StampAhead)>,
}

impl Deferred {
    pub fn of(report: &Report) -> Deferred {
        Deferred { held: report.held.clone(), stamps_ahead: report.stamps_ahead.clone() }
    }

    /// Removes and returns the next `count` logs with deferred segments.
    pub fn take_logs(&mut self, count: usize) -> BTreeSet<LogId> {
        let by_log = self.held.chunk_by(|one, next| one.segment.log == next.segment.log);
        let capped = by_log.filter(|of_log| of_log.iter().any(is_capped));
        let logs: BTreeSet<_> = outlined::collect(capped.take(count).map(|of_log| of_log[0].segment.log.clone()));
        self.held.retain(|held| !logs.contains(&held.segment.log));
        self.stamps_ahead.retain(|(segment, _)| !logs.contains(&segment.log));
        logs
    }

    /// Merges the remaining findings into the report on the logs from `take_logs`. Those logs go to the back of the
    /// queue.
    pub fn add_to(self, report: &mut Report) {
        for held in self.held.iter().filter(|held| is_capped(held)) {
            report.budget_spent = true;
            report.backlog_bytes += u128::from(held.byte_size);
        }
        report.held.splice(..0, self.held);
        report.stamps_ahead.extend(self.stamps_ahead);
    }
}
