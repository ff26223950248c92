//! The append path: `admit` assigns offsets; `stage`, `coalesce`, `route` and `encode` put batches into a `journal` frame
//! or a `direct` write; `acknowledge` publishes and responds. `write_back` later copies journalled batches to segments.

mod accept;
mod acknowledge;
mod admit;
mod backlog_limit;
mod coalesce;
mod direct;
mod drain;
mod encode;
mod journal;
mod mark;
mod meter;
mod ordered;
mod resume;
mod route;
mod stage;
mod tailing_readers;
mod throttle;
mod write_back;

pub(crate) use acknowledge::Acknowledged;
pub(crate) use admit::room;
pub(crate) use throttle::{almost_full, lacks_space};

use crate::config::CheckedConfig;
use crate::log::Log;
use crate::log::rate::Rate;
use crate::log::{SpareLists, SpareQueues};
use crate::route::{Flush, Load, Plan};
use crate::scheduler::observer::{Arrival, Observer};
use crate::shard::context::{Context, Mailbox};
use crate::shard::core::Core;
use crate::shard::log_table::LogTable;
use crate::shard::protocol::{Admitted, LogNumber};
use crate::shard::segments::Segments;
use direct::{DirectPath, FlushDone, WriteDone};
use journal::{Journal, JournalCompletion};
use resume::Rescanned;
use route::Router;
use strandline_disk::{Disk, DiskError};
use write_back::{JobDone, Pages, SpillDone, WriteBack};

/// Appends that are spread over this many logs go to the journal, however many more arrive.
const SHARED_FRAME_LOGS: usize = 16;

pub(crate) enum WriterCompletion {
    Written(WriteDone),
    Flushed(FlushDone),
    Journal(JournalCompletion),
    WrittenBack(LogNumber, JobDone),
    Spilled(SpillDone),
    Rescanned(LogNumber, Result<Rescanned, DiskError>),
}

/// What recent appends say about the next ones, for the event loop's idle policy.
#[derive(Default)]
pub(crate) struct Demand {
    /// A batch was large enough that a few more make a commit of their own.
    pub pipelining: bool,
    /// An append was acknowledged on acceptance.
    pub immediate: bool,
}

#[derive(Default)]
pub(crate) struct Writer {
    pub tailing_readers: tailing_readers::TailingReaders,
    throttle: throttle::Throttle,
    acceptor: accept::Acceptor,
    meter: meter::Meter,
    coalescer: coalesce::Coalescer,
    router: Router,
    direct: DirectPath,
    journal: Journal,
    /// Set while appends can follow a leading one into the journal: the journal's count of failures at that time.
    leader: Option<u64>,
    refuses_leader: bool,
    write_back: WriteBack,
    drain: drain::Drain,
    /// The rate at which payload is written.
    written: Rate,
    last_commit_ns: u64,
    /// When background work is due without any other event.
    deadline_ns: u64,
    demand: Demand,
    /// Whether the end of a commit has unblocked write-back or a read.
    io_unblocked: bool,
    /// The encoded length of the batches admitted since the last round of staging.
    admitted_bytes: usize,
    /// The encoded length of all batches before those.
    appended_bytes: u64,
    /// Whether it has admitted a producer's append since the end of the last commit.
    is_producing: bool,
    /// Whether the last round of staging left many logs waiting.
    is_backed_up: bool,
    #[cfg(feature = "simulation")]
    admitted: u64,
    acknowledged: Acknowledged,
    /// When the commands that are being dispatched arrived.
    arrival: Arrival,
    observer: Observer,
    // Reused, so that a commit does not allocate.
    spare_lists: SpareLists,
    spare_queues: SpareQueues,
    /// Payload buffers that were copied and go back to the pool.
    spent: Vec<Vec<u8>>,
    mailbox: Mailbox<WriterCompletion>,
}

impl Writer {
    pub(crate) fn new(config: &CheckedConfig, block_bytes: usize) -> Writer {
        let mut writer = Writer { coalescer: coalesce::Coalescer::new(config), ..Writer::default() };
        writer.router.block_bytes = block_bytes;
        writer.write_back.pages = Pages::new(config);
        writer
    }

    /// Sets up the journal of a shard that is opening.
    pub(crate) async fn start_journal<D: Disk>(&mut self, core: &mut Core<D>) {
        if let Some(start) = self.journal.start(&core.cx, false) {
            let started = start.await;
            self.journal.complete(core, started);
        }
    }

    /// Submits the open journal frame if it is due. Returns whether it did.
    pub(crate) fn submit<D: Disk>(&mut self, core: &mut Core<D>) -> bool {
        let submitted = self.journal.submit_if_due(core, &self.mailbox);
        if submitted {
            self.write_back.hold(true);
        }
        submitted
    }

    /// Whether a frame's worth of appends can be submitted now. Those of only a few logs may bypass the journal
    /// instead, and the more of them there are the better.
    pub(crate) fn has_full_frame<D>(&self, Core { logs, cx, .. }: &Core<D>) -> bool {
        self.admitted_bytes + self.journal.open_bytes() >= self.journal.full_bytes()
            && logs.scheduled() + self.journal.open_entries() >= SHARED_FRAME_LOGS
            && !self.is_backed_up
            && self.entry_bytes_max() > 0
            && self.journal.has_free_slot(&cx.config)
    }

