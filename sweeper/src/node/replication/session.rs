//! The leader's side of a fetch session. It watches the session's logs, so that idle ones add no cost to a request.
//!
//! A partition has at most one update on its way, so several responses can be in flight and be applied in any order.

use super::messages::{Added, Applied, LANES, Refusal, Request, Response, SentPolicy, Slot, Update, UpdateExtension};
use super::read::{Contents, Read, trusted_time_ms};
use super::rules::history::Version;
use super::term::{Offer, Progress};
use super::turns::{CLASSES, Class, Turns};
use super::{Replication, Term, versions};
use crate::node::clock;
use crate::node::drive::GroupCursor;
use crate::node::error::{NodeError, Reason, Result};
use crate::passes::decide::DeletionPolicy;
use antidote::Mutex;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};
use strandline::{LogId, LogWatch, Offset, RangeNumber, ReplicaPosition, TombstoneHold, Topic};

/// A replica whose disk is full gets everything but records for this long.
const FULL_PAUSE: Duration = Duration::from_millis(200);
/// A series of changes to topics makes a session compare its policies at most this often for each slot.
const POLICY_PAUSE_PER_SLOT: Duration = Duration::from_micros(100);

pub(super) struct Outgoing {
    pub fields: Response,
    pub bytes: Vec<u8>,
    pub max_bytes: usize,
}

impl Outgoing {
    fn free_bytes(&self) -> usize {
        self.max_bytes.saturating_sub(self.bytes.len())
    }
}

/// The slots whose logs have changed, and the requests that wait for one.
#[derive(Default)]
struct Changes(Mutex<(Vec<Slot>, Vec<Waker>)>);

impl Changes {
    fn note(&self, slot: Option<Slot>) {
        let mut changes = self.0.lock();
        changes.0.extend(slot);
        let requests = std::mem::take(&mut changes.1);
        drop(changes);
        for request in requests {
            request.wake();
        }
    }

    fn take(&self, request: &Waker) -> Vec<Slot> {
        let _oldest;
        let mut changes = self.0.lock();
        if !changes.1.iter().any(|known| known.will_wake(request)) {
            changes.1.push(request.clone());
        }
        // Requests that have timed out leave their wakers behind.
        if changes.1.len() > 4 * LANES {
            _oldest = changes.1.remove(0);
        }
        std::mem::take(&mut changes.0)
    }
}

impl Wake for Changes {
    fn wake(self: Arc<Self>) {
        self.note(None);
    }
}

struct SlotWaker(Slot, Arc<Changes>);

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.1.note(Some(self.0));
    }
}

/// What the leader waits for in a slot.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    /// A change to the log, since the replica is up to date.
    Change,
    /// The slot's turn to add to a response.
    Turn,
    /// A read of the log, which is in flight.
    Read,
    /// The replica's report that it has applied an update. `verifies` is false if the update was a truncation.
    Report { verifies: bool, cursor: Option<GroupCursor>, version: Option<Version> },
}

struct Member {
    term: Arc<Term>,
    phase: Phase,
    position: ReplicaPosition,
    is_verified: bool,
    /// Whether its disk has lately refused records.
    is_paused: bool,
    /// The commit count that it was last offered while paused. Offsets past its end have to wait for their records.
    paused_commits: Option<u64>,
    /// The commit count, changes to offsets, start offset and high watermark as the replica knows them.
    commits: Option<u64>,
    cursor: Option<GroupCursor>,
    start: Offset,
    watermark: Option<Offset>,
    policy: Option<DeletionPolicy>,
    /// The version of the consumer offsets that it has, and the one that it knows to be acknowledged.
    version: Option<Version>,
    confirmed: Option<Version>,
    /// What the leader had when it began the last read, and when that was.
    offered: (Progress, Instant),
    /// A replica below the tombstone floor would have to start over if that rose.
    tombstones: Option<TombstoneHold>,
    watch: LogWatch,
    waker: Waker,
}

impl Member {
    fn needs_update(&self, offer: &Offer) -> bool {
        !self.is_verified
            || !offer.is_known
            || (self.position.end < offer.progress.end && !self.is_paused)
            || self.position.end > self.term.log.latest()
            || (self.commits != offer.progress.commits
                && (!self.is_paused || self.paused_commits != offer.progress.commits))
            || self.start != self.term.log.earliest()
    }

