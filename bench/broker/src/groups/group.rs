//! The state machine of one consumer group. When the membership changes, all members join again, the leader computes
//! the assignment, and each member receives its part when it syncs. The caller passes in the current time.
//!
//! ```text
//!   Empty --join--> Joining --all have joined, or timeout--> Syncing --the leader assigns--> Stable
//!                      ^-------------- a member joins, leaves or times out ---------------------'
//! ```

use super::member::{JoinRequest, JoinResult, Member, MemberIdentity, SyncResult, ready, topics_of};
use bytes::Bytes;
use kafka_protocol::ResponseError;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::sync::oneshot::{self, Receiver};

/// The initial rebalance delay. It lets consumers that start together join in a single rebalance.
const INITIAL_DELAY: Duration = Duration::from_millis(300);

/// The state of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The group has no members.
    #[default]
    Empty,
    /// Members are joining. This ends once all have joined, but not before `from`, and at `until` at the latest.
    Joining { from: Instant, until: Instant },
    /// The group waits for the leader's assignment.
    Syncing { until: Instant },
    /// The assignment is in effect.
    Stable,
}

impl Phase {
    /// Kafka's name for the state.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Phase::Empty => "Empty",
            Phase::Joining { .. } => "PreparingRebalance",
            Phase::Syncing { .. } => "CompletingRebalance",
            Phase::Stable => "Stable",
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Group {
    pub(crate) phase: Phase,
    /// Incremented at the end of each join phase.
    pub(crate) generation: i32,
    pub(crate) protocol_type: String,
    pub(crate) protocol: String,
    pub(super) leader: String,
    pub(crate) members: BTreeMap<String, Member>,
    /// Member IDs that were issued with `MEMBER_ID_REQUIRED` and not used yet, with their deadlines.
    pending_ids: BTreeMap<String, Instant>,
    pub(super) members_max: Option<usize>,
    /// Whether the group has changed in a way that must be saved, such as becoming stable or losing a member.
    pub(super) needs_saving: bool,
    /// Partitions that were left out of the assignments. The group rebalances once the offsets of one are available.
    pub(super) withheld: std::collections::BTreeSet<strandline::LogId>,
}

impl Group {
    /// Handles a join. A consumer without a member ID is given `name`. If `requires_rejoin` is set, it must then
    /// join again with that ID.
    pub(crate) fn join(
        &mut self,
        mut request: JoinRequest,
        (name, requires_rejoin): (String, bool),
        now: Instant,
    ) -> Result<Receiver<Result<JoinResult, ResponseError>>, (ResponseError, String)> {
        let refused = |error| (error, request.id.clone());
        let same_instance = self.instance(request.instance.as_deref());
        if request.protocol_type.is_empty() || request.protocols.is_empty() || !self.is_compatible(&request) {
            return Err(refused(ResponseError::InconsistentGroupProtocol));
        }
        let members_max = self.members_max.unwrap_or(usize::MAX);
        match (request.id.is_empty(), same_instance) {
            (true, Some(before)) if self.phase == Phase::Stable && self.has_same_subscription(&before, &request) => {
                return Ok(ready(Ok(self.replace_static_member(&before, JoinRequest { id: name, ..request }, now))));
            }
            // A static member has restarted. Fence its previous member ID.
            (true, Some(before)) => {
                if let Some(mut old) = self.members.remove(&before) {
                    old.complete_join(Err(ResponseError::FencedInstanceId));
                    old.complete_sync(Err(ResponseError::FencedInstanceId));
                }
                request.id = name;
            }
            (true, None) if self.members.len() + self.pending_ids.len() >= members_max => {
                crate::limits::report("--group-members", format_args!("its group has {members_max} members"));
                return Err(refused(ResponseError::GroupMaxSizeReached));
            }
            (true, None) if requires_rejoin && request.instance.is_none() => {
                self.pending_ids.insert(name.clone(), now + request.session_timeout);
                return Err((ResponseError::MemberIdRequired, name));
            }
            (true, None) => request.id = name,
            (false, Some(known)) if known != request.id => {
                return Err(refused(self.members[&known].fencing_error()));
            }
            (false, _) if self.pending_ids.remove(&request.id).is_none() && !self.members.contains_key(&request.id) => {
                return Err(refused(ResponseError::UnknownMemberId));
            }
            (false, _) => {}
        }
        Ok(self.admit(request, now))
    }

