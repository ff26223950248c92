//! A simulated store process, with its open shards and outstanding requests.

use super::compact::PendingCompaction;
use super::model::Model;
use super::violation::{Checked, broken};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use strandline::batch::Batch;
use strandline::config::CheckedConfig;
use strandline::format::checksum::crc32c;
use strandline::pending::{Pending, pair};
use strandline::simulation::{
    AppendPosition, AppendResponse, Class, Command, CommonState, CompactRequest, DurableResponse, Inbox, LogNumber,
    LogResponse, Opened, OpenedLog, Operation, OperationResult, Queue, ScrubRequest, Settings, Shard, ShardState,
    Share, Swapped, upkeep,
};
use strandline::{
    CloseError, Level, LogId, LogInfo, Offset, OpenError, OpenReport, Pressure, Receipt, Removed, ScrubCursor, Sealed,
    Stage, StoreClock, Truncated, Verified,
};
use strandline_disk::sim::{SimDisk, SimWorld};
use strandline_disk::{Disk, DiskError, Wait};
use strandline_testkit::Random;

/// How many turns anything may take before it counts as hanging.
pub const TURNS_MAX: usize = 200_000;

/// An outstanding append.
#[derive(Debug)]
pub struct PendingAppend {
    /// Its log in the model.
    pub log: usize,
    /// Its batch's serial number.
    pub serial: u64,
    /// Its preassigned first offset.
    pub expected: Option<Offset>,
    /// A fence or a truncation may reject it.
    pub may_be_refused: bool,
    /// The log was fenced, with no change pending.
    pub must_be_refused: bool,
    /// The last batch that had failed when this one was sent.
    pub after_failed: Option<u64>,
    /// The pending response.
    pub reply: Pending<AppendResponse>,
}

/// An outstanding read.
#[derive(Debug)]
pub struct PendingRead {
    /// Its log in the model.
    pub log: usize,
    /// The offset to read from.
    pub offset: Offset,
    /// The known durable end when the read was sent.
    pub end: Offset,
    /// Whether it may return data that is not durable yet.
    pub past_durable: bool,
    /// The log model's version when the read was sent.
    pub version: u64,
    /// The pending response.
    pub reply: strandline::Reading,
}

/// A wait for durability.
#[derive(Debug)]
pub struct PendingDurable {
    /// Its log in the model.
    pub log: usize,
    /// One past the last offset that is waited for.
    pub end: Offset,
    /// The log model's version when the wait began.
    pub version: u64,
    /// The pending response.
    pub reply: Pending<DurableResponse>,
}

/// A log that is being opened.
#[derive(Debug)]
pub struct PendingLog {
    /// Its number in the model.
    pub log: usize,
    /// The pending response.
    pub reply: Pending<LogResponse>,
}

/// An outstanding operation other than an append or a read.
#[derive(Debug)]
pub struct PendingOperation {
    /// Its log in the model.
    pub log: usize,
    /// Its sequence number. Earlier requests have smaller ones.
    pub serial: u64,
    /// How many changes it makes to the model.
    pub changes: usize,
    /// The pending response.
    pub reply: OperationResponse,
}

/// The pending response to an operation, by kind of operation.
#[derive(Debug)]
pub enum OperationResponse {
    /// A truncation.
    Truncate(Pending<OperationResult<Truncated>>),
    /// A trim.
    Trim(Pending<OperationResult<Offset>>),
    /// A seal, optionally at an offset.
    Seal(Pending<OperationResult<Sealed>>),
    /// A fence.
    Fence(Pending<OperationResult<Offset>>),
    /// The removal of a fence.
    Unfence(Pending<OperationResult<()>>),
    /// The deletion of a log.
    Delete(Pending<OperationResult<()>>),
    /// The deletion of a segment.
    DeleteSegment(Pending<OperationResult<()>>),
    /// A request for statistics.
    Stats(Pending<OperationResult<LogInfo>>),
    /// A verification.
    Verify(Pending<OperationResult<Verified>>),
    /// An index rebuild.
    RebuildIndex(Pending<OperationResult<()>>),
}