    fn class(&self, replica: u64) -> Class {
        let evicted_end = self.term.log.eviction().evicted_end();
        // Comparing reads the record before the replica's end.
        let from = Offset(self.position.end.0.saturating_sub(u64::from(!self.is_verified)));
        let (is_in_sync, is_known) = self.term.standing(replica);
        let end = if is_known { self.offered.0.end } else { self.term.log.latest() };
        if from < evicted_end && self.term.log.earliest() < evicted_end {
            Class::Bucket
        } else if !is_in_sync {
            Class::Outside
        } else if self.position.end < end {
            Class::Behind
        } else {
            Class::Current
        }
    }
}

/// An update that was read for a slot.
struct Fetched {
    slot: Slot,
    share: usize,
    result: Result<Contents>,
}

#[derive(Default)]
pub(super) struct Session {
    replica: u64,
    nonce: u64,
    has_ended: bool,
    /// The lowest sequence number that each lane's next request can have.
    sequences: [u64; LANES],
    members: HashMap<Slot, Member>,
    changes: Arc<Changes>,
    turns: Turns,
    /// Reads in flight, by class. They outlast a request, so that a slow drive or bucket holds up no other partition.
    reads: [FuturesUnordered<BoxFuture<'static, Fetched>>; CLASSES.len()],
    /// A decaying maximum of the responses' sizes.
    recent_bytes: usize,
    /// The node's version of the policies when all slots were last compared, and when that was.
    policies_checked: Option<([u64; 2], Instant)>,
    policies_sent: u64,
    /// The paused slots, and when each is tried again.
    paused: VecDeque<(Instant, Slot)>,
}

impl Session {
    pub(crate) fn new(replica: u64) -> Session {
        Session { replica, nonce: crate::passes::tiering::random() as u64, ..Session::default() }
    }

    /// Completes the requests that still wait, since another session has replaced this one.
    pub(crate) fn end(&mut self) {
        self.has_ended = true;
        self.wake();
    }

    /// Polls the requests that wait.
    pub(crate) fn wake(&self) {
        self.changes.note(None);
    }

    pub(crate) fn release_tombstones(&mut self) {
        for member in self.members.values_mut() {
            member.tombstones = None;
        }
    }

    /// Returns false for a repeated request, whose reports would be taken for those of later updates.
    pub(crate) fn receive(&mut self, replication: &Replication, request: Request, response: &mut Outgoing) -> bool {
        let extension = request.extension;
        if request.header.sequence > 0 && extension.nonce != Some(self.nonce) {
            return false;
        }
        response.fields.nonce = Some(self.nonce);
        match self.sequences.get_mut(extension.lane) {
            Some(next) if *next <= request.header.sequence && !self.has_ended => {
                *next = request.header.sequence.saturating_add(1)
            }
            _ => return false,
        }
        response.bytes.reserve(self.recent_bytes + self.recent_bytes / 4);
        for member in extension.conflicts.iter().filter_map(|slot| self.members.get(slot)) {
            member.term.note_conflict(self.replica);
        }
        for slot in request.removed {
            self.remove(slot);
        }
        self.send_changed_policies(replication, response);
        for added in request.added {
            let slot = added.slot;
            match self.add(replication, added) {
                Ok(()) => self.send_policy(replication, slot, response),
                Err(refusal) => response.fields.refusals.push((slot, refusal)),
            }
        }
        for applied in request.applied {
            self.note_applied(replication, &applied);
        }
        self.pause(replication, request.full);
        true
    }

    /// Also ends the pauses that are over.
    fn pause(&mut self, replication: &Replication, full: Vec<Slot>) {
        while let Some((_, slot)) = self.paused.pop_front_if(|(until, _)| *until <= clock::now()) {
            if let Some(member) = self.members.get_mut(&slot) {
                member.is_paused = false;
                member.waker.wake_by_ref();
            }
        }
        for slot in full {
            if let Some(member) = self.members.get_mut(&slot).filter(|member| !member.is_paused) {
                member.is_paused = true;
                member.paused_commits = None;
                self.paused.push_back((clock::now() + FULL_PAUSE, slot));
                // The leader's own disk may have no need for a pass.
                let log = &member.term.log;
                if let Ok(drive) = replication.drive_of(log.id())
                    && drive.consumed_records(log) > 0
                {
                    drive.store.scheduler().sweeps.request_pass_for(log.id());
                }
            }
        }
    }

    /// A pause ends only with a request, so none may wait much longer.
    pub(crate) fn wait_max(&self) -> Duration {
        if self.paused.is_empty() { Duration::MAX } else { FULL_PAUSE }
    }

    fn send_changed_policies(&mut self, replication: &Replication, response: &mut Outgoing) {
        let version = replication.policy_version();
        let pause = POLICY_PAUSE_PER_SLOT * self.members.len() as u32;
        if self.policies_checked.is_none_or(|(checked, at)| checked != version && clock::since(at) >= pause) {
            self.policies_checked = Some((version, clock::now()));
            for slot in Vec::from_iter(self.members.keys().copied()) {
                self.send_policy(replication, slot, response);
            }
        }
    }

