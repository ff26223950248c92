//! Reports of retention passes.

use crate::count;
use crate::passes::decide::{Deletion, Held, HeldBy, Hold, Now, Planned, RollReason, StampAhead};
use crate::passes::inputs::reply::{Refused, Reply};
use std::collections::BTreeMap;
use std::fmt;
use strandline::id::SegmentId;
use strandline::{LogId, OperationError, Removed, Topic};

/// An operation on a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SegmentOperation {
    /// Expiring it.
    Expire,
    /// Sealing it because of its age.
    Roll,
}

/// A failed operation. The next pass retries it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The segment.
    pub segment: SegmentId,
    /// The operation.
    pub doing: SegmentOperation,
    /// The error from the store or the application.
    pub error: Refused,
}

impl Failure {
    /// Classifies the error for metrics.
    #[must_use]
    pub fn reply(&self) -> Reply {
        Reply::of(Err(&self.error))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let doing = match self.doing {
            SegmentOperation::Expire => "did not expire",
            SegmentOperation::Roll => "did not roll",
        };
        write!(f, "{} {doing} ({}): {}", self.segment, self.reply(), self.error)
    }
}

/// A log's new roll age.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RollTimer {
    /// The log.
    pub log: LogId,
    /// The age, or `None` for off.
    pub segment_max_age_ms: Option<u64>,
}

/// Expired segments, counted by rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ByReason {
    /// By age alone.
    pub age: u64,
    /// By size alone.
    pub size: u64,
    /// By both.
    pub both: u64,
}

/// Segments that are due but kept, counted by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeldCounts {
    /// Blocked by an older segment.
    pub behind: u64,
    /// Pinned.
    pub pinned: u64,
    /// Deferred by the per-pass limits.
    pub capped: u64,
}

/// An amount of expired or pinned data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expired {
    /// Segments.
    pub segments: u64,
    /// Their logical bytes.
    pub bytes: u64,
}

impl Expired {
    fn add(&mut self, bytes: u64) {
        self.segments += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

/// The result of a retention pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Time of the pass, in Unix ms.
    pub at_ms: u64,
    /// Nothing was changed; `expired`, `rolled` and `timers` show what would have been.
    pub dry_run: bool,
    /// Expired segments, oldest first within a log.
    pub expired: Vec<Planned>,
    /// Every expiry and trim, with its offsets.
    pub deletions: Vec<Deletion>,
    /// The logs whose oldest segment is being rewritten without its trimmed batches.
    pub rewritten: Vec<LogId>,
    /// Expired data by topic, including trimmed bytes and drained active segments.
    pub per_topic: BTreeMap<Topic, Expired>,
    /// Segments that are due but kept. A worker's pass that continues earlier work lists only the first.
    pub held: Vec<Held>,
    /// Active segments sealed because of their age, or to free space.
    pub rolled: Vec<SegmentId>,
    /// Logs whose roll age was updated.
    pub timers: Vec<RollTimer>,
    /// Logs whose roll age could not be updated. The next pass retries.
    pub timers_failed: Vec<(LogId, OperationError)>,
    /// Failed expiries and rolls.
    pub failures: Vec<Failure>,
    /// Topics bound to an undefined policy.
    pub unresolved: Vec<Topic>,
    /// Seal times in the future, which delay expiry by age.
    pub stamps_ahead: Vec<(SegmentId, StampAhead)>,
    /// Why the clock was untrusted, if it was.
    pub clock_held: Option<Hold>,
    /// The per-pass limits deferred work to the next pass.
    pub budget_spent: bool,
    /// Logical bytes deferred by the per-pass limits.
    pub backlog_bytes: u128,
    /// The store's file deletion statistics.
    pub removal: Removed,
}

impl Report {
    pub(crate) fn new(now: Now, dry_run: bool) -> Report {
        Report {
            at_ms: now.ms,
            dry_run,
            expired: Vec::new(),
            deletions: Vec::new(),
            rewritten: Vec::new(),
            per_topic: BTreeMap::new(),
            held: Vec::new(),
            rolled: Vec::new(),
            timers: Vec::new(),
            timers_failed: Vec::new(),
            failures: Vec::new(),
            unresolved: Vec::new(),
            stamps_ahead: Vec::new(),
            clock_held: now.held,
            budget_spent: false,
            backlog_bytes: 0,
            removal: Removed::default(),
        }
    }

    pub(super) fn note_deleted(&mut self, deletion: Deletion) {
        let sum = self.per_topic.entry(deletion.segment.log.topic.clone()).or_default();
        sum.bytes = sum.bytes.saturating_add(deletion.bytes);
        if !deletion.is_trim() {
            sum.segments += 1;
            self.expired.push(deletion.planned());
        }
        self.deletions.push(deletion);
    }

    pub(super) fn note_rolled(&mut self, segment: SegmentId, reason: RollReason) {
        if matches!(reason, RollReason::Drained(_)) {
            self.per_topic.entry(segment.log.topic.clone()).or_default().segments += 1;
        }
        self.rolled.push(segment);
    }

    /// Total expired data.
    #[must_use]
    pub fn expired_in_all(&self) -> Expired {
        let bytes = self.per_topic.values().fold(0, |sum: u64, expired| sum.saturating_add(expired.bytes));
        Expired { segments: self.expired.len() as u64, bytes }
    }

