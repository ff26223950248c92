//! The replica's side of a fetch session with one leader.

use super::messages::{self, Added, Applied, GroupOffset, Header, Refusal, Request, Response, Slot, Update};
use super::roles::unless_offline;
use super::{Partition, Replication};
use crate::calls::lock;
use crate::{Error, Log, Result, Strandline};
use futures_util::{StreamExt, stream};
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline::pending::block_on;
use strandline::{EncodedUpdates, LogId, Offset, Reservation};
use strandline_sweeper::node::{Committed, Node};

/// A partition that has failed joins the session again after this long.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How many partitions are updated concurrently.
const CONCURRENCY: usize = 512;

impl Strandline {
    /// On the node `replica`: the next request to the node `leader`, for all partitions that [follow](Log::become_replica)
    /// it. Send it over any transport to [`Strandline::serve_fetch`], and pass the response to [`Strandline::apply_fetch`].
    /// Does not block.
    ///
    /// Run one fetch at a time with each leader. After a timeout or any error, just start the next: it then names all
    /// partitions again, whereas it otherwise names only those that have changed.
    pub fn fetch_request(&self, replica: u64, leader: u64) -> Result<Vec<u8>> {
        let replication = self.replication()?;
        let request = lock(&replication.fetchers).entry(leader).or_default().request(replica, leader);
        Ok(messages::finish(Vec::new(), &request, messages::REQUEST))
    }

    /// On a replica: durably applies the response to its last [request](Strandline::fetch_request), with the records,
    /// truncations, start offsets, high watermarks and consumer offsets of the leader.
    ///
    /// Returns the partitions that could not be copied, which later requests retry. [`Error::NotLeader`] is normal while
    /// roles change. After [`Error::Conflict`], the leader lacks records that the replica knows to be acknowledged, as when
    /// its topic was recreated. To accept that, delete the topic here and create it again.
    #[inline]
    pub fn apply_fetch(&self, response: Vec<u8>) -> Result<Vec<(Log, Error)>> {
        block_on(self.apply_fetch_async(response))
    }

    /// The non-blocking form of [`Strandline::apply_fetch`].
    pub async fn apply_fetch_async(&self, response: Vec<u8>) -> Result<Vec<(Log, Error)>> {
        let fields = messages::decode(&response, messages::RESPONSE)?;
        let replication = self.replication()?;
        let updates = EncodedUpdates::new(response);
        let failures = self.call(|node| async move { replication.apply(&node, fields, &updates).await }).await?;
        Ok(failures.into_iter().map(|(log, error)| (self.wrap(log), error)).collect())
    }
}

/// A partition in the session, with the leader epoch in which it is followed.
#[derive(Clone)]
struct Member {
    partition: Arc<Partition>,
    epoch: u64,
}

#[derive(Default)]
pub(super) struct Fetcher {
    /// The last request, until its response arrives.
    awaited: Option<Header>,
    /// The next request, if the last response was applied to its end.
    next: Option<Header>,
    /// The session that the slots belong to.
    session: u64,
    slots: HashMap<Slot, Member>,
    slot_of: HashMap<LogId, Slot>,
    slot_count: Slot,
    /// The partitions that are not in the session, and those that have failed.
    new: BTreeMap<LogId, Member>,
    failed: BTreeMap<LogId, Member>,
    retry_at: Option<Instant>,
    removed: Vec<Slot>,
    applied: Vec<Applied>,
}

impl Fetcher {
    pub fn add(&mut self, partition: Arc<Partition>, epoch: u64) {
        self.remove(partition.log.id());
        self.new.insert(partition.log.id().clone(), Member { partition, epoch });
    }

    pub fn remove(&mut self, log: &LogId) {
        self.new.remove(log);
        self.failed.remove(log);
        if let Some(slot) = self.slot_of.remove(log) {
            self.slots.remove(&slot);
            self.removed.push(slot);
        }
    }

    fn retry_later(&mut self, member: Member) {
        let id = member.partition.log.id().clone();
        self.remove(&id);
        self.failed.insert(id, member);
        self.retry_at.get_or_insert_with(|| Instant::now() + RETRY_DELAY);
    }

