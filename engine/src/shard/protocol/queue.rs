//! The bounded queue into a shard. Each class of requests has its own capacity, so that none can starve another.
//!
//! A caller takes one lock for any number of appends, and the shard takes all queued commands at once.

mod suspension;

use super::Proposal;
use super::command::{AppendResponse, Command, LogNumber};
use crate::batch::Batch;
use crate::config::CheckedConfig;
use crate::error::{AppendError, OperationError, Overloaded};
use crate::log::acks::{Issuer, Ledger, Waiters};
use crate::log::payloads::{PayloadPool, TAKEN_BYTES};
use crate::log::{AppendPosition, Level};
use crate::pending::{Answer, NoResponse, Pending, pair};
use crate::sync::{self, AtomicBool, Mutex};
use event_listener::{Event, EventListener, IntoNotification};
use std::collections::VecDeque;
use std::ops::DerefMut;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use strandline_disk::Doorbell;
use strandline_disk::prefetch::prefetch_for_write;

/// One shard's part of [`crate::Counters`].
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct ShardCounters {
    pub commits: AtomicU64,
    pub flushes: AtomicU64,
    pub barriers: AtomicU64,
    pub records: AtomicU64,
    pub bytes: AtomicU64,
    pub rolls: AtomicU64,
    pub rolls_waited: AtomicU64,
    pub reads: AtomicU64,
    pub lost: AtomicU64,
    pub descriptors: AtomicU64,
    pub idle_logs_closed: AtomicU64,
    pub descriptors_refused: AtomicU64,
    pub(crate) writes: crate::route::WriteCounters,
}

/// A kind of request other than an append. Up to `outstanding_max` of each can be outstanding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Read,
    /// Waits for an append to become durable.
    Wait,
    /// Operations of applications and operators.
    Control,
    /// Retention, compaction, erasure and scrubbing.
    Maintenance,
    /// Reads that wait for the bucket.
    Remote,
}

#[derive(Default)]
struct Capacity {
    outstanding: sync::AtomicU64,
    released: Event,
}

struct Inbox {
    commands: VecDeque<Command>,
    tickets: Issuer,
    /// Outstanding appends and their payload bytes.
    appends: usize,
    bytes: usize,
    /// When the first append in `commands` was submitted.
    first_append: Option<Instant>,
    is_timed: bool,
    /// Whether the shard has exited.
    is_gone: bool,
}

/// Keeps what one side writes often off the cache lines that the other reads.
#[repr(align(128))]
struct Padded<T>(T);

/// A shard's bounded command queue.
pub struct Queue {
    inbox: Padded<Mutex<Inbox>>,
    /// Whether the inbox has commands. It changes only under the lock.
    has_commands: Padded<AtomicBool>,
    doorbell: antidote::RwLock<Doorbell>,
    closed: AtomicBool,
    suspension: suspension::Suspension,
    limit: usize,
    bytes_limit: usize,
    appends_released: Event,
    capacities: Padded<[Capacity; 5]>,
    pub(crate) waiters: Arc<Waiters>,
    /// For a caller whose lookup has missed the page cache.
    pub(crate) lookup_poller: crate::pending::Poller,
    payloads: Arc<PayloadPool>,
    /// Set when the shard starts.
    pub(crate) keyring: std::sync::OnceLock<Arc<crate::encryption::Keyring>>,
    pub counters: ShardCounters,
    /// Reads and appends that have failed.
    pub(crate) faults: Arc<crate::log::faults::Faults>,
    /// Whether a log of this shard has copied from a leader.
    pub(crate) has_replicas: std::sync::atomic::AtomicBool,
    /// Whether a node is attached to the store.
    pub(crate) has_node: std::sync::atomic::AtomicBool,
    /// Whether a log of this shard was ever reserved for an atomic write.
    pub(crate) has_reservations: std::sync::atomic::AtomicBool,
}

impl std::fmt::Debug for Queue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (outstanding, bytes) = self.outstanding();
        write!(f, "Queue({outstanding} requests, {bytes} of {} bytes)", self.bytes_limit)
    }
}

/// A reservation of queue capacity, released on drop.
pub struct Admitted {
    queue: Arc<Queue>,
    class: Class,
}

