//! The state machine of one consumer group. When the membership changes, all members join again, the leader computes
//! the assignment, and each member receives its part when it syncs. The caller passes in the current time.
//!
//! ```text
//!   Empty --join--> Joining --all have joined, or timeout--> Syncing --the leader assigns--> Stable
//!                      ^-------------- a member joins, leaves or times out ---------------------'
//! ```

use super::member::{Asker, Entering, Joined, Member, Synced, at_once, topics_of};
use bytes::Bytes;
use kafka_protocol::ResponseError;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::sync::oneshot::{self, Receiver};

/// The initial rebalance delay. It lets consumers that start together join in a single rebalance.
const FIRST_WAIT: Duration = Duration::from_millis(300);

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
    promised: BTreeMap<String, Instant>,
    pub(super) members_max: Option<usize>,
    /// It has become stable or empty, or a static member was replaced, since this was last reset.
    pub(super) needs_saving: bool,
    /// Partitions that were left out of the assignments. The group rebalances once the offsets of one are available.
    pub(super) withheld: std::collections::BTreeSet<strandline::LogId>,
}

impl Group {
    /// Handles a join. A consumer without a member ID is given `name`. If `asks_back` is set, it must then join again
    /// with that ID.
    pub(crate) fn join(
        &mut self,
        mut said: Entering,
        (name, asks_back): (String, bool),
        now: Instant,
    ) -> Result<Receiver<Result<Joined, ResponseError>>, (ResponseError, String)> {
        let refused = |error| (error, said.id.clone());
        let namesake = self.instance(said.instance.as_deref());
        if said.protocol_type.is_empty() || said.protocols.is_empty() || !self.suits(&said) {
            return Err(refused(ResponseError::InconsistentGroupProtocol));
        }
        let members_max = self.members_max.unwrap_or(usize::MAX);
        match (said.id.is_empty(), namesake) {
            (true, Some(before)) if self.phase == Phase::Stable && self.wants_the_same(&before, &said) => {
                return Ok(at_once(Ok(self.succeed(&before, Entering { id: name, ..said }, now))));
            }
            // A static member has restarted. Fence its previous member ID.
            (true, Some(before)) => {
                if let Some(mut old) = self.members.remove(&before) {
                    old.answer_join(Err(ResponseError::FencedInstanceId));
                    old.answer_sync(Err(ResponseError::FencedInstanceId));
                }
                said.id = name;
            }
            (true, None) if self.members.len() + self.promised.len() >= members_max => {
                crate::limits::report("--group-members", format_args!("its group has {members_max} members"));
                return Err(refused(ResponseError::GroupMaxSizeReached));
            }
            (true, None) if asks_back && said.instance.is_none() => {
                self.promised.insert(name.clone(), now + said.session);
                return Err((ResponseError::MemberIdRequired, name));
            }
            (true, None) => said.id = name,
            (false, Some(known)) if known != said.id => {
                return Err(refused(self.members[&known].refusal_of_namesake()));
            }
            (false, _) if self.promised.remove(&said.id).is_none() && !self.members.contains_key(&said.id) => {
                return Err(refused(ResponseError::UnknownMemberId));
            }
            (false, _) => {}
        }
        Ok(self.take(said, now))
    }

    /// Adds a member of a saved, stable group. Its session starts now.
    pub(super) fn restore_member(&mut self, said: Entering, assignment: Bytes, now: Instant) {
        self.phase = Phase::Stable;
        self.members.insert(said.id.clone(), Member { assignment, restored: Some(now), ..Member::new(said, now) });
    }

    /// Whether a restarted static member has the same protocols and topics as before.
    fn wants_the_same(&self, before: &str, said: &Entering) -> bool {
        fn topics(of: &Entering) -> Vec<(&String, Vec<&[u8]>)> {
            of.protocols.iter().map(|(name, says)| (name, topics_of(says).unwrap_or(vec![says]))).collect()
        }
        let was: Option<Vec<_>> = self.members.get(before).map(|member| topics(&member.said));
        was == Some(topics(said))
    }

