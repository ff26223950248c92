//! A partition's time as the leader of one epoch: how far its replicas are, and the writes that wait for them.

use crate::calls::lock;
use crate::{Error, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use strandline::outlined;
use strandline::{Log, Offset};

/// How far a copy of a partition has got, in records and in consumer offset changes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    pub end: Offset,
    /// See [`Log::commit_count`]. `None` before the first copy of the offsets, or if none is needed.
    pub commits: Option<u64>,
}

impl Progress {
    fn covers(self, other: Progress) -> bool {
        self.end >= other.end && self.commits >= other.commits
    }
}

#[derive(Default)]
struct State {
    has_ended: bool,
    /// The replicas that a write waits for.
    in_sync: BTreeSet<u64>,
    /// The progress of each replica whose records were compared with the leader's.
    progress: BTreeMap<u64, Progress>,
    /// The waiting writes as (ID, awaited progress, waker), sorted by ID.
    waiters: Vec<(u64, Progress, Waker)>,
    last_waiter_id: u64,
}

impl State {
    fn behind(&self, wanted: Progress) -> impl Iterator<Item = &u64> {
        self.in_sync.iter().filter(move |replica| !self.progress.get(replica).is_some_and(|own| own.covers(wanted)))
    }
}

pub(crate) struct Term {
    pub(super) log: Log,
    pub(super) epoch: u64,
    /// The log's end when the term began.
    inherited: Offset,
    state: Mutex<State>,
}

impl Term {
    pub(super) fn new(log: Log, epoch: u64, inherited: Offset, in_sync: BTreeSet<u64>) -> Term {
        Term { log, epoch, inherited, state: Mutex::new(State { in_sync, ..State::default() }) }
    }

    /// What the leader itself has.
    pub(super) fn current(&self) -> Progress {
        Progress { end: self.log.latest(), commits: Some(self.log.commit_count()) }
    }

    /// The progress that the replicas must make before all records of earlier leaders are readable. `None` if those are
    /// readable already.
    pub(super) fn unreadable(&self) -> Option<Progress> {
        self.log
            .high_watermark()
            .filter(|end| *end < self.inherited)
            .map(|_| Progress { end: self.inherited, commits: None })
    }

    pub(super) fn has_ended(&self) -> bool {
        lock(&self.state).has_ended
    }

    pub(super) fn end(&self) {
        let mut state = lock(&self.state);
        state.has_ended = true;
        self.advance(state);
        self.log.wake_watchers();
    }

    /// A replica that joins or leaves has to report again, since it may have lost its data while it was away.
    pub(super) fn set_in_sync(&self, replicas: BTreeSet<u64>) {
        let mut state = lock(&self.state);
        let changed = &state.in_sync ^ &replicas;
        state.progress.retain(|replica, _| !changed.contains(replica));
        state.in_sync = replicas;
        self.advance(state);
        if !changed.is_empty() {
            self.log.wake_watchers();
        }
    }

    pub(super) fn knows(&self, replica: u64) -> bool {
        lock(&self.state).progress.contains_key(&replica)
    }

    /// `None` if the replica's state is no longer known.
    pub(super) fn set_progress(&self, replica: u64, progress: Option<Progress>) {
        let mut state = lock(&self.state);
        match progress {
            Some(progress) => state.progress.insert(replica, progress),
            None => state.progress.remove(&replica),
        };
        self.advance(state);
    }

    /// Raises the high watermark, and then wakes the waiters whose writes are confirmed, or all if the term has ended.
    fn advance(&self, mut state: MutexGuard<'_, State>) {
        let ends = state.in_sync.iter().map(|replica| state.progress.get(replica).map(|progress| progress.end));
        // Under the lock, since an ended term must not move it, and a woken waiter expects its records to be readable.
        let has_moved = ends.min().flatten().is_some_and(|end| !state.has_ended && self.log.raise_high_watermark(end));
        let mut waiters = std::mem::take(&mut state.waiters);
        let is_served =
            |(_, wanted, _): &mut (u64, Progress, Waker)| state.has_ended || state.behind(*wanted).next().is_none();
        let served = Vec::from_iter(waiters.extract_if(.., is_served));
        state.waiters = waiters;
        drop(state);
        served.into_iter().for_each(|(.., waker)| waker.wake());
        if has_moved {
            self.log.wake_watchers();
        }
    }

    pub(super) fn lag(&self) -> BTreeMap<u64, u64> {
        let end = self.log.latest().0;
        outlined::collect(
            lock(&self.state).progress.iter().map(|(replica, own)| (*replica, end.saturating_sub(own.end.0))),
        )
    }

    pub(super) fn is_confirmed(&self, wanted: Progress) -> bool {
        lock(&self.state).behind(wanted).next().is_none()
    }

    /// Resolves once every replica of the in-sync set has `wanted`, or fails when the term ends.
    pub(super) fn confirm(&self, wanted: Progress) -> Confirming<'_> {
        Confirming { term: self, wanted, waiter: None }
    }

    pub(super) fn timed_out(&self, timeout: Duration) -> Error {
        let behind = Vec::from_iter(lock(&self.state).behind(self.current()).copied());
        let log = self.log.id();
        let awaited = if behind.is_empty() { "its drive".to_owned() } else { format!("the replicas {behind:?}") };
        Error::Unconfirmed(format!("log {log} has waited {timeout:?} for {awaited}"))
    }
}

pub(super) struct Confirming<'a> {
    term: &'a Term,
    wanted: Progress,
    waiter: Option<u64>,
}

impl Confirming<'_> {
    /// Returns the waker, which the caller drops after the lock is released, since that runs the application's code.
    fn unregister(&mut self, state: &mut State) -> Option<Waker> {
        let own = self.waiter.take()?;
        let index = state.waiters.binary_search_by_key(&own, |(number, ..)| *number).ok()?;
        Some(state.waiters.remove(index).2)
    }
}

impl Future for Confirming<'_> {
    type Output = Result<()>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        let term = self.term;
        let _replaced;
        let mut state = lock(&term.state);
        _replaced = self.unregister(&mut state);
        // The write may have gone into a later term, whose records the progress says nothing about.
        if state.has_ended {
            let (log, epoch) = (term.log.id(), term.epoch);
            return Poll::Ready(Err(Error::Unconfirmed(format!("log {log} has stopped leading epoch {epoch}"))));
        }
        if state.behind(self.wanted).next().is_none() {
            return Poll::Ready(Ok(()));
        }
        state.last_waiter_id += 1;
        let number = *self.waiter.insert(state.last_waiter_id);
        state.waiters.push((number, self.wanted, context.waker().clone()));
        Poll::Pending
    }
}

impl Drop for Confirming<'_> {
    fn drop(&mut self) {
        let term = self.term;
        let _waker = self.waiter.and_then(|_| self.unregister(&mut lock(&term.state)));
    }
}
