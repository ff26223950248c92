//! Decides every expiry, trim, roll and rewrite of one log. Passes execute the result, and everything else displays it.
//!
//! Age, size and consumption say how far retention wants to delete. Pins, which include the high watermark and a
//! replica's leader, say how far it may. An input that is unknown wants nothing and allows nothing.

use super::clock::Now;
use super::expired::{Reasons, SizeReason};
use super::kept_log::{Basis, KeptLog};
use super::plan::{Deletion, Findings, judge};
use super::roll::{Roll, RollReason, roll_age_ms, rolls_at};
use super::segment::{Segment, State};
use super::trimmed::{History, Rewrite, SMALL_FILE_BYTES};
use std::collections::VecDeque;
use std::ops::Range;
use strandline::id::{SegmentId, Seq};
use strandline::policy::RetentionRules;
use strandline::{LogId, Offset, Stage};

/// A log's work, in the order in which it is done. Each step needs those before it.
#[derive(Clone, Debug)]
pub struct LogPlan {
    pub(crate) log: LogId,
    pub(crate) basis: Basis,
    /// The plan is incomplete until it is made again with [`KeptLog::cut`].
    pub(crate) needs_cut: bool,
    pub(crate) expire: VecDeque<Deletion>,
    pub(crate) trim: Option<Deletion>,
    pub(crate) rewrite: Option<Rewrite>,
    /// The active segment, if it is sealed afterwards.
    pub roll: Option<(Seq, RollReason)>,
}

impl LogPlan {
    pub(super) fn new(log: LogId, basis: Basis, expire: VecDeque<Deletion>) -> LogPlan {
        LogPlan { log, basis, needs_cut: false, expire, trim: None, rewrite: None, roll: None }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.deletions().next().is_none() && self.rewrite.is_none() && self.roll.is_none() && !self.needs_cut
    }

    /// Its expiries, and then its trim.
    pub fn deletions(&self) -> impl Iterator<Item = &Deletion> {
        self.expire.iter().chain(&self.trim)
    }

    pub(crate) fn expiring_bytes(&self) -> u128 {
        self.expire.iter().filter_map(|deletion| deletion.segment_bytes).map(u128::from).sum()
    }

    pub(crate) fn rolls_for_limit(&self) -> bool {
        matches!(self.roll, Some((_, RollReason::Limit)))
    }

    /// Keeps only the first `count` expiries, and what does not depend on the others.
    pub(crate) fn stop_at(&mut self, count: usize) {
        self.expire.truncate(count);
        self.trim = None;
        self.rewrite = None;
        self.roll.take_if(|(_, reason)| *reason != RollReason::Age);
    }
}

/// A segment that was written under a higher size limit. Expiring it whole would leave less than half of the new one.
pub(crate) struct Oversized<'a> {
    pub segment: &'a Segment,
    /// How much of its end to keep.
    pub tail_bytes: u64,
    reason: SizeReason,
}

impl KeptLog {
    /// Adds the segments that are due but held, and seal times in the future, to `findings`.
    pub fn plan(&self, now: &Now, history: &History, findings: &mut Findings) -> LogPlan {
        let plan = self.plan_unchecked(now, history, findings);
        self.assert_allowed(&plan);
        plan
    }

    /// The same plan without its assertions, which presume offsets and sizes that a store can have.
    pub fn plan_unchecked(&self, now: &Now, history: &History, findings: &mut Findings) -> LogPlan {
        let expire = judge(self, now, findings);
        let mut start = expire.back().map_or(self.info.bounds.start, |last| last.offsets.end);
        let mut plan = LogPlan::new(self.id.clone(), self.basis, expire);
        let rest = self.segments.get(plan.expire.len()..).unwrap_or_default();
        let is_shortened = rest.first().is_some_and(|oldest| Some(oldest.seq) == self.shortened());
        plan.needs_cut = is_shortened && self.cut.is_none();
        plan.trim = self.trim(start, rest, is_shortened);
        if let Some(trim) = &plan.trim {
            start = trim.offsets.end;
        }
        plan.rewrite =
            if is_shortened && self.cut.is_some() { Some(Rewrite::Shortened) } else { history.rewrite(self, start) };
        let reason = if self.exceeds_limit(now) { Some(RollReason::Limit) } else { history.roll(self, start) };
        let by_age = self.rolls_by_age(now).last().map(|(seq, _)| (seq, RollReason::Age));
        plan.roll = self.info.segments.last().map(|active| active.seq).zip(reason).or(by_age);
        plan
    }

    /// The active segments that have reached their roll age.
    pub fn rolls_by_age(&self, now: &Now) -> impl Iterator<Item = (Seq, Roll)> {
        let effective = &self.effective;
        let roll_ms = roll_age_ms(effective);
        let rolls = self.segments.iter().map(move |own| (own.seq, rolls_at(roll_ms, own, now, effective)));
        rolls.filter(|(_, roll)| matches!(roll, Roll::Due { .. }))
    }

    /// The segment that is shortened to fit the size limit, and so does not expire by size.
    pub(super) fn shortened(&self) -> Option<Seq> {
        // A segment whose last batch alone is too large has no part to keep.
        self.oversized().filter(|own| self.cut.is_none_or(|cut| cut < own.segment.end)).map(|own| own.segment.seq)
    }

