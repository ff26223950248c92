//! Serves reads and time lookups, and reads ahead.

mod ahead;
mod fetch;
mod lookup;
mod remote;
mod seek;
mod spilled;
mod window;

use crate::pending::Answer;
use crate::segment::time::Time;
use crate::shard::context::{Context, Mailbox};
use crate::shard::core::Core;
use crate::shard::protocol::{Admitted, LogNumber, SeekResponse};
use ahead::{History, Opened};
use fetch::{Caller, ReadDone, ReadRange};
use seek::SeekDone;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use strandline_disk::Disk;

pub(crate) enum ReaderCompletion {
    Read(Box<ReadDone>),
    /// A lookup has failed, so an ordinary read follows.
    NotFound(Box<(LogNumber, ReadRange, Caller)>),
    Seek(Box<SeekDone>),
    Opened(Box<Opened>),
    Prefetched(LogNumber),
}

/// A request whose result a change to the log has made stale.
enum Retry {
    Read(ReadRange, Caller),
    Seek(Time, crate::id::Offset, Answer<SeekResponse>, Admitted),
}

#[derive(Default)]
pub(crate) struct ShardReader {
    /// Retries that wait for a truncation to end.
    deferred: Vec<(LogNumber, Retry)>,
    history: History,
    /// Logs whose next segment is being opened for read-ahead.
    opening: BTreeSet<LogNumber>,
    /// The number of reads and lookups in flight, for each log that has some.
    in_flight: BTreeMap<LogNumber, u32>,
    mailbox: Mailbox<ReaderCompletion>,
}

impl ShardReader {
    pub(crate) fn is_reading(&self, number: LogNumber) -> bool {
        self.in_flight.contains_key(&number)
    }

    /// Drops what is known of a log that was deleted.
    pub(crate) fn forget(&mut self, number: LogNumber) {
        self.history.forget(number);
    }

    pub(crate) fn completion(&self) -> Option<ReaderCompletion> {
        self.mailbox.take()
    }

    pub(crate) fn complete<D: Disk>(&mut self, core: &mut Core<D>, completion: ReaderCompletion) {
        match completion {
            ReaderCompletion::Read(done) => self.complete_read(core, *done),
            ReaderCompletion::NotFound(lookup) => {
                let (number, range, caller) = *lookup;
                self.end_task(number);
                self.retry(core, number, Retry::Read(range, caller));
            }
            ReaderCompletion::Seek(done) => self.complete_seek(core, *done),
            ReaderCompletion::Opened(opened) => self.complete_open(core, *opened),
            ReaderCompletion::Prefetched(number) => self.end_task(number),
        }
    }

    /// Repeats a request, after the log's truncation if one is running.
    fn retry<D: Disk>(&mut self, core: &Core<D>, number: LogNumber, retry: Retry) {
        match retry {
            _ if core.logs[number].gate.is_truncating() => self.deferred.push((number, retry)),
            Retry::Read(range, caller) => self.fetch(core, number, range, caller),
            Retry::Seek(time, from, reply, admitted) => self.seek(core, number, time, from, reply, admitted),
        }
    }

    /// Repeats the requests whose truncation has ended.
    pub(crate) fn retry_deferred<D: Disk>(&mut self, core: &Core<D>) {
        std::mem::take(&mut self.deferred).into_iter().for_each(|(number, retry)| self.retry(core, number, retry));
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