/// The shards of a store in their process.
pub struct Running {
    /// One disk handle for each shard, then the remover's.
    pub disks: Vec<SimDisk>,
    /// The shards. A closed one is `None`.
    pub shards: Vec<Option<Shard<SimDisk>>>,
    /// Each shard's command queue.
    pub queues: Vec<Arc<Queue>>,
    /// The report from opening the store.
    pub report: OpenReport,
    /// The open logs and their shards, by number in the model.
    pub opened: BTreeMap<usize, (usize, OpenedLog)>,
    /// Outstanding appends, in submission order.
    pub appends: Vec<PendingAppend>,
    /// Outstanding reads.
    pub reads: Vec<PendingRead>,
    /// Logs that are being opened.
    pub opening: Vec<PendingLog>,
    /// Waits for durability.
    pub durable: Vec<PendingDurable>,
    /// Other outstanding operations, in submission order.
    pub operations: Vec<PendingOperation>,
    /// Compactions in progress.
    pub compactions: Vec<PendingCompaction>,
    /// The results of completed compactions.
    pub compacted: Vec<Swapped>,
    /// The last receipt of each log.
    pub receipts: BTreeMap<usize, Receipt>,
    /// The background task that removes files, until it ends.
    remover: Option<RemoverTask>,
    /// What the shards share.
    common: Arc<CommonState>,
    /// Tells the shards about the flushes of the remover, while it runs.
    flushes: Option<strandline::simulation::FlushReporter>,
    /// Chooses the order of the shards' turns.
    order: Random,
}

impl std::fmt::Debug for Running {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Running({:?}, {} outstanding, operations {:?})", self.disks, self.outstanding(), self.operations)
    }
}

/// How an attempt to open ended.
#[derive(Debug)]
pub enum Opening {
    /// The store is open.
    Serves(Box<Running>),
    /// The turn limit was reached.
    Stopped,
    /// Opening failed.
    Refused(OpenError),
}

/// The shard that a store assigns this log to.
#[must_use]
pub fn shard_of(log: &LogId, shards: usize) -> usize {
    crc32c(log.topic.as_bytes()).wrapping_add(log.partition.get()) as usize % shards.max(1)
}

type RemoverTask = Pin<Box<dyn Future<Output = Result<(), strandline::error::ManifestError>>>>;

type Work<T> = Pin<Box<dyn Future<Output = Result<T, OpenError>>>>;

/// A shard during startup.
enum ShardSlot {
    Opens(Work<(Shard<SimDisk>, OpenReport)>),
    Open(Box<Shard<SimDisk>>),
}

/// Opens a store on `world`, with a disk for each shard. Stops after `turns`; calls `seen` after each.
///
/// # Errors
/// If opening hangs, or `seen` fails.
pub fn open(
    world: &SimWorld,
    config: &CheckedConfig,
    turns: Option<usize>,
    mut seen: impl FnMut() -> Checked,
) -> Checked<Opening> {
    let disks: Vec<SimDisk> = (0..=config.shards).map(|_| world.open()).collect();
    let queues: Vec<Arc<Queue>> =
        disks.iter().take(config.shards).map(|disk| Queue::new(config, disk.doorbell())).collect();
    let mut order = Random::new(world.operations());
    let mut reading: Option<Work<Opened<SimDisk>>> = {
        let (disk, config) = (disks[0].clone(), config.clone());
        Some(Box::pin(async move { strandline::simulation::open_manifest(&disk, &config).await }))
    };
    let (mut parts, mut remover, mut report): (Vec<ShardSlot>, _, _) = (Vec::new(), None, OpenReport::default());
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    let mut quiet = 0;
    for turn in 0..TURNS_MAX {
        if let Some(work) = reading.as_mut() {
            match work.as_mut().poll(&mut context) {
                std::task::Poll::Pending => {}
                std::task::Poll::Ready(Err(error)) => return Ok(Opening::Refused(error)),
                std::task::Poll::Ready(Ok(opened)) => {
                    reading = None;
                    let common = opened.common.clone();
                    common.give(opened.released.clone());
                    remover = Some((remover_task(&opened, &disks[config.shards], config), common));
                    report.absorb(opened.report.clone());
                    parts = open_shards(opened, &disks[..config.shards], &queues, config);
                }
            }
        }
        for index in shuffled(&mut order, parts.len()) {
            let ShardSlot::Opens(work) = &mut parts[index] else { continue };
            match work.as_mut().poll(&mut context) {
                std::task::Poll::Pending => {}
                std::task::Poll::Ready(Err(error)) => return Ok(Opening::Refused(error)),
                std::task::Poll::Ready(Ok((shard, part))) => {
                    report.absorb(part);
                    parts[index] = ShardSlot::Open(Box::new(shard));
                }
            }
        }
        let is_opening = |part: &ShardSlot| matches!(part, ShardSlot::Opens(_));
        if reading.is_none() && !parts.iter().any(is_opening) {
            let open = |part| match part {
                ShardSlot::Open(shard) => Some(*shard),
                ShardSlot::Opens(_) => None,
            };
            let shards = parts.into_iter().map(open).collect();
            let remover = remover.expect("the manifest was read");
            return Ok(Opening::Serves(Box::new(Running::new((disks, queues), shards, remover, report, order))));
        }
        if turns == Some(turn) {
            return Ok(Opening::Stopped);
        }
        quiet = if disks.iter().all(|disk| disk.in_flight() == 0) { quiet + 1 } else { 0 };
        if quiet > 4 * disks.len() {
            return broken("opening never hangs", "it waits and nothing is in flight");
        }
        for index in shuffled(&mut order, disks.len()) {
            match parts.get_mut(index) {
                Some(ShardSlot::Open(shard)) => drop(shard.turn().expect("a living disk can be turned")),
                _ => disks[index].turn(Wait::Event).expect("a living disk can be turned"),
            }
            seen()?;
        }
    }
    broken("opening never hangs", format!("{TURNS_MAX} turns were not enough"))
}

