//! The thresholds that a shard applies to each log.

use super::Load;
use crate::config::{SPILL_BELOW_BYTES, WriteRoute};
use strandline_disk::BLOCK;

/// What a request counts as, in bytes, while the drive has bandwidth to spare. Then only latency matters, which is
/// lower in the journal.
const LATENCY_COST: usize = 36 << 10;
/// What a flush of the drive's cache counts as.
const FLUSH_COST: usize = 88 << 10;
/// Converting unwritten extents delays a write by about this much more, and so does reopening its file.
const METADATA_COST: usize = 152 << 10;
/// A backlog raises the threshold by up to this much, which keeps a log near the threshold from flapping between
/// routes.
const HYSTERESIS_BYTES: usize = 64 << 10;
/// Until a drive is measured, only write-back backlogs that are small for any drive are moved to the spill file.
const UNMEASURED_SPILL_BELOW: usize = LATENCY_COST / 3;
/// A direct write wastes about a block, so a smaller one saves nothing even if requests are free.
pub(crate) const WRITE_ONCE_FROM: usize = BLOCK + BLOCK / 2;
/// The least limit on background writes. It doubles so often between a usage of the write-back buffer and a full one.
const BACKGROUND_BYTES_MIN: usize = 128 << 10;
const DOUBLINGS_MAX: f64 = 7.0;
const WIDEN_FROM: f64 = 0.6;
const WIDEN_LATE_FROM: f64 = 0.8;
/// The first step from the journal towards direct writes.
pub(super) const PROBE_SHARE: f64 = 0.05;

/// A drive's flush is slow if its quickest commit takes this long.
const SLOW_COMMIT_NS: u64 = 1_000_000;

/// What makes a direct write durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Flush {
    /// The write itself: the drive has no cache, or the write bypasses it.
    #[default]
    None,
    /// One flush for it and other commits, as for a frame's entries.
    Shared,
    /// A flush of its own. The measured cost of a request includes that.
    Quick,
    /// The same, but so slow that even probing for its cost would delay commits.
    Slow,
}

impl Flush {
    /// The flush of a single write, on a drive whose quickest commit takes `commit_ns`.
    pub(crate) fn own(commit_ns: u64) -> Flush {
        if commit_ns < SLOW_COMMIT_NS { Flush::Quick } else { Flush::Slow }
    }
}

/// A log's next write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub bytes: usize,
    /// Journalled bytes that have to reach the segment first.
    pub backlog: usize,
    /// Whether the segment's file descriptor is closed, and would have to be reopened.
    pub is_closed: bool,
    /// Whether it would convert unwritten extents.
    pub is_unwritten: bool,
    pub flush: Flush,
    /// The bytes that all callers have in flight. Concurrent writes share the file system's commit.
    pub outstanding: usize,
    /// The file system's block size.
    pub block_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Plan {
    /// A log with this much queued is written directly at any load.
    pub direct_from: usize,
    /// The share of the other bytes that may be *diverted*: written directly to save bandwidth.
    pub direct_share: f64,
    /// What a request costs in bytes, and the smallest write that is diverted if they are free.
    pub request_cost: usize,
    pub divert_from: usize,
    /// When thousands of logs await write-back, a backlog below this size is moved from memory to the spill file.
    pub spill_below: usize,
    /// The load of the last window.
    pub load: Load,
    /// What a write costs in addition, in bytes, if it flushes the drive's cache for itself.
    pub flush_cost: usize,
}

impl Default for Plan {
    fn default() -> Plan {
        Plan::new(0.0, 0, None)
    }
}

impl Plan {
    pub(super) fn new(direct_share: f64, request_cost: usize, spill_below: Option<usize>) -> Plan {
        Plan {
            direct_from: BLOCK + request_cost.max(LATENCY_COST),
            direct_share,
            request_cost,
            divert_from: WRITE_ONCE_FROM,
            spill_below: spill_below.unwrap_or(UNMEASURED_SPILL_BELOW).min(SPILL_BELOW_BYTES),
            load: Load::Light,
            flush_cost: FLUSH_COST,
        }
    }

