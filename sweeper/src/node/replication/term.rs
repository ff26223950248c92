//! A partition's time as the leader of one epoch: how far its replicas are, and the writes that wait for them.

use super::ledger::Ledger;
use super::resolver::Signal;
use super::rules::history::{History, Version};
use super::rules::writes::{Link, Stage};
use super::status::ReplicaStatus;
use crate::defect::Defect;
use crate::node::clock;
use crate::node::error::{NodeError, Reason, Result};
use antidote::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use strandline::{Log, Offset, outlined};

/// A replica in conflict says so with each retry. After this long without one, it is taken to be gone.
const CONFLICT_MEMORY: Duration = Duration::from_secs(60);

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

/// What a call waits for.
#[derive(Clone, Debug, Default)]
pub(super) struct Wanted {
    pub progress: Progress,
    /// The end of the records that no unfinished atomic write may hide.
    pub readable: Offset,
    /// The sequence numbers of the links that have to be settled.
    pub links: Range<u64>,
    /// The call fails if fewer copies than this are in sync by then.
    pub copies: usize,
}

impl Wanted {
    pub(crate) fn records(end: Offset) -> Wanted {
        Wanted { progress: Progress { end, commits: None }, readable: end, ..Wanted::default() }
    }
}

#[derive(Default)]
struct Replica {
    node: u64,
    is_in_sync: bool,
    /// `None` until its records were compared with the leader's.
    progress: Option<Progress>,
    /// The version of the consumer offsets that it has reported with that.
    version: Option<Version>,
    /// Its last reported end, which outlasts its session.
    last_end: Option<Offset>,
    /// When it last had all that the leader had, if it is known to be behind.
    behind_since: Option<Instant>,
    conflict_at: Option<Instant>,
}

impl Replica {
    fn holds_up(&self, wanted: Progress) -> bool {
        self.is_in_sync && !self.progress.is_some_and(|own| own.covers(wanted))
    }
}

#[derive(Default)]
struct State {
    has_ended: bool,
    replicas: Vec<Replica>,
    ledger: Ledger,
    /// The history of the consumer offsets as last submitted, and their latest version that the in-sync set has had.
    history: History,
    confirmed: Option<Version>,
    /// From the ledger: the limit of the high watermark, and the sequence numbers of the unsettled links.
    readable_end: Offset,
    unsettled: Vec<u64>,
    /// The waiting calls, sorted by ID.
    waiters: Vec<(u64, Wanted, Waker)>,
    last_waiter_id: u64,
}

impl State {
    fn replica(&mut self, node: u64) -> &mut Replica {
        let index = self.replicas.partition_point(|replica| replica.node < node);
        if self.replicas.get(index).is_none_or(|replica| replica.node != node) {
            self.replicas.insert(index, Replica { node, ..Replica::default() });
        }
        &mut self.replicas[index]
    }

    /// The leader's copy and those of its in-sync set.
    fn copies(&self) -> usize {
        1 + self.replicas.iter().filter(|replica| replica.is_in_sync).count()
    }

    fn has(&self, wanted: &Wanted) -> bool {
        let unsettled = self.unsettled.get(self.unsettled.partition_point(|sequence| *sequence < wanted.links.start));
        wanted.readable <= self.readable_end
            && unsettled.is_none_or(|sequence| *sequence >= wanted.links.end)
            && !self.replicas.iter().any(|replica| replica.holds_up(wanted.progress))
    }
}

/// What a session needs to know for one replica's turn.
#[derive(Clone, Copy)]
pub(super) struct Offer {
    /// The records and commits that can be sent.
    pub progress: Progress,
    pub watermark: Offset,
    pub is_in_sync: bool,
    /// Whether the replica's progress is known.
    pub is_known: bool,
    /// The latest acknowledged version of the consumer offsets that the replica has.
    pub confirmed: Option<Version>,
}

pub(in crate::node) struct Term {
    pub(super) log: Log,
    pub(super) epoch: u64,
    /// The log's end when the term began.
    inherited: Offset,
    /// Names the term in the history of the consumer offsets.
    id: u32,
    resolver: Arc<Signal>,
    state: Mutex<State>,
    pub(super) consumption: Mutex<Consumption>,
}