    /// Adds a member of a saved, stable group. Its session starts now.
    pub(super) fn restore_member(&mut self, request: JoinRequest, assignment: Bytes, now: Instant) {
        self.phase = Phase::Stable;
        self.members
            .insert(request.id.clone(), Member { assignment, restored: Some(now), ..Member::new(request, now) });
    }

    /// Whether a restarted static member has the same protocols and topics as before.
    fn has_same_subscription(&self, before: &str, request: &JoinRequest) -> bool {
        fn topics(of: &JoinRequest) -> Vec<(&String, Vec<&[u8]>)> {
            of.protocols.iter().map(|(name, metadata)| (name, topics_of(metadata).unwrap_or(vec![metadata]))).collect()
        }
        let was: Option<Vec<_>> = self.members.get(before).map(|member| topics(&member.request));
        was == Some(topics(request))
    }

    /// Gives a restarted static member its previous assignment under a new member ID, without a rebalance.
    fn replace_static_member(&mut self, before: &str, request: JoinRequest, now: Instant) -> JoinResult {
        let (id, skips_assignment) = (request.id.clone(), request.can_skip_assignment && self.leader == before);
        let old = self.members.remove(before);
        self.needs_saving = true;
        let assignment = old.map(|old| old.assignment).unwrap_or_default();
        self.members.insert(id.clone(), Member { assignment, ..Member::new(request, now) });
        // An older client is given its former ID as the leader, so that it does not assign again.
        if skips_assignment {
            self.leader.clone_from(&id);
        }
        let joined = JoinResult { skips_assignment, ..self.joined(&id) };
        if self.leader == before {
            self.leader = id;
        }
        joined
    }

    /// Adds or updates a validated member, and starts a rebalance if that changes anything.
    fn admit(&mut self, request: JoinRequest, now: Instant) -> Receiver<Result<JoinResult, ResponseError>> {
        let id = request.id.clone();
        let is_known = self.members.get(&id).is_some_and(|member| member.request.protocols == request.protocols);
        // A member that missed the response joins again. The leader rejoins to start a rebalance.
        let changes_nothing = match self.phase {
            Phase::Stable => is_known && self.leader != id,
            Phase::Syncing { .. } => is_known,
            _ => false,
        };
        if self.members.is_empty() {
            self.protocol_type = request.protocol_type.clone();
        }
        let member = self.members.entry(id.clone()).or_insert_with(|| Member::new(request.clone(), now));
        (member.request, member.last_seen) = (request, now);
        if changes_nothing {
            return ready(Ok(self.joined(&id)));
        }
        let (sender, receiver) = oneshot::channel();
        member.pending_join = Some(sender);
        self.start_rebalance(now);
        self.tick(now);
        receiver
    }

    /// Starts a rebalance, unless members are already joining.
    pub(super) fn start_rebalance(&mut self, now: Instant) {
        if matches!(self.phase, Phase::Joining { .. }) {
            return;
        }
        let from = if self.phase == Phase::Empty { now + INITIAL_DELAY } else { now };
        self.phase = Phase::Joining { from, until: (now + self.rebalance_timeout()).max(from) };
        for member in self.members.values_mut().filter(|member| member.pending_sync.is_some()) {
            // It could not send heartbeats while it waited.
            member.last_seen = now;
            member.complete_sync(Err(ResponseError::RebalanceInProgress));
        }
    }

    /// Removes members whose session has expired, and ends the current phase if it is due.
    pub(crate) fn tick(&mut self, now: Instant) {
        self.pending_ids.retain(|_, until| *until > now);
        // A waiting member cannot send heartbeats, and needs time to reconnect.
        self.members.values_mut().filter(|member| member.is_waiting()).for_each(|member| member.last_seen = now);
        let expired: Vec<String> =
            self.members.iter().filter(|(_, member)| member.is_expired(now)).map(|(id, _)| id.clone()).collect();
        expired.iter().for_each(|id| self.remove(id, now));
        match self.phase {
            Phase::Joining { from, until } => {
                let all_joined = self.members.values().all(Member::has_joined);
                if now >= until || (all_joined && now >= from) {
                    self.end_joining(now);
                }
            }
            Phase::Syncing { until } if now >= until => {
                // The leader sent no assignment in time. It may still be alive, so remove it and rebalance.
                let leader = self.leader.clone();
                self.remove(&leader, now);
            }
            _ => {}
        }
    }

