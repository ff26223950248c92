//! What follows a failed write-back: the log fails, and its backlog moves to a rescue file to free the journal.

use super::{JOBS_MAX, JobDone, Key, WriteBack, job};
use crate::config::sabotaged;
use crate::error::AppendError;
use crate::journal::file;
use crate::journal::roster;
use crate::shard::context::{Context, Mailbox};
use crate::shard::core::Core;
use crate::shard::failures;
use crate::shard::protocol::LogNumber;
use crate::shard::writer::WriterCompletion;
use crate::shard::writer::journal::Journal;
use strandline_disk::{Disk, DiskError, Name, OperationKind};

const RESCUE_RETRY_NS: u64 = 1_000_000_000;
/// How many failed logs one turn of the shard looks at.
const SCAN_STEP: usize = 64;
/// The pause per failed log after a scan that took several turns.
const PAUSE_NS_PER_LOG: u64 = 1_000;

/// A pass over the failed logs.
#[derive(Default)]
pub(crate) struct Scan {
    next: usize,
    not_before_ns: u64,
    /// The memory of the backlogs scanned so far.
    memory: usize,
    holds_tail: bool,
}

/// The backlog of a failed log. It stays in memory for reads.
pub(crate) enum Stranded {
    /// It keeps the journal's tail from advancing. The first commit from this time on triggers another rescue.
    InJournal(u64),
    Rescued(Name),
}