/// Creates the remover task, with its own disk handle.
fn remover_task(opened: &Opened<SimDisk>, disk: &SimDisk, config: &CheckedConfig) -> RemoverTask {
    let (common, exchange) = (opened.common.clone(), opened.common.services.clone());
    let alarm = Box::new(move |error: &DiskError| common.note_failed_flush(error));
    let manifest = (opened.store, opened.manifest.edits());
    Box::pin(upkeep(disk.clone(), manifest, exchange, Settings::of(config), alarm))
}

/// Distributes the logs over the shards and starts opening each, as a real store's threads do.
fn open_shards(
    opened: Opened<SimDisk>,
    disks: &[SimDisk],
    queues: &[Arc<Queue>],
    config: &CheckedConfig,
) -> Vec<ShardSlot> {
    let Opened { manifest, store, store_incarnation, logs, common, .. } = opened;
    let edits = manifest.edits();
    let mut shares: Vec<Vec<_>> = (0..disks.len()).map(|_| Vec::new()).collect();
    for log in logs {
        shares[shard_of(&log.0, disks.len())].push(log);
    }
    let mut manifest = Some(manifest);
    let parts = shares.into_iter().zip(disks).zip(queues).map(|((logs, disk), queue)| {
        let (edits, common, manifest) = (edits.clone(), common.clone(), manifest.take());
        let share = Share { store, store_incarnation, edits, manifest, common, logs };
        ShardSlot::Opens(Box::pin(strandline::simulation::open_logs(
            disk.clone(),
            config.clone(),
            queue.clone(),
            share,
        )))
    });
    parts.collect()
}

fn shuffled(random: &mut Random, count: usize) -> Vec<usize> {
    let mut indexes: Vec<usize> = (0..count).collect();
    for index in (1..count).rev() {
        indexes.swap(index, random.below(index + 1));
    }
    indexes
}

impl Running {
    fn new(
        (disks, queues): (Vec<SimDisk>, Vec<Arc<Queue>>),
        shards: Vec<Option<Shard<SimDisk>>>,
        (remover, common): (RemoverTask, Arc<CommonState>),
        report: OpenReport,
        order: Random,
    ) -> Running {
        let (opened, appends, reads, opening) = Default::default();
        let (durable, operations, receipts) = Default::default();
        let (compactions, compacted) = Default::default();
        let remover = Some(remover);
        Running {
            disks,
            shards,
            queues,
            report,
            opened,
            appends,
            reads,
            opening,
            durable,
            operations,
            compactions,
            compacted,
            receipts,
            remover,
            flushes: Some(common.flushes.join_as_remover()),
            common,
            order,
        }
    }

    /// A random order for the next turns. The index after the last shard stands for the remover.
    pub fn next_round(&mut self) -> Vec<usize> {
        shuffled(&mut self.order, self.shards.len() + 1)
    }

    /// One turn of one shard, or of the remover.
    ///
    /// # Errors
    /// If its ring fails.
    pub fn turn_shard(&mut self, index: usize) -> Result<ShardState, DiskError> {
        match self.shards.get_mut(index) {
            Some(Some(shard)) => shard.turn().inspect(|_| shard.check_invariants()),
            Some(None) => Ok(ShardState::Closed),
            None => self.turn_remover(),
        }
    }

