//! Atomic writes to several logs, on any shards and drives.
//!
//! One thread runs them in rounds. A round reserves its logs, checks the conditions, and stores each drive's parts as a
//! record in that drive's intent log. It is committed once all its drives have their record, and no part is
//! durable before that. After a crash or a failure, recovery completes or abandons it.
//!
//! Two kinds of round take one disk commit instead of two. If no write has several parts, there is no record. And a small
//! round on the shard of the intent log goes into the journal directly behind its record.
//!
//! A caller that writes alone starts its round itself.

mod admission;
mod intents;
pub mod record;
mod round;
mod settle;
mod votes;

pub use admission::Credit;
pub use intents::IntentLog;

use crate::node::background::{Background, Worker};
use crate::node::clock;
use antidote::{Mutex, MutexGuard};
use round::LoneRound;
use std::collections::{BTreeSet, HashSet, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use strandline::{AppendError, Batch, Log, LogId, Offset, Store};

/// Writes are added to a round until it has this much payload.
const ROUND_BYTES: usize = 4 << 20;
/// How often unfinished rounds are retried, and finished ones are trimmed.
const SETTLE_INTERVAL: Duration = Duration::from_millis(500);
/// After writes have met, or a shard has refused a lone round, this many rounds run on the thread. A lone round would
/// leave the others to a second disk commit.
const ROUNDS_AFTER_CONTENTION: u32 = 8;

/// The error of a caller's own check.
pub type CheckError = Box<dyn std::error::Error + Send + Sync>;

/// The offsets of each part.
pub type WriteResult = Result<Vec<Range<u64>>, WriteError>;

/// What a write's check adds to it, for one round.
#[derive(Default)]
pub struct Addition {
    pub parts: Vec<(usize, Batch)>,
    /// Learns whether all parts were stored. If not, the logs that may yet get theirs are blocked by then.
    pub on_end: Option<Box<dyn FnOnce(bool) + Send>>,
}

/// Gets the offsets that the write would have in each of its logs, unless it is refused anyway.
/// A result of `None` returns the write to its caller.
pub type Check = dyn Fn(Option<&[Range<u64>]>) -> Result<Option<Addition>, CheckError> + Send;

pub enum WriteError {
    /// Its check cannot run yet. It can be submitted again, with a new `done`.
    NotReady(Box<Write>),
    /// A disk or a backlog is full. It can be submitted again likewise, with a `credit`.
    NoRoom(Box<Write>, AppendError),
    /// Nothing was written, and nothing will be.
    Refused(AppendError),
    /// The caller's check failed, so nothing was written.
    Check(CheckError),
    /// The outcome is unknown. Recovery later applies all of the write or none of it.
    InDoubt(AppendError),
}

/// One atomic write. Its other fields name logs by their index in `logs`.
pub struct Write {
    pub logs: Vec<Log>,
    /// The partitions for which it commits offsets.
    pub consumed: Vec<Log>,
    /// From [`Log::prepare_reserved`].
    pub parts: Vec<(usize, Batch)>,
    pub expected_ends: Vec<(usize, Offset)>,
    /// The keys that `check` reads, and those that the parts change. A write that reads a key which its round has
    /// already changed waits for the next round.
    pub read_keys: Vec<(usize, Vec<u8>)>,
    pub changed_keys: Vec<(usize, Vec<u8>)>,
    /// Runs while the logs are reserved. It must not wait for an append or an operation of theirs.
    pub check: Box<Check>,
    /// Whether `check` would pass and add nothing, as far as that is known without blocking. A write with this can have a
    /// lone round. Its `done` may then run on a shard's thread, before the parts are [applied](Drives::note_applied).
    pub holds_now: Option<Box<dyn Fn() -> bool + Send>>,
    pub credit: Credit,
    /// Whether all its records are tombstones.
    pub only_deletes: bool,
    /// Whether it stands for the writes of several callers, each of which has to pass the backlog limits.
    pub is_combined: bool,
    pub done: Box<dyn FnOnce(WriteResult) + Send>,
    /// A queued write is dropped once this is gone, so that callers who time out cannot fill the queue.
    pub caller: Weak<()>,
}

impl Write {
    pub fn payload_bytes(&self) -> usize {
        self.parts.iter().map(|(_, batch)| batch.payload().len()).sum()
    }
}

/// A drive, as far as atomic writes need it.
pub struct Participant {
    pub number: usize,
    pub store: Arc<Store>,
    pub intents: Arc<IntentLog>,
}

/// The drives of a node.
pub trait Drives: Clone + Send + 'static {
    fn list(&self) -> Vec<Participant>;

    /// Whether a drive that is not listed will never return.
    fn is_retired(&self, number: usize) -> bool;

    /// Applies the offsets that parts have stored on a drive. An ordinary round calls it before it responds.
    fn note_applied(&self, number: usize);
}

