//! The leader's side of a fetch session. It watches the session's logs, so that idle ones add no cost to a request.

use super::messages::{self, Added, Applied, GroupOffset, Header, Refusal, Request, Response, Slot, Update};
use super::roles::unless_offline;
use super::term::Progress;
use super::{Replication, Term};
use crate::calls::lock;
use crate::{Error, Result, Strandline};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use strandline::pending::block_on;
use strandline::{LogId, LogWatch, Offset, RangeNumber, ReplicaPosition, ReplicaUpdate, Topic};
use strandline_sweeper::node::{Drive, Node};

/// A partition's share of a response is at least this large, so that few turns drain a backlog.
const SHARE_BYTES_MIN: usize = 64 << 10;
/// The reads from the disk or the bucket that are in flight may add up to this many responses.
const READ_AHEAD_RESPONSES: usize = 8;

impl Strandline {
    /// On a leader: responds to a replica's [request](Strandline::fetch_request). It waits up to `max_wait` for a change,
    /// and returns about `max_bytes`, or one batch if that is larger. Partitions with a backlog take turns.
    ///
    /// The request also reports the replica's progress, which raises the high watermarks. A replica learns of its own new
    /// partitions only between two requests, so keep `max_wait` below a second.
    #[inline]
    pub fn serve_fetch(&self, request: &[u8], max_bytes: usize, max_wait: Duration) -> Result<Vec<u8>> {
        block_on(self.serve_fetch_async(request, max_bytes, max_wait))
    }

    /// The non-blocking form of [`Strandline::serve_fetch`].
    pub async fn serve_fetch_async(&self, request: &[u8], max_bytes: usize, max_wait: Duration) -> Result<Vec<u8>> {
        let request = messages::decode(request, messages::REQUEST)?;
        let replication = self.replication()?;
        self.call(
            |node| async move { Ok(replication.serve(&node, request, max_bytes.clamp(1, 1 << 28), max_wait).await) },
        )
        .await
    }
}

/// A replica's latest session, which is taken out while it serves a request.
pub(super) struct Latest {
    id: u64,
    session: Option<Session>,
}

impl Replication {
    async fn serve(&self, node: &Node, request: Request, max_bytes: usize, max_wait: Duration) -> Vec<u8> {
        let header = request.header;
        let (updates, watermarks, refusals) = Default::default();
        let fields = Response { header, has_session: false, updates, watermarks, refusals };
        let mut response = Outgoing { fields, bytes: Vec::new(), max_bytes };
        if let Some(mut session) = self.take_session(header) {
            response.fields.has_session = true;
            response.bytes.reserve(session.recent_bytes + session.recent_bytes / 4);
            session.receive(self, request, &mut response);
            // Let the writers that this request has confirmed run first, so that the leader commits while the replica
            // does.
            yield_now().await;
            self.timers.within(max_wait, poll_fn(|context| session.poll_fill(node, &mut response, context))).await;
            session.recent_bytes = response.bytes.len().max(session.recent_bytes / 4 * 3);
            session.sequence += 1;
            let mut sessions = lock(&self.sessions);
            if let Some(latest) = sessions.get_mut(&header.replica).filter(|latest| latest.id == header.session) {
                latest.session = Some(session);
            }
        }
        messages::finish(response.bytes, &response.fields, messages::RESPONSE)
    }

    fn take_session(&self, header: Header) -> Option<Session> {
        let _replaced;
        let mut sessions = lock(&self.sessions);
        let known = sessions.get_mut(&header.replica).filter(|latest| latest.id == header.session);
        match known {
            Some(latest) => latest.session.take_if(|session| session.sequence == header.sequence),
            None if header.sequence == 0 => {
                _replaced = sessions.insert(header.replica, Latest { id: header.session, session: None });
                Some(Session { replica: header.replica, ..Session::default() })
            }
            None => None,
        }
    }
}

async fn yield_now() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

struct Outgoing {
    fields: Response,
    bytes: Vec<u8>,
    max_bytes: usize,
}

/// The slots whose logs have changed, and the task that waits for one.
#[derive(Default)]
struct Changes(Mutex<(Vec<Slot>, Option<Waker>)>);

struct SlotWaker(Slot, Arc<Changes>);

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        let task = {
            let mut changes = lock(&self.1.0);
            changes.0.push(self.0);
            changes.1.take()
        };
        task.into_iter().for_each(Waker::wake);
    }
}

/// What the leader waits for in a slot.
#[derive(Clone, Copy, PartialEq)]
enum Phase {
    /// A change to the log, since the replica is up to date.
    Change,
    /// The slot's turn to add to a response.
    Turn,
    /// A read of the log, which is in flight.
    Read,
    /// The replica's report that it has applied an update. `verifies` is false if the update was a truncation.
    /// `commits` is the log's commit count, if the update included the consumer offsets.
    Report { verifies: bool, commits: Option<u64> },
}