    /// Starts a new generation with the members that have joined.
    fn end_joining(&mut self, now: Instant) {
        // A static member stays until its session expires.
        let any_joined = self.members.values().any(Member::has_joined);
        self.members.retain(|_, member| member.has_joined() || (any_joined && member.request.instance.is_some()));
        self.generation = self.generation.wrapping_add(1).max(1);
        if self.members.is_empty() {
            (self.phase, self.needs_saving) = (Phase::Empty, true);
            // An empty group does not count against the memory limit, so bound what it keeps.
            self.protocol_type = self.protocol_type.chars().take(64).collect();
            (self.protocol, self.leader) = (String::new(), String::new());
            return;
        }
        self.protocol = self.select_protocol();
        if !self.members.get(&self.leader).is_some_and(Member::has_joined) {
            self.leader = self
                .members
                .iter()
                .find(|(_, member)| member.has_joined())
                .map(|(id, _)| id.clone())
                .unwrap_or_default();
        }
        self.phase = Phase::Syncing { until: now + self.rebalance_timeout() };
        for id in self.members.keys().cloned().collect::<Vec<_>>() {
            let joined = self.joined(&id);
            if let Some(member) = self.members.get_mut(&id) {
                member.assignment = Bytes::new();
                if member.has_joined() {
                    member.last_seen = now;
                }
                member.complete_join(Ok(joined));
            }
        }
    }

    /// The longest rebalance timeout of any member.
    fn rebalance_timeout(&self) -> Duration {
        self.members.values().map(|member| member.request.rebalance_timeout).max().unwrap_or_default()
    }

    /// A member's JoinGroup result for the current generation.
    fn joined(&self, id: &str) -> JoinResult {
        let of = |(id, member): (&String, &Member)| {
            (id.clone(), member.request.instance.clone(), member.metadata(&self.protocol))
        };
        JoinResult {
            id: id.to_owned(),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            skips_assignment: false,
            members: if self.leader == id { self.members.iter().map(of).collect() } else { Vec::new() },
        }
    }

    /// The protocol that all members support and most prefer.
    fn select_protocol(&self) -> String {
        let known = |name: &str| self.members.values().all(|member| member.supports(name));
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.members.values() {
            if let Some((name, _)) = member.request.protocols.iter().find(|(name, _)| known(name)) {
                *votes.entry(name).or_default() += 1;
            }
        }
        votes.into_iter().max_by_key(|(_, votes)| *votes).map(|(name, _)| name.to_owned()).unwrap_or_default()
    }

    /// Whether a consumer has the group's protocol type and supports a protocol that all other members support.
    fn is_compatible(&self, request: &JoinRequest) -> bool {
        let others = || self.members.iter().filter(|(id, _)| **id != request.id).map(|(_, member)| member);
        let all_support = |name: &str| others().all(|member| member.supports(name));
        others().next().is_none()
            || self.protocol_type == request.protocol_type
                && request.protocols.iter().any(|(name, _)| all_support(name))
    }

    fn instance(&self, instance: Option<&str>) -> Option<String> {
        let instance = instance?;
        let of = self.members.iter().find(|(_, member)| member.request.instance.as_deref() == Some(instance));
        of.map(|(id, _)| id.clone())
    }

