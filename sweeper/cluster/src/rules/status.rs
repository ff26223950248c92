//! What an operator sees of a cluster.

use super::{CopyFault, Flaw, balance, voters};
use crate::error::{not_found, unavailable};
use crate::metadata::{Metadata, Roster, Topic, TopicConfig};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_embed::Error;

const NAMES_MAX: usize = 10;

/// How well a cluster or a placement group is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Health {
    /// Every copy is in sync on a running member.
    Whole,
    /// Writes succeed, but a member or a copy is missing.
    Degraded,
    /// Some writes fail, or nothing can be decided.
    Outage,
}

/// A cluster, as one member sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The member whose view this is.
    pub reporter: String,
    /// The worst state of any part.
    pub health: Health,
    /// Whether that member has joined, and reaches a majority of the voters. If not, the rest may be outdated.
    pub has_quorum: bool,
    /// Whether no copy, leader or member has yet to move.
    pub is_balanced: bool,
    /// Whether every member has reached the reporter's release. Until then, what only that release knows is refused.
    pub is_upgraded: bool,
    /// What is wrong, and what helps.
    pub problems: Vec<String>,
    /// The members, by name.
    pub members: BTreeMap<String, MemberStatus>,
    /// The placement groups, by name.
    pub placements: BTreeMap<String, GroupStatus>,
    /// The topics, by name.
    pub topics: BTreeMap<String, TopicConfig>,
}

/// One member.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberStatus {
    /// Its address, as `HOST:PORT`.
    pub address: String,
    /// Whether its process responds.
    pub is_running: bool,
    /// Whether that process has joined the cluster.
    pub is_ready: bool,
    /// Whether it follows the metadata, and all its copies take records.
    pub is_healthy: bool,
    /// Whether it votes in Raft.
    pub is_voter: bool,
    /// Whether it is being removed.
    pub is_leaving: bool,
    /// The partitions of which it should have a copy.
    pub partitions: u32,
    /// The partitions that it leads.
    pub leads: u32,
    /// The codes of its store's problems, as in its `/health`.
    pub problems: Vec<String>,
}

/// One placement group.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupStatus {
    /// Its state.
    pub health: Health,
    /// Its leader, if that is running.
    pub leader: Option<String>,
    /// How many copies it should have.
    pub copies: usize,
    /// The running members whose copy is whole, and takes records.
    pub in_sync: BTreeSet<String>,
    /// The members that should have a whole copy, but are down, behind or damaged, or have a full or failed drive.
    pub missing: BTreeSet<String>,
    /// The members that refuse to follow the leader, because it lacks writes that they have.
    pub in_conflict: BTreeSet<String>,
}

/// What a running member reports.
#[derive(Clone, Debug, Default)]
pub(crate) struct Presence {
    pub node: u64,
    pub is_ready: bool,
    pub is_healthy: bool,
    pub flaws: BTreeMap<String, Flaw>,
    pub faults: BTreeMap<String, CopyFault>,
    pub problems: Vec<String>,
}

/// What one member knows.
pub(crate) struct Observation<'a> {
    pub reporter: &'a str,
    pub metadata: &'a Metadata,
    pub roster: &'a Roster,
    pub running: BTreeMap<String, Presence>,
    pub raft_leader: Option<u64>,
}

fn listed<'a>(names: impl Iterator<Item = &'a String>) -> Option<String> {
    let names = Vec::from_iter(names.map(String::as_str));
    let mut text = names[..names.len().min(NAMES_MAX)].join(", ");
    if names.len() > NAMES_MAX {
        text += &format!(" and {} more", names.len() - NAMES_MAX);
    }
    (!names.is_empty()).then_some(text)
}

