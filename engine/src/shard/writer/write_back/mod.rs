//! Writes each log's backlog (the batches that are in the journal but not yet in the segment) to its segment.
//!
//! A backlog stays in memory or in the spill file until its segment is synced, which may wait for a checkpoint. So a
//! failure loses nothing and needs no second sync. A log has one job at a time, for its oldest backlog.

mod failure;
#[cfg(feature = "simulation")]
mod invariants;
mod job;
mod pages;
mod schedule;
mod spill;

use super::WriterCompletion;
use super::journal::{Backlogs, Journal};
use crate::config::CheckedConfig;
use crate::id::Seq;
use crate::log::Log;
use crate::log::backlog::{Cursor, Image, NO_LSN};
use crate::log::rate::Rate;
use crate::log::spilled::Spilled;
use crate::route::Plan;
use crate::scheduler::write_back::{Pacer, Ticket};
use crate::segment::source::SegmentSource;
use crate::shard::context::{Context, Mailbox};
use crate::shard::core::Core;
use crate::shard::file_cache;
use crate::shard::protocol::{Admitted, LogNumber};
use crate::shard::segments::idle::{schedule_clean, schedule_mark};
use failure::{Scan, Stranded};
use futures_channel::oneshot;
pub(crate) use pages::Pages;
use spill::Spill;
pub(crate) use spill::SpillDone;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use strandline_disk::{BLOCK, Disk, DiskError, File, Name};

/// A backlog is written without waiting for its age or for memory pressure once it has its share of this fraction (1/n)
/// of the buffer, within these bounds. That leaves the rest for a rise of the load.
const LARGE_FRACTION: usize = 4;
const LARGE_BYTES_MIN: usize = 384 << 10;
const LARGE_BYTES_MAX: usize = 2 << 20;

const JOBS_MAX: usize = 32;

pub(crate) enum JobDone {
    Synced(Image, File),
    /// The writes have to be repeated.
    Uncertain,
    Failed(DiskError),
    Rescued(Result<Name, DiskError>),
}

/// A backlog's oldest frame, and its log.
type Key = (u64, LogNumber);

#[derive(Default)]
pub(crate) struct WriteBack {
    pub pages: Pages,
    /// Backlogs without a job, with the time since when they wait.
    waiting: BTreeMap<Key, u64>,
    /// The other backlogs that need the journal.
    held: BTreeSet<Key>,
    running: BTreeMap<LogNumber, Rc<Ticket>>,
    stranded: BTreeMap<LogNumber, Stranded>,
    /// See [`WriteBack::withhold`].
    withheld: BTreeSet<LogNumber>,
    scan: Scan,
    /// Logs whose appends or operations wait for their write-back.
    awaited: BTreeSet<LogNumber>,
    /// The awaited logs are served round-robin from this log number, so that none starves.
    next_awaited: usize,
    large: VecDeque<LogNumber>,
    /// Logs whose rolled segment waits for a job. They go before the large backlogs.
    rolled: BTreeSet<LogNumber>,
    spill: Spill,
    /// The spilled parts of the jobs that were just started.
    to_load: Vec<(Spilled, oneshot::Sender<job::Loaded>)>,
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
    plan: Plan,
    journalled: Rate,
    commit_limit_ns: u64,
    /// How full the buffer or the journal is.
    usage: f64,
    /// Then the oldest backlog goes before large ones, since only it frees the journal.
    is_journal_fuller: bool,
}

impl WriteBack {
    pub(crate) fn backlogs(&self) -> Backlogs {
        Backlogs { oldest: self.oldest_lsn(), count: self.waiting.len() + self.held.len() }
    }

    fn oldest_lsn(&self) -> Option<u64> {
        self.waiting
            .keys()
            .next()
            .into_iter()
            .chain(self.held.first())
            .map(|(lsn, _)| *lsn)
            .min()
            .filter(|lsn| *lsn != NO_LSN)
    }

    /// The memory of the batches that are still to be written.
    pub(crate) fn unwritten(&self) -> usize {
        self.memory.saturating_sub(self.pacer.unsynced_bytes())
    }

    /// Whether appends outrun write-back.
    pub(crate) fn is_behind(&self, config: &CheckedConfig) -> bool {
        !self.is_stalled && self.unwritten() as f64 / self.capacity(config) as f64 > schedule::USAGE_BEHIND
    }

    /// Takes the plan, and the longest that a commit takes without counting as queued.
    pub(crate) fn follow(&mut self, plan: Plan, commit_limit_ns: u64) {
        self.plan = plan;
        self.commit_limit_ns = commit_limit_ns;
        self.spill.below_bytes = plan.spill_below;
    }

