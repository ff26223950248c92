//! The append path: `admit` assigns offsets, `stage` encodes batches into buffers, `direct` makes the buffers durable,
//! and `acknowledge` publishes and responds. Only `direct` knows how bytes reach stable storage.

mod acknowledge;
mod admit;
mod direct;
mod mark;
mod resume;
mod stage;

use crate::log::{Log, Staged};
use crate::pending::Wakes;
use crate::shard::context::Mailbox;
use crate::shard::core::Core;
use crate::shard::log_table::LogTable;
use crate::shard::protocol::{Admitted, LogNumber};
use crate::shard::reader::Reader;
use crate::shard::segments::Segments;
use direct::{DirectPath, FlushDone, WriteDone};
use resume::Rescanned;
use strandline_disk::{Disk, DiskError};

pub enum WriterCompletion {
    Written(WriteDone),
    Flushed(FlushDone),
    Rescanned(LogNumber, Result<Rescanned, DiskError>),
}

/// What recent appends say about the next ones, for the event loop's idle policy.
#[derive(Default)]
pub struct Demand {
    /// A batch was large enough that a few more make a commit of their own.
    pub pipelining: bool,
    /// An append was acknowledged on acceptance.
    pub immediate: bool,
}

#[derive(Default)]
pub struct Writer {
    direct: DirectPath,
    demand: Demand,
    acknowledged: usize,
    // Reused, so that a commit does not allocate.
    spare_lists: Vec<Vec<Staged<Admitted>>>,
    responses: Vec<Staged<Admitted>>,
    wakes: Wakes,
    mailbox: Mailbox<WriterCompletion>,
}

impl Writer {
    /// Flushes what a log has written.
    pub fn request_flush(&mut self, logs: &mut LogTable, number: LogNumber) {
        self.direct.request_flush(logs, number);
    }

    /// Starts the requested flushes. Returns whether any started.
    pub fn start_flushes<D: Disk>(&mut self, core: &mut Core<D>) -> bool {
        self.direct.has_flush_requests() && self.direct.start_flushes(core, &self.mailbox)
    }

    pub fn is_committing(&self) -> bool {
        self.direct.is_busy()
    }

    pub fn take_demand(&mut self) -> Demand {
        std::mem::take(&mut self.demand)
    }

    /// The number of appends acknowledged since the last call.
    pub fn take_acknowledged(&mut self) -> usize {
        std::mem::take(&mut self.acknowledged)
    }

    pub fn completion(&self) -> Option<WriterCompletion> {
        self.mailbox.take()
    }

    pub fn complete<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        segments: &mut Segments,
        reader: &mut Reader,
        completion: WriterCompletion,
    ) {
        match completion {
            WriterCompletion::Written(done) => self.complete_write(core, segments, reader, done),
            WriterCompletion::Flushed(done) => self.complete_flush(core, segments, done),
            WriterCompletion::Rescanned(number, result) => resume::complete(core, segments, reader, number, result),
        }
    }

    /// Flushes and marks every log for shutdown. Returns whether nothing is left to write.
    pub fn drain<D: Disk>(&mut self, core: &mut Core<D>) -> bool {
        for number in core.logs.numbers() {
            let log = &core.logs[number];
            if log.needs_mark() {
                self.stage_mark(core, number);
            } else if log.has_unflushed() && !log.appends.is_flushing() {
                self.request_flush(&mut core.logs, number);
            }
        }
        let is_done = |log: &Log<_>| {
            (log.is_settled() || log.health.is_failed()) && !log.appends.has_queued() && !log.needs_mark()
        };
        core.logs.iter().all(is_done) && !self.direct.has_flush_requests() && !self.is_committing()
    }
}