    fn send_policy(&mut self, replication: &Replication, slot: Slot, response: &mut Outgoing) {
        if let Some(member) = self.members.get_mut(&slot)
            && let Some(policy) = replication.policy_for_replicas(member.term.log.id())
            && member.policy.replace(policy) != Some(policy)
        {
            self.policies_sent += 1;
            response.fields.policies.push(SentPolicy { slot, version: self.policies_sent, policy });
        }
    }

    fn note_applied(&mut self, replication: &Replication, &Applied { slot, position, has_offsets }: &Applied) {
        let Some(member) = self.members.get_mut(&slot) else { return };
        let Phase::Report { verifies, cursor, version } = member.phase else { return };
        let (offered, offered_at) = member.offered;
        member.position = position.into();
        member.is_verified = verifies;
        if has_offsets {
            member.commits = offered.commits;
            member.cursor = cursor;
            member.version = version;
        }
        if verifies {
            let progress = Progress { end: member.position.end, commits: member.commits };
            let caught_up_at = (progress.end >= offered.end).then_some(offered_at);
            member.term.set_progress(self.replica, progress, member.version, caught_up_at);
        } else {
            member.term.forget_progress(self.replica);
        }
        // Its producers may be waiting for the release of what these commits have consumed.
        let log = &member.term.log;
        if has_offsets
            && log.has_long_backlog()
            && let Ok(drive) = replication.drive_of(log.id())
        {
            drive.note_consumption(log);
        }
        member.phase = Phase::Turn;
        self.turns.push(member.class(self.replica), slot);
    }

    fn add(&mut self, replication: &Replication, added: Added) -> std::result::Result<(), Refusal> {
        let id = Topic::new(added.topic).ok().zip(RangeNumber::new(added.partition));
        let term = id.and_then(|(topic, partition)| replication.term(&LogId { topic, partition }));
        let term = term.filter(|term| term.epoch == added.epoch && term.log.is_open()).ok_or(Refusal::NotLeader)?;
        term.forget_progress(self.replica);
        let log = &term.log;
        let position = ReplicaPosition::from(added.position);
        let is_ahead = position.end > log.latest();
        if is_ahead && added.last_epoch == term.epoch && log.has_current_bounds() {
            term.note_conflict(self.replica);
            return Err(Refusal::Recreated);
        }
        let member = Member {
            phase: Phase::Turn,
            position,
            is_verified: false,
            is_paused: false,
            paused_commits: None,
            commits: None,
            cursor: None,
            start: log.earliest(),
            watermark: None,
            policy: None,
            version: None,
            confirmed: None,
            offered: (Progress::default(), clock::now()),
            tombstones: None,
            watch: log.watch(),
            waker: Arc::new(SlotWaker(added.slot, self.changes.clone())).into(),
            term,
        };
        self.turns.push(member.class(self.replica), added.slot);
        self.members.insert(added.slot, member);
        Ok(())
    }

    fn remove(&mut self, slot: Slot) {
        if let Some(member) = self.members.remove(&slot) {
            member.term.forget_progress(self.replica);
        }
    }

    /// Ready once the response has something.
    pub(crate) fn poll_fill(
        &mut self,
        replication: &Replication,
        response: &mut Outgoing,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        if self.has_ended {
            return Poll::Ready(());
        }
        for slot in self.changes.take(context.waker()) {
            if let Some(member) = self.members.get_mut(&slot).filter(|member| member.phase == Phase::Change) {
                member.phase = Phase::Turn;
                self.turns.push(member.class(self.replica), slot);
            }
        }
        // A read wakes whichever requests are waiting when it completes.
        let waker = Waker::from(self.changes.clone());
        let context = &mut Context::from_waker(&waker);
        for class in self.turns.order() {
            self.serve_class(class, replication, response, context);
        }
        let Response { updates, watermarks, refusals, confirmed, .. } = &response.fields;
        if updates.is_empty() && watermarks.is_empty() && refusals.is_empty() && confirmed.is_empty() {
            return Poll::Pending;
        }
        self.recent_bytes = response.bytes.len().max(self.recent_bytes / 4 * 3);
        if self.turns.has_local() {
            waker.wake();
        }
        Poll::Ready(())
    }