    pub(crate) fn is_full(&self, config: &CheckedConfig) -> bool {
        self.memory >= self.capacity(config)
    }

    fn capacity(&self, config: &CheckedConfig) -> usize {
        config.write_back_bytes_for(self.waiting.len() + self.held.len())
    }

    /// Whether failed logs block the journal's tail or use much of the buffer, so that waiting for space could last
    /// forever.
    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    pub(crate) fn is_writing(&self, number: LogNumber) -> bool {
        self.running.contains_key(&number) || self.spill.is_writing(number)
    }

    /// Whether the backlog of the active segment is being written.
    pub(crate) fn is_writing_active(&self, log: &Log<Admitted>, number: LogNumber) -> bool {
        log.rolled.is_none() && self.is_writing(number)
    }

    /// Whether the log may roll before its backlog is written.
    #[inline]
    pub(crate) fn may_roll(&self, log: &Log<Admitted>, number: LogNumber) -> bool {
        log.rolled.is_none() && log.backlog.spilled().is_none() && !self.spill.is_writing(number)
    }

    /// Has a rolled segment written back in time for the next roll.
    #[inline]
    pub(crate) fn follow_roll(&mut self, log: &Log<Admitted>, number: LogNumber) {
        let (Some(_), Some(active)) = (&log.rolled, log.segments.active()) else { return };
        match self.running.get(&number) {
            Some(ticket) if active.staged_end().0 >= active.roll_bytes / 2 => ticket.hurry(),
            Some(_) => {}
            None => _ = self.rolled.insert(number),
        }
    }

    pub(crate) fn is_awaited(&self, number: LogNumber) -> bool {
        self.awaited.contains(&number)
    }

    pub(crate) fn is_busy(&self) -> bool {
        !self.running.is_empty() || self.spill.is_running()
    }

    /// Whether [`WriteBack::run`] may take a while.
    pub(crate) fn has_work(&self) -> bool {
        self.has_due() || self.is_busy()
    }

    pub(crate) fn hold(&self, is_holding: bool) -> bool {
        self.pacer.hold(is_holding)
    }

    pub(crate) fn is_drained(&self) -> bool {
        // The spill file stays only if a failed log needs it.
        !self.is_busy() && self.waiting.is_empty() && !(self.spill.has_file() && self.spill.is_empty())
    }

    /// Adds a journal entry to a log's backlog.
    #[inline]
    pub(crate) fn push<D: Disk>(
        &mut self,
        cx: &Context<D>,
        (log, number): (&mut Log<Admitted>, LogNumber),
        start: Cursor,
        entry: &[u8],
        is_mark: bool,
    ) {
        if log.backlog.resident_bytes() == 0 && log.rolled.is_none() {
            let (spilled, key) = ((NO_LSN, number), (start.lsn, number));
            if !log.backlog.is_empty() && self.waiting.remove(&spilled).is_none() && self.held.remove(&spilled) {
                self.held.insert(key);
            } else {
                // A durable marker means that the log is idle, so its backlog is due, unless it can be spilled.
                let is_due = is_mark && !self.spill.has_file();
                self.waiting.insert(key, if is_due { 0 } else { cx.now().boot_ns });
            }
        }
        let tail = log.is_cached.get().then_some(&log.shared.tail);
        self.pages.pool.clock += tail.map_or(0, |_| entry.len() as u64);
        self.memory += log.backlog.push(start, entry, &mut self.pages.pool, tail);
        let bytes = log.backlog.bytes();
        if bytes < LARGE_BYTES_MIN || log.backlog.is_large {
            return;
        }
        let share = cx.config.write_back_bytes() / LARGE_FRACTION / self.waiting.len().max(1);
        if bytes >= share.min(LARGE_BYTES_MAX) {
            self.make_due(log, number);
        }
    }

    /// Queues a backlog for paced write-back, whatever its age.
    pub(crate) fn make_due(&mut self, log: &mut Log<Admitted>, number: LogNumber) {
        if !log.backlog.is_large && !self.is_writing(number) {
            log.backlog.is_large = true;
            // Small ones are due because a direct write is next, and make way soonest.
            if log.backlog.bytes() < LARGE_BYTES_MIN {
                self.large.push_front(number);
            } else {
                self.large.push_back(number);
            }
        }
    }