struct Member {
    term: Arc<Term>,
    phase: Phase,
    position: ReplicaPosition,
    is_verified: bool,
    /// The commit count, start offset and high watermark as the replica knows them.
    commits: Option<u64>,
    start: Offset,
    watermark: Option<Offset>,
    watch: LogWatch,
    waker: Waker,
}

/// The consumer offsets come with the log's count of commits.
type UpdateWithOffsets = (ReplicaUpdate, Option<(u64, Vec<GroupOffset>)>);

/// An update that was read for a slot.
struct Fetched {
    slot: Slot,
    share: usize,
    result: Result<UpdateWithOffsets>,
}

#[derive(Default)]
pub(super) struct Session {
    replica: u64,
    /// The sequence number of the next request.
    sequence: u64,
    members: HashMap<Slot, Member>,
    changes: Arc<Changes>,
    turns: VecDeque<Slot>,
    /// Reads in flight. They outlast a request, so that a slow drive or bucket holds up no other partition.
    reads: FuturesUnordered<BoxFuture<'static, Fetched>>,
    reading_bytes: usize,
    /// A decaying maximum of the responses' sizes.
    recent_bytes: usize,
}

impl Session {
    fn receive(&mut self, replication: &Replication, request: Request, response: &mut Outgoing) {
        request.removed.into_iter().for_each(|slot| self.remove(slot));
        for added in request.added {
            let slot = added.slot;
            match self.add(replication, added) {
                Ok(()) => self.turns.push_back(slot),
                Err(refusal) => response.fields.refusals.push((slot, refusal)),
            }
        }
        for Applied { slot, position, has_offsets } in request.applied {
            let Some(member) = self.members.get_mut(&slot) else { continue };
            let Phase::Report { verifies, commits } = member.phase else { continue };
            member.position = position.into();
            member.is_verified = verifies;
            member.commits = commits.filter(|_| has_offsets).or(member.commits);
            member.phase = Phase::Turn;
            let progress = Progress { end: member.position.end, commits: member.commits };
            member.term.set_progress(self.replica, verifies.then_some(progress));
            self.turns.push_back(slot);
        }
    }

    fn add(&mut self, replication: &Replication, added: Added) -> std::result::Result<(), Refusal> {
        let id = Topic::new(added.topic).ok().zip(RangeNumber::new(added.partition));
        let term = id.and_then(|(topic, range)| replication.term(&LogId { topic, range }));
        let term = term.filter(|term| term.epoch == added.epoch && term.log.is_open()).ok_or(Refusal::NotLeader)?;
        term.set_progress(self.replica, None);
        let log = &term.log;
        let position = ReplicaPosition::from(added.position);
        let is_ahead = position.end > log.latest();
        if is_ahead && added.last_epoch == term.epoch && log.is_available() {
            return Err(Refusal::Recreated);
        }
        // An empty replica has no records to compare, but it may have trimmed those of another log.
        let has_trimmed = position.last_epoch.is_none() && position.end > log.earliest();
        if has_trimmed && !is_ahead && log.epoch_at(Offset(position.end.0 - 1)) != added.last_epoch {
            return Err(Refusal::Reset(log.earliest().0));
        }
        let waker = Arc::new(SlotWaker(added.slot, self.changes.clone())).into();
        let (watch, start) = (log.watch(), log.earliest());
        let member = Member {
            term,
            phase: Phase::Turn,
            position,
            is_verified: false,
            commits: None,
            start,
            watermark: None,
            watch,
            waker,
        };
        self.members.insert(added.slot, member);
        Ok(())
    }

    fn remove(&mut self, slot: Slot) {
        self.members.remove(&slot).inspect(|member| member.term.set_progress(self.replica, None));
    }

    /// Ready once the response has something.
    fn poll_fill(&mut self, node: &Node, response: &mut Outgoing, context: &mut Context<'_>) -> Poll<()> {
        let (changed, _task) =
            std::mem::replace(&mut *lock(&self.changes.0), (Vec::new(), Some(context.waker().clone())));
        for slot in changed {
            if let Some(member) = self.members.get_mut(&slot).filter(|member| member.phase == Phase::Change) {
                member.phase = Phase::Turn;
                self.turns.push_back(slot);
            }
        }
        self.collect_reads(response, context);
        let share =
            (response.max_bytes / self.turns.len().max(1)).max(SHARE_BYTES_MIN.min(response.max_bytes / 4)).max(1);
        // Start a turn only if a whole share fits. Otherwise the same partitions would get the short turn every time.
        while share <= response.max_bytes.saturating_sub(response.bytes.len())
            && self.reading_bytes / READ_AHEAD_RESPONSES < response.max_bytes
            && let Some(slot) = self.turns.pop_front()
        {
            self.take_turn(node, slot, share, response, context);
        }
        self.collect_reads(response, context);
        let Response { updates, watermarks, refusals, .. } = &response.fields;
        if updates.is_empty() && watermarks.is_empty() && refusals.is_empty() { Poll::Pending } else { Poll::Ready(()) }
    }