    /// Gives a restarted static member its previous assignment under a new member ID, without a rebalance.
    fn succeed(&mut self, before: &str, said: Entering, now: Instant) -> Joined {
        let (id, skips_assignment) = (said.id.clone(), said.can_skip_assignment && self.leader == before);
        let old = self.members.remove(before);
        self.needs_saving = true;
        let assignment = old.map(|old| old.assignment).unwrap_or_default();
        self.members.insert(id.clone(), Member { assignment, ..Member::new(said, now) });
        // An older client is given its former ID as the leader, so that it does not assign again.
        if skips_assignment {
            self.leader.clone_from(&id);
        }
        let joined = Joined { skips_assignment, ..self.joined(&id) };
        if self.leader == before {
            self.leader = id;
        }
        joined
    }

    /// Adds or updates a validated member, and starts a rebalance if that changes anything.
    fn take(&mut self, said: Entering, now: Instant) -> Receiver<Result<Joined, ResponseError>> {
        let id = said.id.clone();
        let is_known = self.members.get(&id).is_some_and(|member| member.said.protocols == said.protocols);
        // A member that missed the response joins again. The leader rejoins to start a rebalance.
        let changes_nothing = match self.phase {
            Phase::Stable => is_known && self.leader != id,
            Phase::Syncing { .. } => is_known,
            _ => false,
        };
        if self.members.is_empty() {
            self.protocol_type = said.protocol_type.clone();
        }
        let member = self.members.entry(id.clone()).or_insert_with(|| Member::new(said.clone(), now));
        (member.said, member.heard) = (said, now);
        if changes_nothing {
            return at_once(Ok(self.joined(&id)));
        }
        let (waits, receiver) = oneshot::channel();
        member.joins = Some(waits);
        self.begin(now);
        self.go_on(now);
        receiver
    }

    /// Starts a rebalance, unless members are already joining.
    pub(super) fn begin(&mut self, now: Instant) {
        if matches!(self.phase, Phase::Joining { .. }) {
            return;
        }
        let from = if self.phase == Phase::Empty { now + FIRST_WAIT } else { now };
        self.phase = Phase::Joining { from, until: (now + self.patience()).max(from) };
        for member in self.members.values_mut().filter(|member| member.syncs.is_some()) {
            // It could not send heartbeats while it waited.
            member.heard = now;
            member.answer_sync(Err(ResponseError::RebalanceInProgress));
        }
    }