impl Admitted {
    /// Takes capacity of another class instead.
    ///
    /// # Errors
    /// That class has none.
    pub fn exchange(&mut self, class: Class) -> Result<(), crate::error::ReadError> {
        if self.class == class {
            return Ok(());
        }
        self.queue.admit(class).map(|other| *self = other).map_err(|refused| match refused {
            Refused::Closed => crate::error::ReadError::Closed,
            Refused::Overloaded(outstanding) => {
                crate::error::ReadError::Overloaded { outstanding, limit: self.queue.limit }
            }
        })
    }

    /// Releases the capacity before responding, so that the caller can reuse it immediately.
    pub fn respond<T: NoResponse>(self, reply: Answer<T>, value: T) {
        drop(self);
        reply.give(value);
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let capacity = &self.queue.capacities.0[self.class as usize];
        capacity.outstanding.fetch_sub(1, Ordering::Release);
        // `additional`, so that each release wakes a different waiter.
        capacity.released.notify(1.additional());
    }
}

/// Why nothing was queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// This many requests of the class are outstanding.
    Overloaded(usize),
    /// The store is closed, closing, or its shard is gone.
    Closed,
}

/// The memory of pooled payload buffers. It is no more than can be queued.
pub(crate) fn payload_pool_bytes(config: &CheckedConfig) -> usize {
    (config.outstanding_max.min(1_024) * TAKEN_BYTES).min(config.outstanding_bytes_max).max(TAKEN_BYTES)
}

/// An append that has failed already.
pub(crate) fn failed_append(error: AppendError) -> Pending<AppendResponse> {
    let (reply, pending) = pair();
    reply.give(Err(error));
    pending
}

/// Queues appends under one lock; see [`Queue::submit`].
pub struct Submission<'a> {
    queue: &'a Queue,
    inbox: &'a mut Inbox,
    is_full: bool,
}

impl Submission<'_> {
    /// Why no append can be queued. That changes only under the lock.
    #[inline]
    fn stop_error(&self) -> Option<AppendError> {
        if self.queue.is_closed() {
            return Some(AppendError::Closed);
        }
        ((self.inbox.is_gone && !sync::is_broken()) || self.queue.is_suspended()).then_some(AppendError::ShardGone)
    }

    /// Queues a [`Command::Confirm`], if the reserved append after it is queued too.
    pub(crate) fn confirm(&mut self, proposal: Arc<Proposal>) {
        if self.stop_error().is_none() {
            self.inbox.commands.push_back(Command::Confirm(proposal));
        }
    }

    /// Queues an append. Once one has found no capacity, so do all later ones, which keeps them in order.
    ///
    /// # Errors
    /// [`Overloaded`].
    #[inline]
    pub fn append(
        &mut self,
        log: LogNumber,
        batch: Batch,
        level: Level,
        place: AppendPosition,
    ) -> Result<Pending<AppendResponse>, Overloaded> {
        if let Some(error) = self.stop_error() {
            return Ok(failed_append(error));
        }
        let (Queue { limit, bytes_limit, .. }, inbox) = (self.queue, &mut *self.inbox);
        let bytes = inbox.bytes + batch.payload().len();
        self.is_full |=
            inbox.appends >= *limit || (bytes > *bytes_limit && inbox.bytes + batch.plaintext_bytes() > *bytes_limit);
        if self.is_full && !matches!(place, AppendPosition::Reserved(..)) {
            return Err(Overloaded {
                batch,
                outstanding: inbox.appends,
                limit: *limit,
                bytes: inbox.bytes,
                bytes_limit: *bytes_limit,
            });
        }
        (inbox.appends, inbox.bytes) = (inbox.appends + 1, bytes);
        if inbox.is_timed {
            inbox.first_append.get_or_insert_with(Instant::now);
        }
        let (ticket, pending) = inbox.tickets.issue();
        inbox.commands.push_back(Command::Append { log, batch, level, place, ticket });
        // The shard's core has read the next slots last, and unlocking waits for the write to them.
        inbox
            .commands
            .back()
            .inspect(|&last| prefetch_for_write(std::ptr::from_ref(last).wrapping_add(1), size_of::<Command>()));
        Ok(pending)
    }
}

