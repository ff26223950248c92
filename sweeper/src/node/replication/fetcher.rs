//! The replica's side of a fetch session with one leader.
//!
//! Each *lane* has one fetch in flight. A lane that starts another without having applied the last has lost a message, and
//! the session starts over.

use super::Replication;
use super::apply::{Member, Next, Step};
use super::messages::{Added, Applied, Header, LANES, Request, RequestExtension, Response, Slot};
use super::partition::Partition;
use crate::node::clock;
use crate::node::error::{NodeError, Reason, Result};
use crate::passes::decide::DeletionPolicy;
use futures_util::{StreamExt, stream};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline::{EncodedUpdates, Log, LogId, outlined};

/// A partition that has failed joins the session again after this long.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// A leader can get its role a little after its replicas, and writes wait until they have met. So it is tried more often
/// at first.
const HANDOVER_TIME: Duration = Duration::from_secs(1);
const HANDOVER_RETRY_DELAY: Duration = Duration::from_millis(10);
/// A lane whose fetch takes this long is taken to be abandoned, with the updates on their way.
const LANE_TIMEOUT: Duration = Duration::from_secs(10);
/// How many partitions are updated concurrently.
const CONCURRENCY: usize = 512;

/// A fetch in flight.
#[derive(Clone, Copy)]
struct Fetch {
    header: Header,
    started: Instant,
    has_response: bool,
    awaits_trims: bool,
}

/// Partitions by the handle IDs of their logs.
type Partitions = HashMap<usize, Arc<Partition>>;

#[derive(Default)]
struct Session {
    /// The header of the next request.
    next: Header,
    /// Set by the leader's first response. Until then, the other lanes send idle requests.
    nonce: Option<u64>,
    slots: HashMap<Slot, Member>,
    slot_of: HashMap<usize, Slot>,
    slot_count: Slot,
    removed: Vec<Slot>,
    conflicts: Vec<Slot>,
    applied: Vec<Applied>,
    full: Vec<Slot>,
}

#[derive(Default)]
pub(super) struct Fetcher {
    session: Session,
    is_open: bool,
    lanes: [Option<Fetch>; LANES],
    /// How often a lane was wrongly taken to be abandoned. Each time doubles the timeout.
    late_responses: u32,
    /// The partitions that are not in the session, and those that have failed.
    new: Partitions,
    failed: Partitions,
    retry_at: Option<Instant>,
    /// When a partition last began to follow the leader.
    followed_at: Option<Instant>,
    /// When the leader last responded, or else was first followed.
    pub heard_at: Option<Instant>,
}

impl Fetcher {
    /// Adds a partition that has got its role. Its leader may not have its own yet.
    pub(crate) fn follow(&mut self, partition: Arc<Partition>) {
        self.followed_at = Some(clock::now());
        self.add(partition);
    }

    pub(crate) fn add(&mut self, partition: Arc<Partition>) {
        if self.new.is_empty() && self.failed.is_empty() && self.session.slots.is_empty() {
            self.heard_at = Some(clock::now());
        }
        self.remove(&partition);
        self.new.insert(partition.log.handle_id(), partition);
    }

    pub(crate) fn remove(&mut self, partition: &Partition) {
        let key = partition.log.handle_id();
        self.new.remove(&key);
        self.failed.remove(&key);
        if let Some(slot) = self.session.slot_of.remove(&key) {
            self.session.slots.remove(&slot);
            self.session.removed.push(slot);
        }
    }

    fn retry_later(&mut self, partition: Arc<Partition>) {
        self.remove(&partition);
        self.failed.insert(partition.log.handle_id(), partition);
        let is_handover = self.followed_at.is_some_and(|at| clock::since(at) < HANDOVER_TIME);
        let retry_at = clock::now() + if is_handover { HANDOVER_RETRY_DELAY } else { RETRY_DELAY };
        self.retry_at = Some(self.retry_at.map_or(retry_at, |earlier| earlier.min(retry_at)));
    }

    fn is_current(&self, fetch: &Fetch) -> bool {
        fetch.header.session == self.session.next.session
    }

