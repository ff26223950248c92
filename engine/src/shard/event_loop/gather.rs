//! Waits briefly for callers that were just acknowledged. They tend to come back together, and then share a commit.

use super::Shard;
use crate::shard::writer::Acknowledged;
use std::time::Duration;
use strandline_disk::Disk;

// In multiples of the `gather` setting.
const FIRST_CALLER_PAUSES: u64 = 3;
const PAUSES_MAX: u64 = 10;
/// After this many waits in a row in which at most half of the callers returned, appends are taken to be independent.
/// Then only one commit in `PROBE_INTERVAL` waits.
const MISSES_MAX: u32 = 6;
const PROBE_INTERVAL: u32 = 16;
/// Taking commands more often would slow their caller, who needs the same lock.
const TAKE_INTERVAL_NS: u64 = 3_000;
/// From this size on, copying a batch costs more than an entry of its own.
const COPY_BOUND_BYTES: usize = 512;

#[derive(Clone, Copy, Default)]
pub(crate) struct Gathering {
    pause_ns: u64,
    /// How long a lone appender (one whose append is alone in its commit) may poll for its acknowledgement.
    lone_poll: Duration,
    /// When a lone append was acknowledged, until the next command arrives.
    lone_since_ns: Option<u64>,
    /// Whether the last lone appender came back soon enough to be worth waiting for.
    lone_returns: bool,
    /// Commits since callers last came back together.
    misses: u32,
}

impl Gathering {
    pub(crate) fn note_commands(&mut self, now_ns: u64) {
        if let Some(since_ns) = self.lone_since_ns.take() {
            self.lone_returns = now_ns <= since_ns + FIRST_CALLER_PAUSES * self.pause_ns;
        }
    }
}

impl<D: Disk> Shard<D> {
    /// Makes the shard wait this long for acknowledged callers to append again. Needs a real clock.
    pub fn gather_for(&mut self, duration: Duration) {
        self.gathering.pause_ns = duration.as_nanos() as u64;
    }

    /// Makes a lone appender and the shard poll for each other. Use it only if each can have a core.
    pub fn poll_lone_appends(&mut self, duration: Duration) {
        self.gathering.lone_poll = duration;
    }

    pub(super) fn gather(&mut self) {
        let acknowledged = self.writer.take_acknowledged(self.core.cx.now().boot_ns);
        if acknowledged.appends == 0 {
            return;
        }
        // With several appends, a polling caller would take the core that their I/O needs.
        let (is_lone, Gathering { pause_ns, lone_poll, lone_returns, .. }) =
            (acknowledged.appends == 1, self.gathering);
        self.core.cx.queue.waiters.poller.set_limit(if is_lone { lone_poll } else { Duration::ZERO });
        // While a frame is in flight, its completion comes first.
        if pause_ns == 0 || self.core.cx.is_closing() || self.writer.is_writing_frame() || self.writer.is_coalescing() {
            return;
        }
        let started_ns = self.core.cx.disk.now().boot_ns;
        if is_lone && (lone_poll.is_zero() || !lone_returns) {
            return self.gathering.lone_since_ns = Some(started_ns);
        }
        let misses = self.gathering.misses;
        self.gathering.misses = misses.wrapping_add(1);
        if !is_lone && misses >= MISSES_MAX && !misses.is_multiple_of(PROBE_INTERVAL) {
            return;
        }
        // Bulk data is pipelined, so waiting for all of it would only leave the disk idle.
        let limit_ns = started_ns + pause_ns * if acknowledged.is_bulk() { 1 } else { PAUSES_MAX };
        let received = self.wait_for_callers(&acknowledged, started_ns, limit_ns);
        self.gathering.lone_returns &= received > 0;
        if 2 * received > acknowledged.appends || acknowledged.is_bulk() || self.writer.has_full_frame(&self.core) {
            self.gathering.misses = 0;
        }
    }

    /// Receives commands until there are as many as were acknowledged, they fill a frame, or they stop arriving.
    /// Returns how many it received.
    fn wait_for_callers(&mut self, acknowledged: &Acknowledged, mut now_ns: u64, limit_ns: u64) -> usize {
        let (pause_ns, expected, mut received) = (self.gathering.pause_ns, acknowledged.appends, 0);
        let mut until_ns = limit_ns.min(now_ns + FIRST_CALLER_PAUSES * pause_ns);
        // Staging as they arrive overlaps with the callers, but several small batches of a log are cheaper as one entry.
        let is_copy_bound = acknowledged.bytes >= expected * COPY_BOUND_BYTES && !acknowledged.is_bulk();
        let stages_early = self.writer.stages_early() && (is_copy_bound || expected < 2 * self.core.logs.slots());
        while now_ns < until_ns && !self.writer.has_full_frame(&self.core) {
            let count = self.receive();
            received += count;
            if received >= expected {
                break;
            }
            let next_ns = now_ns + if count > 0 { TAKE_INTERVAL_NS.min(pause_ns / 2) } else { 0 };
            if count == 0 {
                std::thread::yield_now();
            } else if stages_early {
                self.stage();
            }
            now_ns = self.core.cx.disk.now().boot_ns;
            if count > 0 {
                until_ns = limit_ns.min(now_ns + pause_ns);
            }
            while now_ns < next_ns {
                std::thread::yield_now();
                now_ns = self.core.cx.disk.now().boot_ns;
            }
        }
        received
    }
}