impl Queue {
    #[must_use]
    pub fn new(config: &CheckedConfig, doorbell: Doorbell) -> Arc<Queue> {
        let waiters = Arc::new(Waiters::default());
        let tickets = Issuer::new(config.outstanding_max, waiters.clone());
        Arc::new(Queue {
            inbox: Padded(Mutex::new(Inbox {
                commands: VecDeque::new(),
                tickets,
                appends: 0,
                bytes: 0,
                first_append: None,
                is_timed: false,
                is_gone: false,
            })),
            has_commands: Padded(AtomicBool::new(false)),
            doorbell: antidote::RwLock::new(doorbell),
            suspension: Default::default(),
            closed: AtomicBool::new(false),
            limit: config.outstanding_max,
            bytes_limit: config.outstanding_bytes_max,
            appends_released: Event::new(),
            capacities: Padded(Default::default()),
            waiters,
            lookup_poller: Default::default(),
            payloads: Arc::new(PayloadPool::new(config.outstanding_max, payload_pool_bytes(config))),
            keyring: Default::default(),
            faults: Default::default(),
            has_replicas: Default::default(),
            has_node: Default::default(),
            has_reservations: Default::default(),
            counters: ShardCounters::default(),
        })
    }

    #[inline]
    fn inbox(&self) -> impl DerefMut<Target = Inbox> {
        self.inbox.0.lock()
    }

    /// Changes the inbox, and wakes the shard if that gave it its first command.
    #[inline]
    fn fill<T>(&self, change: impl FnOnce(&mut Inbox) -> T) -> T {
        let mut inbox = self.inbox();
        let was_empty = inbox.commands.is_empty();
        let result = change(&mut inbox);
        if was_empty && !inbox.commands.is_empty() {
            self.has_commands.0.store(true, Ordering::Release);
            drop(inbox);
            self.doorbell.read().ring();
        }
        result
    }

    /// Queues any number of appends with one handoff. `submit` must not run an application's code.
    #[inline]
    pub fn submit<T>(&self, submit: impl FnOnce(&mut Submission<'_>) -> T) -> T {
        self.fill(|inbox| submit(&mut Submission { queue: self, inbox, is_full: false }))
    }

    /// Queues one append.
    ///
    /// # Errors
    /// [`Overloaded`].
    #[inline]
    pub fn append(
        &self,
        log: LogNumber,
        batch: Batch,
        level: Level,
        place: AppendPosition,
    ) -> Result<Pending<AppendResponse>, Overloaded> {
        self.submit(|submission| submission.append(log, batch, level, place))
    }

    /// Makes [`Queue::take`] report when the oldest append was submitted. Needs a real clock.
    pub(crate) fn time_appends(&self) {
        self.inbox().is_timed = true;
    }

    /// Listens for released append capacity.
    #[must_use]
    pub fn listen_for_capacity(&self) -> EventListener {
        self.appends_released.listen()
    }

    /// Releases the capacity that a ledger has collected, and publishes its results.
    #[inline(never)]
    pub(crate) fn publish(&self, ledger: &mut Ledger) {
        ledger.publish(|(appends, bytes)| {
            let mut inbox = self.inbox();
            if !inbox.is_gone {
                (inbox.appends, inbox.bytes) = (inbox.appends - appends, inbox.bytes - bytes);
            }
            drop(inbox);
            // Appends that freed their slots early release only bytes, which may suffice for any number of callers.
            self.appends_released.notify(if appends == 0 { self.limit } else { appends }.additional());
        });
    }

    /// Reserves capacity for one request.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn admit(self: &Arc<Queue>, class: Class) -> Result<Admitted, Refused> {
        if self.is_closed() {
            return Err(Refused::Closed);
        }
        // The requests of a hung shard keep their capacity. A suspended queue fails a new one at once.
        let reserve = |taken| (taken < self.limit as u64 || self.is_suspended()).then_some(taken + 1);
        match self.capacities.0[class as usize].outstanding.try_update(Ordering::AcqRel, Ordering::Acquire, reserve) {
            Ok(_) => Ok(Admitted { queue: self.clone(), class }),
            Err(taken) => Err(Refused::Overloaded(taken as usize)),
        }
    }

    /// Admits a request regardless of the limit. The requests that wait for it may have taken all capacity.
    pub(crate) fn admit_beyond_limit(self: &Arc<Queue>, class: Class) -> Admitted {
        self.capacities.0[class as usize].outstanding.fetch_add(1, Ordering::AcqRel);
        Admitted { queue: self.clone(), class }
    }

