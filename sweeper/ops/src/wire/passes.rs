//! Reports of retention and compaction passes, policy previews, and retention explanations.

use super::{Field, write_unaudited};
use crate::text::{bytes, count, duration, instant};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The result of a retention pass.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Swept {
    /// If true, nothing changed and the report describes what would happen.
    pub dry_run: bool,
    /// Expired segments, oldest first within each log.
    pub expired: Vec<SweptSegment>,
    /// Segments that are due to expire but were held back.
    pub held: Vec<SweptSegment>,
    /// Active segments rolled because of their age, or to free space.
    pub rolled: Vec<String>,
    /// Error messages. The next pass retries these operations.
    pub failures: Vec<String>,
    /// Topics whose data is retained because their policy is undefined.
    pub unresolved: Vec<String>,
    /// Why age-based expiry is suspended, if it is.
    pub clock_held: Option<String>,
    /// One message per segment with a seal time in the future.
    pub stamps_ahead: Vec<String>,
    /// Logical bytes deferred by the per-pass limits.
    pub backlog_bytes: u64,
    /// The error from writing the audit log, if any. The operation still took effect.
    pub unaudited: Option<String>,
}

/// A segment that expired or was held back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweptSegment {
    /// Segment directory name.
    pub segment: String,
    /// Size excluding the header block, preallocation and padding.
    pub bytes: u64,
    /// Human-readable reason.
    pub why: String,
}

impl fmt::Display for Swept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (expired, rolled) = if self.dry_run { ("would expire", "would roll") } else { ("expired", "rolled") };
        let total = self.expired.iter().map(|segment| segment.bytes).sum();
        let segments = count(self.expired.len() as u64, "segment");
        writeln!(f, "{expired} {segments}, {}; {rolled} {}", bytes(total), self.rolled.len())?;
        self.expired.iter().chain(&self.held).try_for_each(|segment| writeln!(f, "{}", segment.why))?;
        self.rolled.iter().try_for_each(|segment| writeln!(f, "{segment}: {rolled}"))?;
        let sentences = self.failures.iter().chain(&self.stamps_ahead).chain(&self.clock_held);
        sentences.into_iter().try_for_each(|sentence| writeln!(f, "{sentence}"))?;
        self.unresolved
            .iter()
            .try_for_each(|topic| writeln!(f, "topic {topic} is bound to an undefined policy: its data is retained"))?;
        if self.backlog_bytes > 0 {
            writeln!(f, "left for the next pass: {}", bytes(self.backlog_bytes))?;
        }
        write_unaudited(f, self.unaudited.as_deref())
    }
}

/// The full response to a retention pass.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SweepReport {
    #[serde(flatten)]
    pub swept: Swept,
    /// The segments whose first part is deleted, each with the estimated bytes of that part.
    #[serde(default)]
    pub trimmed: Vec<SweptSegment>,
    /// The logs whose oldest segment is rewritten without its trimmed records.
    #[serde(default)]
    pub rewritten: Vec<String>,
}

impl fmt::Display for SweepReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.swept.fmt(f)?;
        let tense = |would, did| if self.swept.dry_run { would } else { did };
        if !self.trimmed.is_empty() {
            let total = bytes(self.trimmed.iter().map(|part| part.bytes).sum());
            writeln!(
                f,
                "{} {}, about {total}",
                tense("would trim", "trimmed"),
                count(self.trimmed.len() as u64, "log")
            )?;
        }
        for part in &self.trimmed {
            writeln!(f, "{}", part.why)?;
        }
        for log in &self.rewritten {
            writeln!(f, "{log}: {} its oldest segment", tense("would rewrite", "rewriting"))?;
        }
        Ok(())
    }
}

/// The result of a compaction pass.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compacted {
    /// If true, nothing changed and the report describes what would happen.
    pub dry_run: bool,
    /// Compacted logs, dirtiest first.
    pub logs: Vec<CompactedLog>,
    /// Logs of compacted topics that were skipped.
    pub left: Vec<Left>,
    /// The error from writing the audit log, if any. The operation still took effect.
    pub unaudited: Option<String>,
}

/// The result of compacting one log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactedLog {
    /// Topic name.
    pub topic: String,
    /// Partition number.
    pub range: u32,
    /// Superseded records removed.
    pub superseded: u64,
    /// Tombstones removed.
    pub tombstones: u64,
    /// Logical bytes freed.
    pub freed_bytes: u64,
    /// Whether compaction failed.
    pub failed: bool,
    /// Human-readable summary.
    pub says: String,
}

/// A log that compaction skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Left {
    /// Topic name.
    pub topic: String,
    /// Partition number.
    pub range: u32,
    /// Human-readable reason.
    pub why: String,
}

impl fmt::Display for Compacted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let would = if self.dry_run { "would compact" } else { "compacted" };
        let freed = self.logs.iter().map(|log| log.freed_bytes).sum();
        write!(f, "{would} {}", count(self.logs.len() as u64, "log"))?;
        // The compacted size is known only once the log has been rewritten.
        if self.dry_run {
            writeln!(f)?
        } else {
            writeln!(f, ", {} freed", bytes(freed))?
        }
        self.logs.iter().try_for_each(|log| writeln!(f, "{}", log.says))?;
        self.left.iter().try_for_each(|left| writeln!(f, "{}-r{} skipped: {}", left.topic, left.range, left.why))?;
        write_unaudited(f, self.unaudited.as_deref())
    }
}