    fn request(&mut self, replica: u64, leader: u64, lane: Option<usize>) -> Request {
        let started = clock::now();
        let awaits_trims = lane.is_none();
        let lane = lane.unwrap_or(0);
        let first = || Header { leader, replica, session: crate::passes::tiering::random() as u64, sequence: 0 };
        let timeout = LANE_TIMEOUT * (1 << self.late_responses.min(8));
        let is_abandoned =
            |fetch: &Fetch| self.is_current(fetch) && !fetch.has_response && started - fetch.started > timeout;
        let has_lost = self.lanes[lane].is_some_and(|fetch| self.is_current(&fetch))
            || self.lanes.iter().flatten().any(is_abandoned);
        let is_outdated = self.session.next.replica != replica || self.session.slot_count > Slot::MAX / 2;
        if !self.is_open || has_lost || is_outdated {
            let old = std::mem::replace(&mut self.session, Session { next: first(), ..Session::default() });
            self.new.extend(old.slots.into_values().map(|member| (member.partition.log.handle_id(), member.partition)));
            self.is_open = true;
        }
        let is_idle = self.session.nonce.is_none() && self.lanes.iter().flatten().any(|fetch| self.is_current(fetch));
        let mut extension = RequestExtension { lane, is_idle, conflicts: Vec::new(), nonce: self.session.nonce };
        let mut request = Request { header: self.session.next, ..Request::default() };
        if is_idle {
            request.header = first();
        } else {
            self.session.next.sequence += 1;
            request.added = self.join(leader, started);
            request.removed = std::mem::take(&mut self.session.removed);
            request.applied = std::mem::take(&mut self.session.applied);
            request.full = std::mem::take(&mut self.session.full);
            extension.conflicts = std::mem::take(&mut self.session.conflicts);
        }
        self.lanes[lane] = Some(Fetch { header: request.header, started, has_response: false, awaits_trims });
        Request { extension, ..request }
    }

    /// Gives slots to the partitions that wait for one.
    fn join(&mut self, leader: u64, now: Instant) -> Vec<Added> {
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            self.new.extend(self.failed.drain());
        }
        let mut partitions = Vec::from_iter(std::mem::take(&mut self.new).into_values());
        outlined::sort_by(&mut partitions, |one, other| one.log.id().cmp(other.log.id()));
        let mut added = Vec::new();
        for partition in partitions {
            let log = &partition.log;
            let Some(member) = Member::join(&partition, leader) else { continue };
            if !log.has_current_bounds() {
                member.note_failure(&Reason::DriveOffline.because("its drive is offline"));
                self.retry_later(partition);
                continue;
            }
            let slot = self.session.slot_count;
            let position = log.replica_position();
            added.push(Added {
                slot,
                topic: log.id().topic.as_bytes().to_vec(),
                partition: log.id().partition.get(),
                epoch: member.epoch,
                position: position.into(),
                last_epoch: log.epoch_before(position.end),
            });
            self.session.slot_count += 1;
            self.session.slot_of.insert(log.handle_id(), slot);
            self.session.slots.insert(slot, member);
        }
        assert_eq!(self.session.slots.len(), self.session.slot_of.len(), "a partition has one slot");
        added
    }

    /// Returns the response's fetch, and its entries for the partitions that are still in the session. Adds the
    /// policies that the leader has not sent before to `new_policies`.
    fn accept(
        &mut self,
        response: Response,
        new_policies: &mut Vec<(LogId, DeletionPolicy)>,
    ) -> Option<(Fetch, Vec<Entry>)> {
        let Response { header, has_session, updates, watermarks, refusals, nonce, policies, confirmed } = response;
        let fetch = self.lanes.iter_mut().flatten().find(|fetch| fetch.header == header && !fetch.has_response)?;
        fetch.has_response = true;
        let fetch = *fetch;
        self.heard_at = Some(clock::now());
        if !self.is_current(&fetch) {
            self.late_responses += u32::from(clock::since(fetch.started) > LANE_TIMEOUT);
            return Some((fetch, Vec::new()));
        }
        self.is_open &= has_session;
        self.session.nonce = nonce;
        for sent in &policies {
            if let Some(member) = self.session.slots.get(&sent.slot)
                && member.note_policy(sent)
            {
                new_policies.push((member.partition.log.id().clone(), sent.policy));
            }
        }
        for (slot, version) in confirmed {
            if let Some(member) = self.session.slots.get(&slot) {
                member.note_confirmed(version);
            }
        }
        let updates = updates.into_iter().map(|update| (update.slot, Step::Update(update)));
        let watermarks = watermarks.into_iter().map(|(slot, offset)| (slot, Step::Watermark(offset)));
        let refusals = refusals.into_iter().map(|(slot, refusal)| (slot, Step::Refusal(refusal)));
        let steps = updates.chain(watermarks).chain(refusals);
        Some((
            fetch,
            steps.filter_map(|(slot, step)| Some((slot, self.session.slots.get(&slot)?.clone(), step))).collect(),
        ))
    }

    /// Prepares the reports of the next request, and returns the failures.
    fn finish(&mut self, fetch: &Fetch, results: Vec<(Slot, Member, Result<Next>)>) -> Vec<(Log, NodeError)> {
        let mut failures = Vec::new();
        for (slot, member, result) in results {
            match result {
                // A new session has replaced the slot, or the partition's role has changed.
                _ if !self.is_current(fetch) || !self.session.slots.contains_key(&slot) => {}
                Ok(Next::Report { position, has_offsets }) => {
                    self.session.applied.push(Applied { slot, position, has_offsets })
                }
                Ok(Next::Full(position, error)) => {
                    self.session.applied.push(Applied { slot, position, has_offsets: false });
                    self.session.full.push(slot);
                    member.note_failure(&error);
                    failures.push((member.partition.log.clone(), error));
                }
                Ok(Next::Wait) => {}
                Ok(Next::Rejoin) => self.add(member.partition),
                Err(error) => {
                    if member.note_failure(&error) {
                        self.session.conflicts.push(slot);
                    }
                    if member.partition.log.is_open() {
                        failures.push((member.partition.log.clone(), error));
                    }
                    self.retry_later(member.partition);
                }
            }
        }
        for lane in &mut self.lanes {
            lane.take_if(|own| own.header == fetch.header);
        }
        failures
    }
}