    /// Records the payload bytes that callers have in flight.
    pub(crate) fn note_outstanding(&mut self, bytes: usize) {
        self.router.note_outstanding(bytes);
        self.coalescer.note_outstanding(bytes);
        self.journal.note_outstanding(bytes);
    }

    /// Records how long the commands that were just taken have waited in the queue.
    pub(crate) fn note_arrival<D: Disk>(&mut self, cx: &Context<D>, waited_ns: u64) {
        self.arrival = cx.common.services.scheduler.arrival(cx.now().boot_ns.saturating_sub(waited_ns));
    }

    /// Precedes the appends of each turn.
    #[inline]
    pub(crate) fn begin_turn<D: Disk>(&mut self, cx: &Context<D>) {
        self.meter.note_awake(cx.now().boot_ns);
        if self.meter.is_due(cx.now().boot_ns) {
            let plan = self.meter.report(cx, &self.write_back);
            self.coalescer.adapt(cx, plan.saves_bandwidth());
            self.follow(cx, plan);
        }
        #[cfg(feature = "simulation")]
        if let Some(appends) = cx.config.route_changes() {
            self.follow(cx, Plan::in_turn(self.admitted / appends));
        }
    }

    fn follow<D: Disk>(&mut self, cx: &Context<D>, plan: Plan) {
        self.router.plan = plan;
        self.router.own_flush =
            if cx.has_volatile_cache() { Flush::own(self.meter.quickest_commit_ns()) } else { Flush::None };
        self.router.has_fua = self.journal.uses_fua();
        self.journal.has_write_cache = cx.has_volatile_cache();
        self.write_back.follow(plan, self.meter.commit_limit_ns());
        self.direct.adapt(cx, self.written, self.meter.commit_limit_ns());
        self.acceptor.adapt(cx, self.written, plan.load != Load::Light);
        cx.ledger().set_freed_early_max(if plan.direct_share > 0.0 { self.coalescer.extra_slots() } else { 0 });
    }

    /// Forgets a deleted log.
    pub(crate) fn forget(&mut self, number: LogNumber) {
        self.coalescer.remove(number);
        self.acceptor.forget(number);
        self.throttle.space_queue.leave(number);
    }

    /// Lets a log check whether back-pressure still delays it.
    pub(crate) fn retry_throttled(&mut self, logs: &mut LogTable, number: LogNumber) {
        self.throttle.space_queue.leave(number);
        logs.schedule(number);
    }

    /// Follows each round of staging. Returns the payload buffers of staged batches to their producers.
    pub(crate) fn end_round<D: Disk>(&mut self, core: &mut Core<D>) {
        self.acceptor.resume(core);
        let Core { logs, cx, .. } = core;
        if self.admitted_bytes > 0 {
            self.coalescer.note_activity(cx.now().boot_ns);
        }
        self.appended_bytes += self.admitted_bytes as u64;
        (self.admitted_bytes, self.is_backed_up) = (0, logs.scheduled() >= SHARED_FRAME_LOGS);
        while let Some(number) = self.throttle.space_queue.pop_released() {
            logs.schedule(number);
            cx.woken().set();
        }
        self.write_back.pages.evict(logs, &mut self.spent);
        if !self.spent.is_empty() {
            cx.queue.payloads().give_back(self.spent.drain(..));
        }
    }

    /// Whether the end of a commit has unblocked write-back or a read since the last call.
    pub(crate) fn take_io_unblocked(&mut self) -> bool {
        std::mem::take(&mut self.io_unblocked)
    }

    /// See [`Observer::take_acks_were_prompt`].
    pub(crate) fn take_acks_were_prompt(&mut self) -> bool {
        self.observer.take_acks_were_prompt()
    }

    /// Starts write-back and journal maintenance. Called last in a turn, so that commits reach the disk first.
    pub(crate) fn run_background<D: Disk>(&mut self, core: &mut Core<D>) {
        self.journal.renew_ends(core);
        let write_back_ns = self.write_back.run(core, &self.mailbox, &self.journal, self.last_commit_ns);
        let last_commit_ns = if self.direct.is_busy() { core.cx.now().boot_ns } else { self.last_commit_ns };
        self.deadline_ns =
            write_back_ns.min(self.journal.maintain(core, &self.mailbox, self.write_back.backlogs(), last_commit_ns));
    }

