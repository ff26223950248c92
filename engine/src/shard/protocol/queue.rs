//! The bounded queue into a shard. Each class of requests has its own capacity, so that none can starve another.

use super::command::{AppendAnswer, Command};
use crate::batch::ReadMemory;
use crate::config::CheckedConfig;
use crate::error::VerbError;
use crate::log::tail_cache::Home;
use crate::pending::{Answer, Places, Unanswered};
use crate::sync;
use crate::sync::{AtomicBool, Mutex};
use event_listener::IntoNotification;
use event_listener::{Event, EventListener};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError};
use std::task::Waker;
use strandline_disk::Doorbell;

/// One shard's part of [`crate::Counters`].
#[derive(Debug, Default)]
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
    pub heads_let_go: AtomicU64,
    pub descriptors_refused: AtomicU64,
}

/// Up to `outstanding_max` requests of each class can be outstanding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Append,
    Read,
    /// Waits for an append to become durable.
    Wait,
    /// Operations of applications and operators.
    Control,
    /// Retention, compaction, erasure and scrubbing.
    Maintenance,
}

#[derive(Default)]
struct Capacity {
    /// Operations and bytes, packed so that both are reserved atomically. A partial reservation could spuriously
    /// reject another caller, which would then sleep despite free capacity.
    outstanding: sync::AtomicU64,
    released: Event,
}

/// A shard's bounded command queue.
pub struct Queue {
    commands: Mutex<VecDeque<Command>>,
    doorbell: Doorbell,
    closed: AtomicBool,
    gone: AtomicBool,
    capacities: [Capacity; 5],
    limit: usize,
    bytes_limit: usize,
    /// Pooled response channels for appends.
    pub(crate) receipts: Places<AppendAnswer>,
    /// The number of journal frames so far. Producers that share a frame are woken together.
    pub(crate) frames: AtomicU64,
    payloads: Home,
    read_memory: ReadMemory,
    pub counters: ShardCounters,
}

impl std::fmt::Debug for Queue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (outstanding, bytes) = self.outstanding();
        write!(f, "Queue({outstanding} of {} operations, {bytes} of {} bytes)", self.limit, self.bytes_limit)
    }
}

/// Bits for the byte count. The configuration allows up to 2^40 bytes and 2^20 operations.
const BYTES_BITS: u32 = 42;

/// Packs both counts into one number.
fn share(operations: usize, bytes: usize) -> u64 {
    (operations as u64) << BYTES_BITS | bytes as u64
}

/// The inverse of `share`.
fn operations_and_bytes(share: u64) -> (usize, usize) {
    ((share >> BYTES_BITS) as usize, (share & ((1 << BYTES_BITS) - 1)) as usize)
}

/// A reservation of queue capacity, released on drop.
pub struct Admitted {
    queue: Arc<Queue>,
    class: Class,
    bytes: usize,
}

impl Admitted {
    /// Releases the capacity before responding, so that the caller can reuse it immediately.
    pub fn answer<T: Unanswered>(self, answer: Answer<T>, value: T) {
        drop(self);
        answer.give(value);
    }

    /// Like `answer`, but returns the waker.
    #[must_use = "the receiver sleeps until it is woken"]
    pub fn leave<T: Unanswered>(self, answer: Answer<T>, value: T) -> Option<Waker> {
        drop(self);
        answer.leave(value)
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let capacity = &self.queue.capacities[self.class as usize];
        capacity.outstanding.fetch_sub(share(1, self.bytes), Ordering::Release);
        // `additional`, so that each release wakes a different waiter.
        capacity.released.notify(1.additional());
    }
}

/// Why nothing was queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The limits are reached: operations and bytes outstanding.
    Overloaded(usize, usize),
    /// The store is closed, closing, or its shard is gone.
    Closed,
}

/// Pooled read buffers.
pub(crate) const READS_KEPT: usize = 8;

