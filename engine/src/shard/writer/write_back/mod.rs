//! Writes each log's backlog to its segment.
//!
//! A backlog stays in memory until its segment is synced, so a failure loses nothing and needs no second sync.

mod failure;
mod job;
mod schedule;

use super::WriterCompletion;
use super::journal::Journal;
use crate::config::CheckedConfig;
use crate::log::Log;
use crate::log::backlog::{Cursor, Image};
use crate::scheduler::write_back::{Pacer, Ticket};
use crate::shard::context::{Context, Mailbox};
use crate::shard::core::Core;
use crate::shard::file_cache;
use crate::shard::protocol::{Admitted, LogNumber};
use crate::shard::segments::idle::{schedule_clean, schedule_mark};
use failure::Stranded;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use strandline_disk::{BLOCK, Disk, DiskError, File, Name};

/// A backlog of this size is written regardless. It bounds the wait of a roll.
const LARGE_BYTES: usize = 2 << 20;

const JOBS_MAX: usize = 32;

pub enum JobDone {
    Synced(Image, File),
    /// The writes have to be repeated.
    Uncertain,
    Failed(DiskError),
    Rescued(Result<Name, DiskError>),
}

/// A backlog's oldest frame, and its log.
type Key = (u64, LogNumber);

#[derive(Default)]
pub struct WriteBack {
    /// Backlogs without a job, with the time since when they wait.
    waiting: BTreeMap<Key, u64>,
    /// The other backlogs that need the journal.
    held: BTreeSet<Key>,
    running: BTreeMap<LogNumber, Rc<Ticket>>,
    stranded: BTreeMap<LogNumber, Stranded>,
    /// Logs whose appends or operations wait for their write-back.
    awaited: BTreeSet<LogNumber>,
    large: VecDeque<LogNumber>,
    /// Everything below this LSN is written without pacing.
    urgent_below: u64,
    memory: usize,
    is_stalled: bool,
    /// Whether appends wait for space in the buffer or the journal.
    is_saturated: bool,
    seen_failures: u64,
    pacer: Rc<Pacer>,
    /// The journal's byte count at the last grant, and when it was last busy.
    granted_for: u64,
    busy_ns: u64,
}

impl WriteBack {
    pub fn oldest_lsn(&self) -> Option<u64> {
        self.waiting.keys().next().into_iter().chain(self.held.first()).map(|(lsn, _)| *lsn).min()
    }

    pub fn is_full(&self, config: &CheckedConfig) -> bool {
        self.memory >= config.write_back_bytes()
    }

    /// Whether failed logs hold the journal's tail or much of the buffer, so that waiting for space could last forever.
    pub fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    pub fn is_writing(&self, number: LogNumber) -> bool {
        self.running.contains_key(&number)
    }

    pub fn is_awaited(&self, number: LogNumber) -> bool {
        self.awaited.contains(&number)
    }

    pub fn is_busy(&self) -> bool {
        !self.running.is_empty()
    }

    /// Whether [`WriteBack::run`] may take a while.
    pub fn has_work(&self) -> bool {
        !self.large.is_empty() || self.is_busy()
    }

    pub fn hold(&self, is_holding: bool) -> bool {
        self.pacer.hold(is_holding)
    }

    pub fn is_drained(&self) -> bool {
        self.running.is_empty() && self.waiting.is_empty()
    }

    /// Adds a journal entry to a log's backlog.
    #[inline]
    pub fn push<D: Disk>(
        &mut self,
        cx: &Context<D>,
        (log, number): (&mut Log<Admitted>, LogNumber),
        start: Cursor,
        entry: &[u8],
        is_mark: bool,
    ) {
        let before = log.backlog.bytes();
        if before == 0 {
            // A mark means that the log is idle, so there is nothing to wait for.
            self.waiting.insert((start.lsn, number), if is_mark { 0 } else { cx.now().boot_ns });
        }
        self.memory += log.backlog.push(start, entry);
        if before < LARGE_BYTES && log.backlog.bytes() >= LARGE_BYTES {
            self.large.push_back(number);
        }
    }

    /// Drops a backlog that a direct write has made durable, or whose log was deleted.
    pub fn discard(&mut self, log: &mut Log<Admitted>, number: LogNumber) {
        let Some(lsn) = log.backlog.lsn() else { return };
        self.waiting.remove(&(lsn, number));
        self.held.remove(&(lsn, number));
        self.awaited.remove(&number);
        self.memory -= std::mem::take(&mut log.backlog).memory();
    }

    /// Returns whether the log has a job to wait for.
    pub fn request(&mut self, log: &Log<Admitted>, number: LogNumber) -> bool {
        let is_waiting = log.backlog.lsn().is_some_and(|lsn| self.waiting.contains_key(&(lsn, number)));
        let has_job = self.running.get(&number).inspect(|ticket| ticket.hurry()).is_some()
            || is_waiting
            || self.is_awaited(number);
        self.awaited.extend(has_job.then_some(number));
        has_job
    }