    pub(crate) fn consumed_end(&self) -> Offset {
        self.consumed.as_ref().map_or(Offset(0), |consumed| consumed.end)
    }

    /// An estimate of the logical bytes at these offsets.
    pub(crate) fn bytes_in(&self, offsets: &Range<Offset>) -> u64 {
        self.segments.iter().map(|segment| segment.bytes_in(offsets)).sum()
    }

    /// Makes this the input that follows a roll, for displays that look ahead.
    pub(crate) fn assume_rolled(&mut self, now: &Now) {
        if let Some(active) = self.segments.last_mut().filter(|last| last.state == State::Active) {
            active.state = State::Sealed;
            active.sealed_at_ms.get_or_insert(now.ms);
        }
    }

    fn max_bytes(&self) -> Option<u64> {
        let effective = &self.effective;
        if effective.cleanup.value.deletes() { effective.max_bytes.value } else { None }
    }

    /// Whether the active segment has to be sealed, so that it can expire.
    pub(crate) fn exceeds_limit(&self, now: &Now) -> bool {
        let effective = &self.effective;
        let Some(active) = self.segments.last() else { return false };
        if active.state != State::Active || !active.holds_data() || !effective.cleanup.value.deletes() {
            return false;
        }
        if self.rules == RetentionRules::Kafka {
            let is_old = |segment: &Segment| {
                let age_ms = segment.sealed_at_ms.and_then(|ms| now.age_ms(ms));
                age_ms.zip(effective.max_age_ms.value).is_some_and(|(age_ms, max_ms)| age_ms > max_ms)
            };
            return self.max_bytes() == Some(0) || self.segments.iter().all(is_old);
        }
        // Batches that exceed a tiny limit share small segments, so only a larger one shows a lowered limit.
        let was_lowered =
            self.follows_max_bytes && active.byte_size > SMALL_FILE_BYTES && active.end.since(active.base) > 1;
        self.max_bytes().is_some_and(|max| active.byte_size > max) && (was_lowered || self.stage != Stage::Calm)
    }

    /// The segment to shorten. A rewrite needs a local file and free space, so without those it expires whole.
    pub(crate) fn oversized(&self) -> Option<Oversized<'_>> {
        if !self.follows_max_bytes || self.stage != Stage::Calm || self.rules == RetentionRules::Kafka {
            return None;
        }
        let max_bytes = self.max_bytes()?;
        let mut newer = 0_u64;
        for segment in self.segments.iter().rev().filter(|segment| segment.state == State::Sealed) {
            let sealed_bytes = newer.saturating_add(segment.byte_size);
            if sealed_bytes <= max_bytes {
                newer = sealed_bytes;
                continue;
            }
            let is_local = self.info.segments.iter().any(|own| own.seq == segment.seq && own.file_bytes > 0);
            if newer >= max_bytes / 2 || !is_local || self.pins.iter().any(|pin| pin.from < segment.end) {
                return None;
            }
            // Aim for three quarters of the limit. If batches are under a quarter of it, at least half of it remains.
            let tail_bytes = max_bytes.saturating_sub(max_bytes / 4).saturating_sub(newer);
            let origin = self.effective.max_bytes.origin;
            let reason = SizeReason { sealed_bytes: sealed_bytes.into(), max_bytes, origin };
            return Some(Oversized { segment, tail_bytes, reason });
        }
        None
    }

    /// The trim from `start`, where `rest` is what the expiries leave.
    fn trim(&self, start: Offset, rest: &[Segment], is_shortened: bool) -> Option<Deletion> {
        let mut wanted = self.consumed_end();
        let mut size = None;
        if is_shortened && let Some(cut) = self.cut.filter(|cut| *cut > wanted) {
            wanted = cut;
            size = Some(self.oversized()?.reason);
        }
        let allowed = self.pins.iter().map(|pin| pin.from).fold(self.info.bounds.end, Offset::min);
        let offsets = start..wanted.min(allowed);
        // A sealed segment goes only by expiry, which asks the application's registry.
        if offsets.is_empty() || rest.iter().any(|own| own.state == State::Sealed && own.end <= offsets.end) {
            return None;
        }
        Some(Deletion {
            segment: SegmentId { log: self.id.clone(), seq: rest.first()?.seq },
            bytes: self.bytes_in(&offsets),
            offsets,
            reasons: Reasons { age: None, size },
            segment_bytes: None,
        })
    }

    fn assert_allowed(&self, plan: &LogPlan) {
        let mut start = self.info.bounds.start;
        for deletion in plan.deletions() {
            assert_eq!(deletion.offsets.start, start, "{deletion} leaves no hole");
            start = deletion.offsets.end;
            let is_limit = deletion.reasons.age.is_some() || deletion.reasons.size.is_some();
            assert!(is_limit || start <= self.consumed_end(), "{deletion} is consumed");
            assert!(self.effective.cleanup.value.deletes(), "{deletion} is not only compacted");
            for pin in self.pins.iter().filter(|pin| pin.bytes_max == u64::MAX) {
                assert!(start <= pin.from, "{deletion} is not held by {}", pin.holder);
            }
        }
    }
}
