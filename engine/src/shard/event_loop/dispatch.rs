//! Routes commands, timers and completions to the components.

use super::{CloseError, Shard};
use crate::batch::Batch;
use crate::config::sabotaged;
use crate::log::acks::Ticket;
use crate::log::{AppendPosition, Level, Order, Waiting};
use crate::pending::Answer;
use crate::shard::catalog::keys;
use crate::shard::context::timers::Timer;
use crate::shard::control::Parts;
use crate::shard::control::evict::note_upload;
use crate::shard::control::inspect::scrub_target;
use crate::shard::control::inventory::{list_some, timestamps};
use crate::shard::control::replica::{checkpoint_watermarks, save_watermarks, schedule_watermark};
use crate::shard::core::Core;
use crate::shard::file_cache;
use crate::shard::protocol::{Command, LogNumber, OpenedLog, Operation, OperationResult};

use crate::shard::segments::checkpoint::limit_indexes;
use crate::shard::segments::roll::{apply_options, set_max_age};

use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;
use strandline_disk::Disk;
use strandline_disk::prefetch::prefetch;
use strandline_disk::transfer::sleep;

/// The state of fewer logs stays in the CPU's cache.
const PREFETCH_FROM_LOGS: usize = 256;
/// Commands whose cache misses overlap.
const PREFETCH_GROUP: usize = 8;

const WATERMARKS_PER_TURN: usize = 512;

impl<D: Disk> Shard<D> {
    /// Dispatches queued commands and returns how many. It stops at a frame's worth of appends, so that callers get
    /// their acknowledgements in order, and prepare their next batches while the rest is written.
    pub(super) fn receive(&mut self) -> usize {
        let (has_many_logs, mut count) = (self.core.logs.slots() >= PREFETCH_FROM_LOGS, 0);
        if self.commands.is_empty()
            && let Some((bytes, since)) = self.core.cx.queue.take(&mut self.commands, &mut self.core.cx.ledger())
        {
            self.has_reservations = self.core.cx.queue.has_reservations.load(Ordering::Acquire);
            self.writer.note_outstanding(bytes);
            self.writer.note_arrival(&self.core.cx, since.map_or(0, |since| since.elapsed().as_nanos() as u64));
        }
        while !self.commands.is_empty() {
            if has_many_logs {
                for command in self.commands.iter().take(PREFETCH_GROUP) {
                    if let Command::Append { log, .. } = command {
                        prefetch(&self.core.logs[*log]);
                    }
                }
            }
            for _ in 0..PREFETCH_GROUP {
                let Some(command) = self.commands.pop_front() else { break };
                self.dispatch(command);
                count += 1;
            }
            if self.writer.has_full_frame(&self.core) {
                break;
            }
        }
        self.core.cx.publish();
        count
    }

    pub(super) fn has_commands(&self) -> bool {
        !self.commands.is_empty() || !self.core.cx.queue.is_empty()
    }