#[derive(Default)]
struct Inbox {
    writes: VecDeque<Write>,
    /// Whether a drive may have rounds to complete, abandon or trim.
    is_unsettled: bool,
    /// How many more rounds have to run on the thread.
    shared_rounds: u32,
}

/// What passes from one round to the next.
pub struct Progress {
    last_id: record::RoundId,
    /// A round that is in flight, although no thread holds the lock.
    lone: Option<LoneRound>,
    /// The drives on which lone rounds have stored parts that may not be applied.
    unapplied: BTreeSet<usize>,
}

impl Default for Progress {
    fn default() -> Progress {
        Progress { last_id: crate::passes::tiering::random(), lone: None, unapplied: BTreeSet::new() }
    }
}

impl Progress {
    fn next_id(&mut self) -> record::RoundId {
        self.last_id = self.last_id.wrapping_add(1);
        self.last_id
    }
}

#[derive(Default)]
struct Shared {
    inbox: Mutex<Inbox>,
    /// Held during a round or a recovery.
    running: Mutex<Progress>,
    trackers: Mutex<Vec<Weak<Tracker>>>,
}

/// Collects the logs that atomic writes use.
#[derive(Default)]
pub struct Tracker(Mutex<HashSet<LogId>>);

impl Tracker {
    /// Returns the logs so far, and starts over. Call it while the writes are paused.
    pub fn take(&self) -> HashSet<LogId> {
        std::mem::take(&mut self.0.lock())
    }
}

/// Runs a node's atomic writes on one thread, which starts on first use.
#[derive(Default)]
pub struct Coordinator {
    shared: Arc<Shared>,
    background: Background,
}

impl std::fmt::Debug for Coordinator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Coordinator")
    }
}

impl Coordinator {
    /// Starts or queues a write. Each of its drives must [have an intent log](IntentLog::is_open).
    pub fn submit(&self, drives: impl Drives, write: Write) -> std::io::Result<()> {
        self.start(drives.clone())?;
        if let Err(write) = self.start_alone(&drives, write) {
            self.wake(Some(write));
        }
        Ok(())
    }

    /// Returns the write unless it has got a lone round.
    fn start_alone(&self, drives: &impl Drives, write: Write) -> Result<(), Write> {
        if !LoneRound::suits(&write) {
            return Err(write);
        }
        let Ok(mut progress) = self.shared.running.try_lock() else { return Err(write) };
        let mut inbox = self.shared.inbox.lock();
        if progress.lone.is_some() {
            inbox.shared_rounds = ROUNDS_AFTER_CONTENTION;
        }
        // The thread takes the lock after it is stopped, so it finishes every round that passes this.
        if inbox.shared_rounds > 0 || !inbox.writes.is_empty() || self.background.is_stopped() {
            return Err(write);
        }
        // The thread has to trim the record, and to end the round if its drive hangs.
        let is_thread_idle = !std::mem::replace(&mut inbox.is_unsettled, true);
        drop(inbox);
        self.shared.track(std::slice::from_ref(&write));
        let lone = LoneRound::start(progress.next_id(), write, drives.list())?;
        let shared = self.shared.clone();
        let alarm = self.background.alarm();
        // Under the lock, or this could displace the thread that waits for the same append.
        progress.lone.insert(lone).on_end(move || {
            if !shared.complete_lone_round() {
                alarm.wake();
            }
        });
        drop(progress);
        if is_thread_idle {
            self.background.wake();
        }
        Ok(())
    }

    /// Wakes the thread to recover the unfinished rounds of a drive that was just [loaded](IntentLog::load).
    pub fn recover_soon(&self, drives: impl Drives) -> std::io::Result<()> {
        self.start(drives)?;
        self.wake(None);
        Ok(())
    }

    /// Completes or abandons the interrupted rounds that can be decided now, and leaves the rest to the thread.
    pub fn recover(&self, drives: impl Drives) -> std::io::Result<()> {
        let running = self.lock(&drives);
        let is_settled = settle::settle(&drives);
        drop(running);
        if is_settled { Ok(()) } else { self.recover_soon(drives) }
    }

