//! What every component uses: the disk, configuration, manifest edits, time, timers and the task set.

mod checkpoint;
pub(crate) mod clock;
pub(crate) mod common;
pub(crate) mod descriptors;
pub(crate) mod flushes;
mod offload;
pub(crate) mod read_limits;
pub(crate) mod reopen_state;
mod shared_flush;
pub(crate) mod suspects;
pub(crate) mod timers;
pub(crate) mod woken;

use crate::config::{CheckedConfig, SyncMode, sabotaged};
use crate::error::OperationError;
use crate::host::Refusal;
use crate::id::{SegmentId, StoreId, StoreIncarnation};
use crate::log::acks::Ledger;
use crate::manifest::Edits;
use crate::manifest::flush_watch::{self, FlushWatch};
use crate::outlined::boxed;
use crate::removal::space::pressure::Stage;
use crate::scheduler::window::WriteWindow;
use crate::segment::cache::BlockCache;
use crate::segment::index::SegmentIndex;
use crate::semaphore::Permit;
use crate::shard::protocol::{LogNumber, Queue};
pub(crate) use checkpoint::Turn;
use common::CommonState;
use descriptors::Descriptors;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use read_limits::{ReadKind, ReadLimits};
use std::cell::{Cell, RefCell, RefMut};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;
use strandline_disk::{Buffer, Disk, DiskError, File, Now, Position, transfer};
use timers::{Timer, Timers};
use woken::Woken;

/// Handles that never change while a shard is open. Tasks hold these and nothing else of the shard.
pub struct Env<D> {
    pub disk: D,
    pub config: CheckedConfig,
    pub queue: Arc<Queue>,
    pub store: StoreId,
    pub store_incarnation: StoreIncarnation,
    pub edits: Edits,
    pub common: Arc<CommonState>,
    pub descriptors: Descriptors,
    pub flushes: flushes::FlushReporter,
    pub cache: Rc<BlockCache>,
    pub(crate) read_limits: ReadLimits,
    /// For background writes. Those that appends wait for have their own, so that the others cannot hold them up.
    pub(crate) window: Rc<WriteWindow>,
    pub(crate) urgent_window: Rc<WriteWindow>,
    pub(crate) checkpoint: checkpoint::Checkpoint,
    pub(crate) shared_flush: shared_flush::SharedFlush,
    pub(crate) offload: offload::WriteOffload,
    /// The limit for each segment's index, which falls as logs are added.
    pub index_entries_max: Cell<usize>,
}

impl<D> Env<D> {
    /// Waits for a read's turn, if it `is_limited` and commits are running.
    pub(crate) async fn read_permit(&self, kind: ReadKind, is_limited: bool) -> Option<Permit>
    where
        D: Disk,
    {
        let must_wait = is_limited && self.common.services.scheduler.paces_reads(self.disk.now().boot_ns);
        if must_wait { Some(self.read_limits.acquire(kind).await) } else { None }
    }
    pub fn new_index(&self) -> SegmentIndex {
        SegmentIndex::new(self.index_entries_max.get())
    }

    /// Asks the application to list a segment before a file is written for it. An unlisted one counts as an orphan.
    pub async fn register(&self, segment: &SegmentId) -> Result<(), Refusal> {
        let Some(host) = &self.config.host else { return Ok(()) };
        let (reply, response) = crate::pending::pair();
        host.0.register(segment, reply);
        response.await
    }

    /// Fails if any flush failed since the failure count was `seen`. Such a flush may have dropped writes to any
    /// file, and a later sync would still succeed.
    pub fn check_flushes_since(&self, seen: u64) -> Result<(), OperationError> {
        self.common.failures.since(seen).map_or(Ok(()), |(_, source)| Err(OperationError::Disk(source)))
    }
}

impl<D: Disk> Env<D> {
    /// Whether one failed flush can drop the data of another.
    pub fn has_volatile_cache(&self) -> bool {
        self.common.services.scheduler.has_write_cache(&self.disk)
    }

    /// After a successful flush: waits until any failed flush that overlapped it is known.
    pub async fn await_other_flushes(&self) {
        if self.has_volatile_cache() && !sabotaged!(self.config, IgnoreOtherFlushes) {
            self.flushes.wait().await;
        }
    }

