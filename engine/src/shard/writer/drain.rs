//! For shutdown: flushes every log, and writes its durable marker and its backlog.

use super::Writer;
use crate::log::Log;
use crate::shard::core::Core;
use crate::shard::protocol::{Admitted, LogNumber};
use std::collections::VecDeque;
use strandline_disk::Disk;

/// A turn ends once this many logs could not advance.
const BLOCKED_PER_TURN: usize = 256;
/// The time between searches of all logs while I/O is in flight, for each log.
const SEARCH_INTERVAL_NS: u64 = 5_000;

#[derive(Default)]
pub(super) struct Drain {
    unfinished: VecDeque<LogNumber>,
    next_search_ns: u64,
}

impl Writer {
    /// Advances the shutdown. Returns whether nothing is left to write.
    pub(crate) fn drain<D: Disk>(&mut self, core: &mut Core<D>) -> bool {
        if self.write_back.is_busy() {
            return false;
        }
        // An operation can give new work to a finished log, so only a search of all logs ends the drain.
        let now_ns = core.cx.now().boot_ns;
        let seems_done = self.drain.unfinished.is_empty() && self.write_back.is_drained() && !core.cx.has_tasks();
        let searches = seems_done || now_ns >= self.drain.next_search_ns || core.logs.len() <= BLOCKED_PER_TURN;
        if searches {
            self.drain.unfinished = core.logs.numbers().collect();
            self.drain.next_search_ns = now_ns + SEARCH_INTERVAL_NS * core.logs.len() as u64;
        }
        self.drain_logs(core);
        self.submit(core);
        if !self.is_committing() {
            self.write_back.request_all(&self.journal);
        }
        searches
            && self.drain.unfinished.is_empty()
            && !self.direct.has_flush_requests()
            && !self.is_committing()
            && self.write_back.is_drained()
            && self.journal.close(core, &self.mailbox, self.write_back.backlogs())
    }

    fn drain_logs<D: Disk>(&mut self, core: &mut Core<D>) {
        let mut blocked = 0;
        for _ in 0..self.drain.unfinished.len() {
            let Some(number) = self.drain.unfinished.pop_front() else { break };
            let log = &core.logs[number];
            let mut is_staged = false;
            if log.needs_mark() {
                is_staged = self.stage_mark(core, number).is_some();
            } else if log.has_unflushed() && !log.appends.is_flushing() {
                self.request_flush(&mut core.logs, number);
            }
            if !is_finished(&core.logs[number]) {
                self.drain.unfinished.push_back(number);
                blocked += usize::from(!is_staged);
            }
            if blocked == BLOCKED_PER_TURN {
                break;
            }
        }
    }
}

fn is_finished(log: &Log<Admitted>) -> bool {
    (log.is_settled() || log.health.is_failed()) && !log.appends.has_queued() && !log.needs_mark()
}
