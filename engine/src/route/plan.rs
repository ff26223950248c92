//! The thresholds that a shard applies to each log.

use crate::config::{SPILL_BELOW_BYTES, WriteRoute};
use strandline_disk::BLOCK;

/// What a request counts as, in bytes, while the drive has bandwidth to spare. Then only latency matters, which is
/// lower in the journal.
const LATENCY_COST: usize = 36 << 10;
/// Converting unwritten extents delays a write by about this much more, and so does reopening its file.
const METADATA_COST: usize = 152 << 10;
/// A backlog raises the threshold by up to this much, which keeps a log near the threshold from flapping between
/// routes.
const HYSTERESIS_BYTES: usize = 64 << 10;
/// Until a drive is measured, only write-back backlogs that are small for any drive are moved to the spill file.
pub(super) const UNMEASURED_SPILL_BELOW: usize = LATENCY_COST / 3;
/// A direct write wastes about a block, so a smaller one saves nothing even if requests are free.
pub const WRITE_ONCE_FROM: usize = BLOCK + BLOCK / 2;

/// A log's next write.
#[derive(Clone, Copy, Debug, Default)]
pub struct Candidate {
    pub bytes: usize,
    /// Journalled bytes that have to reach the segment first.
    pub backlog: usize,
    /// Whether the segment's file descriptor is closed, and would have to be reopened.
    pub is_closed: bool,
    /// Whether it would convert unwritten extents.
    pub is_unwritten: bool,
    /// The bytes that all callers have in flight. Concurrent writes share the file system's commit.
    pub outstanding: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// A log with this much queued is written directly.
    pub direct_from: usize,
    /// When thousands of logs await write-back, a backlog below this size is moved from memory to the spill file.
    pub spill_below: usize,
    /// Whether bandwidth is short, so that each log delays its write and collects more batches for it (*gathering*).
    pub gathers: bool,
}

impl Default for Plan {
    fn default() -> Plan {
        Plan::for_latency(0, UNMEASURED_SPILL_BELOW)
    }
}

impl Plan {
    /// Prefers the journal, given what a request costs in bytes.
    pub(super) fn for_latency(request_cost: usize, spill_below: usize) -> Plan {
        Plan { direct_from: BLOCK + request_cost.max(LATENCY_COST), spill_below, gathers: false }
    }

    /// Takes the cheapest route for every write.
    pub(super) fn for_bandwidth(request_cost: usize, spill_below: usize) -> Plan {
        Plan { direct_from: (BLOCK + request_cost).max(WRITE_ONCE_FROM), spill_below, gathers: true }
    }

    /// The plan that a setting prescribes.
    pub fn prescribed(route: WriteRoute) -> Option<Plan> {
        let journal = Plan { direct_from: usize::MAX, spill_below: 0, gathers: false };
        match route {
            WriteRoute::Auto => None,
            WriteRoute::Journal => Some(journal),
            WriteRoute::Direct => Some(Plan::for_bandwidth(0, 0)),
            WriteRoute::Spill => Some(Plan { spill_below: SPILL_BELOW_BYTES, ..journal }),
        }
    }

    /// The plan for `step` in a cycle that covers every transition between two kinds of plan.
    #[cfg(feature = "simulation")]
    pub fn in_turn(step: u64) -> Plan {
        let once = Plan { direct_from: 0, ..Plan::for_bandwidth(0, 0) };
        let spill = Plan { direct_from: usize::MAX, spill_below: SPILL_BELOW_BYTES, gathers: false };
        let mixed = Plan::for_bandwidth(0, SPILL_BELOW_BYTES);
        [Plan::default(), once, spill, mixed, once, Plan::default(), mixed, spill, once, mixed][step as usize % 10]
    }

    pub fn allows_direct(&self) -> bool {
        self.direct_from != usize::MAX
    }

    /// Whether a write of its own costs less than writing the batches twice.
    #[inline]
    pub fn prefers_direct(&self, write: Candidate) -> bool {
        let Some(margin) = write.bytes.checked_sub(self.direct_from) else { return false };
        if write.is_closed && margin < METADATA_COST {
            return false;
        }
        // The measured cost includes the conversion, and a backlog takes the same bandwidth now or later.
        let conversion = if write.is_unwritten { METADATA_COST / (write.outstanding / write.bytes).max(1) } else { 0 };
        self.gathers || margin >= conversion.max(write.backlog.min(HYSTERESIS_BYTES))
    }
}