/// Pooled payload buffers.
const PAYLOADS_KEPT: usize = 1_024;

/// The largest payload buffer that is pooled.
pub(crate) const PAYLOAD_BYTES_KEPT: usize = 64 << 10;

/// The pool never holds more buffers than can be queued.
pub(crate) fn payloads_kept(config: &CheckedConfig) -> usize {
    PAYLOADS_KEPT.min(config.outstanding_max).min(config.outstanding_bytes_max / PAYLOAD_BYTES_KEPT).max(1)
}

impl Queue {
    #[must_use]
    pub fn new(config: &CheckedConfig, doorbell: Doorbell) -> Arc<Queue> {
        Arc::new(Queue {
            commands: Mutex::default(),
            doorbell,
            closed: AtomicBool::new(false),
            gone: AtomicBool::new(false),
            capacities: Default::default(),
            limit: config.outstanding_max,
            bytes_limit: config.outstanding_bytes_max,

            receipts: Places::new(config.outstanding_max),
            frames: AtomicU64::new(0),
            payloads: Home {
                buffers: Arc::new(crossbeam_queue::ArrayQueue::new(payloads_kept(config))),
                bytes_max: PAYLOAD_BYTES_KEPT,
            },
            read_memory: ReadMemory::new(READS_KEPT, config.read_bytes_max as usize * 2),
            counters: ShardCounters::default(),
        })
    }

