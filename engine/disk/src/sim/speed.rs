//! A drive with one queue and limited speed, for tests of latency in virtual time.

use super::effect::Effect;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(super) struct Speed {
    pub(super) bytes_per_second: u64,
    pub(super) requests_per_second: u64,
    pub(super) latency: Duration,
    /// When the queue is empty again.
    pub(super) free_ns: u64,
}

impl Speed {
    /// Queues an operation, and returns when it completes. Only writes take time.
    pub(super) fn enqueue(&mut self, effect: &Effect, now_ns: u64) -> Option<u64> {
        const SECOND_NS: u64 = 1_000_000_000;
        let Effect::Write(write) = effect else { return None };
        let transfer_ns = write.bytes.len() as u64 * SECOND_NS / self.bytes_per_second;
        self.free_ns = self.free_ns.max(now_ns) + transfer_ns.max(SECOND_NS / self.requests_per_second);
        Some(self.free_ns + self.latency.as_nanos() as u64)
    }
}