impl WriteBack {
    /// Fails a log whose backlog ends with a part of an atomic write, in a frame that has failed. Stored by itself, that
    /// part could outlive the write's record. So the backlog stays in the journal, where the next open finds whatever
    /// was durable.
    pub(crate) fn withhold<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber, error: &DiskError) {
        if sabotaged!(core.cx.config, WriteBackFailedParts) {
            return;
        }
        self.withheld.insert(number);
        failures::fail_log(&core.cx, &mut core.logs, number, error, false);
    }

    pub(super) fn fail<D: Disk>(&mut self, core: &mut Core<D>, key @ (_, number): Key, error: &DiskError) {
        let log = &mut core.logs[number];
        // The file cache could not evict it.
        if let Some(rolled) = &mut log.rolled {
            rolled.segment.file = None;
        }
        // The open has already waited. An operation or a close needs an outcome; otherwise try again.
        if error.is_out_of_descriptors() && !(log.health.is_failed() || log.gate.has_waiting() || core.cx.is_closing())
        {
            self.requeue(key);
            return self.reject_blocked(core, number, error);
        }
        self.stranded.entry(number).or_insert(Stranded::InJournal(0));
        self.spill.set_aside(log, number);
        if !log.health.is_failed() || log.health.is_resumable() {
            tracing::error!(log = %log.id, %error, "write-back failed; the log rejects appends but has lost nothing");
            let is_transient =
                !error.is_failed_flush() && (error.is_without_room() || error.kind == OperationKind::Open);
            core.cx.common.services.note_space_use(error.is_full());
            failures::fail_log(&core.cx, &mut core.logs, number, error, is_transient);
            core.fail_on_flush_error(error);
        }
    }

    pub(super) fn requeue(&mut self, key @ (_, number): Key) {
        if !self.stranded.contains_key(&number) {
            self.held.remove(&key);
            self.waiting.insert(key, 0);
        }
    }

    pub(super) fn complete_rescue<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        key @ (_, number): Key,
        result: Result<Name, DiskError>,
    ) {
        core.fail_on_flush_error(&result);
        let stranded = match result {
            Ok(name) => {
                self.held.remove(&key);
                Stranded::Rescued(name)
            }
            Err(error) => {
                tracing::warn!(log = %core.logs[number].id, %error, "cannot move batches out of the journal");
                Stranded::InJournal(core.cx.now().boot_ns + RESCUE_RETRY_NS)
            }
        };
        self.stranded.insert(number, stranded);
    }

    /// Moves the backlogs of failed logs out of the journal, and drops those of deleted logs. Returns when to call again.
    pub(super) fn rescue_stranded<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        mailbox: &Mailbox<WriterCompletion>,
        journal: &Journal,
        last_commit_ns: u64,
    ) -> u64 {
        let now_ns = core.cx.now().boot_ns;
        if now_ns < self.scan.not_before_ns {
            return self.scan.not_before_ns;
        }
        let Scan { next, mut memory, mut holds_tail, .. } = self.scan;
        let numbers = Vec::from_iter(self.stranded.range(LogNumber(next)..).map(|(number, _)| *number).take(SCAN_STEP));
        let header = journal
            .header()
            .copied()
            .filter(|_| journal.failure().is_none_or(DiskError::is_without_room) && !core.cx.is_closing());
        for &number in &numbers {
            let (log, env) = (&mut core.logs[number], core.cx.env());
            memory += log.backlog_memory();
            let retry_ns =
                if let Stranded::InJournal(retry_ns) = self.stranded[&number] { Some(retry_ns) } else { None };
            holds_tail |= retry_ns.is_some();
            match header {
                _ if self.is_writing(number) => {}
                _ if log.meta.is_deleted() => {
                    self.discard_deleted(log, number);
                    self.forget_stranded(&core.cx, number);
                }
                // The outcome of a frame in flight may yet withhold it.
                _ if self.withheld.contains(&number) || log.appends.has_io() => {}
                Some(header)
                    if retry_ns.is_some_and(|retry_ns| retry_ns <= last_commit_ns) && self.running.len() < JOBS_MAX =>
                {
                    // The spill file keeps the rest.
                    let backlogs = log.rolled.iter_mut().map(|rolled| &mut rolled.backlog).chain([&mut log.backlog]);
                    let images = Vec::from_iter(backlogs.map(|backlog| backlog.resident_image(None)));
                    self.running.entry(number).or_insert(self.pacer.ticket(0)).hurry();
                    core.cx.spawn(mailbox, async move {
                        WriterCompletion::WrittenBack(
                            number,
                            JobDone::Rescued(job::rescue(&env, header, &images).await),
                        )
                    });
                }
                _ => {}
            }
        }
        let is_stalled = holds_tail || memory > core.cx.config.write_back_bytes() / 2;
        if let Some(last) = numbers.get(SCAN_STEP - 1) {
            self.is_stalled |= is_stalled;
            self.scan = Scan { next: last.0 + 1, not_before_ns: 0, memory, holds_tail };
            return now_ns;
        }
        self.is_stalled = is_stalled;
        let not_before_ns = if next == 0 { 0 } else { now_ns + PAUSE_NS_PER_LOG * self.stranded.len() as u64 };
        self.scan = Scan { not_before_ns, ..Scan::default() };
        // A log may have changed after its step.
        if next == 0 { u64::MAX } else { now_ns + RESCUE_RETRY_NS }
    }

    pub(super) fn forget_stranded<D: Disk>(&mut self, cx: &Context<D>, number: LogNumber) {
        self.withheld.remove(&number);
        if let (Some(Stranded::Rescued(name)), disk) = (self.stranded.remove(&number), cx.disk.clone()) {
            let edits = cx.edits.clone();
            cx.spawn_detached(async move {
                if roster::unlist(&edits, &name).await
                    && let Err(error) = file::erase(&disk, &name).await
                {
                    tracing::warn!(%error, "cannot remove an unused rescue file");
                }
            });
        }
    }

    /// Rejects the appends that wait for a job which got no descriptor.
    fn reject_blocked<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber, source: &DiskError) {
        let awaited = self.awaited.take(&number);
        // A log that waits for the buffer stays scheduled.
        let blocked = if self.is_saturated { core.logs.all_scheduled() } else { Vec::new() };
        for number in blocked.into_iter().chain(awaited) {
            if core.logs[number].appends.has_queued() {
                let error = AppendError::Reopen { log: core.logs[number].id.clone(), source: source.clone() };
                core.reject_queued(number, &core.cx.descriptors.explain_append(error));
            }
        }
    }
}
