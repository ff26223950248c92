//! The event loop. State changes only here and in the synchronous calls made from here, never inside a task.

mod dispatch;
mod gather;
mod idle;
pub(crate) mod open;
mod reservations;

use super::control::inventory::Inventories;
use crate::error::{AppendError, CloseError};
use crate::log::Log;
use crate::manifest::PublishedPolicies;
use crate::pending::Answer;
use crate::shard::catalog::Catalog;
use crate::shard::control::replica::checkpoint_watermarks;
use crate::shard::control::{Control, Parts};
use crate::shard::core::Core;
use crate::shard::protocol::Command;
use crate::shard::reader::ShardReader;
use crate::shard::segments::Segments;
use crate::shard::writer::Writer;
use idle::IdlePolicy;
use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use strandline_disk::{Disk, DiskError};

/// The state of a shard after a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardState {
    /// It needs further turns.
    Open,
    /// It has shut down.
    Closed,
}

/// A set of logs, run by one thread on one disk.
pub struct Shard<D: Disk> {
    catalog: Option<Catalog<D>>,
    control: Control,
    inventories: Inventories,
    /// The next slot whose high watermark is saved, in the round that an inventory starts.
    watermark_round: Option<usize>,
    writer: Writer,
    segments: Segments,
    reader: ShardReader,
    core: Core<D>,
    idle: IdlePolicy,
    gathering: gather::Gathering,
    /// Taken from the queue, and not dispatched yet.
    commands: VecDeque<Command>,
    deferred: reservations::Deferred,
    /// The queue's flag, as of the last commands. Until it is set, no command has to look at its log's reservation.
    has_reservations: bool,
    /// The caller waiting for shutdown.
    closer: Option<Answer<Result<(), CloseError>>>,
}

impl<D: Disk> Shard<D> {
    /// Takes commands, starts I/O and handles completions until nothing moves, then waits for the disk or a caller.
    ///
    /// # Errors
    /// The ring failed. Drop the shard, which responds to every waiting caller.
    pub fn turn(&mut self) -> Result<ShardState, DiskError> {
        match self.advance() {
            ShardState::Open => self.wait().map(|()| ShardState::Open),
            closed => Ok(closed),
        }
    }

    /// Panics if state that is kept consistent by hand is not.
    #[cfg(feature = "simulation")]
    pub fn check_invariants(&self) {
        self.core.logs.check_invariants();
        self.writer.check_invariants(&self.core.logs);
    }

    /// Whether background writes wait for a checkpoint.
    #[cfg(feature = "simulation")]
    pub fn awaits_checkpoint(&self) -> bool {
        self.core.cx.checkpoint_due_ns() != u64::MAX
    }

    /// A turn without its wait.
    pub(crate) fn advance(&mut self) -> ShardState {
        self.core.cx.tick();
        // First, because a successful flush reaped in the same turn may have lost its data to the failed one.
        if let Some(source) = self.core.cx.disk.take_failed_flush() {
            self.core.fail_on_flush_error(&source);
        }
        self.core.cx.flushes.report(&self.core.cx.disk);
        let flushes = self.core.cx.disk.pending_flushes().end;
        self.writer.begin_turn(&self.core.cx);
        if !std::mem::take(&mut self.idle.turn_ended_early) && self.receive() > 0 {
            self.gathering.note_commands(self.core.cx.now().boot_ns);
        }
        self.fire_timers();
        loop {
            self.gather();
            self.stage();
            let mut progress = self.writer.submit(&mut self.core);
            progress |= self.writer.start_flushes(&mut self.core);
            progress |= self.catalog.as_mut().is_some_and(|catalog| catalog.commit(&self.core.cx));
            progress |= self.evict_files();
            progress |= self.run_tasks();
            progress |= self.writer.start_shared_flush(&self.core.cx);
            progress |= self.core.cx.start_checkpoint();
            // The disk is idle while producers come back, so write-back is submitted first.
            if self.writer.take_io_unblocked() {
                self.idle.turn_ended_early = true;
                self.core.cx.woken().set();
                self.core.cx.flushes.report(&self.core.cx.disk);
                return ShardState::Open;
            }
            if !progress {
                break;
            }
        }
        if self.core.cx.is_closing() && self.try_close() {
            return ShardState::Closed;
        }
        self.run_background(self.core.cx.disk.pending_flushes().end > flushes);
        self.reap_logs();
        self.core.cx.publish();
        self.core.cx.flushes.report(&self.core.cx.disk);
        ShardState::Open
    }