    /// Waits for capacity for one request. `None` if the store is closed.
    pub async fn wait_for_admission(self: &Arc<Queue>, class: Class) -> Option<Admitted> {
        loop {
            let released = self.capacities.0[class as usize].released.listen(); // First, so that no release is missed.
            match self.admit(class) {
                Err(Refused::Overloaded(_)) => released.await,
                admitted => return admitted.ok(),
            }
        }
    }

    /// Like [`Queue::admit`], with the errors of an operation.
    ///
    /// # Errors
    /// [`OperationError::Closed`], [`OperationError::Overloaded`].
    pub fn try_admit(self: &Arc<Queue>, class: Class) -> Result<Admitted, OperationError> {
        self.admit(class).map_err(|refused| match refused {
            Refused::Closed => OperationError::Closed,
            Refused::Overloaded(outstanding) => OperationError::Overloaded { outstanding, limit: self.limit },
        })
    }

    /// Admits and queues a command, or responds with the reason why not.
    pub fn request<T>(
        self: &Arc<Queue>,
        class: Class,
        command: impl FnOnce(Answer<Result<T, OperationError>>, Admitted) -> Command,
    ) -> Pending<Result<T, OperationError>> {
        let (reply, pending) = pair();
        match self.try_admit(class) {
            Ok(admitted) => self.push(command(reply, admitted)),
            Err(refused) => reply.give(Err(refused)),
        }
        pending
    }

    /// Queues a command that was admitted. If the shard has exited, the command is dropped, which responds to it.
    pub fn push(&self, command: Command) {
        let _rejected = self.fill(|inbox| {
            let is_suspended = self.is_suspended() && !self.admits_while_suspended(&command);
            if (inbox.is_gone && !sync::is_broken()) || is_suspended {
                return Some(command);
            }
            inbox.commands.push_back(command);
            None
        });
    }

    /// Moves all commands to `commands`, which must be empty, and the blocks of their tickets to `ledger`. If there
    /// were any, returns the payload bytes of all outstanding appends, and when the first of these was submitted.
    pub(crate) fn take(
        &self,
        commands: &mut VecDeque<Command>,
        ledger: &mut Ledger,
    ) -> Option<(usize, Option<Instant>)> {
        (!self.is_empty()).then(|| {
            let mut inbox = self.inbox();
            std::mem::swap(&mut inbox.commands, commands);
            ledger.adopt(inbox.tickets.unseen.drain(..));
            self.has_commands.0.store(false, Ordering::Relaxed);
            (inbox.bytes, inbox.first_append.take())
        })
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.has_commands.0.load(Ordering::Acquire)
    }

    /// Requests of all classes and payload bytes outstanding.
    #[must_use]
    pub fn outstanding(&self) -> (usize, usize) {
        let others: u64 = self.capacities.0.iter().map(|capacity| capacity.outstanding.load(Ordering::Relaxed)).sum();
        let inbox = self.inbox();
        (inbox.appends + others as usize, inbox.bytes)
    }

    /// The limit on the requests of each class.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Stops admitting commands.
    pub fn close(&self) {
        // Under the lock, so that every admitted append is queued before the command that closes the shard.
        self.fill(|_| self.closed.store(true, Ordering::Release));
        self.wake_waiters();
    }

    fn wake_waiters(&self) {
        self.suspension.changed.notify(usize::MAX);
        self.appends_released.notify(usize::MAX);
        self.capacities.0.iter().for_each(|capacity| _ = capacity.released.notify(usize::MAX));
    }

    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Marks the shard as exited and fails all queued commands with `ShardGone`. Appends in a block that the shard's
    /// ledger has taken fail when that is dropped.
    pub fn abandon(&self) {
        let (_commands, blocks) = self.fill(|inbox| {
            (inbox.is_gone, inbox.appends, inbox.bytes) = (true, 0, 0);
            self.has_commands.0.store(false, Ordering::Relaxed);
            (std::mem::take(&mut inbox.commands), std::mem::take(&mut inbox.tickets.unseen))
        });
        blocks.iter().for_each(|block| block.abandon());
        self.appends_released.notify(usize::MAX);
    }

    /// A payload buffer, pooled if possible.
    #[must_use]
    #[inline]
    pub fn payload(&self) -> Vec<u8> {
        self.payloads.take()
    }

    pub(crate) fn payloads(&self) -> &Arc<PayloadPool> {
        &self.payloads
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests;
