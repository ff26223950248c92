//! Measures a shard's traffic for the store's [routing](crate::route), and fetches the plan.

use super::write_back::WriteBack;
use crate::route::{CommitTimer, Destination, Plan, Traffic};
use crate::shard::context::Context;
use std::sync::atomic::Ordering;
use strandline_disk::Disk;

const REPORT_INTERVAL_NS: u64 = 5_000_000;

#[derive(Default)]
pub(crate) struct Meter {
    /// Since the last report.
    pub traffic: Traffic,
    shard: Option<usize>,
    report_ns: u64,
    timer: CommitTimer,
    /// When the thread last woke up or reported, unless it is asleep.
    awake_since_ns: Option<u64>,
    /// The totals at the last report.
    backlog_bytes: usize,
    totals: Option<Totals>,
}

#[derive(Clone, Copy)]
struct Totals {
    requests: u64,
    written_bytes: u64,
    spilled_bytes: u64,
    segment_waits: u64,
}

impl Meter {
    pub(crate) fn note_commit(&mut self, started_ns: u64, now_ns: u64, is_whole: bool) {
        self.timer.note(&mut self.traffic.time, started_ns, now_ns, is_whole);
    }

    /// The longest that a commit takes without counting as queued.
    pub(crate) fn commit_limit_ns(&self) -> u64 {
        self.timer.limit_ns()
    }

    pub(crate) fn quickest_commit_ns(&self) -> u64 {
        self.timer.quickest_ns()
    }

    /// Records at the start of a turn that the thread is awake.
    #[inline]
    pub(crate) fn note_awake(&mut self, now_ns: u64) {
        self.awake_since_ns.get_or_insert(now_ns);
    }

    pub(crate) fn note_sleep(&mut self, now_ns: u64) {
        self.traffic.time.awake_ns += self.awake_since_ns.take().map_or(0, |since_ns| now_ns.saturating_sub(since_ns));
    }

    #[inline]
    pub(crate) fn is_due(&self, now_ns: u64) -> bool {
        now_ns >= self.report_ns
    }

    /// Reports the traffic, given the state of write-back. Returns the plan to follow.
    pub(crate) fn report<D: Disk>(&mut self, cx: &Context<D>, write_back: &WriteBack) -> Plan {
        let now_ns = cx.now().boot_ns;
        self.note_sleep(now_ns);
        self.note_awake(now_ns);
        self.report_ns = now_ns + REPORT_INTERVAL_NS;
        let (requests, written_bytes) = cx.queue.counters.writes.total();
        let segment_waits = cx.queue.counters.rolls_waited.load(Ordering::Relaxed);
        let spilled_bytes = cx.queue.counters.writes.bytes(Destination::Spill);
        let totals = Totals { requests, written_bytes, spilled_bytes, segment_waits };
        // The counters outlive a shard that is reopened.
        let last = self.totals.replace(totals).unwrap_or(totals);
        let backlog_bytes = write_back.unwritten();
        let traffic = Traffic {
            is_behind: write_back.is_behind(&cx.config),
            backlog_growth: backlog_bytes as i64 - std::mem::replace(&mut self.backlog_bytes, backlog_bytes) as i64,
            read_bytes: cx.common.services.scheduler.take_read_bytes(),
            requests: requests - last.requests,
            written_bytes: written_bytes - last.written_bytes,
            spilled_bytes: spilled_bytes - last.spilled_bytes,
            segment_waits: segment_waits - last.segment_waits,
            ..std::mem::take(&mut self.traffic)
        };
        let shard = *self.shard.get_or_insert_with(|| cx.common.routing.join());
        cx.common.routing.report(shard, &traffic, cx.config.write_route(), now_ns)
    }
}