    /// Handles a sync, and returns a receiver for the member's assignment. Only the leader supplies `assignments`.
    pub(crate) fn sync(
        &mut self,
        identity @ (id, ..): MemberIdentity<'_>,
        assignments: Vec<(String, Bytes)>,
        now: Instant,
    ) -> Result<Receiver<Result<SyncResult, ResponseError>>, ResponseError> {
        let phase = self.phase;
        let protocol = self.protocol.clone();
        let member = self.member(identity)?;
        match phase {
            Phase::Empty => return Err(ResponseError::UnknownMemberId),
            Phase::Joining { .. } => return Err(ResponseError::RebalanceInProgress),
            Phase::Syncing { .. } | Phase::Stable => {}
        }
        member.last_seen = now;
        if phase == Phase::Stable {
            return Ok(ready(Ok(SyncResult { assignment: member.assignment.clone(), protocol })));
        }
        let (sender, receiver) = oneshot::channel();
        member.pending_sync = Some(sender);
        if self.leader == id {
            for (id, assignment) in assignments {
                if let Some(member) = self.members.get_mut(&id) {
                    member.assignment = assignment;
                }
            }
            (self.phase, self.needs_saving) = (Phase::Stable, true);
            for member in self.members.values_mut() {
                let assignment = member.assignment.clone();
                member.complete_sync(Ok(SyncResult { assignment, protocol: protocol.clone() }));
                member.last_seen = now;
            }
        }
        Ok(receiver)
    }

