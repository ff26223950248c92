//! Decides when each log's backlog is written to its segment.
//!
//! A backlog stays in memory until its segment is synced, so a failure loses nothing and needs no second sync. The
//! oldest goes first: that frees the journal's tail, and gives every log the longest time to collect a large write.

mod job;
mod pacer;

use super::WriterCompletion;
use super::journal::Journal;
use crate::config::CheckedConfig;
use crate::error::AppendError;
use crate::journal::file;
use crate::log::Log;
use crate::log::backlog::Image;
use crate::log::tail_cache::Chunk;
use crate::shard::context::{Context, Mailbox};
use crate::shard::core::Core;
use crate::shard::protocol::{Admitted, LogNumber};
use crate::shard::segments::idle::{schedule_clean, schedule_mark};
use crate::shard::{failures, file_cache};
use pacer::{Pacer, Ticket};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use strandline_disk::{BLOCK, Disk, DiskError, File, Name, Verb};

/// Write-back starts at this usage of the buffer or the journal, and speeds up from there.
const USAGE_LOW: f64 = 0.6;
/// A backlog of this size is written regardless. It bounds the wait of a roll.
const LARGE_BYTES: usize = 2 << 20;
const AGE_MAX: Duration = Duration::from_secs(30);
/// Without a journal commit for this long, write-back is not paced.
const IDLE_NS: u64 = 2_000_000;
const FREED_PER_TURN: usize = 96;
const JOBS_MAX: usize = 32;
/// The same while idle, so that the next commit does not meet a burst.
const IDLE_JOBS_MAX: usize = 2;
const RESCUE_RETRY_NS: u64 = 1_000_000_000;

pub enum JobDone {
    Synced(Image, File),
    /// The writes have to be repeated.
    Uncertain,
    Failed(DiskError),
    Rescued(Result<Name, DiskError>),
}