    fn turn_remover(&mut self) -> Result<ShardState, DiskError> {
        let Some(remover) = self.remover.as_mut() else { return Ok(ShardState::Closed) };
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        if remover.as_mut().poll(&mut context).is_ready() {
            (self.remover, self.flushes) = (None, None);
            return Ok(ShardState::Closed);
        }
        let disk = &self.disks[self.shards.len()];
        self.flushes.iter().for_each(|flushes| flushes.report(disk));
        // With nothing in flight, it must not block. The shards advance the clock.
        disk.turn(if disk.in_flight() == 0 { Wait::No } else { Wait::Event })?;
        if let Some(error) = disk.take_failed_flush() {
            self.common.note_failed_flush(&error);
        }
        self.flushes.iter().for_each(|flushes| flushes.report(disk));
        Ok(ShardState::Open)
    }

    /// Signals the remover to stop.
    pub fn close_removal(&self) {
        self.common.services.close();
    }

    /// Whether the shards are idle, and the remover is only waiting to retry failed removals.
    #[must_use]
    pub fn only_retries_removal(&self) -> bool {
        let removed = self.removed();
        let shards = self.disks.iter().take(self.shards.len());
        removed.resting > 0 && removed.waiting == removed.resting && shards.map(Disk::in_flight).sum::<usize>() == 0
    }

    /// Whether the only activity is the remover's polling of free space.
    #[must_use]
    pub fn only_polls_free_space(&self) -> bool {
        let short = self.pressure().stage > Stage::Calm;
        let shards = self.disks.iter().take(self.shards.len());
        let idle = shards.map(Disk::in_flight).sum::<usize>() == 0 && self.disks[self.shards.len()].in_flight() <= 1;
        short && idle && self.removed().waiting == 0
    }

    /// The handle through which a tiering pass accesses the store.
    #[must_use]
    pub fn tiers(&self) -> strandline::Tiers {
        strandline::Tiers::new(self.queues.clone(), self.common.clone())
    }

    /// Paces background work and appends.
    #[must_use]
    pub fn scheduler(&self) -> &Arc<strandline::Scheduler> {
        &self.common.services.scheduler
    }

    /// The remover's progress and backlog.
    #[must_use]
    pub fn removed(&self) -> Removed {
        self.common.services.removed()
    }

    /// The queue of scrub requests.
    #[must_use]
    pub fn scrubs(&self) -> &Inbox<ScrubRequest> {
        &self.common.services.scrubs
    }

    /// The queue of compaction requests.
    #[must_use]
    pub fn compaction_queue(&self) -> &Inbox<CompactRequest> {
        &self.common.services.compactions
    }

    /// The position of the latest scrub pass.
    #[must_use]
    pub fn scrub_cursor(&self) -> Option<ScrubCursor> {
        self.common.scrub.cursor()
    }

    /// Tracks whether the wall clock is trusted.
    #[must_use]
    pub fn clock(&self) -> &StoreClock {
        &self.common.clock
    }

    /// The store's current view of disk space pressure.
    #[must_use]
    pub fn pressure(&self) -> Pressure {
        self.common.services.gauge.read()
    }

