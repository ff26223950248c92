//! Reports and counters of compaction passes.

use super::cleaning::{Ended, Outcome, Tally};
use crate::count;
use crate::passes::decide::{Due, NotDue};
use std::fmt;
use strandline::LogId;
use strandline::id::SegmentId;

/// The result for one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogCompacted {
    /// The log.
    pub log: LogId,
    /// Why it was compacted. `None` in a preview.
    pub due: Option<Due>,
    /// The result.
    pub outcome: Outcome,
}

impl LogCompacted {
    /// Logical bytes freed.
    #[must_use]
    pub fn freed_bytes(&self) -> u64 {
        self.outcome.bytes_before.saturating_sub(self.outcome.bytes_after)
    }

    /// Whether compaction failed, stalled or panicked.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        matches!(self.outcome.ended, Ended::Failed(_) | Ended::Stalled | Ended::Panicked)
    }
}

impl fmt::Display for LogCompacted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LogCompacted { log, due, outcome } = self;
        let Tally { kept, superseded, tombstones, bytes_gone, keyless, opaque, .. } = outcome.tally;
        match &outcome.ended {
            Ended::Through(cleaned) => write!(f, "{log} is compacted up to offset {}", cleaned.to)?,
            Ended::Changed => write!(f, "{log} changed or is pinned; the next pass retries")?,
            Ended::Stopped => write!(f, "{log}: compaction was interrupted; the next pass resumes it")?,
            Ended::Stalled => write!(f, "{log} could not be compacted: no progress (this is a bug)")?,
            Ended::Panicked => write!(f, "{log} could not be compacted: the pass panicked")?,
            Ended::Failed(error) => write!(f, "{log} could not be compacted: {error}")?,
        }
        let (old, gone) = (count(superseded, "old value"), count(tombstones, "tombstone"));
        write!(f, "; drops {old} and {gone}, {bytes_gone} bytes; keeps {}", count(kept, "record"))?;
        if keyless > 0 {
            write!(f, "; kept without a key: {}", count(keyless, "record"))?;
        }
        if opaque > 0 {
            write!(f, "; kept whole (opaque format): {}", count(opaque, "batch"))?;
        }
        for seq in &outcome.damaged {
            let segment = SegmentId { log: log.clone(), seq: *seq };
            write!(f, "; {segment} is damaged, so it and all later tombstones are kept")?;
        }
        if outcome.was_full {
            f.write_str("; the key map is full; the next pass continues")?;
        }
        due.iter().try_for_each(|due| write!(f, "; due: {due}"))
    }
}

/// The result of a compaction pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompactReport {
    /// Time of the pass, in Unix ms.
    pub at_ms: u64,
    /// Nothing was written; the report shows what would be removed.
    pub dry_run: bool,
    /// The logs that were compacted, the dirtiest first.
    pub logs: Vec<LogCompacted>,
    /// Skipped logs of compacted topics, with the reason.
    pub left: Vec<(LogId, NotDue)>,
    /// Logs whose last compaction failed.
    pub failed_logs: usize,
    /// Active segments sealed for the next pass, because the disk was full and nothing else could be freed.
    pub sealed: usize,
    /// The pass was cancelled.
    pub stopped: bool,
}

impl fmt::Display for CompactReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let freed: u64 = self.logs.iter().map(LogCompacted::freed_bytes).sum();
        let would = if self.dry_run { "would compact" } else { "compacted" };
        let (logs, failed) = (count(self.logs.len() as u64, "log"), count(self.failed_logs as u64, "log"));
        writeln!(f, "{would} {logs}, {freed} bytes freed; {failed} failed")?;
        self.logs.iter().try_for_each(|log| writeln!(f, "{log}"))?;
        self.left.iter().try_for_each(|(log, why)| writeln!(f, "{log} skipped: {why}"))
    }
}

/// Totals over all compaction passes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompactCounts {
    /// Log compactions completed.
    pub logs: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Logical bytes freed.
    pub freed_bytes: u64,
    /// Superseded records removed.
    pub superseded: u64,
    /// Tombstones removed.
    pub tombstones: u64,
    /// Segments merged into another.
    pub merged: u64,
    /// Times a corrupt segment was skipped.
    pub damaged: u64,
    /// Failed log compactions.
    pub failures: u64,
    /// Logs whose last compaction failed (a gauge).
    pub failed_logs: usize,
}

impl CompactCounts {
    /// Adds a report. A dry run only updates `failed_logs`.
    pub fn note(&mut self, report: &CompactReport) {
        self.failed_logs = report.failed_logs;
        for log in report.logs.iter().filter(|_| !report.dry_run) {
            let outcome = &log.outcome;
            self.logs += u64::from(matches!(outcome.ended, Ended::Through(_)));
            self.read_bytes += outcome.read_bytes;
            self.freed_bytes += log.freed_bytes();
            self.superseded += outcome.tally.superseded;
            self.tombstones += outcome.tally.tombstones;
            self.merged += outcome.merged;
            self.damaged += outcome.damaged.len() as u64;
            self.failures += u64::from(log.has_failed());
        }
    }
}