/// How far all groups have read, by the commits that the in-sync replicas have.
#[derive(Default)]
pub(super) struct Consumption {
    pub end: Offset,
    /// A later end, and what the replicas need for it.
    pub next: Option<(Offset, Wanted)>,
}

impl Term {
    pub(super) fn new(log: Log, epoch: u64, ledger: Ledger, history: History, resolver: Arc<Signal>) -> Term {
        assert_eq!(log.leader_epoch(), epoch, "the epoch of {} is durable before its term", log.id());
        let state = Mutex::new(State { ledger, history, ..State::default() });
        let id = crate::passes::tiering::random() as u32;
        Term { inherited: log.latest(), id, log, epoch, resolver, state, consumption: Mutex::default() }
    }

    /// What the leader itself has.
    pub(super) fn current(&self) -> Progress {
        Progress { end: self.log.latest(), commits: Some(self.log.commit_count()) }
    }

    /// The commits so far. A replica reports those only once it has the records below them, so later ones do not matter.
    pub(super) fn all_commits(&self) -> Wanted {
        Wanted { progress: Progress { end: Offset(0), ..self.current() }, ..Wanted::default() }
    }

    /// All records, commits and atomic writes so far. Each in-sync replica has to report after this call, which shows that
    /// it has no later leader.
    pub(super) fn everything(&self) -> Wanted {
        if !Defect::RespondAlone.is_injected() {
            self.log.note_commit();
        }
        let progress = self.current();
        Wanted { progress, readable: progress.end, links: 0..self.state.lock().ledger.next_sequence(), copies: 0 }
    }

    /// What it takes for all records of earlier leaders to be readable. `None` if they are.
    pub(super) fn unreadable(&self) -> Option<Wanted> {
        let is_behind = self.log.high_watermark().is_some_and(|end| end < self.inherited);
        (is_behind && !Defect::ScanAtOnce.is_injected()).then(|| Wanted::records(self.inherited))
    }

    /// `None` once the term has ended.
    pub(super) fn offer(&self, node: u64) -> Option<Offer> {
        // In this order, each record below the end has its link in the ledger, and each stored link is counted.
        let end = self.log.latest();
        let mut state = self.state.lock();
        let progress = Progress { end: end.min(state.ledger.linked_end()), commits: Some(self.log.commit_count()) };
        let watermark = self.log.high_watermark().unwrap_or(end.min(state.readable_end));
        let Replica { is_in_sync, progress: reported, version, .. } = *state.replica(node);
        let version = reported.and(version);
        let confirmed = if state.copies() == 1 { version } else { version.min(state.confirmed) };
        let offer = Offer { progress, watermark, is_in_sync, is_known: reported.is_some(), confirmed };
        (!state.has_ended).then_some(offer)
    }

    pub(super) fn advance_history(&self) -> History {
        let mut state = self.state.lock();
        state.history.advance(self.id);
        state.history.clone()
    }

    pub(super) fn confirmed(&self) -> Option<Version> {
        self.state.lock().confirmed
    }

    pub(super) fn copies(&self) -> usize {
        self.state.lock().copies()
    }

    pub(super) fn check_copies(&self, min: usize) -> Result<()> {
        if min <= 1 || self.copies() >= min {
            return Ok(());
        }
        Err(Reason::TooFewCopies.because(format!(
            "log {} has fewer than {min} copies in sync, which copies_min requires: add a replica to its in-sync set",
            self.log.id()
        )))
    }

    /// Whether a replica is in the in-sync set, and whether it has reported since it joined that or its session.
    pub(super) fn standing(&self, node: u64) -> (bool, bool) {
        let mut state = self.state.lock();
        let replica = state.replica(node);
        (replica.is_in_sync, replica.progress.is_some())
    }

    pub(super) fn has_ended(&self) -> bool {
        self.state.lock().has_ended
    }

    pub(super) fn end(&self) {
        let mut state = self.state.lock();
        state.has_ended = true;
        self.advance(state);
        self.log.wake_watchers();
    }