    /// Operations in flight on all disks.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        // Nothing turns the disk of a remover that has ended, so its last timer never fires.
        self.disks.iter().take(self.shards.len() + usize::from(self.remover.is_some())).map(Disk::in_flight).sum()
    }

    /// The number of outstanding requests.
    #[must_use]
    pub fn outstanding(&self) -> usize {
        let others = self.durable.len() + self.operations.len() + self.compactions.len();
        self.appends.len() + self.reads.len() + self.opening.len() + others
    }

    /// Whether a log was opened.
    #[must_use]
    pub fn knows(&self, log: usize) -> bool {
        self.opened.contains_key(&log)
    }

    fn route_to(&self, log: usize) -> (Arc<Queue>, LogNumber) {
        let (shard, opened) = &self.opened[&log];
        (self.queues[*shard].clone(), opened.number)
    }

    /// Submits a batch. Returns false if the queue is full or closed.
    pub fn append(&mut self, request: (usize, u64), batch: Batch, level: Level, model: &Model) -> bool {
        self.append_at(request, batch, (level, None), model)
    }

    /// As `append`, optionally with a preassigned first offset.
    pub fn append_at(
        &mut self,
        (log, serial): (usize, u64),
        batch: Batch,
        (level, expected): (Level, Option<Offset>),
        model: &Model,
    ) -> bool {
        let (queue, number) = self.route_to(log);
        if queue.is_closed() {
            return false;
        }
        let Ok(pending) = queue.append(number, batch, level, expected.map_or(AppendPosition::Next, AppendPosition::At))
        else {
            return false;
        };
        let of_log = model.logs.get(log);
        let has_changes = of_log.is_some_and(|log| !log.changes.is_empty());
        let fenced = of_log.is_some_and(|log| log.fence.is_some());
        self.appends.push(PendingAppend {
            log,
            serial,
            expected,
            may_be_refused: has_changes || fenced,
            after_failed: of_log.and_then(|log| log.waiting.iter().rfind(|sent| sent.failed)).map(|sent| sent.serial),
            must_be_refused: fenced && !has_changes && expected.is_none(),
            reply: pending,
        });
        true
    }

    /// Submits a batch without recording it in the model.
    ///
    /// # Panics
    /// When the queue is full.
    pub fn append_untracked(&mut self, log: usize, batch: Batch) -> Pending<AppendResponse> {
        let (queue, log) = self.route_to(log);
        queue.append(log, batch, Level::Durable, AppendPosition::Next).expect("queue capacity")
    }

    /// Submits a read. Returns `None` if the queue is full.
    pub fn read(
        &mut self,
        log: usize,
        offset: Offset,
        bytes: usize,
        past_durable: bool,
    ) -> Option<strandline::Reading> {
        let (queue, number) = self.route_to(log);
        let admitted = queue.admit(Class::Read).ok()?;
        let (reply, pending) = pair();
        queue.push(Command::Read { log: number, offset, bytes, past_durable, reply, admitted });
        Some(strandline::Unfinished::new(pending, strandline::simulation::verified))
    }

    /// Waits for the last receipt of a log to become durable; `None` when there is none, or the queue is full.
    pub fn until_durable(&mut self, log: usize, now: bool, version: u64) -> Option<PendingDurable> {
        let receipt = *self.receipts.get(&log)?;
        if !self.knows(log) {
            return None;
        }
        let (queue, number) = self.route_to(log);
        let admitted = queue.admit(Class::Wait).ok()?;
        let (reply, pending) = pair();
        queue.push(Command::UntilDurable { log: number, receipt, now, reply, admitted });
        Some(PendingDurable { log, end: receipt.end, version, reply: pending })
    }

    /// Requests a log. Returns `None` if the queue is full.
    pub fn open_log(&mut self, id: LogId) -> Option<Pending<LogResponse>> {
        self.open_log_with(id, strandline::LogOptions::default())
    }

    /// As `open_log`, with options.
    pub fn open_log_with(&mut self, id: LogId, options: strandline::LogOptions) -> Option<Pending<LogResponse>> {
        let queue = &self.queues[shard_of(&id, self.queues.len())];
        let admitted = queue.admit(Class::Control).ok()?;
        let (reply, pending) = pair();
        queue.push(Command::OpenLog { log: id, options, reply, admitted });
        Some(pending)
    }

    /// Requests a new age at which a log's segments are rolled.
    pub fn segment_max_age(&mut self, id: &LogId, age: Option<Duration>) -> Option<Pending<OperationResult<()>>> {
        let queue = &self.queues[shard_of(id, self.queues.len())];
        let admitted = queue.admit(Class::Control).ok()?;
        let (reply, pending) = pair();
        queue.push(Command::SegmentMaxAge { log: id.clone(), age, reply, admitted });
        Some(pending)
    }

    /// Submits an operation. Returns false if the queue is full.
    pub fn try_submit(&mut self, log: usize, operation: Operation) -> bool {
        let (queue, number) = self.route_to(log);
        let Ok(admitted) = queue.admit(Class::Control) else { return false };
        queue.push(Command::Operation { log: number, operation, admitted });
        true
    }

    /// Closes every queue to new commands.
    pub fn close_queues(&self) {
        self.queues.iter().for_each(|queue| queue.close());
    }

    /// Asks one shard to close.
    pub fn close(&mut self, index: usize) -> Pending<Result<(), CloseError>> {
        let (reply, pending) = pair();
        self.queues[index].push(Command::Close { reply });
        pending
    }
}