    fn request(&mut self, replica: u64, leader: u64) -> Request {
        let next = self.next.take().filter(|next| next.replica == replica && self.slot_count < Slot::MAX / 2);
        let header = next.unwrap_or_else(|| {
            self.new.extend(self.slots.drain().map(|(_, member)| (member.partition.log.id().clone(), member)));
            (self.slot_of, self.slot_count, self.removed, self.applied) = Default::default();
            self.session = RandomState::new().hash_one(Instant::now());
            Header { leader, replica, session: self.session, sequence: 0 }
        });
        if self.retry_at.take_if(|at| *at <= Instant::now()).is_some() {
            self.new.append(&mut self.failed);
        }
        let mut added = Vec::new();
        for (id, member) in
            std::mem::take(&mut self.new).into_iter().filter(|(_, member)| member.partition.log.is_open())
        {
            let log = &member.partition.log;
            if !log.is_available() {
                self.retry_later(member);
                continue;
            }
            let (slot, position) = (self.slot_count, log.replica_position());
            let (topic, partition) = (id.topic.as_bytes().to_vec(), id.range.get());
            let last_epoch = log.epoch_at(Offset(position.end.0.saturating_sub(1)));
            added.push(Added { slot, topic, partition, epoch: member.epoch, position: position.into(), last_epoch });
            self.slot_count += 1;
            self.slot_of.insert(id, slot);
            self.slots.insert(slot, member);
        }
        self.awaited = Some(header);
        Request {
            header,
            added,
            removed: std::mem::take(&mut self.removed),
            applied: std::mem::take(&mut self.applied),
        }
    }
}

/// One entry of a response.
enum Step {
    Update(Update),
    Watermark(Option<u64>),
    Refusal(Refusal),
}

impl Replication {
    async fn apply(
        &self,
        node: &Node,
        response: Response,
        updates: &EncodedUpdates,
    ) -> Result<Vec<(strandline::Log, Error)>> {
        let header = response.header;
        let steps = self.accept(response)?;
        let Some(steps) = steps else { return Ok(Vec::new()) };
        let apply = |(slot, member, step): (Slot, Member, Step)| async move {
            let result = unless_offline(&member.partition.log, member.apply(node, header.leader, step, updates)).await;
            (slot, member, result)
        };
        let steps = steps.into_iter().filter(|(_, member, step)| !member.try_apply_now(header.leader, step));
        // Boxed, since they are large and would be moved several times.
        let steps = Vec::from_iter(steps.map(|step| Box::pin(apply(step))));
        let results: Vec<_> = stream::iter(steps).buffer_unordered(CONCURRENCY).collect().await;
        let mut fetchers = lock(&self.fetchers);
        // A new request may have replaced the session, and its slots.
        let Some(fetcher) = fetchers.get_mut(&header.leader).filter(|fetcher| fetcher.session == header.session) else {
            return Ok(Vec::new());
        };
        let mut failures = Vec::new();
        for (slot, member, result) in results {
            match result {
                // Its role has changed meanwhile.
                _ if !fetcher.slots.contains_key(&slot) => {}
                Ok(Next::Report { position, has_offsets }) => {
                    fetcher.applied.push(Applied { slot, position, has_offsets })
                }
                Ok(Next::Wait) => {}
                Ok(Next::Rejoin) => fetcher.add(member.partition, member.epoch),
                Err(error) => {
                    let log = &member.partition.log;
                    failures.extend(log.is_open().then(|| (log.clone(), error)));
                    fetcher.retry_later(member);
                }
            }
        }
        fetcher.next = Some(Header { sequence: header.sequence + 1, ..header });
        Ok(failures)
    }

    /// `None` if the leader has lost the session.
    fn accept(&self, response: Response) -> Result<Option<Vec<(Slot, Member, Step)>>> {
        let Response { header, has_session, updates, watermarks, refusals } = response;
        let mut fetchers = lock(&self.fetchers);
        let fetcher = fetchers.get_mut(&header.leader).filter(|fetcher| fetcher.awaited == Some(header));
        let fetcher =
            fetcher.ok_or_else(|| Error::Invalid("the response is not to the last request: fetch again".to_owned()))?;
        fetcher.awaited = None;
        let updates = updates.into_iter().map(|update| (update.slot, Step::Update(update)));
        let watermarks = watermarks.into_iter().map(|(slot, offset)| (slot, Step::Watermark(offset)));
        let refusals = refusals.into_iter().map(|(slot, refusal)| (slot, Step::Refusal(refusal)));
        let steps = updates.chain(watermarks).chain(refusals);
        Ok(has_session
            .then(|| steps.filter_map(|(slot, step)| Some((slot, fetcher.slots.get(&slot)?.clone(), step))).collect()))
    }
}

/// What the next request says about a partition.
enum Next {
    Report { position: messages::Position, has_offsets: bool },
    Wait,
    Rejoin,
}