    /// Removes members whose session has expired, and ends the current phase if it is due.
    pub(crate) fn go_on(&mut self, now: Instant) {
        self.promised.retain(|_, until| *until > now);
        // A waiting member cannot send heartbeats, and needs time to reconnect.
        self.members.values_mut().filter(|member| member.waits()).for_each(|member| member.heard = now);
        let gone: Vec<String> =
            self.members.iter().filter(|(_, member)| member.is_gone(now)).map(|(id, _)| id.clone()).collect();
        gone.iter().for_each(|id| self.remove(id, now));
        match self.phase {
            Phase::Joining { from, until } => {
                let all_have = self.members.values().all(Member::has_joined);
                if now >= until || (all_have && now >= from) {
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
        self.members.retain(|_, member| member.has_joined() || (any_joined && member.said.instance.is_some()));
        self.generation = self.generation.wrapping_add(1).max(1);
        if self.members.is_empty() {
            (self.phase, self.needs_saving) = (Phase::Empty, true);
            // An empty group does not count against the memory limit, so bound what it keeps.
            self.protocol_type = self.protocol_type.chars().take(64).collect();
            (self.protocol, self.leader) = (String::new(), String::new());
            return;
        }
        self.protocol = self.elected();
        if !self.members.get(&self.leader).is_some_and(Member::has_joined) {
            self.leader = self
                .members
                .iter()
                .find(|(_, member)| member.has_joined())
                .map(|(id, _)| id.clone())
                .unwrap_or_default();
        }
        self.phase = Phase::Syncing { until: now + self.patience() };
        for id in self.members.keys().cloned().collect::<Vec<_>>() {
            let joined = self.joined(&id);
            if let Some(member) = self.members.get_mut(&id) {
                member.assignment = Bytes::new();
                if member.has_joined() {
                    member.heard = now;
                }
                member.answer_join(Ok(joined));
            }
        }
    }

    /// The longest rebalance timeout of any member.
    fn patience(&self) -> Duration {
        self.members.values().map(|member| member.said.rebalance).max().unwrap_or_default()
    }

    /// A member's JoinGroup result for the current generation.
    fn joined(&self, id: &str) -> Joined {
        let of = |(id, member): (&String, &Member)| {
            (id.clone(), member.said.instance.clone(), member.metadata(&self.protocol))
        };
        Joined {
            id: id.to_owned(),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            skips_assignment: false,
            members: if self.leader == id { self.members.iter().map(of).collect() } else { Vec::new() },
        }
    }

    /// The protocol that all members support and most prefer.
    fn elected(&self) -> String {
        let known = |name: &str| self.members.values().all(|member| member.knows(name));
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.members.values() {
            if let Some((name, _)) = member.said.protocols.iter().find(|(name, _)| known(name)) {
                *votes.entry(name).or_default() += 1;
            }
        }
        votes.into_iter().max_by_key(|(_, votes)| *votes).map(|(name, _)| name.to_owned()).unwrap_or_default()
    }

    /// Whether a consumer has the group's protocol type and supports a protocol that all other members support.
    fn suits(&self, said: &Entering) -> bool {
        let others = || self.members.iter().filter(|(id, _)| **id != said.id).map(|(_, member)| member);
        let all_know = |name: &str| others().all(|member| member.knows(name));
        others().next().is_none()
            || self.protocol_type == said.protocol_type && said.protocols.iter().any(|(name, _)| all_know(name))
    }

    fn instance(&self, instance: Option<&str>) -> Option<String> {
        let instance = instance?;
        let of = self.members.iter().find(|(_, member)| member.said.instance.as_deref() == Some(instance));
        of.map(|(id, _)| id.clone())
    }

    /// Handles a sync, and returns a receiver for the member's assignment. Only the leader's `shared` is used.
    pub(crate) fn sync(
        &mut self,
        asker @ (id, ..): Asker<'_>,
        shared: Vec<(String, Bytes)>,
        now: Instant,
    ) -> Result<Receiver<Result<Synced, ResponseError>>, ResponseError> {
        let phase = self.phase;
        let protocol = self.protocol.clone();
        let member = self.member(asker)?;
        match phase {
            Phase::Empty => return Err(ResponseError::UnknownMemberId),
            Phase::Joining { .. } => return Err(ResponseError::RebalanceInProgress),
            Phase::Syncing { .. } | Phase::Stable => {}
        }
        member.heard = now;
        if phase == Phase::Stable {
            return Ok(at_once(Ok(Synced { assignment: member.assignment.clone(), protocol })));
        }
        let (waits, receiver) = oneshot::channel();
        member.syncs = Some(waits);
        if self.leader == id {
            for (id, assignment) in shared {
                if let Some(member) = self.members.get_mut(&id) {
                    member.assignment = assignment;
                }
            }
            (self.phase, self.needs_saving) = (Phase::Stable, true);
            for member in self.members.values_mut() {
                let assignment = member.assignment.clone();
                member.answer_sync(Ok(Synced { assignment, protocol: protocol.clone() }));
                member.heard = now;
            }
        }
        Ok(receiver)
    }

    /// Renews a member's session. An error means that the member must rejoin or stop.
    pub(crate) fn heartbeat(&mut self, asker: Asker<'_>, now: Instant) -> Result<(), ResponseError> {
        self.member(asker)?.heard = now;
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
        if self.promised.remove(&known).is_some() {
            return Ok(());
        }
        if !self.members.contains_key(&known) {
            return Err(ResponseError::UnknownMemberId);
        }
        self.remove(&known, now);
        self.go_on(now);
        Ok(())
    }

    fn remove(&mut self, id: &str, now: Instant) {
        let Some(mut member) = self.members.remove(id) else { return };
        self.needs_saving = true;
        member.answer_join(Err(ResponseError::UnknownMemberId));
        member.answer_sync(Err(ResponseError::UnknownMemberId));
        if self.members.is_empty() && !matches!(self.phase, Phase::Joining { .. }) {
            // The last member is gone, so complete a generation without members.
            self.end_joining(now);
        } else {
            self.begin(now);
        }
    }

    /// Checks that the caller may commit. A consumer outside the group sends a negative generation, and may commit only
    /// while the group is empty.
    pub(crate) fn may_commit(&mut self, asker: Asker<'_>, now: Instant) -> Result<(), ResponseError> {
        let (_, _, generation) = asker;
        if generation < 0 && self.members.is_empty() {
            return Ok(());
        }
        self.member(asker)?.heard = now;
        // While members are joining, they may still commit their progress. During the sync phase it is too late.
        match self.phase {
            Phase::Syncing { .. } => Err(ResponseError::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// The member that sent a request, if it is of this generation.
    fn member(&mut self, (id, instance, generation): Asker<'_>) -> Result<&mut Member, ResponseError> {
        if let Some(known) = self.instance(instance).filter(|known| known != id) {
            return Err(self.members[&known].refusal_of_namesake());
        }
        let is_known = instance.is_none() || self.instance(instance).is_some();
        let member = self.members.get_mut(id).filter(|_| is_known).ok_or(ResponseError::UnknownMemberId)?;
        if generation != self.generation { Err(ResponseError::IllegalGeneration) } else { Ok(member) }
    }

    /// The memory of the members' metadata and assignments, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let members = self.members.values().map(|member| member.said.bytes() + member.assignment.len());
        members.chain(self.promised.keys().map(String::len)).sum()
    }

    /// The next time at which `go_on` has work to do.
    pub(crate) fn due(&self) -> Option<Instant> {
        let lives = self.members.values().map(Member::due).min();
        let phase = match self.phase {
            Phase::Joining { from, until } => {
                Some(if self.members.values().all(Member::has_joined) { from } else { until })
            }
            Phase::Syncing { until } => Some(until),
            _ => None,
        };
        [lives, phase, self.promised.values().min().copied()].into_iter().flatten().min()
    }

    /// Whether the group has neither members nor pending member IDs.
    pub(crate) fn is_forgotten(&self) -> bool {
        self.members.is_empty() && self.promised.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SECOND: Duration = Duration::from_secs(1);

    type Joins = Receiver<Result<Joined, ResponseError>>;

    #[test]
    fn a_saved_static_member_fences_others_only_once_it_was_heard() {
        let now = Instant::now();
        let mut group = Group::default();
        group.restore_member(Entering { instance: Some("i".to_owned()), ..said("a", &["range"]) }, Bytes::new(), now);
        assert_eq!(group.heartbeat(("b", Some("i"), 0), now + SECOND), Err(ResponseError::UnknownMemberId));
        assert_eq!(group.heartbeat(("a", Some("i"), 0), now + SECOND), Ok(()));
        assert_eq!(group.heartbeat(("b", Some("i"), 0), now + SECOND), Err(ResponseError::FencedInstanceId));
    }

    #[test]
    fn a_member_that_has_waited_longer_than_its_session_can_reconnect() {
        let now = Instant::now();
        let mut group = of_two(now);
        let waiting = join(&mut group, "a", now + SECOND);
        for seconds in 2..30 {
            assert!(group.heartbeat(("b", None, 1), now + seconds * SECOND).is_err());
            group.go_on(now + seconds * SECOND);
        }
        drop(waiting);
        group.go_on(now + 31 * SECOND);
        assert!(group.join(said("a", &["range"]), (String::new(), false), now + 32 * SECOND).is_ok());
    }

    fn said(id: &str, protocols: &[&str]) -> Entering {
        let protocols = protocols.iter().map(|name| ((*name).to_owned(), Bytes::from_static(b"topics"))).collect();
        Entering {
            id: id.to_owned(),
            protocol_type: "consumer".to_owned(),
            protocols,
            session: 10 * SECOND,
            rebalance: 60 * SECOND,
            ..Entering::default()
        }
    }

    fn join(group: &mut Group, name: &str, now: Instant) -> Joins {
        let is_in = group.members.contains_key(name);
        let said = said(if is_in { name } else { "" }, &["range"]);
        group.join(said, (name.to_owned(), false), now).expect("it may join")
    }

    fn told<T>(mut waits: Receiver<Result<T, ResponseError>>) -> Result<T, ResponseError> {
        waits.try_recv().expect("it is answered")
    }

    /// A stable group with two members.
    fn of_two(now: Instant) -> Group {
        let mut group = Group::default();
        let (first, second) = (join(&mut group, "a", now), join(&mut group, "b", now));
        group.go_on(now + SECOND);
        let (first, second) = (told(first).expect("joined"), told(second).expect("joined"));
        assert_eq!((first.generation, &*first.leader, first.members.len()), (1, "a", 2));
        assert_eq!((second.generation, &*second.leader, second.members.len()), (1, "a", 0));
        let waits = group.sync(("b", None, 1), Vec::new(), now + SECOND).expect("it waits");
        let shared = [("a", "one half"), ("b", "the other")].map(|(id, part)| (id.to_owned(), Bytes::from(part)));
        let leads = group.sync(("a", None, 1), shared.to_vec(), now + SECOND).expect("it leads");
        assert_eq!(told(leads).map(|synced| synced.assignment), Ok("one half".into()));
        assert_eq!(told(waits).map(|synced| synced.assignment), Ok("the other".into()));
        assert_eq!(group.phase, Phase::Stable);
        group
    }

    #[test]
    fn members_that_wait_for_a_silent_leader_outlive_it() {
        let (mut group, now) = (Group::default(), Instant::now());
        let _joins = (join(&mut group, "a", now), join(&mut group, "b", now));
        group.go_on(now + SECOND);
        let _sync = group.sync(("b", None, 1), Vec::new(), now + SECOND);
        [12, 13].into_iter().for_each(|seconds| group.go_on(now + seconds * SECOND));
        assert_eq!(Vec::from_iter(group.members.keys()), ["b"]);
    }

    #[test]
    fn work_is_shared_anew_when_somebody_comes_goes_or_falls_silent() {
        let mut now = Instant::now();
        let mut group = of_two(now);
        now += 2 * SECOND;
        assert_eq!(group.heartbeat(("b", None, 1), now), Ok(()));
        let third = join(&mut group, "c", now);
        assert_eq!(group.heartbeat(("b", None, 1), now), Err(ResponseError::RebalanceInProgress));
        assert_eq!(group.may_commit(("b", None, 1), now), Ok(()), "what was done before counts");
        let (first, second) = (join(&mut group, "a", now), join(&mut group, "b", now));
        assert_eq!([first, second, third].map(|waits| told(waits).map(|joined| joined.generation)), [Ok(2); 3]);
        assert_eq!(group.may_commit(("b", None, 2), now), Err(ResponseError::RebalanceInProgress));
        assert_eq!(group.heartbeat(("b", None, 1), now), Err(ResponseError::IllegalGeneration));

        group.sync(("a", None, 2), Vec::new(), now).expect("it leads");
        group.leave("c", None, now).expect("it was in");
        assert_eq!(group.heartbeat(("c", None, 2), now), Err(ResponseError::UnknownMemberId));
        // `b` never rejoins. When its session expires, the group continues without it.
        let first = join(&mut group, "a", now);
        let expires = group.members["b"].lives_until();
        while now < expires {
            now = group.due().expect("something is due");
            group.go_on(now);
        }
        assert_eq!(now, expires);
        assert_eq!(told(first).map(|joined| (joined.generation, joined.members.len())), Ok((3, 1)));
    }

    #[test]
    fn whoever_was_started_again_takes_the_place_of_what_it_had_been() {
        let now = Instant::now();
        let mut group = Group::default();
        let fixed = |id: &str| Entering { instance: Some("one".to_owned()), ..said(id, &["range"]) };
        let first = group.join(fixed(""), ("x".to_owned(), true), now).expect("it needs not come back");
        let second = group.join(fixed(""), ("y".to_owned(), true), now).expect("it is the same");
        assert_eq!(told(first), Err(ResponseError::FencedInstanceId));
        group.go_on(now + SECOND);
        assert_eq!(told(second).map(|joined| joined.members.len()), Ok(1));
        assert_eq!(group.heartbeat(("x", Some("one"), 1), now), Err(ResponseError::FencedInstanceId));
        let refused = group.join(fixed("x"), (String::new(), true), now).map(drop);
        assert_eq!(refused, Err((ResponseError::FencedInstanceId, "x".to_owned())));
        assert_eq!(group.leave("", Some("one"), now), Ok(()));
        assert!(group.is_forgotten());
    }

    /// A rebalance would make the other members revoke their partitions only to get them back.
    #[test]
    fn whoever_was_started_again_goes_on_with_its_part_and_nobody_else_hears_of_it() {
        let now = Instant::now();
        let mut group = of_two(now);
        let subscribed = |version: u8, topic: &[u8], owned: &[u8]| {
            Bytes::from([&[0, version, 0, 0, 0, 1, 0, 1], topic, &[0, 0, 0, 0], owned].concat())
        };
        let fixed = |says: Bytes| Entering {
            instance: Some("one".to_owned()),
            protocols: vec![("range".to_owned(), says)],
            ..said("", &[])
        };
        for id in ["a", "b"] {
            let member = group.members.get_mut(id).expect("it is in");
            member.said = Entering { id: id.to_owned(), ..fixed(subscribed(1, b"t", b"what it read")) };
            member.said.instance = Some(if id == "a" { "one" } else { "two" }.to_owned());
        }
        let again = fixed(subscribed(1, b"t", b""));
        let joined =
            told(group.join(again.clone(), ("c".to_owned(), true), now).expect("it goes on")).expect("at once");
        assert_eq!((joined.generation, &*joined.leader, joined.members.len()), (1, "a", 0));
        assert_eq!(group.heartbeat(("b", Some("two"), 1), now), Ok(()), "the other goes on as it did");
        let synced = told(group.sync(("c", Some("one"), 1), Vec::new(), now).expect("it is in"));
        assert_eq!(synced.map(|synced| synced.assignment), Ok("one half".into()));
        let other_topic = fixed(subscribed(1, b"u", b""));
        assert!(group.join(other_topic, ("d".to_owned(), true), now).is_ok());
        assert!(matches!(group.phase, Phase::Joining { .. }), "it wants something else");
    }

    #[test]
    fn a_protocol_that_all_know_is_chosen_and_who_knows_none_is_refused() {
        let now = Instant::now();
        let mut group = Group::default();
        let mut join = |protocols: &[&str], name: &str| group.join(said("", protocols), (name.to_owned(), false), now);
        let first = join(&["range", "sticky"], "a").expect("the first");
        let second = join(&["robin", "sticky"], "b").expect("it shares one");
        let refused = join(&["range", "robin"], "c").map(drop);
        assert_eq!(refused, Err((ResponseError::InconsistentGroupProtocol, String::new())));
        group.go_on(now + SECOND);
        assert_eq!(
            [first, second].map(|waits| told(waits).map(|joined| joined.protocol)),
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
        fn nobody_waits_for_ever(steps in steps()) {
            let mut now = Instant::now();
            let (mut group, mut generation) = (Group::default(), 0);
            let (mut joins, mut syncs) = (BTreeMap::new(), BTreeMap::new());
            for step in steps {
                let name = |member: u8| format!("m{member}");
                match step {
                    Step::Join(member) => {
                        joins.insert(member, join(&mut group, &name(member), now));
                    }
                    Step::Sync(member) => {
                        let shared = group.members.keys().map(|id| (id.clone(), Bytes::from_static(b"part"))).collect();
                        if let Ok(waits) = group.sync((&name(member), None, group.generation), shared, now) {
                            syncs.insert(member, waits);
                        }
                    }
                    Step::Heartbeat(member) => drop(group.heartbeat((&name(member), None, group.generation), now)),
                    Step::Leave(member) => drop(group.leave(&name(member), None, now)),
                    Step::Break(member) => {
                        joins.remove(&member);
                        syncs.remove(&member);
                    }
                    Step::Wait(ms) => {
                        now += Duration::from_millis(ms.into());
                        group.go_on(now);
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
                group.go_on(now);
            }
            prop_assert!(joins.values_mut().all(|waits| waits.try_recv() != Err(oneshot::error::TryRecvError::Empty)));
            prop_assert!(syncs.values_mut().all(|waits| waits.try_recv() != Err(oneshot::error::TryRecvError::Empty)));
        }
    }
}