    /// Reserves capacity for one append with `bytes` of payload.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn admit(self: &Arc<Queue>, bytes: usize) -> Result<Admitted, Refused> {
        self.reserve(Class::Append, bytes)
    }

    /// Reserves capacity for one request without a payload.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn admit_as(self: &Arc<Queue>, class: Class) -> Result<Admitted, Refused> {
        self.reserve(class, 0)
    }

    /// Waits for capacity for one request. `None` if the store is closed.
    pub async fn admit_when_room(self: &Arc<Queue>, class: Class) -> Option<Admitted> {
        loop {
            let released = self.capacities[class as usize].released.listen(); // First, so that no release is missed.
            match self.admit_as(class) {
                Err(Refused::Overloaded(..)) => released.await,
                admitted => return admitted.ok(),
            }
        }
    }

    fn reserve(self: &Arc<Queue>, class: Class, bytes: usize) -> Result<Admitted, Refused> {
        if self.closed.load(Ordering::Acquire) {
            return Err(Refused::Closed);
        }
        let taken =
            self.capacities[class as usize].outstanding.fetch_update(Ordering::AcqRel, Ordering::Acquire, |taken| {
                let (operations, held) = operations_and_bytes(taken);
                let fits = operations < self.limit && held.saturating_add(bytes) <= self.bytes_limit;
                fits.then(|| share(operations + 1, held + bytes))
            });
        match taken {
            Ok(_) => Ok(Admitted { queue: self.clone(), class, bytes }),
            Err(taken) => {
                let (operations, held) = operations_and_bytes(taken);
                Err(Refused::Overloaded(operations, held))
            }
        }
    }

    /// Reserves capacity for an operation without a payload.
    ///
    /// # Errors
    /// [`VerbError::Closed`], [`VerbError::Overloaded`].
    pub fn room(self: &Arc<Queue>, class: Class) -> Result<Admitted, VerbError> {
        self.admit_as(class).map_err(|refused| match refused {
            Refused::Closed => VerbError::Closed,
            Refused::Overloaded(outstanding, _) => VerbError::Overloaded { outstanding, limit: self.limit },
        })
    }

    /// Admits and queues a command, or responds with the reason why not.
    pub fn request<T>(
        self: &Arc<Queue>,
        class: Class,
        command: impl FnOnce(Answer<Result<T, VerbError>>, Admitted) -> Command,
    ) -> crate::pending::Pending<Result<T, VerbError>> {
        let (answer, pending) = crate::pending::pair();
        match self.room(class) {
            Ok(admitted) => self.push(command(answer, admitted)),
            Err(refused) => answer.give(Err(refused)),
        }
        pending
    }

    /// Queues a command that was admitted and wakes the shard.
    pub fn push(&self, command: Command) {
        self.commands().push_back(command);
        self.doorbell.ring();
        if self.gone.load(Ordering::SeqCst) && !sync::is_broken() {
            // The shard's final drain may have preceded this push.
            while self.pop().is_some() {}
        }
    }

    #[must_use]
    pub fn pop(&self) -> Option<Command> {
        self.commands().pop_front()
    }

    fn commands(&self) -> impl std::ops::DerefMut<Target = VecDeque<Command>> {
        self.commands.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.commands().is_empty()
    }

    /// Operations and payload bytes outstanding.
    #[must_use]
    pub fn outstanding(&self) -> (usize, usize) {
        operations_and_bytes(self.capacities.iter().map(|capacity| capacity.outstanding.load(Ordering::Relaxed)).sum())
    }

    /// The limits on operations and payload bytes.
    #[must_use]
    pub fn limits(&self) -> (usize, usize) {
        (self.limit, self.bytes_limit)
    }

    /// Listens for released capacity.
    #[must_use]
    pub fn listen_for_room(&self) -> EventListener {
        self.capacities[Class::Append as usize].released.listen()
    }

    pub(crate) fn wake_lane(&self, log: super::LogNumber) -> usize {
        match self.frames.load(Ordering::Relaxed) {
            0 => log.0,
            frames => frames as usize,
        }
    }

    /// Stops admitting commands.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.capacities.iter().for_each(|capacity| _ = capacity.released.notify(usize::MAX));
    }

    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Marks the shard as exited and fails all queued commands with `ShardGone`.
    pub fn abandon(&self) {
        self.gone.store(true, Ordering::SeqCst);
        while self.pop().is_some() {}
    }

    #[must_use]
    pub fn read_memory(&self) -> ReadMemory {
        self.read_memory.clone()
    }

    /// An empty payload buffer, pooled if possible.
    #[must_use]
    pub fn payload(&self) -> Vec<u8> {
        self.payloads.buffers.pop().unwrap_or_default()
    }

    #[must_use]
    pub fn payloads(&self) -> &Home {
        &self.payloads
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use event_listener::Listener;
    use std::time::Duration;

    fn queue(outstanding_max: usize) -> Arc<Queue> {
        let config = Config { outstanding_max, ..Config::new("nowhere") }.check().expect("a configuration that works");
        Queue::new(&config, Doorbell::silent())
    }

    #[test]
    fn whoever_is_refused_is_not_woken_by_the_refusal() {
        let queue = queue(1);
        let held = queue.admit(0).expect("room");
        let room = queue.listen_for_room();
        assert_eq!(queue.admit(0).err(), Some(Refused::Overloaded(1, 0)));
        let room = room.wait_timeout(Duration::from_millis(1));
        assert!(room.is_none(), "it would try again at once, and again");

        let room = queue.listen_for_room();
        drop(held);
        assert!(room.wait_timeout(Duration::from_secs(60)).is_some());
    }

    #[test]
    fn operations_and_bytes_are_counted_apart_up_to_their_limits() {
        let queue = queue(2);
        let bytes = queue.limits().1;
        let first = queue.admit(bytes - 1).expect("room");
        assert_eq!(queue.admit(2).err(), Some(Refused::Overloaded(1, bytes - 1)));
        let second = queue.admit(1).expect("exactly the bytes that are left");
        assert_eq!((queue.outstanding(), queue.admit(0).err()), ((2, bytes), Some(Refused::Overloaded(2, bytes))));
        drop(first);
        assert_eq!(queue.outstanding(), (1, 1));
        drop(second);
        assert_eq!(queue.outstanding(), (0, 0));
        assert_eq!(operations_and_bytes(share(1 << 20, 1 << 40)), (1 << 20, 1 << 40));
    }
}