    /// Renews a member's session. An error means that the member must rejoin or stop.
    pub(crate) fn heartbeat(&mut self, identity: MemberIdentity<'_>, now: Instant) -> Result<(), ResponseError> {
        self.member(identity)?.last_seen = now;
        match self.phase {
            Phase::Joining { .. } => Err(ResponseError::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// Removes a member, identified by its member ID or instance ID.
    pub(crate) fn leave(&mut self, id: &str, instance: Option<&str>, now: Instant) -> Result<(), ResponseError> {
        let known = match self.instance(instance) {
            Some(known) if id.is_empty() || known == id => known,
            Some(_) => return Err(ResponseError::FencedInstanceId),
            None if instance.is_some() => return Err(ResponseError::UnknownMemberId),
            None => id.to_owned(),
        };
        if self.pending_ids.remove(&known).is_some() {
            return Ok(());
        }
        if !self.members.contains_key(&known) {
            return Err(ResponseError::UnknownMemberId);
        }
        self.remove(&known, now);
        self.tick(now);
        Ok(())
    }

    fn remove(&mut self, id: &str, now: Instant) {
        let Some(mut member) = self.members.remove(id) else { return };
        self.needs_saving = true;
        member.complete_join(Err(ResponseError::UnknownMemberId));
        member.complete_sync(Err(ResponseError::UnknownMemberId));
        if self.members.is_empty() && !matches!(self.phase, Phase::Joining { .. }) {
            // The last member is gone, so complete a generation without members.
            self.end_joining(now);
        } else {
            self.start_rebalance(now);
        }
    }

    /// Checks that the caller may commit. A consumer outside the group sends a negative generation, and may commit only
    /// while the group is empty.
    pub(crate) fn may_commit(&mut self, identity: MemberIdentity<'_>, now: Instant) -> Result<(), ResponseError> {
        let (_, _, generation) = identity;
        if generation < 0 && self.members.is_empty() {
            return Ok(());
        }
        self.member(identity)?.last_seen = now;
        // While members are joining, they may still commit their progress. During the sync phase it is too late.
        match self.phase {
            Phase::Syncing { .. } => Err(ResponseError::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// The member that sent a request, if it is of this generation.
    fn member(&mut self, (id, instance, generation): MemberIdentity<'_>) -> Result<&mut Member, ResponseError> {
        if let Some(known) = self.instance(instance).filter(|known| known != id) {
            return Err(self.members[&known].fencing_error());
        }
        let is_known = instance.is_none() || self.instance(instance).is_some();
        let member = self.members.get_mut(id).filter(|_| is_known).ok_or(ResponseError::UnknownMemberId)?;
        if generation != self.generation { Err(ResponseError::IllegalGeneration) } else { Ok(member) }
    }

    /// The memory of the members' metadata and assignments, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let members = self.members.values().map(|member| member.request.bytes() + member.assignment.len());
        members.chain(self.pending_ids.keys().map(String::len)).sum()
    }

    /// The next time at which `tick` has work to do.
    pub(crate) fn due(&self) -> Option<Instant> {
        let sessions = self.members.values().map(Member::due).min();
        let phase = match self.phase {
            Phase::Joining { from, until } => {
                Some(if self.members.values().all(Member::has_joined) { from } else { until })
            }
            Phase::Syncing { until } => Some(until),
            _ => None,
        };
        [sessions, phase, self.pending_ids.values().min().copied()].into_iter().flatten().min()
    }

    /// Whether the group has neither members nor pending member IDs.
    pub(crate) fn is_unused(&self) -> bool {
        self.members.is_empty() && self.pending_ids.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SECOND: Duration = Duration::from_secs(1);

    type Joins = Receiver<Result<JoinResult, ResponseError>>;

    #[test]
    fn a_restored_static_member_fences_others_only_after_a_request() {
        let now = Instant::now();
        let mut group = Group::default();
        group.restore_member(
            JoinRequest { instance: Some("i".to_owned()), ..request("a", &["range"]) },
            Bytes::new(),
            now,
        );
        assert_eq!(group.heartbeat(("b", Some("i"), 0), now + SECOND), Err(ResponseError::UnknownMemberId));
        assert_eq!(group.heartbeat(("a", Some("i"), 0), now + SECOND), Ok(()));
        assert_eq!(group.heartbeat(("b", Some("i"), 0), now + SECOND), Err(ResponseError::FencedInstanceId));
    }

    #[test]
    fn a_member_that_has_waited_longer_than_its_session_can_reconnect() {
        let now = Instant::now();
        let mut group = stable_pair(now);
        let waiting = join(&mut group, "a", now + SECOND);
        for seconds in 2..30 {
            assert!(group.heartbeat(("b", None, 1), now + seconds * SECOND).is_err());
            group.tick(now + seconds * SECOND);
        }
        drop(waiting);
        group.tick(now + 31 * SECOND);
        assert!(group.join(request("a", &["range"]), (String::new(), false), now + 32 * SECOND).is_ok());
    }

    fn request(id: &str, protocols: &[&str]) -> JoinRequest {
        let protocols = protocols.iter().map(|name| ((*name).to_owned(), Bytes::from_static(b"topics"))).collect();
        JoinRequest {
            id: id.to_owned(),
            protocol_type: "consumer".to_owned(),
            protocols,
            session_timeout: 10 * SECOND,
            rebalance_timeout: 60 * SECOND,
            ..JoinRequest::default()
        }
    }

    fn join(group: &mut Group, name: &str, now: Instant) -> Joins {
        let is_in = group.members.contains_key(name);
        let request = request(if is_in { name } else { "" }, &["range"]);
        group.join(request, (name.to_owned(), false), now).expect("it may join")
    }

    fn received<T>(mut receiver: Receiver<Result<T, ResponseError>>) -> Result<T, ResponseError> {
        receiver.try_recv().expect("a response")
    }

    /// A stable group with two members.
    fn stable_pair(now: Instant) -> Group {
        let mut group = Group::default();
        let (first, second) = (join(&mut group, "a", now), join(&mut group, "b", now));
        group.tick(now + SECOND);
        let (first, second) = (received(first).expect("joined"), received(second).expect("joined"));
        assert_eq!((first.generation, &*first.leader, first.members.len()), (1, "a", 2));
        assert_eq!((second.generation, &*second.leader, second.members.len()), (1, "a", 0));
        let receiver = group.sync(("b", None, 1), Vec::new(), now + SECOND).expect("it waits");
        let assignments = [("a", "one half"), ("b", "the other")].map(|(id, part)| (id.to_owned(), Bytes::from(part)));
        let leads = group.sync(("a", None, 1), assignments.to_vec(), now + SECOND).expect("it leads");
        assert_eq!(received(leads).map(|synced| synced.assignment), Ok("one half".into()));
        assert_eq!(received(receiver).map(|synced| synced.assignment), Ok("the other".into()));
        assert_eq!(group.phase, Phase::Stable);
        group
    }

    #[test]
    fn members_that_wait_for_a_silent_leader_outlive_it() {
        let (mut group, now) = (Group::default(), Instant::now());
        let _joins = (join(&mut group, "a", now), join(&mut group, "b", now));
        group.tick(now + SECOND);
        let _sync = group.sync(("b", None, 1), Vec::new(), now + SECOND);
        [12, 13].into_iter().for_each(|seconds| group.tick(now + seconds * SECOND));
        assert_eq!(Vec::from_iter(group.members.keys()), ["b"]);
    }

    #[test]
    fn a_join_leave_or_timeout_starts_a_rebalance() {
        let mut now = Instant::now();
        let mut group = stable_pair(now);
        now += 2 * SECOND;
        assert_eq!(group.heartbeat(("b", None, 1), now), Ok(()));
        let third = join(&mut group, "c", now);
        assert_eq!(group.heartbeat(("b", None, 1), now), Err(ResponseError::RebalanceInProgress));
        assert_eq!(group.may_commit(("b", None, 1), now), Ok(()), "a member may still commit its progress");
        let (first, second) = (join(&mut group, "a", now), join(&mut group, "b", now));
        assert_eq!(
            [first, second, third].map(|receiver| received(receiver).map(|joined| joined.generation)),
            [Ok(2); 3]
        );
        assert_eq!(group.may_commit(("b", None, 2), now), Err(ResponseError::RebalanceInProgress));
        assert_eq!(group.heartbeat(("b", None, 1), now), Err(ResponseError::IllegalGeneration));

        group.sync(("a", None, 2), Vec::new(), now).expect("it leads");
        group.leave("c", None, now).expect("a member");
        assert_eq!(group.heartbeat(("c", None, 2), now), Err(ResponseError::UnknownMemberId));
        // `b` never rejoins. When its session expires, the group continues without it.
        let first = join(&mut group, "a", now);
        let expires = group.members["b"].session_deadline();
        while now < expires {
            now = group.due().expect("something is due");
            group.tick(now);
        }
        assert_eq!(now, expires);
        assert_eq!(received(first).map(|joined| (joined.generation, joined.members.len())), Ok((3, 1)));
    }

    #[test]
    fn a_restarted_static_member_fences_its_old_id() {
        let now = Instant::now();
        let mut group = Group::default();
        let static_member = |id: &str| JoinRequest { instance: Some("one".to_owned()), ..request(id, &["range"]) };
        let first =
            group.join(static_member(""), ("x".to_owned(), true), now).expect("a static member need not rejoin");
        let second = group.join(static_member(""), ("y".to_owned(), true), now).expect("the same instance");
        assert_eq!(received(first), Err(ResponseError::FencedInstanceId));
        group.tick(now + SECOND);
        assert_eq!(received(second).map(|joined| joined.members.len()), Ok(1));
        assert_eq!(group.heartbeat(("x", Some("one"), 1), now), Err(ResponseError::FencedInstanceId));
        let refused = group.join(static_member("x"), (String::new(), true), now).map(drop);
        assert_eq!(refused, Err((ResponseError::FencedInstanceId, "x".to_owned())));
        assert_eq!(group.leave("", Some("one"), now), Ok(()));
        assert!(group.is_unused());
    }

    /// A rebalance would make the other members revoke their partitions only to get them back.
    #[test]
    fn a_restarted_static_member_keeps_its_assignment_without_a_rebalance() {
        let now = Instant::now();
        let mut group = stable_pair(now);
        let subscribed = |version: u8, topic: &[u8], owned: &[u8]| {
            Bytes::from([&[0, version, 0, 0, 0, 1, 0, 1], topic, &[0, 0, 0, 0], owned].concat())
        };
        let static_member = |metadata: Bytes| JoinRequest {
            instance: Some("one".to_owned()),
            protocols: vec![("range".to_owned(), metadata)],
            ..request("", &[])
        };
        for id in ["a", "b"] {
            let member = group.members.get_mut(id).expect("a member");
            member.request = JoinRequest { id: id.to_owned(), ..static_member(subscribed(1, b"t", b"what it read")) };
            member.request.instance = Some(if id == "a" { "one" } else { "two" }.to_owned());
        }
        let again = static_member(subscribed(1, b"t", b""));
        let joined =
            received(group.join(again.clone(), ("c".to_owned(), true), now).expect("rejoined")).expect("at once");
        assert_eq!((joined.generation, &*joined.leader, joined.members.len()), (1, "a", 0));
        assert_eq!(group.heartbeat(("b", Some("two"), 1), now), Ok(()), "the other member is unaffected");
        let synced = received(group.sync(("c", Some("one"), 1), Vec::new(), now).expect("a member"));
        assert_eq!(synced.map(|synced| synced.assignment), Ok("one half".into()));
        let other_topic = static_member(subscribed(1, b"u", b""));
        assert!(group.join(other_topic, ("d".to_owned(), true), now).is_ok());
        assert!(matches!(group.phase, Phase::Joining { .. }), "its subscription has changed");
    }

    #[test]
    fn a_common_protocol_is_chosen_and_a_member_without_one_is_rejected() {
        let now = Instant::now();
        let mut group = Group::default();
        let mut join =
            |protocols: &[&str], name: &str| group.join(request("", protocols), (name.to_owned(), false), now);
        let first = join(&["range", "sticky"], "a").expect("the first");
        let second = join(&["robin", "sticky"], "b").expect("a common protocol");
        let refused = join(&["range", "robin"], "c").map(drop);
        assert_eq!(refused, Err((ResponseError::InconsistentGroupProtocol, String::new())));
        group.tick(now + SECOND);
        assert_eq!(
            [first, second].map(|receiver| received(receiver).map(|joined| joined.protocol)),
            ["sticky", "sticky"].map(|name| Ok(name.to_owned()))
        );
    }

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Join(u8),
        Sync(u8),
        Heartbeat(u8),
        Leave(u8),
        /// Its connection breaks.
        Break(u8),
        Wait(u16),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let member = || 0..5_u8;
        let step = prop_oneof![
            4 => member().prop_map(Step::Join),
            4 => member().prop_map(Step::Sync),
            2 => member().prop_map(Step::Heartbeat),
            1 => member().prop_map(Step::Leave),
            1 => member().prop_map(Step::Break),
            2 => (0..15_000_u16).prop_map(Step::Wait),
        ];
        prop::collection::vec(step, 0..80)
    }

    proptest! {
        /// For any sequence of steps, generations only grow, there is a leader, and every request gets a response.
        #[test]
        fn every_request_gets_a_response(steps in steps()) {
            let mut now = Instant::now();
            let (mut group, mut generation) = (Group::default(), 0);
            let (mut pending_join, mut pending_sync) = (BTreeMap::new(), BTreeMap::new());
            for step in steps {
                let name = |member: u8| format!("m{member}");
                match step {
                    Step::Join(member) => {
                        pending_join.insert(member, join(&mut group, &name(member), now));
                    }
                    Step::Sync(member) => {
                        let assignments = group.members.keys().map(|id| (id.clone(), Bytes::from_static(b"part"))).collect();
                        if let Ok(receiver) = group.sync((&name(member), None, group.generation), assignments, now) {
                            pending_sync.insert(member, receiver);
                        }
                    }
                    Step::Heartbeat(member) => drop(group.heartbeat((&name(member), None, group.generation), now)),
                    Step::Leave(member) => drop(group.leave(&name(member), None, now)),
                    Step::Break(member) => {
                        pending_join.remove(&member);
                        pending_sync.remove(&member);
                    }
                    Step::Wait(ms) => {
                        now += Duration::from_millis(ms.into());
                        group.tick(now);
                    }
                }
                prop_assert!(group.generation >= generation);
                generation = group.generation;
                if matches!(group.phase, Phase::Syncing { .. } | Phase::Stable) {
                    prop_assert!(group.members.contains_key(&group.leader) || group.phase == Phase::Stable);
                }
                prop_assert_eq!(group.members.is_empty() && !matches!(group.phase, Phase::Joining { .. }), group.phase == Phase::Empty);
            }
            for _ in 0..1_000 {
                let Some(due) = group.due() else { break };
                now = due.max(now + Duration::from_millis(20));
                group.tick(now);
            }
            prop_assert!(pending_join.values_mut().all(|receiver| receiver.try_recv() != Err(oneshot::error::TryRecvError::Empty)));
            prop_assert!(pending_sync.values_mut().all(|receiver| receiver.try_recv() != Err(oneshot::error::TryRecvError::Empty)));
        }
    }
}