type Entry = (Slot, Member, Step);

/// Starts the session over if a response is not applied to its end, since its partitions would never report.
struct Applying<'a>(&'a Replication, Fetch);

impl Drop for Applying<'_> {
    fn drop(&mut self) {
        if let Some(fetcher) = self.0.fetchers.lock().get_mut(&self.1.header.leader) {
            fetcher.is_open &= !fetcher.is_current(&self.1);
        }
    }
}

impl Replication {
    /// The next request of a replica. A fetch without a `lane` uses the first, and also waits for its trims.
    pub fn fetch_request(&self, replica: u64, leader: u64, lane: Option<usize>) -> Result<Vec<u8>> {
        if let Some(lane @ LANES..) = lane {
            return Err(Reason::BadReplication.because(format!("lane {lane} is not below {LANES}")));
        }
        let request = self.fetchers.lock().entry(leader).or_default().request(replica, leader, lane);
        Ok(request.encode())
    }

    /// Returns the partitions that could not be copied.
    pub(in crate::node) async fn apply(&self, response: Vec<u8>) -> Result<Vec<(Log, NodeError)>> {
        let fields = Response::decode(&response)?;
        let leader = fields.header.leader;
        let mut new_policies = Vec::new();
        let accepted =
            self.fetchers.lock().get_mut(&leader).and_then(|fetcher| fetcher.accept(fields, &mut new_policies));
        self.note_leaders_policies(new_policies);
        let (fetch, entries) = accepted
            .ok_or_else(|| Reason::BadReplication.because("the response is not to the last request: fetch again"))?;
        let applying = Applying(self, fetch);
        let updates = &EncodedUpdates::new(response);
        let mut steps = Vec::with_capacity(entries.len());
        for (slot, member, step) in entries {
            if !member.try_apply_now(&step) {
                // Boxed, since they are large and would be moved several times.
                steps.push(Box::pin(async move {
                    let result = member.apply(self, step, updates, fetch.awaits_trims).await;
                    (slot, member, result)
                }));
            }
        }
        let results = stream::iter(steps).buffer_unordered(CONCURRENCY).collect().await;
        std::mem::forget(applying);
        Ok(self.fetchers.lock().entry(leader).or_default().finish(&fetch, results))
    }
}