    /// Drops the active segment's backlog, because a direct write has made it durable or its log was deleted.
    pub(crate) fn discard(&mut self, log: &mut Log<Admitted>, number: LogNumber) {
        let Some(lsn) = log.backlog.lsn() else { return };
        self.waiting.remove(&(lsn, number));
        self.held.remove(&(lsn, number));
        if log.rolled.is_none() {
            self.awaited.remove(&number);
        }
        self.spill.forget(log, number);
        self.memory -= log.backlog.memory();
        for page in std::mem::take(&mut log.backlog).into_pages() {
            self.pages.retire(number, log.is_cached.get(), page);
        }
    }

    /// Drops the backlog of a deleted log, unless a rescue is copying it. [`WriteBack::rescue_stranded`] then does.
    pub(crate) fn discard_deleted(&mut self, log: &mut Log<Admitted>, number: LogNumber) {
        if !self.is_writing(number) {
            if log.backlog.is_large {
                self.large.retain(|other| *other != number);
            }
            self.discard(log, number);
            if let Some(rolled) = log.rolled.take() {
                log.backlog = rolled.backlog;
                self.rolled.remove(&number);
                self.discard(log, number);
            }
        }
    }

    /// Returns whether the log has a job to wait for.
    pub(crate) fn request(&mut self, log: &Log<Admitted>, number: LogNumber) -> bool {
        let is_waiting = log.oldest_backlog().lsn().is_some_and(|lsn| self.waiting.contains_key(&(lsn, number)));
        let has_job = self.running.get(&number).inspect(|ticket| ticket.hurry()).is_some()
            || is_waiting
            || self.is_awaited(number);
        if self.spill.is_writing(number) {
            self.spill.hurry();
        }
        self.awaited.extend(has_job.then_some(number));
        has_job
    }

    pub(crate) fn request_all(&mut self, journal: &Journal) {
        self.urgent_below = journal.completed_lsn();
    }

    /// Tries the segment again after a failure that lost nothing.
    pub(crate) fn retry(&mut self, log: &Log<Admitted>, number: LogNumber) {
        if log.has_backlog() {
            self.awaited.insert(number);
        }
    }

