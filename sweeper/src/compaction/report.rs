//! What a pass of compaction did, for people and for metrics.

use super::cleaner::{Ended, Outcome, Tally};
use crate::count;
use crate::decide::{Due, NotDue};
use std::fmt;
use strandline::LogId;
use strandline::id::SegmentId;

/// What came of one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogCompacted {
    /// Which.
    pub log: LogId,
    /// Why it was compacted. Nothing says so of one that somebody only asks about.
    pub due: Option<Due>,
    /// What came of it.
    pub outcome: Outcome,
}

impl LogCompacted {
    /// Logical bytes that went.
    #[must_use]
    pub fn freed_bytes(&self) -> u64 {
        self.outcome.bytes_before.saturating_sub(self.outcome.bytes_after)
    }

    /// Whether it could not be compacted.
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
            Ended::Changed => write!(f, "{log} was changed, or is held: the next pass sees")?,
            Ended::Stopped => write!(f, "{log}: the worker was stopped, and the next pass goes on")?,
            Ended::Stalled => write!(f, "{log} got nowhere, which cannot be")?,
            Ended::Panicked => write!(f, "{log} could not be compacted: the pass over it panicked")?,
            Ended::Failed(error) => write!(f, "{log} could not be compacted: {error}")?,
        }
        let (old, gone) = (count(superseded, "old value"), count(tombstones, "tombstone"));
        write!(f, "; {old} and {gone} go, {bytes_gone} bytes; {} left", count(kept, "record"))?;
        if keyless > 0 {
            write!(f, "; kept for want of a key: {}", count(keyless, "record"))?;
        }
        if opaque > 0 {
            write!(f, "; kept whole, as the host lays them out: {}", count(opaque, "batch"))?;
        }
        for seq in &outcome.damaged {
            let segment = SegmentId { log: log.clone(), seq: *seq };
            write!(f, "; {segment} is damaged, and stays with the tombstones above it")?;
        }
        if outcome.was_full {
            f.write_str("; the map of keys was full, and the next pass goes on")?;
        }
        due.iter().try_for_each(|due| write!(f, "; due: {due}"))
    }
}

/// What one pass did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompactReport {
    /// The instant at which it decided, wall ms.
    pub at_ms: u64,
    /// Nothing was written: it says what would go for good.
    pub dry_run: bool,
    /// The logs that were compacted, the dirtiest first.
    pub logs: Vec<LogCompacted>,
    /// The logs of compacted topics that were not, and why.
    pub left: Vec<(LogId, NotDue)>,
    /// Logs that could not be compacted when they were tried last.
    pub failed_logs: usize,
    /// Write heads that were sealed, since appends were refused for want of room and nothing else was left to free: the next pass compacts them.
    pub sealed: usize,
    /// The worker was stopped: the next pass goes on.
    pub stopped: bool,
}

impl fmt::Display for CompactReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let freed: u64 = self.logs.iter().map(LogCompacted::freed_bytes).sum();
        let would = if self.dry_run { "would compact" } else { "compacted" };
        let (logs, failed) = (count(self.logs.len() as u64, "log"), count(self.failed_logs as u64, "log"));
        writeln!(f, "{would} {logs}, {freed} bytes less; {failed} failed")?;
        self.logs.iter().try_for_each(|log| writeln!(f, "{log}"))?;
        self.left.iter().try_for_each(|(log, why)| writeln!(f, "{log} is left: {why}"))
    }
}

/// What passes of compaction count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompactCounts {
    /// Logs that were compacted, each time.
    pub logs: u64,
    /// Bytes that were read for it.
    pub read_bytes: u64,
    /// Logical bytes that went.
    pub freed_bytes: u64,
    /// Records that went since there was a newer one of their key.
    pub superseded: u64,
    /// Tombstones that went.
    pub tombstones: u64,
    /// Segments that became part of another one.
    pub merged: u64,
    /// Segments that were passed over since they are damaged, each time.
    pub damaged: u64,
    /// Logs that could not be compacted, each time.
    pub failures: u64,
    /// Logs that could not be compacted when they were tried last. No sum: what it is now.
    pub failed_logs: usize,
}

impl CompactCounts {
    /// Adds what a pass did. A dry run did nothing.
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
