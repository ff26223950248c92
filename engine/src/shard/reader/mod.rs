//! Serves reads and time lookups, reads ahead, and keeps the tail cache within its budget.

mod ahead;
mod fetch;
mod remote;
mod seek;
mod spilled;
mod tail_budget;
mod window;

use crate::id::Offset;
use crate::log::tail_cache::{Chunk, bytes_of};
use crate::pending::Answer;
use crate::segment::time::Time;
use crate::shard::context::{Context, Mailbox};
use crate::shard::core::Core;
use crate::shard::log_table::LogTable;
use crate::shard::protocol::{Admitted, LogNumber, SeekAnswer};
use ahead::{History, Opened};
use fetch::{Caller, ReadDone, ReadRange};
use seek::SeekDone;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use strandline_disk::Disk;
use tail_budget::TailBudget;

pub enum ReaderCompletion {
    Read(Box<ReadDone>),
    Seek(Box<SeekDone>),
    Opened(Box<Opened>),
    Prefetched(LogNumber),
}

/// A request whose result a change to the log has made stale.
enum Retry {
    Read(ReadRange, Caller),
    Seek(Time, Answer<SeekAnswer>, Admitted),
}

pub struct Reader {
    /// Retries that wait for a truncation to end.
    parked: Vec<(LogNumber, Retry)>,
    history: History,
    /// Logs whose next segment is being opened for read-ahead.
    opening: BTreeSet<LogNumber>,
    tail_budget: TailBudget,
    /// The number of reads and lookups in flight, for each log that has some.
    in_flight: BTreeMap<LogNumber, u32>,
    mailbox: Mailbox<ReaderCompletion>,
}

impl Reader {
    pub fn new<D: Disk>(cx: &Context<D>) -> Reader {
        let (parked, history, opening, in_flight, mailbox) = Default::default();
        Reader {
            parked,
            history,
            opening,
            tail_budget: TailBudget::new(cx.config.tail_cache_bytes),
            in_flight,
            mailbox,
        }
    }

    pub fn set_log_count(&mut self, logs: usize) {
        self.tail_budget.note_logs(logs);
    }

    pub fn is_reading(&self, number: LogNumber) -> bool {
        self.in_flight.contains_key(&number)
    }

    /// Adds the batches of a completed write to the tail cache.
    pub fn cache(&mut self, logs: &LogTable, number: LogNumber, chunk: Arc<Chunk>) {
        if !self.tail_budget.is_off() {
            self.tail_budget.note(number, bytes_of(chunk.batches()), logs[number].shared.tail.publish(chunk));
        }
        // This frees payload buffers just before their producers need new ones.
        self.evict(logs);
    }

    /// Shrinks the tail cache to its budget.
    fn evict(&mut self, logs: &LogTable) {
        while let Some(oldest) = self.tail_budget.next_to_go() {
            self.tail_budget.freed(logs[oldest].shared.tail.evict());
        }
    }

    /// Drops a log's offsets below `end`, or all of them, from the tail cache. Every change to stored records other than
    /// an append must call this before it is acknowledged.
    pub fn invalidate(&mut self, logs: &LogTable, number: LogNumber, end: Option<Offset>) {
        let tail = &logs[number].shared.tail;
        let (bytes, commits) = end.map_or_else(|| tail.clear(), |end| tail.evict_below(end));
        self.tail_budget.forget(number, bytes, commits);
    }

    pub fn completion(&self) -> Option<ReaderCompletion> {
        self.mailbox.take()
    }

    pub fn complete<D: Disk>(&mut self, core: &mut Core<D>, completion: ReaderCompletion) {
        match completion {
            ReaderCompletion::Read(done) => self.complete_read(core, *done),
            ReaderCompletion::Seek(done) => self.complete_seek(core, *done),
            ReaderCompletion::Opened(opened) => self.complete_open(core, *opened),
            ReaderCompletion::Prefetched(number) => self.end_task(number),
        }
    }

    /// Repeats a request, after the log's truncation if one is running.
    fn retry<D: Disk>(&mut self, core: &Core<D>, number: LogNumber, retry: Retry) {
        match retry {
            _ if core.logs[number].gate.is_truncating() => self.parked.push((number, retry)),
            Retry::Read(range, caller) => self.fetch(core, number, range, caller),
            Retry::Seek(time, answer, admitted) => self.seek(core, number, time, answer, admitted),
        }
    }

    /// Repeats the requests whose truncation has ended.
    pub fn retry_parked<D: Disk>(&mut self, core: &Core<D>) {
        std::mem::take(&mut self.parked).into_iter().for_each(|(number, retry)| self.retry(core, number, retry));
    }

    fn begin_task<D: Disk>(
        &mut self,
        cx: &Context<D>,
        number: LogNumber,
        task: impl Future<Output = ReaderCompletion> + 'static,
    ) {
        *self.in_flight.entry(number).or_default() += 1;
        cx.spawn(&self.mailbox, task);
    }

    fn end_task(&mut self, number: LogNumber) {
        if let Some(count @ 2..) = self.in_flight.remove(&number) {
            self.in_flight.insert(number, count - 1);
        }
    }
}
