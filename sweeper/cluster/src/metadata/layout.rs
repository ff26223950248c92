//! The members, and which of them should hold each placement group.

use super::TopicExtra;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub const MEMBERS_MAX: usize = 32;
/// An acknowledged write is on this many members, if the cluster has them.
pub const COPIES_MIN: usize = 2;
const COPIES_USUAL: usize = 3;
const COPIES_DEFAULT_MAX: usize = 7;

/// Who belongs to a cluster. Members also pass it on in their pings, so one that was away learns of the new ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    /// It rises when the Raft group is replaced, after it has permanently lost its majority.
    pub generation: u64,
    /// The index of the entry that has last changed it, or 0 if it is only a member's own list.
    pub version: u64,
    pub members: BTreeMap<String, RosterEntry>,
    /// The names that were removed.
    pub former: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterEntry {
    pub endpoint: String,
    /// Whether it has run in this generation.
    pub has_joined: bool,
    /// Its copies are being moved, and then it is removed.
    pub is_leaving: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// The index of the Raft entry that has created it.
    pub id: u64,
    /// The members that should have a copy. This is only a target: another copy stays until all of these are in sync.
    pub holders: BTreeSet<String>,
    /// After a loss was accepted: the process whose copy continues.
    pub heir: Option<u64>,
}

/// All that release 0.1.6 does not know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    pub roster: Roster,
    /// The other nodes are Raft's learners.
    pub voters: BTreeSet<u64>,
    pub default_copies: usize,
    pub copies_min: usize,
    pub groups: BTreeMap<String, Group>,
    /// By topic ID.
    pub extras: BTreeMap<u64, TopicExtra>,
}

impl Roster {
    pub fn of(endpoints: BTreeMap<String, String>) -> Roster {
        let entry = |(name, endpoint)| (name, RosterEntry { endpoint, has_joined: true, is_leaving: false });
        Roster { members: endpoints.into_iter().map(entry).collect(), ..Roster::default() }
    }

    pub fn is_leaving(&self, name: &str) -> bool {
        self.members.get(name).is_some_and(|entry| entry.is_leaving)
    }

    /// The members that are not leaving.
    pub fn staying(&self) -> impl Iterator<Item = &String> {
        self.members.iter().filter(|(_, entry)| !entry.is_leaving).map(|(name, _)| name)
    }
}

impl Layout {
    /// A layout in which every member holds each of these groups.
    pub fn new(endpoints: BTreeMap<String, String>, groups: impl Iterator<Item = String>, index: u64) -> Layout {
        let holders = BTreeSet::from_iter(endpoints.keys().cloned());
        Layout {
            default_copies: holders.len().clamp(COPIES_USUAL, COPIES_DEFAULT_MAX),
            copies_min: holders.len().min(COPIES_MIN),
            groups: groups.map(|name| (name, Group { id: index, holders: holders.clone(), heir: None })).collect(),
            roster: Roster { version: index, ..Roster::of(endpoints) },
            ..Layout::default()
        }
    }

    pub fn check_copies(&self, copies: usize) -> Result<(), String> {
        let most = self.roster.staying().count();
        if !(self.copies_min..=most).contains(&copies) {
            return Err(format!("a placement group of this cluster has {} to {most} copies", self.copies_min));
        }
        Ok(())
    }

    /// Also changes a member's address, or cancels its removal.
    pub(super) fn add_member(&mut self, name: String, endpoint: String, index: u64) -> Result<(), String> {
        let members = &mut self.roster.members;
        if let Some((other, _)) = members.iter().find(|(other, entry)| **other != name && entry.endpoint == endpoint) {
            return Err(format!("member {other} has that address"));
        }
        let known = members.get(&name);
        if known.is_none() && members.len() >= MEMBERS_MAX {
            return Err(format!("a cluster has at most {MEMBERS_MAX} members"));
        }
        let has_joined = known.is_some_and(|entry| entry.has_joined);
        members.insert(name.clone(), RosterEntry { endpoint, has_joined, is_leaving: false });
        for group in self.groups.values_mut().filter(|group| group.holders.len() < COPIES_MIN) {
            group.holders.insert(name.clone());
        }
        self.roster.former.remove(&name);
        self.roster.version = index;
        Ok(())
    }

    pub(super) fn remove_member(&mut self, name: &str, index: u64) -> Result<(), String> {
        if self.roster.former.contains(name) {
            return Ok(());
        }
        let remaining = self.roster.staying().filter(|other| *other != name).count();
        let entry = self.roster.members.get_mut(name).ok_or(format!("the cluster has no member {name}"))?;
        if remaining < self.copies_min {
            return Err(format!("without member {name}, the cluster would have too few members to take writes"));
        }
        if let Some((placement, group)) = self.groups.iter().find(|(_, group)| group.holders.len() > remaining) {
            return Err(format!(
                "placement group {placement} has {} copies, and only {remaining} members would remain: add a member, or use set-copies",
                group.holders.len()
            ));
        }
        entry.is_leaving = true;
        self.roster.version = index;
        Ok(())
    }
}