    /// As [`Env::check_flushes_since`], once the flushes now in flight are reported, on any kind of drive.
    pub async fn confirm_flushes_since(&self, seen: u64) -> Result<(), DiskError> {
        self.flushes.wait().await;
        self.common.failures.since(seen).map_or(Ok(()), |(_, source)| Err(source))
    }

    /// Writes durably, and again if another flush failed meanwhile.
    pub async fn write_durably(self: &Rc<Self>, file: &File, buffer: Buffer, at: Position) -> Result<(), DiskError> {
        flush_watch::write_durably(&self.disk, self, file, buffer, at).await.1
    }

    /// Whether the writes to this file may share a flush with those to others.
    pub fn may_share_flush(&self, file: &File) -> bool {
        file.uses_barriers() && self.config.sync == SyncMode::Auto && self.has_volatile_cache()
    }

    /// Whether a background write to this file can leave its flush to the next commit.
    pub fn rides_on_commit(&self, file: &File) -> bool {
        file.is_covered_by_barriers()
            && self.may_share_flush(file)
            && self.shared_flush.expects_commit(self.disk.now().boot_ns)
    }

    /// Makes background writes durable: with the flush of the next commit if that covers them, or else with the next
    /// checkpoint.
    pub async fn sync_in_background(&self, file: &File, turn: Turn) -> Result<(), DiskError> {
        if self.rides_on_commit(file) {
            self.shared_flush.sync(&self.disk, file, false).await
        } else {
            strandline_disk::placement::synced_by(&self.disk, file, self.checkpoint.sync(&self.disk, file, turn)).await
        }
    }

    /// Runs `write` and syncs `file` in the background, and repeats both if the flush of another file failed meanwhile.
    pub async fn write_in_background(
        self: &Rc<Self>,
        file: &File,
        turn: Turn,
        write: impl AsyncFn() -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        let mut rewrites = 0..flush_watch::REWRITES_MAX;
        loop {
            let seen = self.failures();
            write().await?;
            self.sync_in_background(file, turn).await?;
            let failure = self.failure_since(seen).await;
            if failure.is_none() || rewrites.next().is_none() {
                return failure.map_or(Ok(()), Err);
            }
        }
    }
}

impl<D: Disk> FlushWatch for Rc<Env<D>> {
    fn failures(&self) -> u64 {
        self.common.failures.count()
    }

    async fn failure_since(&self, seen: u64) -> Option<DiskError> {
        self.await_other_flushes().await;
        self.common.failures.since(seen).map(|(_, source)| source)
    }

    async fn write_once(
        &self,
        disk: &impl Disk,
        file: &File,
        buffer: Buffer,
        at: Position,
    ) -> (Buffer, Result<(), DiskError>) {
        if self.rides_on_commit(file) {
            self.shared_flush.write(disk, file, buffer, at, false).await
        } else {
            transfer::write(disk, file, buffer, at, true).await
        }
    }
}

/// Where a component's finished task leaves its result. The event loop empties it before it polls the next task, so
/// completions of all components are handled in one order.
pub(crate) struct Mailbox<T>(Rc<Cell<Option<T>>>);

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        Mailbox(Rc::default())
    }
}

impl<T> Mailbox<T> {
    pub(crate) fn take(&self) -> Option<T> {
        self.0.take()
    }
}

/// Yields the log whose background task it was, if any.
type Task = Pin<Box<dyn Future<Output = Option<LogNumber>>>>;

pub(crate) struct Context<D> {
    ledger: RefCell<Ledger>,
    tasks: FuturesUnordered<Task>,
    env: Rc<Env<D>>,
    now: Now,
    timers: Timers,
    woken: Arc<Woken>,
    waker: Waker,
    closing: bool,
}

impl<D> std::ops::Deref for Context<D> {
    type Target = Env<D>;

    fn deref(&self) -> &Env<D> {
        &self.env
    }
}

impl<D> Context<D> {
    /// Collects the results of appends. Callers see them after [`Context::publish`].
    #[inline]
    pub(crate) fn ledger(&self) -> RefMut<'_, Ledger> {
        self.ledger.borrow_mut()
    }

    #[inline]
    pub(crate) fn publish(&self) {
        let mut ledger = self.ledger();
        if ledger.has_unpublished() {
            self.queue.publish(&mut ledger);
        }
    }
}

impl<D> Drop for Context<D> {
    fn drop(&mut self) {
        // No ticket is issued after this, and dropping the ledger fails the outstanding ones.
        self.queue.abandon();
    }
}