/// The backlog of a failed log. It stays in memory for reads.
enum Stranded {
    /// It holds the journal's tail. The first commit from this time on triggers another rescue.
    InJournal(u64),
    Rescued(Name),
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
    /// Chunks to free a few at a time. All at once, they would delay a commit.
    released: Vec<Arc<Chunk>>,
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
        !self.released.is_empty() || !self.large.is_empty() || self.is_busy()
    }

    pub fn is_drained(&self) -> bool {
        self.running.is_empty() && self.waiting.is_empty()
    }

    /// Adds a chunk of the frame at `lsn` to a log's backlog.
    pub fn push<D: Disk>(
        &mut self,
        cx: &Context<D>,
        (log, number): (&mut Log<Admitted>, LogNumber),
        lsn: u64,
        chunk: Arc<Chunk>,
    ) {
        let before = log.backlog.bytes();
        if before == 0 {
            // A mark means that the log is idle, so there is nothing to wait for.
            self.waiting.insert((lsn, number), if chunk.first() == chunk.end() { 0 } else { cx.now().boot_ns });
        }
        self.memory += log.backlog.push(lsn, chunk);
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
        let kept = if journal.is_committing() {
            self.released.len().saturating_sub(FREED_PER_TURN.max(self.released.len() / 16))
        } else {
            0
        };
        self.released.truncate(kept);
        if self.memory == 0 {
            return u64::MAX;
        }
        let is_ready = |number: &&LogNumber| !self.is_writing(**number) && !core.logs[**number].appends.has_io();
        for number in self
            .awaited
            .iter()
            .filter(is_ready)
            .take(JOBS_MAX.saturating_sub(self.running.len()).max(1))
            .copied()
            .collect::<Vec<_>>()
        {
            self.start(core, mailbox, journal, number).hurry();
        }
        self.run_paced(core, mailbox, journal)
    }

    fn run_paced<D: Disk>(&mut self, core: &Core<D>, mailbox: &Mailbox<WriterCompletion>, journal: &Journal) -> u64 {
        let (config, now_ns) = (&core.cx.config, core.cx.now().boot_ns);
        let usage = (self.memory as f64 / config.write_back_bytes() as f64)
            .max(self.oldest_lsn().map_or(0.0, |lsn| journal.usage(lsn)));
        if journal.is_committing() {
            self.busy_ns = now_ns;
        }
        self.is_saturated = usage >= 1.0;
        let is_urgent = usage >= 1.0
            || core.cx.is_closing()
            || self.waiting.keys().next().is_some_and(|(lsn, _)| *lsn < self.urgent_below);
        let is_idle = now_ns >= self.busy_ns + IDLE_NS;
        let appended = journal.appended_bytes() - std::mem::replace(&mut self.granted_for, journal.appended_bytes());
        if is_urgent {
            self.running.values().for_each(|ticket| ticket.hurry());
        } else if is_idle {
            self.pacer.grant(128 << 10);
        } else if appended > 0 {
            let rate = (2.0 * (usage - USAGE_LOW) / (1.0 - usage)).max(1.0 + self.large.len().min(4) as f64 / 16.0);
            self.pacer.grant((appended as f64 * rate.min(64.0)) as i64);
        }
        let age_ns =
            AGE_MAX.min(config.idle_clean_after).min(config.idle_close_after.unwrap_or(AGE_MAX)).as_nanos() as u64;
        let jobs_max =
            if is_idle && !is_urgent { IDLE_JOBS_MAX } else { JOBS_MAX.min(core.cx.descriptors.budget() / 8) };
        let can_start = |(lsn, number): &Key| *lsn < journal.completed_lsn() && !core.logs[*number].has_direct_writes();
        let idle_ns = IDLE_NS + if is_idle { now_ns } else { self.busy_ns };
        while self.running.len() < jobs_max {
            let completed = self.waiting.range(..(journal.completed_lsn(), LogNumber(0)));
            let oldest =
                completed.into_iter().find(|(key, _)| can_start(key)).map(|(key, since_ns)| (*key, since_ns + age_ns));
            let due =
                oldest.filter(|((lsn, _), due_ns)| usage > USAGE_LOW || *lsn < self.urgent_below || *due_ns <= now_ns);
            if due.is_none() && self.large.is_empty() {
                return oldest.map_or(u64::MAX, |(_, due_ns)| due_ns).min(if self.pacer.is_owed() {
                    idle_ns
                } else {
                    u64::MAX
                });
            }
            if !is_urgent && !self.pacer.has_spare_credit() {
                break;
            }
            let large = self.large.pop_front().filter(|number| core.logs[*number].backlog.bytes() >= LARGE_BYTES);
            let large = large
                .and_then(|number| Some((core.logs[number].backlog.lsn()?, number)))
                .filter(|key| self.waiting.contains_key(key) && can_start(key));
            if let Some((_, number)) = large.or(due.map(|(key, _)| key)) {
                let ticket = self.start(core, mailbox, journal, number);
                if is_urgent {
                    ticket.hurry();
                }
            }
        }
        idle_ns
    }

    fn start<D: Disk>(
        &mut self,
        core: &Core<D>,
        mailbox: &Mailbox<WriterCompletion>,
        journal: &Journal,
        number: LogNumber,
    ) -> Rc<Ticket> {
        let (log, env) = (&core.logs[number], core.cx.env());
        let (active, lsn) = log.segments.active().zip(log.backlog.lsn()).expect("only an active segment has a backlog");
        self.held.extend(self.waiting.remove_entry(&(lsn, number)).map(|(key, _)| key));
        let (image, file) =
            (log.backlog.image(active.uid, journal.completed_lsn()), file_cache::open_active(&env, active));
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

    /// Moves the backlogs of failed logs out of the journal, and drops those of deleted logs.
    fn tend_stranded<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        mailbox: &Mailbox<WriterCompletion>,
        journal: &Journal,
        last_commit_ns: u64,
    ) {
        let (mut memory, mut holds_tail) = (0, false);
        let header = journal
            .header()
            .copied()
            .filter(|_| journal.failure().is_none_or(DiskError::is_without_room) && !core.cx.is_closing());
        for number in self.stranded.keys().copied().collect::<Vec<_>>() {
            let (log, env) = (&mut core.logs[number], core.cx.env());
            memory += log.backlog.memory();
            let retry_ns =
                if let Stranded::InJournal(retry_ns) = self.stranded[&number] { Some(retry_ns) } else { None };
            holds_tail |= retry_ns.is_some();
            match (log.segments.active(), header) {
                _ if self.is_writing(number) => {}
                (None, _) => {
                    self.discard(log, number);
                    self.forget_stranded(&core.cx, number);
                }
                (Some(active), Some(header))
                    if retry_ns.is_some_and(|retry_ns| retry_ns <= last_commit_ns) && self.running.len() < JOBS_MAX =>
                {
                    let image = log.backlog.image(active.uid, u64::MAX);
                    self.running.entry(number).or_insert(self.pacer.ticket(0)).hurry();
                    core.cx.spawn(mailbox, async move {
                        WriterCompletion::WrittenBack(number, JobDone::Rescued(job::rescue(&env, header, &image).await))
                    });
                }
                _ => {}
            }
        }
        self.is_stalled = holds_tail || memory > core.cx.config.write_back_bytes() / 2;
    }

    fn forget_stranded<D: Disk>(&mut self, cx: &Context<D>, number: LogNumber) {
        if let (Some(Stranded::Rescued(name)), disk) = (self.stranded.remove(&number), cx.disk.clone()) {
            cx.spawn_detached(async move { file::remove(&disk, &name).await });
        }
    }

    pub fn complete<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber, done: JobDone) {
        self.running.remove(&number).inspect(|ticket| ticket.hurry());
        let (log, now_ns) = (&mut core.logs[number], core.cx.now().boot_ns);
        let key = (log.backlog.lsn().expect("a backlog outlives its job"), number);
        match done {
            JobDone::Synced(image, file) => {
                self.held.remove(&key);
                self.release(core, number, image, file);
            }
            JobDone::Uncertain if self.stranded.contains_key(&number) => {}
            JobDone::Uncertain => {
                self.held.remove(&key);
                self.waiting.insert(key, 0);
            }
            // The open has already waited. An operation or a close needs an outcome; otherwise try again.
            JobDone::Failed(error)
                if error.is_out_of_descriptors()
                    && !(log.health.is_failed() || log.gate.has_waiting() || core.cx.is_closing()) =>
            {
                self.held.remove(&key);
                self.waiting.insert(key, 0);
                self.reject_blocked(core, number, &error);
            }
            JobDone::Failed(error) => {
                self.stranded.entry(number).or_insert(Stranded::InJournal(0));
                if !log.health.is_failed() || log.health.is_resumable() {
                    tracing::error!(log = %log.id, %error, "write-back failed; the log rejects appends, and its batches stay in the journal");
                    let is_transient =
                        !error.is_failed_flush() && (error.is_without_room() || error.verb == Verb::Open);
                    core.cx.siblings.removal.note_use(error.is_full());
                    failures::fail_log(&core.cx, &mut core.logs, number, &error, is_transient);
                    core.observe(&error);
                }
            }
            JobDone::Rescued(Ok(name)) => {
                self.held.remove(&key);
                self.stranded.insert(number, Stranded::Rescued(name));
            }
            JobDone::Rescued(Err(error)) => {
                tracing::warn!(log = %log.id, %error, "cannot move a failed log's batches out of the journal");
                self.stranded.insert(number, Stranded::InJournal(now_ns + RESCUE_RETRY_NS));
                core.observe(&error);
            }
        }
        if (core.logs[number].backlog.is_empty() || self.stranded.contains_key(&number)) && self.awaited.remove(&number)
        {
            core.logs.schedule(number);
        }
    }

    /// Rejects the appends that wait for a job which got no descriptor.
    fn reject_blocked<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber, source: &DiskError) {
        let awaited = self.awaited.take(&number);
        for number in core.logs.numbers().filter(|other| self.is_saturated || awaited == Some(*other)) {
            if core.logs[number].appends.has_queued() {
                let error = AppendError::Rouse { log: core.logs[number].id.clone(), source: source.clone() };
                core.reject_queued(number, &core.cx.descriptors.explain_append(error));
            }
        }
    }

    /// Frees what a job has synced.
    fn release<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber, mut image: Image, file: File) {
        self.forget_stranded(&core.cx, number);
        let (cx, Log { backlog, segments, .. }) = (&mut core.cx, &mut core.logs[number]);
        let before = backlog.memory();
        let last_block = backlog.release(&image, |chunk| self.released.push(chunk));
        self.released.append(&mut image.chunks);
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