    /// Starts the jobs that are due, and returns when to call again.
    pub(crate) fn run<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        mailbox: &Mailbox<WriterCompletion>,
        journal: &Journal,
        last_commit_ns: u64,
    ) -> u64 {
        // A failed flush may have dropped a frame that this thread already considered durable.
        let failures = core.cx.common.failures.count();
        if std::mem::replace(&mut self.seen_failures, failures) != failures || journal.failure().is_some() {
            self.request_all(journal);
        }
        let mut rescue_ns = u64::MAX;
        if self.is_stalled || !self.stranded.is_empty() {
            rescue_ns = self.rescue_stranded(core, mailbox, journal, last_commit_ns);
        }
        self.limit_window(&core.cx, journal, last_commit_ns);
        if self.memory == 0 && !self.spill.has_file() {
            return rescue_ns;
        }
        let is_ready = |number: &&LogNumber| !self.is_writing(**number) && !core.logs[**number].appends.has_io();
        let slots = JOBS_MAX.saturating_sub(self.writing_jobs()).max(1);
        let next = LogNumber(self.next_awaited);
        let in_turn = self.awaited.range(next..).chain(self.awaited.range(..next));
        for number in Vec::from_iter(in_turn.filter(is_ready).take(slots).copied()) {
            self.next_awaited = number.0 + 1;
            self.start(core, mailbox, journal, number).hurry();
        }
        let due_ns = self.start_due(core, mailbox, journal, last_commit_ns);
        if !self.to_load.is_empty() {
            let (disk, requests) = (core.cx.disk.clone(), std::mem::take(&mut self.to_load));
            core.cx.spawn_detached(async move { job::load_spilled(&disk, requests).await });
        }
        due_ns.min(rescue_ns)
    }

    fn start<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        mailbox: &Mailbox<WriterCompletion>,
        journal: &Journal,
        number: LogNumber,
    ) -> Rc<Ticket> {
        let (log, env) = (&mut core.logs[number], core.cx.env());
        let lsn = log.oldest_backlog().lsn().expect("a job has a backlog");
        self.rolled.remove(&number);
        self.held.extend(self.waiting.remove_entry(&(lsn, number)).map(|(key, _)| key));
        let rolled = log.rolled.as_ref().map(|rolled| &rolled.segment);
        let segment = rolled.or(log.segments.active()).expect("a backlog has a segment");
        let in_flight = log.appends.flights().front().and_then(|flight| flight.entry).filter(|_| rolled.is_none());
        let file = file_cache::open_active(&env, segment);
        let is_prewritten = segment.prewritten;
        if !is_prewritten {
            env.queue.counters.writes.note_conversion();
        }
        let mut image = log.oldest_backlog_mut().image(in_flight);
        let ticket = self.pacer.ticket(image.bytes().next_multiple_of(BLOCK));
        // A file whose flush may have failed is not synced again.
        let failure = log.health.failure().filter(|_| !log.health.is_resumable()).map(|failure| failure.source.clone());
        let failure = failure.filter(|source| Some(source) != journal.failure() || self.withheld.contains(&number));
        self.running.insert(number, ticket.clone());
        let spilled = log.backlog.spilled().map(|spilled| {
            let (sender, receiver) = oneshot::channel();
            self.to_load.push((spilled.clone(), sender));
            receiver
        });
        let job = async move {
            failure.map_or(Ok(()), Err)?;
            if let Some(spilled) = spilled {
                image.prepend(spilled.await.expect("every request gets a response")?.into_iter());
            }
            let file = file.await?;
            if let Some(range) = image.missing_prefix() {
                image.set_prefix(SegmentSource::new(&env.disk, &file).read_exactly(range).await?);
            }
            Ok(if job::write_back(&env, &file, is_prewritten, &image, &ticket).await? {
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

    /// Returns the rolled segment whose backlog is now durable, and which can be sealed.
    pub(crate) fn complete<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber, done: JobDone) -> Option<Seq> {
        self.running.remove(&number).inspect(|ticket| ticket.hurry());
        let key = (core.logs[number].oldest_backlog().lsn().expect("a backlog outlives its job"), number);
        let is_synced = matches!(done, JobDone::Synced(..));
        let mut written_back = None;
        match done {
            JobDone::Synced(image, file) => {
                self.held.remove(&key);
                written_back = self.release(core, number, &image, file);
            }
            JobDone::Uncertain => self.requeue(key),
            JobDone::Failed(error) => self.fail(core, key, &error),
            JobDone::Rescued(result) => self.complete_rescue(core, key, result),
        }
        let is_stranded = self.stranded.contains_key(&number);
        if core.logs[number].rolled.is_some() && !is_stranded {
            self.rolled.insert(number);
        }
        if (!core.logs[number].has_backlog() || (is_stranded && !is_synced)) && self.awaited.remove(&number) {
            core.logs.schedule(number);
        }
        written_back
    }

    /// Frees what a job has synced. Returns the rolled segment if that has no backlog left.
    fn release<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber, image: &Image, file: File) -> Option<Seq> {
        let cx = &mut core.cx;
        let log = &mut core.logs[number];
        self.spill.forget(log, number);
        let is_cached = log.is_cached.get();
        let before = log.backlog_memory();
        let last_block = log.oldest_backlog_mut().release(image, |page| self.pages.retire(number, is_cached, page));
        self.memory -= before - log.backlog_memory();
        log.backlog.is_large = false;
        let is_active = log.rolled.is_none();
        let rolled = log.rolled.take_if(|rolled| rolled.backlog.is_empty());
        match (log.oldest_backlog().lsn(), self.stranded.get(&number)) {
            (None, _) => self.forget_stranded(cx, number),
            (Some(lsn), None) => _ = self.waiting.insert((lsn, number), cx.now().boot_ns),
            (Some(lsn), Some(Stranded::InJournal(_))) => _ = self.held.insert((lsn, number)),
            (Some(_), Some(Stranded::Rescued(_))) => {}
        }
        if let Some(active) = log.segments.active_mut().filter(|_| is_active) {
            // A roll that waits for this seals the file next.
            if !cx.descriptors.are_scarce() || (self.awaited.contains(&number) && !cx.descriptors.has_waiters()) {
                active.file.get_or_insert(file);
            }
            // After a failed direct write more is staged, and resuming the log reads the block.
            if let Some(bytes) = last_block.filter(|_| active.staged_end() == image.span.end) {
                active.restore_prefix(&bytes);
            }
        }
        if !log.has_backlog() {
            schedule_clean(cx, number);
        }
        schedule_mark(core, number);
        rolled.map(|rolled| rolled.segment.id.seq)
    }

    /// The jobs that still have to write.
    fn writing_jobs(&self) -> usize {
        self.running.len() - self.pacer.unsynced_jobs()
    }

    /// Whether a backlog is due whatever its age.
    fn has_due(&self) -> bool {
        !self.large.is_empty() || !self.rolled.is_empty()
    }
}