impl<D: Disk> Context<D> {
    pub(crate) fn new(env: Env<D>) -> Context<D> {
        env.queue.keyring.get_or_init(|| env.common.services.keyring.clone());
        let (now, woken) = (env.disk.now(), Woken::new(true, env.disk.doorbell()));
        let (tasks, timers, waker) = (FuturesUnordered::new(), Timers::default(), Waker::from(woken.clone()));
        Context { ledger: RefCell::default(), tasks, env: Rc::new(env), now, timers, woken, waker, closing: false }
    }

    pub(crate) fn env(&self) -> Rc<Env<D>> {
        self.env.clone()
    }

    /// The time at the start of this turn.
    pub(crate) fn now(&self) -> Now {
        self.now
    }

    pub(crate) fn tick(&mut self) {
        self.now = self.disk.now();
    }

    pub(crate) fn elapsed_since(&self, boot_ns: u64) -> Duration {
        Duration::from_nanos(self.now.boot_ns.saturating_sub(boot_ns))
    }

    /// The time to record for a seal. If the clock is in doubt it errs late, so that nothing expires early.
    pub(crate) fn seal_time_ms(&self) -> u64 {
        self.common.clock.latest_ms(self.now)
    }

    /// When a full checkpoint is due. Those that wait for it hold descriptors, and put off freeing space.
    fn full_checkpoint_ns(&self, since_ns: u64) -> u64 {
        let services = &self.common.services;
        if self.closing || self.descriptors.has_waiters() || services.gauge.stage() != Stage::Calm {
            return 0;
        }
        services.scheduler.checkpoint_ns(&self.disk, since_ns)
    }

    #[inline]
    pub(crate) fn checkpoint_due_ns(&self) -> u64 {
        self.checkpoint.due_ns(|since_ns| self.full_checkpoint_ns(since_ns))
    }

    /// Starts the next checkpoint if it is due. Returns whether it did.
    #[inline]
    pub(crate) fn start_checkpoint(&self) -> bool {
        if self.checkpoint_due_ns() > self.now.boot_ns {
            return false;
        }
        let members = self.checkpoint.begin(self.now.boot_ns, |since_ns| self.full_checkpoint_ns(since_ns));
        let env = self.env();
        self.spawn_detached(
            async move { env.checkpoint.run(&env.disk, &env.common.services.scheduler, members).await },
        );
        true
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing
    }

    pub(crate) fn begin_closing(&mut self) {
        self.closing = true;
    }

    pub(crate) fn timers(&mut self) -> &mut Timers {
        &mut self.timers
    }

    /// Sets a timer unless it is already set.
    pub(crate) fn set_timer(&mut self, log: LogNumber, timer: Timer, after: Duration) {
        let after_ns = u64::try_from(after.as_nanos()).unwrap_or(u64::MAX);
        self.timers.set(log, timer, self.now.boot_ns.saturating_add(after_ns));
    }

    pub(crate) fn spawn<T: 'static>(&self, mailbox: &Mailbox<T>, task: impl Future<Output = T> + 'static) {
        self.spawn_for(None, mailbox, boxed(task));
    }

    /// As [`Context::spawn`]; [`Context::poll_tasks`] reports `log` when the task ends.
    pub(crate) fn spawn_for<T: 'static>(
        &self,
        log: Option<LogNumber>,
        mailbox: &Mailbox<T>,
        task: LocalBoxFuture<'static, T>,
    ) {
        let slot = mailbox.0.clone();
        self.tasks.push(Box::pin(task.map(move |result| {
            slot.set(Some(result));
            log
        })));
        self.woken.set();
    }

    pub(crate) fn spawn_detached(&self, task: impl Future<Output = ()> + 'static) {
        self.spawn(&Mailbox::default(), task);
    }

    pub(crate) fn has_tasks(&self) -> bool {
        !self.tasks.is_empty()
    }

    pub(crate) fn woken(&self) -> &Woken {
        &self.woken
    }

    /// Polls woken tasks until one ends.
    pub(crate) fn poll_tasks(&mut self) -> Poll<Option<LogNumber>> {
        match self.tasks.poll_next_unpin(&mut std::task::Context::from_waker(&self.waker)) {
            Poll::Ready(Some(log)) => Poll::Ready(log),
            _ => Poll::Pending,
        }
    }
}