    fn collect_reads(&mut self, response: &mut Outgoing, context: &mut Context<'_>) {
        while response.bytes.len() < response.max_bytes
            && let Poll::Ready(Some(fetched)) = self.reads.poll_next_unpin(context)
        {
            self.reading_bytes -= fetched.share;
            self.send(fetched, response);
        }
    }

    fn take_turn(&mut self, node: &Node, slot: Slot, share: usize, response: &mut Outgoing, context: &mut Context<'_>) {
        let Some(member) = self.members.get_mut(&slot) else { return };
        let log = &member.term.log;
        let needs_update = |member: &Member| {
            let Progress { end, commits } = member.term.current();
            !member.is_verified
                || member.position.end != end
                || member.commits != commits
                || member.start != member.term.log.earliest()
                || !member.term.knows(self.replica)
        };
        // Check again after registering, or a change could be missed.
        if !needs_update(member) {
            member.watch.register(member.waker.clone());
        }
        if member.term.has_ended() || !log.is_open() {
            self.remove(slot);
            return response.fields.refusals.push((slot, Refusal::NotLeader));
        }
        if !needs_update(member) {
            member.phase = Phase::Change;
            if std::mem::replace(&mut member.watermark, log.high_watermark()) != member.watermark {
                response.fields.watermarks.push((slot, member.watermark.map(|offset| offset.0)));
            }
            return;
        }
        member.phase = Phase::Read;
        (member.start, member.watermark) = (log.earliest(), log.high_watermark());
        let count = log.commit_count();
        let offsets = (member.commits != Some(count)).then(|| node.drive_of(log.id()).map(|drive| (drive, count)));
        let read = read(member.term.clone(), member.position, member.is_verified, share, offsets);
        let mut read = read.map(move |result| Fetched { slot, share, result }).boxed();
        // Recent records are in memory.
        match read.poll_unpin(context) {
            Poll::Ready(fetched) => self.send(fetched, response),
            Poll::Pending => {
                self.reading_bytes += share;
                self.reads.push(read);
            }
        }
    }

    fn send(&mut self, Fetched { slot, result, .. }: Fetched, response: &mut Outgoing) {
        let Some(member) = self.members.get_mut(&slot) else { return };
        let refusal = match result {
            // What was read may be from a later leader's epoch.
            _ if member.term.has_ended() => Refusal::NotLeader,
            Err(error) => Refusal::Failed { is_retryable: error.is_retryable(), cause: error.to_string() },
            Ok((update, offsets)) => {
                let (commits, offsets) = offsets.unzip();
                member.phase = Phase::Report { verifies: update.matched().is_some(), commits };
                let start = response.bytes.len();
                update.encode(&mut response.bytes);
                let incarnation = (!member.is_verified).then(|| member.term.log.identity().1);
                return response.fields.updates.push(Update {
                    slot,
                    bytes: start..response.bytes.len(),
                    incarnation,
                    offsets,
                });
            }
        };
        self.remove(slot);
        response.fields.refusals.push((slot, refusal));
    }
}

/// `offsets` has the log's drive and its count of commits, if the replica lacks some.
async fn read(
    term: Arc<Term>,
    position: ReplicaPosition,
    is_verified: bool,
    bytes: usize,
    offsets: Option<strandline_sweeper::node::Result<(Drive, u64)>>,
) -> Result<UpdateWithOffsets> {
    let log = &term.log;
    // The end of a log whose drive is offline may be outdated.
    if !log.is_available() {
        return Err(Error::DriveOffline("its drive is offline".to_owned()));
    }
    unless_offline(log, async {
        let end = log.latest();
        let update = log.fetch_update(position, bytes, is_verified).await?;
        let Some((drive, count)) = offsets.transpose()?.filter(|_| update.matched().is_some()) else {
            return Ok((update, None));
        };
        let rows = drive.offsets_of(log).await?;
        // Send the consumer offsets only once the replica will have the records below them.
        let fits = update.end() >= end || rows.values().all(|row| row.offset <= update.end().0 as i64);
        let rows = rows.into_iter().map(|(group, row)| GroupOffset {
            group,
            offset: row.offset,
            leader_epoch: row.leader_epoch,
            metadata: row.metadata,
        });
        Ok((update, fits.then(|| (count, rows.collect()))))
    })
    .await
}