    /// Gives each scheduled log its turn.
    fn stage(&mut self) {
        for _ in 0..self.core.logs.scheduled() {
            let Some(number) = self.core.logs.pop_scheduled() else { break };
            let (control, parts) = self.control();
            if control.run_due(parts, number) {
                self.writer.stage(&mut self.core, &mut self.segments, number);
            }
        }
        while let Some(number) = self.writer.next_coalesced(&mut self.core) {
            let (control, parts) = self.control();
            if control.run_due(parts, number) {
                self.writer.stage_now(&mut self.core, &mut self.segments, number, true);
            }
        }
        self.writer.end_round(&mut self.core);
        self.core.cx.publish();
    }

    fn control(&mut self) -> (&mut Control, Parts<'_, D>) {
        let Shard { control, core, segments, writer, reader, .. } = self;
        (control, Parts { core, segments, writer, reader })
    }

    fn evict_files(&mut self) -> bool {
        let core = &mut self.core;
        let woke_tasks = core.files.has_work(&core.cx) && core.files.serve_waiters(&core.cx, &mut core.logs);
        if let Some(plan) = core.files.take_mark_plan(&core.logs) {
            let marked = self.writer.mark_for_eviction(core, plan);
            core.files.note_marked(marked);
        }
        woke_tasks
    }

    fn reap_logs(&mut self) {
        let (core, has_commands) = (&mut self.core, !self.commands.is_empty());
        let is_in_use = |number| {
            self.reader.is_reading(number)
                || self.control.is_erasing(number)
                || has_commands
                || !core.cx.queue.is_empty()
        };
        for number in core.logs.reap(is_in_use) {
            core.cx.timers().forget(number);
            core.files.forget(number);
            self.reader.forget(number);
            self.writer.forget(number);
            self.segments.forget(core, number);
        }
    }

    /// Advances the shutdown: every log is flushed, gets a durable marker and is recorded as clean. Returns whether it
    /// is complete.
    fn try_close(&mut self) -> bool {
        let core = &mut self.core;
        let is_drained = self.writer.drain(core)
            && self.control.is_idle()
            && self.inventories.is_empty()
            && self.commands.is_empty()
            && core.cx.queue.is_empty();
        if !is_drained
            || core.cx.has_tasks()
            || self.catalog.as_ref().is_some_and(|catalog| catalog.manifest().is_busy())
        {
            return false;
        }
        checkpoint_watermarks(core, 0..core.logs.slots());
        core.logs.numbers().for_each(|number| self.segments.record_clean(core, number));
        self.segments.checkpoint_for_close(core, self.writer.appended_bytes());
        if core.cx.has_tasks() {
            return false;
        }
        let has_lost = core.cx.queue.counters.lost.load(Ordering::Relaxed) > 0;
        // Such a log only lacks its durable marker, or still has its torn tail.
        let only_lacks_space = |log: &Log<_>| {
            let is_full = log.health.failure().is_some_and(|failure| failure.source.is_full());
            is_full && log.health.is_resumable() && !log.has_unflushed() && !log.has_backlog() && !has_lost
        };
        let failed = core
            .logs
            .iter()
            .filter(|log| !only_lacks_space(log))
            .filter_map(|log| Some(log.health.failure()?.source.clone()));
        let errors: Vec<DiskError> = failed.chain(self.segments.errors(&core.logs)).collect();
        core.logs.hand_over(&core.cx.queue);
        if let Some(closer) = self.closer.take() {
            closer.give(
                errors
                    .first()
                    .map_or(Ok(()), |first| Err(CloseError::Unclean { logs: errors.len(), first: first.clone() })),
            );
        }
        true
    }

    /// Rejects all queued appends after the ring has failed.
    pub fn abort(&mut self, error: &DiskError) {
        tracing::error!(%error, "the I/O backend failed; stopping the shard");
        self.core.logs.numbers().for_each(|number| self.core.reject_queued(number, &AppendError::ShardGone));
    }

    /// The durable policies, if this shard owns the manifest.
    #[must_use]
    pub fn policies(&self) -> Option<PublishedPolicies> {
        self.catalog.as_ref().map(|catalog| catalog.manifest().policies())
    }
}

impl<D: Disk> Drop for Shard<D> {
    fn drop(&mut self) {
        self.core.logs.hand_over(&self.core.cx.queue);
    }
}
