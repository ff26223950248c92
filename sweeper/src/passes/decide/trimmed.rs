//! Plans the rolls and rewrites that free trimmed records. They delete nothing that is readable.

use super::kept_log::KeptLog;
use super::roll::RollReason;
use crate::internal::has_internal_name;
use std::collections::HashMap;
use strandline::id::Seq;
use strandline::{LogId, Offset, SegmentState, Stage};

/// While the disk has space, a drained log rolls at most this often. A failed rewrite is repeated after as long.
const INTERVAL_MS: u64 = 30_000;

/// Up to this size, a file is not worth a rewrite or an early roll.
pub(super) const SMALL_FILE_BYTES: u64 = 256 << 10;

/// The same once nearly all of it is trimmed, since thousands of such files can fill a disk.
const TINY_FILE_BYTES: u64 = 16 << 10;

/// Whether a file of this size is worth a roll and a rewrite, with only these of its records left.
fn is_worth_shrinking(bytes: u64, left: u64, stored: u64) -> bool {
    (bytes > SMALL_FILE_BYTES && left <= stored / 2) || (bytes > TINY_FILE_BYTES && left <= stored / 4)
}

/// How much of a queue's segment must be consumed to be worth a copy of the rest, as a divisor. A copy for so little
/// pays only when the workers are using up their share of a full disk, which ends at a quarter of `hard`.
fn consumed_divisor(free: u64, hard: u64) -> Option<u64> {
    if free < hard / 3 {
        return Some(u64::MAX);
    }
    (free < hard / 2).then_some(8)
}

/// Why a log's oldest segment is rewritten without its trimmed batches.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rewrite {
    /// It has to fit a lowered size limit.
    Shortened,
    /// The disk is full, and its consumers may commit the rest only after more appends.
    Space { seq: Seq, start: Offset, old_bytes: u64, new_bytes: u64 },
}

/// The recent rolls and rewrites, each with its boot time in milliseconds.
#[derive(Debug, Default)]
pub struct History {
    now_ms: u64,
    consumed_divisor: Option<u64>,
    drained: HashMap<LogId, (Offset, u64)>,
    rewritten: HashMap<LogId, (Rewrite, u64)>,
}

impl History {
    /// Forgets what no longer matters.
    pub(crate) fn advance(&mut self, now_ms: u64, stage: Stage) {
        self.now_ms = now_ms;
        self.drained.retain(|_, (_, at_ms)| now_ms.saturating_sub(*at_ms) < INTERVAL_MS);
        if stage == Stage::Calm {
            self.rewritten.clear();
        }
    }

    /// Takes the disk's free bytes and its hard threshold.
    pub(crate) fn note_space(&mut self, free: u64, hard: u64) {
        self.consumed_divisor = consumed_divisor(free, hard);
    }

    /// Whether workers may need the space of a queue's segment of this size, with only these of its records left.
    fn is_needed(&self, input: &KeptLog, bytes: u64, left: u64, stored: u64) -> bool {
        let consumed = stored.saturating_sub(left);
        input.consumed.is_some()
            && bytes.checked_div(stored).is_some_and(|each| each.saturating_mul(consumed) > TINY_FILE_BYTES)
            && self
                .consumed_divisor
                .and_then(|divisor| stored.checked_div(divisor))
                .is_some_and(|least| consumed >= least)
    }

    pub(crate) fn note(&mut self, log: &LogId, roll: Option<(Seq, RollReason)>, rewrite: Option<Rewrite>, now_ms: u64) {
        if let Some((_, RollReason::Drained(end))) = roll {
            self.drained.insert(log.clone(), (end, now_ms));
        }
        if let Some(rewrite @ Rewrite::Space { .. }) = rewrite {
            self.rewritten.insert(log.clone(), (rewrite, now_ms));
        }
    }

    /// Why the active segment is sealed once the log starts at `start`.
    pub(super) fn roll(&self, input: &KeptLog, start: Offset) -> Option<RollReason> {
        let KeptLog { info, stage, .. } = input;
        let active = info.segments.last().filter(|last| last.state == SegmentState::Active)?;
        let start = info.pinned.map_or(start, |pinned| pinned.min(start));
        if start <= active.base || info.failed.is_some() || has_internal_name(&info.id.topic) {
            return None;
        }
        let is_urgent = *stage != Stage::Calm && active.byte_size > SMALL_FILE_BYTES;
        if start < active.end {
            // A busy queue is never quite drained. Its segment is freed when the consumers have read the rest.
            let bytes = if *stage == Stage::Hard {
                active.byte_size.max(active.file_bytes.min(SMALL_FILE_BYTES))
            } else {
                active.byte_size
            };
            let left = active.end.since(start);
            let stored = active.end.since(active.base);
            let is_due = *stage != Stage::Calm
                && (is_worth_shrinking(bytes, left, stored) || self.is_needed(input, active.byte_size, left, stored));
            return is_due.then_some(RollReason::Space);
        }
        // A new log of the same name starts below the old one's end.
        let has_just_rolled = self.drained.get(&info.id).is_some_and(|(end, _)| active.base >= *end);
        (is_urgent || *stage == Stage::Hard || !has_just_rolled).then_some(RollReason::Drained(active.end))
    }

    /// The rewrite for a disk that is short of space, if enough of the oldest segment's stored records lie below `start`.
    pub(super) fn rewrite(&self, input: &KeptLog, start: Offset) -> Option<Rewrite> {
        let KeptLog { info, stage, .. } = input;
        if *stage == Stage::Calm || info.failed.is_some() || has_internal_name(&info.id.topic) {
            return None;
        }
        let oldest = info.segments.iter().find(|segment| segment.end > start)?;
        let mut first_stored = oldest.base;
        if let Some(&(Rewrite::Space { seq, start, old_bytes, .. }, at_ms)) = self.rewritten.get(&info.id)
            && seq == oldest.seq
            && (oldest.byte_size < old_bytes || self.now_ms.saturating_sub(at_ms) < INTERVAL_MS)
        {
            first_stored = start;
        }
        let stored = oldest.end.0.saturating_sub(first_stored.0);
        let left = oldest.end.since(start);
        let is_cheap =
            is_worth_shrinking(oldest.file_bytes, left, stored) && (*stage == Stage::Hard || left <= stored / 8);
        let is_due = oldest.state == SegmentState::Sealed
            && (is_cheap || (oldest.file_bytes > 0 && self.is_needed(input, oldest.byte_size, left, stored)))
            && info.pinned.is_none_or(|pinned| pinned >= start);
        let new_bytes = oldest.byte_size.checked_div(stored)?.saturating_mul(left);
        is_due.then_some(Rewrite::Space { seq: oldest.seq, start, old_bytes: oldest.byte_size, new_bytes })
    }
}
