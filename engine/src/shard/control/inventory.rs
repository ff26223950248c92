//! Lists a shard's logs a few at a time, between commits. Each log is listed as of one moment.

use super::inspect::log_info;
use super::runner::Reply;
use crate::id::{LogId, SegmentId};
use crate::segment::time::Latest;
use crate::shard::core::Core;
use crate::shard::protocol::{Admitted, LogInfo, LogNumber};
use std::collections::VecDeque;
use strandline_disk::Disk;

/// A step lists about this many segments. A log counts as four more.
const STEP_SEGMENTS: usize = 2_048;
/// The time between steps, unless a commit triggers the next one sooner.
const PAUSE_NS: u64 = 1_000_000;

/// Lists those of `logs` that this shard has, at once.
pub(crate) fn list_some<D>(core: &Core<D>, logs: &[LogId]) -> Vec<LogInfo> {
    let found = logs.iter().filter_map(|id| core.logs.find(id).ok());
    found.map(|number| log_info(&core.logs[number], &core.cx.config)).collect()
}

/// The latest times of each segment of `logs`, as far as they are known.
pub(crate) fn timestamps<D>(core: &Core<D>, logs: &[LogId]) -> Vec<(SegmentId, Latest)> {
    let mut all = Vec::new();
    for log in logs.iter().filter_map(|id| core.logs.find(id).ok()).map(|number| &core.logs[number]) {
        all.extend(log.segments.closed().iter().map(|closed| (closed.id.clone(), closed.latest)));
        all.extend(log.segments.active().map(|active| (active.id.clone(), Latest::of_index(&active.index))));
    }
    all
}

struct Request {
    next: usize,
    listed: Vec<(LogNumber, LogInfo)>,
    reply: Reply<Vec<LogInfo>>,
    admitted: Admitted,
}

#[derive(Default)]
pub(crate) struct Inventories {
    requests: VecDeque<Request>,
    due_ns: u64,
}

impl Inventories {
    pub(crate) fn start<D: Disk>(&mut self, core: &Core<D>, reply: Reply<Vec<LogInfo>>, admitted: Admitted) {
        self.requests.push_back(Request { next: 0, listed: Vec::with_capacity(core.logs.len()), reply, admitted });
        self.step(core, true);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(crate) fn deadline_ns(&self) -> u64 {
        if self.is_empty() { u64::MAX } else { self.due_ns }
    }

    /// The best time for a step is right after a commit was submitted.
    pub(crate) fn step<D: Disk>(&mut self, Core { cx, logs, .. }: &Core<D>, at_once: bool) {
        let (now_ns, mut budget) = (cx.now().boot_ns, STEP_SEGMENTS);
        let Some(request) = self.requests.front_mut().filter(|_| at_once || self.due_ns <= now_ns) else { return };
        self.due_ns = if cx.common.services.scheduler.is_busy(now_ns) { now_ns + PAUSE_NS } else { now_ns };
        while budget > 0 && request.next < logs.slots() {
            let number = logs.number_in(request.next);
            let log = &logs[number];
            request.next += 1;
            if !log.meta.is_deleted() {
                budget = budget.saturating_sub(4 + log.segments.closed().len());
                request.listed.push((number, log_info(log, &cx.config)));
            }
        }
        if let Some(Request { listed, reply, admitted, .. }) =
            self.requests.pop_front_if(|request| request.next == logs.slots())
        {
            // A log that was recreated meanwhile must not appear twice.
            let live = listed.into_iter().filter(|(number, _)| !logs[*number].meta.is_deleted());
            admitted.respond(reply, Ok(live.map(|(_, info)| info).collect()));
        }
    }
}