impl Observation<'_> {
    /// The running member of a node.
    fn member_of(&self, node: u64) -> Option<(&String, &Presence)> {
        let name = self.metadata.nodes.get(&node)?;
        self.running.get_key_value(name).filter(|(_, own)| own.node == node && own.is_ready)
    }

    fn has_quorum(&self) -> bool {
        let voters = &self.metadata.voters;
        let running = voters.iter().filter(|node| self.member_of(**node).is_some()).count();
        self.running.get(self.reporter).is_some_and(|own| own.is_ready)
            && self.raft_leader.is_some_and(|node| self.member_of(node).is_some())
            && 2 * running > voters.len()
    }

    fn group(&self, placement: &str) -> GroupStatus {
        let holders = self.metadata.holders(placement);
        let mut status = GroupStatus {
            health: Health::Outage,
            leader: None,
            copies: holders.len(),
            in_sync: BTreeSet::new(),
            missing: holders,
            in_conflict: BTreeSet::new(),
        };
        for (name, presence) in &self.running {
            if presence.flaws.get(placement) == Some(&Flaw::InConflict) {
                status.in_conflict.insert(name.clone());
            }
        }
        let Some(assignment) = self.metadata.placements.get(placement) else { return status };
        let mut writable = 0;
        let mut is_leader_full = false;
        for node in &assignment.in_sync {
            let Some((name, presence)) = self.member_of(*node) else { continue };
            if let Some(fault) = presence.faults.get(placement) {
                if *node == assignment.leader && *fault == CopyFault::Full {
                    // It still serves reads and commits.
                    status.leader = Some(name.clone());
                    is_leader_full = true;
                }
                continue;
            }
            match presence.flaws.get(placement) {
                None => {
                    status.in_sync.insert(name.clone());
                    status.missing.remove(name);
                }
                Some(Flaw::Corrupt) => {}
                // A replica is incomplete for a moment whenever its group gets a topic.
                Some(Flaw::Incomplete) if *node != assignment.leader => {}
                Some(Flaw::Incomplete | Flaw::InConflict) => continue,
            }
            writable += usize::from(presence.is_healthy);
            if *node == assignment.leader {
                status.leader = Some(name.clone());
            }
        }
        if status.leader.is_some() && !is_leader_full && writable >= self.metadata.copies_min {
            let is_whole = status.missing.is_empty() && assignment.is_confirmed;
            status.health = if is_whole { Health::Whole } else { Health::Degraded };
        }
        status
    }

    fn members(&self) -> BTreeMap<String, MemberStatus> {
        let loads = self.metadata.loads();
        let voters = &self.metadata.voters;
        let mut members = BTreeMap::new();
        for (name, entry) in &self.roster.members {
            let absent = Presence::default();
            let presence = self.running.get(name).unwrap_or(&absent);
            let member = MemberStatus {
                address: entry.endpoint.clone(),
                is_running: self.running.contains_key(name),
                is_ready: self.member_of(presence.node).is_some(),
                is_healthy: presence.is_healthy && presence.faults.is_empty(),
                is_voter: voters.iter().any(|node| self.metadata.nodes.get(node) == Some(name)),
                is_leaving: entry.is_leaving,
                partitions: loads.held(name),
                leads: loads.led(name),
                problems: presence.problems.clone(),
            };
            members.insert(name.clone(), member);
        }
        members
    }

    fn is_balanced(&self) -> bool {
        let everyone = BTreeSet::from_iter(self.roster.members.keys().cloned());
        let has_arrived = |placement: &String| self.metadata.in_sync(placement) == self.metadata.holders(placement);
        self.roster.staying().count() == everyone.len()
            && voters::are_complete(self.metadata)
            && self.metadata.placements.keys().all(has_arrived)
            && balance::next(self.metadata, &everyone).is_none()
    }

    /// Leaves out the topics and the balance, which are costly.
    pub(crate) fn summary(&self) -> ClusterStatus {
        let group = |placement: &str| (placement.to_owned(), self.group(placement));
        let mut status = ClusterStatus {
            reporter: self.reporter.to_owned(),
            health: Health::Whole,
            has_quorum: self.has_quorum(),
            is_balanced: false,
            is_upgraded: self.metadata.is_upgraded(),
            problems: Vec::new(),
            members: self.members(),
            placements: self.metadata.weights().into_keys().map(group).collect(),
            topics: BTreeMap::new(),
        };
        status.problems = status.coded_problems().into_iter().map(|(_, message)| message).collect();
        if !status.has_quorum || status.placements.values().any(|group| group.health == Health::Outage) {
            status.health = Health::Outage;
        } else if !status.problems.is_empty() || status.placements.values().any(|group| group.health != Health::Whole) {
            status.health = Health::Degraded;
        }
        status
    }

    pub(crate) fn status(&self) -> ClusterStatus {
        let config = |(name, topic): (&String, &Arc<Topic>)| (name.clone(), self.metadata.config(topic));
        let topics = self.metadata.topics.iter().map(config).collect();
        ClusterStatus { is_balanced: self.is_balanced(), topics, ..self.summary() }
    }
}