    pub(super) fn dispatch(&mut self, mut command: Command) {
        if self.has_reservations {
            let Some(unreserved) = self.apply_reservation(command) else { return };
            command = unreserved;
        }
        let (control, parts) = self.control();
        let core = &mut *parts.core;
        match command {
            Command::Append { log, batch, level, place, ticket } => self.append(log, batch, (level, place), ticket),
            Command::UntilDurable { log, receipt, now, reply, admitted } => {
                parts.writer.wait_until_durable(&mut core.logs, log, Waiting { receipt, reply, admitted }, now)
            }
            Command::Read { log, offset, bytes, past_durable, reply, admitted } => {
                assert!(!sabotaged!(core.cx.config, PanicOnRead), "a deliberate panic");
                parts.reader.read(core, log, (offset, bytes, past_durable), (reply, admitted));
            }
            Command::Seek { log, time, from, reply, admitted } => {
                parts.reader.seek(core, log, time, from, reply, admitted)
            }
            // Only reads memory, so it need not wait its turn.
            Command::Operation { log, operation: Operation::Target { seq, reply }, admitted } => {
                admitted.respond(reply, scrub_target(&core.logs[log], seq))
            }
            Command::Operation { log, operation, admitted } => control.enqueue(parts, log, operation, admitted),
            Command::OfLog { log, operation, admitted } => match core.logs.find(&log) {
                Ok(number) => control.enqueue(parts, number, operation, admitted),
                Err(error) => operation.refuse(error),
            },
            Command::SegmentMaxAge { log, age, reply, admitted } => {
                admitted.respond(reply, set_max_age(core, &log, age))
            }
            Command::Inventory { reply, admitted } => {
                self.prepare_inventory();
                self.inventories.start(&self.core, reply, admitted);
            }
            Command::InventoryOf { logs, reply, admitted } => admitted.respond(reply, Ok(list_some(core, &logs))),
            Command::Timestamps { logs, reply, admitted } => admitted.respond(reply, Ok(timestamps(core, &logs))),
            Command::ListLogs { topic, reply, admitted } => admitted.respond(reply, Ok(core.logs.ids(topic))),
            Command::FindLog { log, reply, admitted } => {
                let opened = |number| OpenedLog { number, shared: core.logs[number].shared.clone() };
                admitted.respond(reply, Ok(core.logs.find(&log).ok().map(opened)));
            }
            Command::Keys { change, reply, admitted } => keys::start(&core.cx, change, reply, admitted),
            Command::Uploading { log, segment } => note_upload(core, &log, segment),
            Command::Sleep { duration, reply } => respond_after(core, duration, reply),
            Command::WatermarkRaised { log } => schedule_watermark(core, log),
            Command::Unpinned { log, .. } => parts.segments.release_trimmed(core, log),
            Command::OpenLog { log, options, reply, admitted } => {
                drop(admitted);
                core.logs.open(&core.cx, log, options, reply).inspect(|number| apply_options(core, *number));
            }
            Command::Close { reply } => self.begin_closing(reply),
            Command::Reserve { logs, change, reply } => reply.give(Ok(self.reserve_all(logs, change))),
            Command::Confirm(proposal) => self.confirm(&proposal),
            Command::Room { log, reply } => reply.give(Ok(self.room(log, self.free_bytes()))),
            // A shard without a catalog drops the command, which responds with an error.
            store_wide => {
                if let Some(catalog) = &mut self.catalog {
                    catalog.handle(&self.core.cx, store_wide);
                }
            }
        }
    }

    #[inline]
    fn append(&mut self, log: LogNumber, batch: Batch, (level, place): (Level, AppendPosition), ticket: Ticket) {
        if let AppendPosition::Reserved(at, order @ (Order::Leads | Order::Follows)) = place {
            return self.writer.append_in_order(&mut self.core, &mut self.segments, log, batch, (at, order), ticket);
        }
        let (control, parts) = self.control();
        if let AppendPosition::Epoch(epoch) = place
            && let Err(error) = control.claim_epoch(parts, log, epoch)
        {
            return self.core.cx.ledger().refuse(ticket, batch.payload().len(), &error);
        }
        self.writer.append(&mut self.core, log, batch, (level, place), ticket);
    }

    fn prepare_inventory(&mut self) {
        self.segments.unblock_retention(&mut self.core);
        self.segments.release_unused(&mut self.core);
        self.watermark_round.get_or_insert(0);
        self.continue_watermark_round();
    }

    pub(super) fn continue_watermark_round(&mut self) {
        let Some(first) = self.watermark_round.take() else { return };
        let end = self.core.logs.slots().min(first + WATERMARKS_PER_TURN);
        checkpoint_watermarks(&mut self.core, first..end);

        if end < self.core.logs.slots() {
            self.watermark_round = Some(end);
            self.core.cx.woken().set();
        }
    }

    fn begin_closing(&mut self, reply: Answer<Result<(), CloseError>>) {
        if let Some(catalog) = &self.catalog {
            catalog.save_clock(&self.core.cx);
        }
        self.core.cx.begin_closing();
        self.closer = Some(reply);
        self.reject_deferred();
    }