impl Member {
    fn follows(&self, leader: u64) -> bool {
        lock(&self.partition.state).following.is_some_and(|now| (now.leader, now.epoch) == (leader, self.epoch))
    }

    /// Applies a step that only advances the high watermark, unless it would have to wait.
    fn try_apply_now(&self, leader: u64, step: &Step) -> bool {
        let Step::Watermark(Some(offset)) = *step else { return false };
        let Some(_changing) = self.partition.changing.try_lock() else { return false };
        let log = &self.partition.log;
        let is_plain = self.follows(leader) && log.high_watermark().is_some() && log.reservation() == Reservation::None;
        if is_plain {
            log.advance_high_watermark(Offset(offset));
        }
        is_plain
    }

    async fn apply(&self, node: &Node, leader: u64, step: Step, updates: &EncodedUpdates) -> Result<Next> {
        let _changing = self.partition.changing.lock().await;
        let log = &self.partition.log;
        let (id, epoch) = (log.id(), self.epoch);
        if !log.is_open() {
            return Err(Error::NotFound { topic: id.topic.to_string(), partition: id.range.get() });
        }
        if !self.follows(leader) {
            return Ok(Next::Wait);
        }
        // An atomic write from when this log was the leader must not complete in the new leader's epoch.
        if log.reservation() != Reservation::None {
            return Err(Error::DriveOffline(format!("log {id} waits for an unfinished atomic write")));
        }
        match step {
            Step::Update(update) => self.apply_update(node, update, updates).await,
            Step::Watermark(offset) => {
                if offset.is_some() != log.high_watermark().is_some() {
                    log.set_high_watermark(offset.map(Offset)).await.map_err(Error::from_replication)?;
                }
                log.advance_high_watermark(Offset(offset.unwrap_or(0)));
                Ok(Next::Wait)
            }
            Step::Refusal(Refusal::Reset(start)) => {
                if log.earliest() == log.latest() {
                    log.reset(Offset(start)).await?;
                }
                Ok(Next::Rejoin)
            }
            Step::Refusal(Refusal::NotLeader) => {
                Err(Error::NotLeader(format!("node {leader} does not lead log {id} in epoch {epoch}")))
            }
            Step::Refusal(Refusal::Recreated) => Err(self.diverged_error()),
            Step::Refusal(Refusal::Failed { is_retryable, cause }) => {
                let why = format!("node {leader} cannot read log {id}: {}", cause.escape_debug());
                Err(if is_retryable { Error::DriveOffline(why) } else { Error::Invalid(why) })
            }
        }
    }

    async fn apply_update(&self, node: &Node, update: Update, updates: &EncodedUpdates) -> Result<Next> {
        let log = &self.partition.log;
        let records = updates.decode(update.bytes).map_err(Error::from_replication)?;
        // Any leader from the in-sync set has the acknowledged records. Without a high watermark, that is all of them.
        let acknowledged = log.high_watermark().unwrap_or(log.latest());
        if log.truncation_by(&records).is_some_and(|end| end.max(log.earliest()) < acknowledged) {
            return Err(self.diverged_error());
        }
        let applied = match update.incarnation {
            None => log.apply_update(&records).await,
            Some(incarnation) => {
                let known = lock(&self.partition.state)
                    .following
                    .as_mut()
                    .map(|now| *now.incarnation.get_or_insert(incarnation));
                if known != Some(incarnation) {
                    return Err(self.diverged_error());
                }
                log.replicate(&records).await
            }
        };
        applied.map_err(|error| match error {
            strandline::ReplicationError::Diverged { .. } => self.diverged_error(),
            error => Error::from_replication(error),
        })?;
        let position = log.replica_position();
        let offsets = update.offsets.filter(|_| position.end >= records.end());
        let has_offsets = offsets.is_some();
        if let Some(offsets) = offsets {
            let row = |GroupOffset { group, offset, leader_epoch, metadata }| {
                let mut row = Committed::new(offset);
                (row.leader_epoch, row.metadata) = (leader_epoch, metadata);
                (group, row)
            };
            let drive = node.drive_of(log.id())?;
            Box::pin(drive.replace_offsets(log, offsets.into_iter().map(row).collect())).await?;
        }
        Ok(Next::Report { position: position.into(), has_offsets })
    }

    fn diverged_error(&self) -> Error {
        Error::Conflict(format!(
            "the leader's log {} lacks acknowledged records of this replica: one of them was recreated or restored, or the leader was not in sync. Elect another, or delete the topic here and create it again",
            self.partition.log.id()
        ))
    }
}