    /// A replica that joins or leaves has to report again, since it may have lost its data while it was away.
    pub(super) fn set_in_sync(&self, nodes: &[u64]) {
        let mut state = self.state.lock();
        for node in nodes {
            state.replica(*node);
        }
        for replica in &mut state.replicas {
            if replica.is_in_sync != nodes.contains(&replica.node) {
                replica.is_in_sync = !replica.is_in_sync;
                replica.progress = None;
            }
        }
        self.advance(state);
        self.log.wake_watchers();
    }

    /// Takes a replica's report. `caught_up_at` is when the leader had no more than that, if it is known.
    pub(super) fn set_progress(
        &self,
        node: u64,
        progress: Progress,
        version: Option<Version>,
        caught_up_at: Option<Instant>,
    ) {
        let mut state = self.state.lock();
        let replica = state.replica(node);
        replica.progress = Some(progress);
        replica.version = version;
        replica.last_end = Some(progress.end);
        replica.conflict_at = None;
        replica.behind_since =
            if progress.covers(self.current()) { None } else { caught_up_at.or(replica.behind_since) };
        self.advance(state);
    }

    /// Stops counting a replica until it reports again.
    pub(super) fn forget_progress(&self, node: u64) {
        let mut state = self.state.lock();
        if state.replica(node).progress.take().is_some() {
            self.advance(state);
            self.log.wake_watchers();
        }
    }

    pub(super) fn note_conflict(&self, node: u64) {
        self.state.lock().replica(node).conflict_at = Some(clock::now());
    }

    /// For anything but a change to the links.
    pub(super) fn with_ledger<T>(&self, access: impl FnOnce(&mut Ledger) -> T) -> T {
        access(&mut self.state.lock().ledger)
    }

    /// Wakes nothing, since the link's records do not exist yet.
    pub(super) fn add_link(&self, link: Arc<Link>, is_released: Arc<AtomicBool>) {
        let mut state = self.state.lock();
        state.unsettled.push(link.sequence);
        if link.appends() {
            state.readable_end = state.readable_end.min(Offset(link.first));
        }
        state.ledger.add(link, is_released);
    }

    pub(super) fn change_links(&self, change: impl FnOnce(&mut Ledger)) {
        let mut state = self.state.lock();
        change(&mut state.ledger);
        self.advance(state);
        self.log.wake_watchers();
    }

    /// Raises the high watermark, and then wakes the calls that are confirmed, or all if the term has ended.
    fn advance(&self, mut state: MutexGuard<'_, State>) {
        let State { replicas, ledger, readable_end, unsettled, has_ended, confirmed, .. } = &mut *state;
        let has_news = ledger.note_replicated(|entry| {
            let is_pending = entry.share.stage == Stage::Pending;
            let wanted = Progress {
                end: Offset(if is_pending { entry.share.link.end } else { 0 }),
                commits: Some(entry.commits),
            };
            (is_pending && Defect::DecideAlone.is_injected())
                || !replicas.iter().any(|replica| replica.holds_up(wanted))
        });
        *readable_end = if Defect::ReadUndecided.is_injected() { Offset(u64::MAX) } else { ledger.readable_end() };
        unsettled.clear();
        unsettled.extend(ledger.unsettled().map(|link| link.sequence));
        let in_sync = replicas.iter().filter(|replica| replica.is_in_sync);
        let version = in_sync.clone().map(|replica| replica.progress.and(replica.version)).min().flatten();
        let has_confirmed = version > *confirmed && !*has_ended;
        if has_confirmed {
            *confirmed = version;
        }
        let end = in_sync.map(|replica| replica.progress.map(|progress| progress.end)).min().flatten();
        // Under the lock, since an ended term must not move it, and a woken waiter expects its records to be readable.
        let has_moved = end.is_some_and(|end| !*has_ended && self.log.raise_high_watermark(end.min(*readable_end)));
        let mut waiters = std::mem::take(&mut state.waiters);
        let served = Vec::from_iter(waiters.extract_if(.., |(_, wanted, _)| state.has_ended || state.has(wanted)));
        state.waiters = waiters;
        drop(state);
        for (.., waker) in served {
            waker.wake();
        }
        if has_moved || has_confirmed {
            self.log.wake_watchers();
        }
        if has_news {
            self.resolver.wake();
        }
    }