    fn serve_class(
        &mut self,
        class: Class,
        replication: &Replication,
        response: &mut Outgoing,
        context: &mut Context<'_>,
    ) {
        let share = self.turns.begin(class, response.free_bytes(), response.max_bytes);
        self.collect_reads(class, replication, response, context);
        let now = clock::now();
        // Start a turn only if a whole share fits. Otherwise the same partitions would get the short turn every time.
        while share <= response.free_bytes()
            && let Some(slot) = self.turns.next(class, response.max_bytes)
        {
            let Some(read) = self.take_turn(replication, slot, share, now, response) else { continue };
            let mut read = read.run().map(move |result| Fetched { slot, share, result }).boxed();
            // Recent records are in memory.
            if let Poll::Ready(fetched) = read.poll_unpin(context) {
                self.send(replication, fetched, response);
            } else {
                self.turns.begin_read(class, share);
                self.reads[class as usize].push(read);
            }
        }
        self.collect_reads(class, replication, response, context);
    }

    fn collect_reads(
        &mut self,
        class: Class,
        replication: &Replication,
        response: &mut Outgoing,
        context: &mut Context<'_>,
    ) {
        while response.free_bytes() > 0
            && let Poll::Ready(Some(fetched)) = self.reads[class as usize].poll_next_unpin(context)
        {
            self.turns.end_read(class, fetched.share);
            self.send(replication, fetched, response);
        }
    }

    /// Returns the read that the slot needs, if any.
    fn take_turn(
        &mut self,
        replication: &Replication,
        slot: Slot,
        bytes: usize,
        now: Instant,
        response: &mut Outgoing,
    ) -> Option<Read> {
        let member = self.members.get_mut(&slot)?;
        let log = &member.term.log;
        let mut offer = member.term.offer(self.replica);
        if offer.is_some_and(|offer| !member.needs_update(&offer)) {
            // Check again after registering, or a change could be missed.
            member.watch.register(member.waker.clone());
            offer = member.term.offer(self.replica);
        }
        let Some(offer) = offer.filter(|_| log.is_open()) else {
            self.remove(slot);
            response.fields.refusals.push((slot, Refusal::NotLeader));
            return None;
        };
        if offer.confirmed > member.confirmed {
            member.confirmed = offer.confirmed;
            response.fields.confirmed.extend(offer.confirmed.map(|version| (slot, version)));
        }
        let has_moved = member.watermark.replace(offer.watermark) != Some(offer.watermark);
        if !member.needs_update(&offer) {
            member.phase = Phase::Change;
            if has_moved {
                response.fields.watermarks.push((slot, offer.watermark.0));
            }
            return None;
        }
        member.phase = Phase::Read;
        member.paused_commits = offer.progress.commits;
        member.start = log.earliest();
        member.offered = (offer.progress, now);
        Some(Read {
            term: member.term.clone(),
            offer,
            position: member.position,
            is_verified: member.is_verified,
            is_paused: member.is_paused,
            bytes,
            now_ms: trusted_time_ms(replication, log),
            drive: (member.commits != offer.progress.commits).then(|| replication.drive_of(log.id())),
            cursor: member.cursor,
        })
    }

    fn send(&mut self, replication: &Replication, Fetched { slot, result, .. }: Fetched, response: &mut Outgoing) {
        let Some(member) = self.members.get_mut(&slot) else { return };
        let refusal = match result {
            // What was read may be from a later leader's epoch.
            _ if member.term.has_ended() => Refusal::NotLeader,
            Err(NodeError::Refused(Reason::NotLeader, _)) => Refusal::NotLeader,
            Err(error) => Refusal::Failed { is_retryable: is_retryable(&error), cause: error.to_string() },
            Ok(Contents { records, leader, mut offsets, cursor, ages }) => {
                let log = &member.term.log;
                if let Some(offsets) = &mut offsets {
                    replication.add_declared(log, offsets);
                }
                let sent = offsets.as_ref().and_then(versions::history_in).and_then(|history| history.latest());
                let version = sent.or(member.version);
                member.phase = Phase::Report { verifies: records.matched().is_some(), cursor, version };
                member.tombstones = (records.end().0 < leader.tombstone_floor).then(|| log.hold_tombstones());
                let start = response.bytes.len();
                records.encode(&mut response.bytes);
                let incarnation = (!member.is_verified).then(|| log.identity().1);
                let bytes = start..response.bytes.len();
                let extension = UpdateExtension { leader, offsets };
                response.fields.updates.push(Update { slot, bytes, incarnation, reserved: (), extension, ages });
                return;
            }
        };
        self.remove(slot);
        response.fields.refusals.push((slot, refusal));
    }
}

fn is_retryable(error: &NodeError) -> bool {
    match error {
        NodeError::Read(error) => error.is_retryable() || error.is_device_error(),
        error => matches!(error, NodeError::Operation(_) | NodeError::Refused(Reason::DriveOffline, _)),
    }
}
