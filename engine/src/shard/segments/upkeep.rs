//! Limits how many logs roll by age or write a durable marker at once. Logs that were written together become due
//! together, and would otherwise take all descriptors, write slots and buffers from appends.

use crate::shard::context::timers::Timer;
use crate::shard::core::Core;
use crate::shard::protocol::LogNumber;
use std::collections::{HashSet, VecDeque};
use strandline_disk::Disk;

const RUNNING_MAX: usize = 32;
/// A log that is still busy after this long makes way for another.
const TURN_NS: u64 = 1_000_000_000;
/// A timer that is due within this time is a retry.
const RETRY_NS: u64 = 20_000_000;

type Job = (LogNumber, Timer);

#[derive(Default)]
pub(crate) struct Upkeep {
    /// With the time at which each one's turn ends.
    running: Vec<(Job, u64)>,
    queue: VecDeque<Job>,
    queued: HashSet<Job>,
}

impl Upkeep {
    /// Whether the work of this timer may start. If not, the timer fires again when it may.
    pub(crate) fn admit<D: Disk>(&mut self, core: &Core<D>, number: LogNumber, timer: Timer) -> bool {
        let job = (number, timer);
        if self.running.iter().any(|(other, _)| *other == job) {
            return true;
        }
        if self.queue.is_empty() && self.running.len() < running_max(core) {
            self.running.push((job, core.cx.now().boot_ns + TURN_NS));
            return true;
        }
        if self.queued.insert(job) {
            self.queue.push_back(job);
        }
        false
    }

    /// Gives the turns that have ended to the logs that have waited longest.
    pub(crate) fn advance<D: Disk>(&mut self, core: &mut Core<D>) {
        let now_ns = core.cx.now().boot_ns;
        self.running.retain(|&((number, timer), until_ns)| {
            let log = &core.logs[number];
            let is_writing = log.gate.has_background_tasks() || log.appends.has_io();
            now_ns < until_ns && (is_writing || core.cx.timers().is_due_by(number, timer, now_ns + RETRY_NS))
        });
        while self.running.len() < running_max(core)
            && let Some(job @ (number, timer)) = self.queue.pop_front()
        {
            self.queued.remove(&job);
            self.running.push((job, now_ns + TURN_NS));
            core.cx.timers().clear(number, timer);
            core.cx.timers().set(number, timer, now_ns);
        }
    }
}

fn running_max<D>(core: &Core<D>) -> usize {
    (core.cx.descriptors.budget() / 8).clamp(1, RUNNING_MAX)
}