    pub fn request_all(&mut self, journal: &Journal) {
        self.urgent_below = journal.completed_lsn();
    }

    /// Tries the segment again after a failure that lost nothing.
    pub fn retry(&mut self, log: &Log<Admitted>, number: LogNumber) {
        if !log.backlog.is_empty() {
            self.awaited.insert(number);
        }
    }

    /// Starts the jobs that are due, and returns when to call again.
    pub fn run<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        mailbox: &Mailbox<WriterCompletion>,
        journal: &Journal,
        last_commit_ns: u64,
    ) -> u64 {
        // A failed flush may have dropped a frame that this thread had already believed.
        let failures = core.cx.siblings.failures.count();
        if std::mem::replace(&mut self.seen_failures, failures) != failures || journal.failure().is_some() {
            self.request_all(journal);
        }
        if self.is_stalled || !self.stranded.is_empty() {
            self.tend_stranded(core, mailbox, journal, last_commit_ns);
        }
        if self.memory == 0 {
            return u64::MAX;
        }
        let is_ready = |number: &&LogNumber| !self.is_writing(**number) && !core.logs[**number].appends.has_io();
        let slots = JOBS_MAX.saturating_sub(self.running.len()).max(1);
        for number in Vec::from_iter(self.awaited.iter().filter(is_ready).take(slots).copied()) {
            self.start(core, mailbox, journal, number).hurry();
        }
        self.start_due(core, mailbox, journal)
    }

    fn start<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        mailbox: &Mailbox<WriterCompletion>,
        journal: &Journal,
        number: LogNumber,
    ) -> Rc<Ticket> {
        let (log, env) = (&mut core.logs[number], core.cx.env());
        let (active, lsn) = log.segments.active().zip(log.backlog.lsn()).expect("only an active segment has a backlog");
        self.held.extend(self.waiting.remove_entry(&(lsn, number)).map(|(key, _)| key));
        let in_flight = log.appends.flights().front().and_then(|flight| flight.entry);
        let (image, file) = (log.backlog.image(in_flight), file_cache::open_active(&env, active));
        let ticket = self.pacer.ticket(image.bytes().next_multiple_of(BLOCK));
        // A file whose flush may have failed is not synced again.
        let failure = log.health.failure().filter(|_| !log.health.is_resumable()).map(|latch| latch.source.clone());
        let failure = failure.filter(|source| Some(source) != journal.failure());
        self.running.insert(number, ticket.clone());
        let job = async move {
            failure.map_or(Ok(()), Err)?;
            let file = file.await?;
            Ok(if job::write_back(&env, &file, &image, &ticket).await? {
                JobDone::Synced(image, file)
            } else {
                JobDone::Uncertain
            })
        };
        core.cx.spawn(mailbox, async move {
            WriterCompletion::WrittenBack(number, job.await.unwrap_or_else(JobDone::Failed))
        });
        self.running[&number].clone()
    }

    pub fn complete<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber, done: JobDone) {
        self.running.remove(&number).inspect(|ticket| ticket.hurry());
        let key = (core.logs[number].backlog.lsn().expect("a backlog outlives its job"), number);
        match done {
            JobDone::Synced(image, file) => {
                self.held.remove(&key);
                self.release(core, number, &image, file);
            }
            JobDone::Uncertain => self.requeue(key),
            JobDone::Failed(error) => self.fail(core, key, &error),
            JobDone::Rescued(result) => self.complete_rescue(core, key, result),
        }
        if (core.logs[number].backlog.is_empty() || self.stranded.contains_key(&number)) && self.awaited.remove(&number)
        {
            core.logs.schedule(number);
        }
    }

    /// Frees what a job has synced.
    fn release<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber, image: &Image, file: File) {
        self.forget_stranded(&core.cx, number);
        let (cx, Log { backlog, segments, .. }) = (&mut core.cx, &mut core.logs[number]);
        let before = backlog.memory();
        let last_block = backlog.release(image);
        self.memory -= before - backlog.memory();
        self.waiting.extend(backlog.lsn().map(|lsn| ((lsn, number), cx.now().boot_ns)));
        self.large.extend((backlog.bytes() >= LARGE_BYTES).then_some(number));
        let Some(active) = segments.active_mut() else { return };
        if !cx.descriptors.are_scarce() {
            active.file.get_or_insert(file);
        }
        // After a failed direct write more is staged, and resuming the log reads the block.
        if let Some(bytes) = last_block.filter(|_| active.staged_end() == image.span.end) {
            active.restore_prefix(&bytes);
            schedule_clean(cx, number);
        }
        schedule_mark(core, number);
    }
}