    pub(super) fn fire_timers(&mut self) {
        let Shard { core, segments, writer, control, .. } = self;
        let now_ns = core.cx.now().boot_ns;
        let mut raised = Vec::new();
        core.cx.timers().begin_turn();
        while let Some((timer, number)) = core.cx.timers().pop(now_ns) {
            match timer {
                Timer::Mark => writer.check_mark(core, segments, number),
                Timer::Flush if core.logs[number].has_unflushed() => writer.request_flush(&mut core.logs, number),
                Timer::Flush => {}
                Timer::Linger => core.logs.schedule(number),
                Timer::Throttle => writer.retry_throttled(&mut core.logs, number),
                Timer::Clean => segments.check_clean(core, number),
                Timer::Age => {
                    if core.logs[number].health.is_resumable() {
                        writer.try_resume(core, number);
                    }
                    if segments.check_age(core, number) {
                        writer.request_write_back(&core.logs[number], number);
                        writer.request_flush(&mut core.logs, number);
                    }
                }
                Timer::Close => {
                    if file_cache::close_unused(&mut core.cx, &mut core.logs[number], number) {
                        segments.release_parked(core, number);
                    }
                }
                Timer::Erase => control.erase_trimmed(core, segments, number),
                Timer::Retry => segments.retry(core, number),
                Timer::Watermark => raised.push(number),
            }
        }
        if !raised.is_empty() {
            save_watermarks(core, raised);
        }
    }

    /// Polls woken tasks. Returns whether there were any: even one that has not finished may have submitted an edit.
    pub(super) fn run_tasks(&mut self) -> bool {
        let mut polled = false;
        while self.core.cx.woken().take() {
            polled = true;
            while let Poll::Ready(background_of) = self.core.cx.poll_tasks() {
                let Core { logs, failures, cx, .. } = &mut self.core;
                failures.catch_up(cx, logs);
                if let Some(number) = background_of {
                    logs[number].gate.end_background();
                    if !logs[number].gate.has_background_tasks() {
                        cx.checkpoint.relax(number);
                    }
                    logs.wake_operations(number);
                }
                self.complete();
                self.core.cx.publish();
            }
        }
        polled
    }

    /// Passes the result of the task that just ended to its component.
    fn complete(&mut self) {
        let Shard { core, segments, writer, reader, control, catalog, .. } = self;
        if let Some(done) = writer.completion() {
            writer.complete(core, segments, done);
        } else if let Some(done) = reader.completion() {
            reader.complete(core, done);
        } else if let Some((number, done)) = segments.completion() {
            if let Some(source) = segments.complete(core, number, done) {
                control.reopen_failed(&mut core.logs, number, source);
            }
        } else if let Some(result) = segments.checkpoint_completion() {
            core.fail_on_flush_error(&result);
        } else if let Some(done) = control.completion() {
            control.complete(Parts { core, segments, writer, reader }, done);
        } else if let Some(done) = control.erasure_completion() {
            control.complete_erasure(core, done);
        } else if let Some(created) = core.logs.completion() {
            core.fail_on_flush_error(&created.1);
            if let Some(number) = core.logs.complete(&core.cx, created) {
                limit_indexes(core);
                // Segments share syncs only if they are created together, as they are by the first appends.
                if core.logs.extends_burst(number, core.cx.now().boot_ns) {
                    core.logs.finish_creation(number);
                } else {
                    segments.prepare(core, number);
                    core.hurry_background(number);
                }
            }
        } else if let Some(catalog) = catalog
            && let Some(done) = catalog.completion()
        {
            catalog.complete(core, done);
        }
    }
}

fn respond_after<D: Disk>(core: &Core<D>, duration: Duration, reply: Answer<OperationResult<()>>) {
    let env = core.cx.env();
    core.cx.spawn_detached(async move { reply.give(sleep(&env.disk, duration).await.map_err(Into::into)) });
}