    /// Counts the segments that a limit has expired. The others were consumed.
    #[must_use]
    pub fn expired_by_reason(&self) -> ByReason {
        let mut counts = ByReason::default();
        for planned in &self.expired {
            match (planned.reasons.age, planned.reasons.size) {
                (Some(_), None) => counts.age += 1,
                (None, Some(_)) => counts.size += 1,
                (None, None) => {}
                (Some(_), Some(_)) => counts.both += 1,
            }
        }
        counts
    }

    /// Counts the segments that are due but kept, by reason.
    #[must_use]
    pub fn held_counts(&self) -> HeldCounts {
        let mut counts = HeldCounts::default();
        for held in &self.held {
            match held.by {
                HeldBy::Behind(_) => counts.behind += 1,
                HeldBy::Pin { .. } => counts.pinned += 1,
                HeldBy::LogCap(_) | HeldBy::PassCap(_) => counts.capped += 1,
            }
        }
        counts
    }

    /// Due data retained by each pin holder, over all logs.
    #[must_use]
    pub fn pinned(&self) -> BTreeMap<&str, Expired> {
        let mut pinned = BTreeMap::<&str, Expired>::new();
        for held in &self.held {
            if let HeldBy::Pin { holder, .. } = &held.by {
                pinned.entry(holder).or_default().add(held.byte_size);
            }
        }
        pinned
    }

    /// Counts the failed expiries by result.
    #[must_use]
    pub fn failures_by_reply(&self) -> BTreeMap<Reply, u64> {
        let mut counts = BTreeMap::new();
        for failure in self.failures.iter().filter(|failure| failure.doing == SegmentOperation::Expire) {
            *counts.entry(failure.reply()).or_default() += 1;
        }
        counts
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Expired { segments, bytes } = self.expired_in_all();
        let would = if self.dry_run { "would expire" } else { "expired" };
        let ByReason { age, size, both } = self.expired_by_reason();
        writeln!(
            f,
            "{would} {}, {bytes} bytes (by age {age}, by size {size}, by both {both}), rolled {}",
            count(segments, "segment"),
            self.rolled.len()
        )?;
        let whole = self.expired.iter().map(|planned| planned.byte_size).fold(0, u64::saturating_add);
        if bytes > whole {
            writeln!(f, "about {} of those bytes are trimmed from the start of a segment", bytes - whole)?;
        }
        let HeldCounts { behind, pinned, capped } = self.held_counts();
        if !self.held.is_empty() {
            writeln!(f, "due and held: {behind} blocked by older segments, {pinned} pinned, {capped} over a cap")?;
        }
        for (holder, Expired { segments, bytes }) in self.pinned() {
            writeln!(f, "{holder} pins {}, {bytes} bytes", count(segments, "segment"))?;
        }
        if let Some(hold) = &self.clock_held {
            writeln!(f, "{hold}")?;
        }
        self.expired.iter().try_for_each(|planned| writeln!(f, "{planned}"))?;
        self.held.iter().try_for_each(|held| writeln!(f, "{held}"))?;
        self.failures.iter().try_for_each(|failure| writeln!(f, "{failure}"))?;
        self.timers_failed
            .iter()
            .try_for_each(|(log, error)| writeln!(f, "cannot update the roll age of {log}: {error}"))?;
        self.stamps_ahead.iter().try_for_each(|(segment, ahead)| writeln!(f, "{segment}: {ahead}"))?;
        self.unresolved.iter().try_for_each(|topic| {
            writeln!(f, "topic {topic} is bound to an undefined policy; its data will not expire without a backstop")
        })?;
        if self.removal != Removed::default() {
            writeln!(f, "removal: {}", self.removal)?;
        }
        if self.budget_spent {
            writeln!(f, "{} bytes are left for the next pass, which starts immediately", self.backlog_bytes)?;
        }
        Ok(())
    }
}

/// Totals over all retention passes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetentionCounts {
    /// Expired data by topic.
    pub expired: BTreeMap<Topic, Expired>,
    /// Failed expiries by result.
    pub failures: BTreeMap<Reply, u64>,
    /// Passes that found each topic's policy undefined.
    pub unresolved: BTreeMap<Topic, u64>,
    /// Active segments sealed because of their age.
    pub rolled: u64,
    /// Logical bytes deferred by the last pass's limits (a gauge).
    pub backlog_bytes: u128,
}

impl RetentionCounts {
    /// Adds a report, unless it is a dry run.
    pub fn note(&mut self, report: &Report) {
        if report.dry_run {
            return;
        }
        for (topic, more) in &report.per_topic {
            let expired = self.expired.entry(topic.clone()).or_default();
            expired.segments += more.segments;
            expired.bytes = expired.bytes.saturating_add(more.bytes);
        }
        for (reply, failed) in report.failures_by_reply() {
            *self.failures.entry(reply).or_default() += failed;
        }
        for topic in &report.unresolved {
            *self.unresolved.entry(topic.clone()).or_default() += 1;
        }
        self.rolled += report.rolled.len() as u64;
        self.backlog_bytes = report.backlog_bytes;
    }
}