    /// Precedes a wait that may block.
    pub(crate) fn note_sleep<D: Disk>(&mut self, cx: &Context<D>) {
        self.meter.note_sleep(cx.disk.now().boot_ns);
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn check_invariants(&self, logs: &LogTable) {
        self.journal.check_invariants();
        self.coalescer.check_invariants(logs);
        self.write_back.check_invariants(logs, self.journal.tail());
    }

    pub(crate) fn has_background_work(&self) -> bool {
        self.write_back.has_work()
    }

    /// Whether appends can be staged as they arrive without splitting their commit.
    pub(crate) fn stages_early(&self) -> bool {
        self.entry_bytes_max() > 0 && !self.router.has_sole_log()
    }

    pub(crate) fn appended_bytes(&self) -> u64 {
        self.appended_bytes
    }

    fn stalled_at_ns(&self) -> u64 {
        if self.is_committing() || self.admitted_bytes > 0 { u64::MAX } else { self.coalescer.stalled_at_ns() }
    }

    /// Whether logs wait for their turn.
    pub(crate) fn is_coalescing(&self) -> bool {
        self.router.plan.saves_bandwidth()
    }

    pub(crate) fn deadline_ns<D: Disk>(&self, cx: &Context<D>) -> u64 {
        // Without a free slot, the next completion gives the turn.
        let has_turn = !self.coalescer.is_empty() && self.direct.has_free_slot();
        let turn_ns =
            if cx.descriptors.has_waiters() { 0 } else { self.coalescer.next_due_ns().min(self.stalled_at_ns()) };
        let flush_ns = cx.shared_flush.due_ns(self.will_flush());
        self.deadline_ns.min(flush_ns).min(if has_turn { turn_ns } else { u64::MAX })
    }

    /// Writes a log's backlog to its segment now. Returns whether there is anything to wait for; the log is then
    /// scheduled afterwards.
    pub(crate) fn request_write_back(&mut self, log: &Log<Admitted>, number: LogNumber) -> bool {
        self.write_back.request(log, number)
    }

    /// Whether a log's backlog is being written, or something waits for that.
    pub(crate) fn is_writing_back(&self, number: LogNumber) -> bool {
        self.write_back.is_writing(number) || self.write_back.is_awaited(number)
    }

    /// Drops the backlog of a deleted log.
    pub(crate) fn discard_backlog(&mut self, log: &mut Log<Admitted>, number: LogNumber) {
        self.write_back.discard_deleted(log, number);
    }

    /// Flushes what a log has written.
    pub(crate) fn request_flush(&mut self, logs: &mut LogTable, number: LogNumber) {
        self.direct.request_flush(logs, number);
    }

    /// Starts the requested flushes. Returns whether any started.
    pub(crate) fn start_flushes<D: Disk>(&mut self, core: &mut Core<D>) -> bool {
        self.direct.has_flush_requests() && self.direct.start_flushes(core, &self.mailbox)
    }

    /// Starts the flush that several writes share, if it is due. Returns whether it did.
    #[inline]
    pub(crate) fn start_shared_flush<D: Disk>(&self, cx: &Context<D>) -> bool {
        if cx.shared_flush.due_ns(self.will_flush()) > cx.now().boot_ns {
            return false;
        }
        let Some(round) = cx.shared_flush.take_round() else { return false };
        let env = cx.env();
        cx.spawn_detached(async move { env.shared_flush.flush(&env.disk, round).await });
        true
    }

    /// Whether a commit is under way that background writes can share a flush with.
    fn will_flush(&self) -> bool {
        self.direct.is_busy() || (self.journal.is_committing() && !self.journal.uses_fua())
    }

    pub(crate) fn is_writing_frame(&self) -> bool {
        self.journal.is_writing()
    }

    pub(crate) fn is_committing(&self) -> bool {
        self.direct.is_busy() || self.journal.is_committing()
    }

    pub(crate) fn take_demand(&mut self) -> Demand {
        std::mem::take(&mut self.demand)
    }

    /// What was acknowledged since the last call.
    pub(crate) fn take_acknowledged(&mut self, now_ns: u64) -> Acknowledged {
        if self.acknowledged.appends == 0 {
            return Acknowledged::default();
        }
        self.coalescer.note_activity(now_ns);
        self.coalescer.note_written(self.acknowledged.bytes);
        self.written.add(self.acknowledged.bytes, now_ns);
        self.meter.traffic.appends += self.acknowledged.appends as u64;
        self.meter.traffic.appended_bytes += self.acknowledged.bytes as u64;
        std::mem::take(&mut self.acknowledged)
    }

    pub(crate) fn completion(&self) -> Option<WriterCompletion> {
        self.mailbox.take()
    }

    pub(crate) fn complete<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        segments: &mut Segments,
        completion: WriterCompletion,
    ) {
        match completion {
            WriterCompletion::Written(done) => self.complete_write(core, segments, done),
            WriterCompletion::Flushed(done) => self.complete_flush(core, segments, done),
            WriterCompletion::Journal(done) => {
                self.journal.complete(core, done);
                self.complete_frames(core, segments);
                self.journal.sync(&core.cx, &self.mailbox);
                self.io_unblocked |= self.write_back.hold(false);
            }
            WriterCompletion::WrittenBack(number, done) => {
                if let Some(seq) = self.write_back.complete(core, number, done) {
                    segments.seal(core, number, seq);
                }
                let log = &mut core.logs[number];
                if log.health.is_resumable() && !log.has_backlog() {
                    log.health.reset_attempts();
                    self.try_resume(core, number);
                }
            }
            WriterCompletion::Spilled(done) => self.write_back.complete_spill(core, done),
            WriterCompletion::Rescanned(number, result) => resume::complete(core, segments, number, result),
        }
    }
}