/// The data that binding a topic to a policy would delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Previewed {
    /// Topic name.
    pub topic: String,
    /// Policy name.
    pub policy: String,
    /// The segments that would expire or be trimmed, oldest first.
    pub expires: Vec<SweptSegment>,
    /// Expected result for each log; empty if the policy does not compact.
    pub compacted: Vec<CompactedLog>,
}

impl fmt::Display for Previewed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Previewed { topic, policy, expires, compacted } = self;
        let (segments, total) = (count(expires.len() as u64, "segment"), expires.iter().map(|one| one.bytes).sum());
        writeln!(f, "policy {policy} would permanently delete from topic {topic}: {segments}, {}", bytes(total))?;
        expires.iter().try_for_each(|segment| writeln!(f, "{}", segment.why))?;
        compacted.iter().try_for_each(|log| writeln!(f, "{}", log.says))
    }
}

/// The full response to a preview: what would be deleted at once, and what later.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PolicyPreview {
    /// What the next passes would delete.
    #[serde(flatten)]
    pub now: Previewed,
    /// The other segments that would expire by age, even without further appends.
    #[serde(default)]
    pub later: Vec<ExplainedSegment>,
    /// Their logical bytes.
    #[serde(default)]
    pub later_bytes: u64,
    /// The number of offsets that would expire or be trimmed at once.
    #[serde(default)]
    pub records: u64,
    /// Whether further records would be deleted as they are consumed.
    #[serde(default)]
    pub is_queue: bool,
    /// What would be deleted too, once it can be read.
    #[serde(default)]
    pub warnings: Vec<String>,
}

impl fmt::Display for PolicyPreview {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Previewed { topic, policy, expires, compacted } = &self.now;
        if self.later.is_empty() || !expires.is_empty() || !compacted.is_empty() {
            self.now.fmt(f)?;
        }
        if self.records > 0 {
            writeln!(f, "in all: {}", count(self.records, "record"))?;
        }
        for warning in &self.warnings {
            writeln!(f, "warning: {warning}")?;
        }
        if self.is_queue {
            writeln!(
                f,
                "further records would be deleted once every consumer group of the topic has committed past them"
            )?;
        }
        if self.later.is_empty() {
            return Ok(());
        }
        let (segments, total) = (count(self.later.len() as u64, "segment"), bytes(self.later_bytes));
        write!(f, "policy {policy} would permanently delete from topic {topic} as they age: {segments}, {total}")?;
        if let Some(first) = self.later.iter().filter_map(|segment| segment.earliest_ms).min() {
            write!(f, ", from {}", instant(first))?;
        }
        match self.later.iter().try_fold(0, |last: u64, segment| Some(last.max(segment.latest_ms?))) {
            Some(last) => writeln!(f, " to {}", instant(last)),
            None => writeln!(f),
        }
    }
}

/// Why each segment of a log is retained and when it expires.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explained {
    /// Topic name.
    pub topic: String,
    /// Partition number.
    pub range: u32,
    /// Effective policy fields.
    pub fields: Vec<Field>,
    /// Maximum record lifetime in milliseconds; `None` if unlimited.
    pub record_lives_at_most_ms: Option<u64>,
    /// Segments, oldest first.
    pub segments: Vec<ExplainedSegment>,
    /// Whether compaction is due and why; `None` if the topic is not compacted.
    pub compaction: Option<String>,
    /// Warnings about likely misconfiguration.
    pub warnings: Vec<String>,
}

/// Why a segment is kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExplainedSegment {
    /// Segment directory name.
    pub segment: String,
    /// Earliest expiry in Unix milliseconds; `None` if it never expires under the current policy.
    pub earliest_ms: Option<u64>,
    /// Latest expiry in Unix milliseconds, barring failures and per-pass limits; `None` if unbounded.
    pub latest_ms: Option<u64>,
    /// Human-readable summary.
    pub says: String,
}

impl fmt::Display for ExplainedSegment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.segment, self.says)?;
        match (self.earliest_ms, self.latest_ms) {
            (None, _) => writeln!(f, "; does not expire under the current policy"),
            (Some(earliest), None) => writeln!(f, "; expires no earlier than {}", instant(earliest)),
            (Some(earliest), Some(latest)) => {
                writeln!(f, "; expires between {} and {}", instant(earliest), instant(latest))
            }
        }
    }
}

impl fmt::Display for Explained {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}-r{}", self.topic, self.range)?;
        self.fields.iter().try_for_each(|field| write!(f, "{field}"))?;
        match self.record_lives_at_most_ms {
            Some(ms) => writeln!(f, "maximum record lifetime: {}", duration(ms))?,
            None => writeln!(f, "maximum record lifetime: unlimited")?,
        }
        self.segments.iter().try_for_each(|segment| write!(f, "{segment}"))?;
        self.compaction.iter().try_for_each(|says| writeln!(f, "{says}"))?;
        self.warnings.iter().try_for_each(|warning| writeln!(f, "warning: {warning}"))
    }
}