    /// Waits for the running round, and recovers the interrupted ones that can be decided. No round starts until the
    /// guard is dropped.
    pub fn pause(&self, drives: &impl Drives) -> MutexGuard<'_, Progress> {
        let running = self.lock(drives);
        settle::settle(drives);
        running
    }

    /// Like [`Shared::lock`], on another thread than the coordinator's, which has to run a write that is queued again.
    fn lock(&self, drives: &impl Drives) -> MutexGuard<'_, Progress> {
        let running = self.shared.lock(drives);
        self.background.wake();
        running
    }

    /// Tracks the rounds that start from now on, while the result lives.
    pub fn track(&self) -> Arc<Tracker> {
        let tracker = Arc::default();
        self.shared.trackers.lock().push(Arc::downgrade(&tracker));
        tracker
    }

    /// Fails the queued writes, and waits for the thread.
    pub fn close(&self) {
        self.background.stop();
    }

    /// Starts the thread before the first write needs it, when the process may be at its limit on threads.
    pub fn start(&self, drives: impl Drives) -> std::io::Result<()> {
        self.background.start(|| Rounds { shared: self.shared.clone(), drives, settle_at: clock::now() })
    }

    fn wake(&self, write: Option<Write>) {
        let mut inbox = self.shared.inbox.lock();
        if inbox.writes.len() == inbox.writes.capacity() {
            inbox.writes.retain(|write| write.caller.strong_count() > 0);
        }
        inbox.writes.extend(write);
        inbox.is_unsettled = true;
        drop(inbox);
        self.background.wake();
        if self.background.is_stopped() {
            self.shared.refuse_queued();
        }
    }
}

impl Shared {
    /// Waits until no round is in flight, and all are applied. None starts until the guard is dropped.
    fn lock(&self, drives: &impl Drives) -> MutexGuard<'_, Progress> {
        let mut progress = self.running.lock();
        if let Some(lone) = progress.lone.take()
            && let Some(refused) = lone.finish(drives).pop()
        {
            let mut inbox = self.inbox.lock();
            inbox.writes.push_front(refused);
            inbox.shared_rounds = ROUNDS_AFTER_CONTENTION;
        }
        for number in std::mem::take(&mut progress.unapplied) {
            drives.note_applied(number);
        }
        progress
    }

    /// Responds to the lone round if it is stored. It runs on a shard's thread, and so must not block.
    fn complete_lone_round(&self) -> bool {
        let Ok(mut progress) = self.running.try_lock() else { return false };
        let Some(lone) = progress.lone.take_if(|lone| lone.is_stored()) else { return false };
        progress.unapplied.insert(lone.drive_number());
        let respond = lone.complete();
        // First, so that the caller's next write finds it free.
        drop(progress);
        respond();
        true
    }

    /// Takes the writes of the next round.
    fn next_writes(&self) -> Vec<Write> {
        let mut inbox = self.inbox.lock();
        let mut writes = Vec::new();
        let mut bytes = 0;
        while let Some(write) = inbox.writes.pop_front_if(|_| bytes < ROUND_BYTES) {
            bytes += write.payload_bytes();
            writes.push(write);
        }
        match writes.len() {
            0 => {}
            1 => inbox.shared_rounds = inbox.shared_rounds.saturating_sub(1),
            _ => inbox.shared_rounds = ROUNDS_AFTER_CONTENTION,
        }
        writes
    }

    fn track(&self, writes: &[Write]) {
        let mut trackers = self.trackers.lock();
        trackers.retain(|tracker| tracker.strong_count() > 0);
        for tracker in trackers.iter().filter_map(Weak::upgrade) {
            let logs = writes.iter().flat_map(|write| write.logs.iter().chain(&write.consumed));
            tracker.0.lock().extend(logs.map(|log| log.id().clone()));
        }
    }

    fn refuse_queued(&self) {
        let queued = std::mem::take(&mut self.inbox.lock().writes);
        for write in queued {
            (write.done)(Err(WriteError::Refused(AppendError::Closed)));
        }
    }
}

/// Runs one round in each step, after the recovery of earlier ones if that is due.
struct Rounds<D> {
    shared: Arc<Shared>,
    drives: D,
    settle_at: Instant,
}

impl<D: Drives> Worker for Rounds<D> {
    const NAME: &'static str = "strandline-atomic";
    // A later step would trim the record of a round whose parts are not all stored.
    const SURVIVES_PANICS: bool = false;

    fn step(&mut self, now: Instant) -> Option<Duration> {
        let inbox = &self.shared.inbox;
        let mut progress = self.shared.lock(&self.drives);
        let is_crowding =
            |drive: &Participant| drive.intents.state().is_some_and(|state| state.is_crowding(&drive.store));
        if now >= self.settle_at || self.drives.list().iter().any(is_crowding) {
            inbox.lock().is_unsettled = false;
            let is_settled = settle::settle(&self.drives);
            inbox.lock().is_unsettled |= !is_settled;
            self.settle_at = clock::now() + SETTLE_INTERVAL;
        }
        let writes = self.shared.next_writes();
        if writes.is_empty() {
            return inbox.lock().is_unsettled.then(|| self.settle_at - now);
        }
        self.shared.track(&writes);
        let postponed = round::run(progress.next_id(), writes, &self.drives);
        let mut inbox = inbox.lock();
        inbox.is_unsettled = true;
        for write in postponed.into_iter().rev() {
            inbox.writes.push_front(write);
        }
        Some(Duration::ZERO)
    }

    fn finish(&mut self) {
        let _running = self.shared.lock(&self.drives);
        self.shared.refuse_queued();
        settle::settle(&self.drives);
    }
}