    /// The plan that a setting prescribes.
    pub(crate) fn prescribed(route: WriteRoute) -> Option<Plan> {
        let journal = Plan { direct_from: usize::MAX, spill_below: 0, ..Plan::default() };
        match route {
            WriteRoute::Auto => None,
            WriteRoute::Journal => Some(journal),
            WriteRoute::Direct => Some(Plan { flush_cost: 0, ..Plan::new(1.0, 0, Some(0)) }),
            WriteRoute::Spill => Some(Plan { spill_below: SPILL_BELOW_BYTES, ..journal }),
        }
    }

    /// The plan for `step` in a cycle that covers every transition between two kinds of plan.
    #[cfg(feature = "simulation")]
    pub(crate) fn in_turn(step: u64) -> Plan {
        let once = Plan { divert_from: 0, flush_cost: 0, ..Plan::new(1.0, 0, Some(0)) };
        let spill = Plan { direct_from: usize::MAX, spill_below: SPILL_BELOW_BYTES, ..Plan::default() };
        let mixed = Plan { load: Load::Saturated, ..Plan::new(0.7, 0, Some(SPILL_BELOW_BYTES)) };
        [Plan::default(), once, spill, mixed, once, Plan::default(), mixed, spill, once, mixed][step as usize % 10]
    }

    pub(crate) fn allows_direct(&self) -> bool {
        self.direct_from != usize::MAX
    }

    /// Whether more than a probe is diverted.
    pub(crate) fn saves_bandwidth(&self) -> bool {
        self.direct_share > 2.0 * PROBE_SHARE
    }

    /// The limit on background writes in flight, given the bytes that are journalled during one commit and how full
    /// the write-back buffer is. While appends are diverted, the buffer is left to absorb more.
    pub(crate) fn background_bytes(&self, per_commit: usize, usage: f64) -> usize {
        let from = if self.saves_bandwidth() { WIDEN_LATE_FROM } else { WIDEN_FROM };
        let doublings = DOUBLINGS_MAX * (usage.min(1.0) - from) / (1.0 - from);
        per_commit.max(BACKGROUND_BYTES_MIN) << doublings as u32
    }

    /// Whether a write of its own is faster than the journal, even with bandwidth to spare.
    #[inline]
    pub(crate) fn prefers_direct(&self, write: Candidate) -> bool {
        if write.flush == Flush::Shared && self.allows_direct() && write.bytes >= self.break_even(write) {
            return true;
        }
        let needs_flush = matches!(write.flush, Flush::Quick | Flush::Slow);
        let least = self.direct_from.saturating_add(if needs_flush { self.flush_cost } else { 0 });
        let Some(margin) = write.bytes.checked_sub(least) else { return false };
        if write.is_closed && margin < METADATA_COST {
            return false;
        }
        let mut conversion = 0;
        if write.is_unwritten {
            conversion = METADATA_COST / (write.outstanding / write.bytes).max(1) + write.block_bytes - BLOCK;
        }
        margin >= conversion.max(write.backlog.min(HYSTERESIS_BYTES))
    }

    /// Whether a write is too small only because of its unwritten extents, while the journal cannot carry the load.
    #[inline]
    pub(crate) fn must_grow(&self, write: Candidate) -> bool {
        write.is_unwritten
            && self.saves_bandwidth()
            && write.bytes >= self.divert_from
            && write.bytes < self.break_even(write)
    }

    /// The size from which a write of its own costs the drive less than writing the batches twice.
    #[inline]
    pub(crate) fn break_even(&self, write: Candidate) -> usize {
        let mut cost = self.request_cost;
        if write.is_unwritten {
            // The file system records the conversion, and zeroes the rest of its block, which is half on average.
            cost += self.request_cost + (write.block_bytes - BLOCK) / 2;
        }
        if write.is_closed {
            cost += METADATA_COST;
        }
        if write.flush == Flush::Slow {
            cost += self.flush_cost;
        }
        self.divert_from + cost.saturating_sub(WRITE_ONCE_FROM - BLOCK)
    }
}