    /// The in-sync replicas, if each has reported in its current session.
    pub(super) fn reporting_in_sync(&self) -> Option<Vec<u64>> {
        let state = self.state.lock();
        let in_sync = state.replicas.iter().filter(|replica| replica.is_in_sync);
        in_sync.map(|replica| replica.progress.map(|_| replica.node)).collect()
    }

    pub(in crate::node) fn lag(&self) -> BTreeMap<u64, u64> {
        let end = self.log.latest();
        let lag = |replica: &Replica| Some((replica.node, end.0.saturating_sub(replica.progress?.end.0)));
        outlined::collect(self.state.lock().replicas.iter().filter_map(lag))
    }

    /// A replica that has stopped fetching is first seen to be behind here, so call this regularly.
    pub(super) fn replicas(&self, now: Instant) -> Vec<ReplicaStatus> {
        let mut state = self.state.lock();
        let current = self.current();
        let status = |replica: &mut Replica| {
            if !replica.progress.is_some_and(|own| own.covers(current)) {
                replica.behind_since.get_or_insert(now);
            }
            ReplicaStatus {
                node: replica.node,
                in_sync: replica.is_in_sync,
                in_conflict: replica.conflict_at.is_some_and(|at| now - at < CONFLICT_MEMORY),
                lag: current.end.0.saturating_sub(replica.last_end.unwrap_or_default().max(self.log.earliest()).0),
                lag_ms: replica.behind_since.map_or(0, |since| (now - since).as_millis() as u64),
            }
        };
        state.replicas.iter_mut().map(status).collect()
    }

    pub(super) fn is_confirmed(&self, wanted: &Wanted) -> bool {
        self.state.lock().has(wanted)
    }

    /// Resolves once every replica of the in-sync set has `wanted`, or fails when the term ends.
    pub(super) fn confirm(&self, wanted: Wanted) -> Confirming<'_> {
        Confirming { term: self, wanted, waiter: None }
    }

    pub(super) fn timed_out(&self, timeout: Duration) -> NodeError {
        let state = self.state.lock();
        let behind = state.replicas.iter().filter(|replica| replica.holds_up(self.current()));
        let behind = Vec::from_iter(behind.map(|replica| replica.node));
        let awaited = if !behind.is_empty() {
            format!("the replicas {behind:?}")
        } else if state.unsettled.is_empty() {
            "its drive".to_owned()
        } else {
            "the other partitions of an atomic write".to_owned()
        };
        Reason::Unconfirmed.because(format!("log {} has waited {timeout:?} for {awaited}", self.log.id()))
    }
}

pub(super) struct Confirming<'a> {
    term: &'a Term,
    wanted: Wanted,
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
        let mut state = term.state.lock();
        _replaced = self.unregister(&mut state);
        // The write may have gone into a later term, whose records the progress says nothing about.
        if state.has_ended {
            let log = term.log.id();
            let epoch = term.epoch;
            return Poll::Ready(Err(
                Reason::Unconfirmed.because(format!("log {log} has stopped leading epoch {epoch}"))
            ));
        }
        if state.has(&self.wanted) {
            if state.copies() < self.wanted.copies {
                let why = format!("the in-sync set of log {} has fallen below copies_min", term.log.id());
                return Poll::Ready(Err(Reason::Unconfirmed.because(why)));
            }
            return Poll::Ready(Ok(()));
        }
        state.last_waiter_id += 1;
        let number = *self.waiter.insert(state.last_waiter_id);
        state.waiters.push((number, self.wanted.clone(), context.waker().clone()));
        Poll::Pending
    }
}

impl Drop for Confirming<'_> {
    fn drop(&mut self) {
        let term = self.term;
        let _waker = self.waiter.and_then(|_| self.unregister(&mut term.state.lock()));
    }
}