impl ClusterStatus {
    pub(crate) fn coded_problems(&self) -> Vec<(&'static str, String)> {
        let groups = |applies: fn(&GroupStatus) -> bool| {
            listed(self.placements.iter().filter(|(_, group)| applies(group)).map(|(name, _)| name))
        };
        let members = |applies: fn(&MemberStatus) -> bool| {
            listed(self.members.iter().filter(|(_, member)| applies(member)).map(|(name, _)| name))
        };
        let mut all = Vec::new();
        if !self.has_quorum {
            let reporter = &self.reporter;
            all.push(("cluster_no_quorum", format!(
                "Member {reporter} knows no leader of its cluster's metadata. After a member stops, an election takes a few seconds. If this lasts, {reporter} is not part of a majority: start the other members. If their disks are lost or were restored, run accept-loss."
            )));
        }
        all.extend(groups(|group| group.health == Health::Outage).map(|names| {
            ("cluster_unavailable", format!(
                "These placement groups take no writes: {names}. Start or remove the members that they miss, or repair or free their drives. If no in-sync copy is left, run accept-loss."
            ))
        }));
        all.extend(groups(|group| group.health == Health::Outage && !group.in_conflict.is_empty()).map(|names| {
            ("cluster_conflict", format!(
                "The copies of these placement groups contradict each other: {names}. Do not reset them. Run accept-loss, which says which copy it would keep."
            ))
        }));
        all.extend(members(|member| !member.is_running).map(|names| {
            ("cluster_member_down", format!("These members do not respond: {names}. Start, replace or remove them."))
        }));
        all.extend(members(|member| member.is_running && !(member.is_ready && member.is_healthy)).map(|names| {
            ("cluster_member_unhealthy", format!("These members are starting or unhealthy, or have a copy that takes no records: {names}. See their logs, and run `strandline doctor` on them."))
        }));
        all.extend(groups(|group| group.health != Health::Outage && !group.missing.is_empty()).map(|names| {
            ("cluster_copies_missing", format!(
                "These placement groups lack copies: {names}. Running members catch up by themselves. Take no other member away until they have."
            ))
        }));
        all
    }

    /// Checks that the cluster would lose no write and keep its majority if this member's disk were gone now.
    ///
    /// # Errors
    ///
    /// `Unavailable`, with why the member is still needed, or `NotFound`.
    pub fn check_dispensable(&self, name: &str) -> Result<(), Error> {
        if !self.members.contains_key(name) {
            return Err(not_found(format!("the cluster has no member {name}")));
        }
        let voters = Vec::from_iter(self.members.iter().filter(|(_, member)| member.is_voter));
        let others = voters.iter().filter(|(other, member)| *other != name && member.is_ready).count();
        if !self.has_quorum || 2 * others <= voters.len() {
            return Err(unavailable(format!("without member {name}, no majority of the voters would be running")));
        }
        for (placement, group) in &self.placements {
            let others = group.in_sync.iter().filter(|other| *other != name && self.members[*other].is_healthy).count();
            let is_involved = group.in_sync.contains(name) || group.missing.contains(name) || group.leader.is_none();
            if is_involved && others < (group.copies - 1).clamp(1, 2) {
                return Err(unavailable(format!(
                    "without member {name}, placement group {placement} would have too few whole copies"
                )));
            }
        }
        Ok(())
    }
}
