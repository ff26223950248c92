//! The members of a cluster, and how they change.

use super::{Metadata, migrate};
use crate::error::{invalid, not_found};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use strandline_embed::{Error, ErrorKind};

pub(crate) const MEMBERS_MAX: usize = 32;
/// An acknowledged write is on this many members, if the cluster has them.
pub(crate) const COPIES_MIN: usize = 2;
const COPIES_USUAL: usize = 3;
const COPIES_DEFAULT_MAX: usize = 7;

/// Who belongs to a cluster. Members also pass it on in their pings, so one that was away learns of the new ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Roster {
    /// It rises when the Raft group is replaced, after it has permanently lost its majority.
    pub generation: u64,
    /// The index of the entry that has last changed it, or 0 if it is only a member's own list.
    pub version: u64,
    pub members: BTreeMap<String, RosterEntry>,
    /// The names that were removed.
    pub former: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RosterEntry {
    pub endpoint: String,
    /// Whether it has run in this generation.
    pub has_joined: bool,
    /// Its copies are being moved, and then it is removed.
    pub is_leaving: bool,
}

impl Roster {
    pub(crate) fn of(endpoints: BTreeMap<String, String>) -> Roster {
        let entry = |(name, endpoint)| (name, RosterEntry { endpoint, has_joined: true, is_leaving: false });
        Roster { members: endpoints.into_iter().map(entry).collect(), ..Roster::default() }
    }

    pub(crate) fn is_leaving(&self, name: &str) -> bool {
        self.members.get(name).is_some_and(|entry| entry.is_leaving)
    }

    /// The members that are not leaving.
    pub(crate) fn staying(&self) -> impl Iterator<Item = &String> {
        self.members.iter().filter(|(_, entry)| !entry.is_leaving).map(|(name, _)| name)
    }
}

impl Metadata {
    /// A member runs its controller only once this holds.
    pub(crate) fn has_roster(&self) -> bool {
        !self.roster.members.is_empty()
    }

    /// Records the members that have formed the cluster, unless it has a roster.
    pub(crate) fn set_first_roster(&mut self, endpoints: BTreeMap<String, String>) {
        if self.has_roster() {
            return;
        }
        self.default_copies = endpoints.len().clamp(COPIES_USUAL, COPIES_DEFAULT_MAX);
        self.copies_min = endpoints.len().min(COPIES_MIN);
        self.roster = Roster { version: self.index, ..Roster::of(endpoints) };
        migrate::hold_earlier_groups(self);
    }

    pub(super) fn check_copies(&self, copies: usize) -> Result<(), Error> {
        let most = self.roster.staying().count();
        if !(self.copies_min..=most).contains(&copies) {
            return Err(invalid(format!("a placement group of this cluster has {} to {most} copies", self.copies_min)));
        }
        Ok(())
    }

    /// Also changes a member's address, or cancels its removal.
    pub(super) fn add_member(&mut self, name: String, endpoint: String) -> Result<(), Error> {
        let members = &mut self.roster.members;
        if let Some((other, _)) = members.iter().find(|(other, entry)| **other != name && entry.endpoint == endpoint) {
            return Err(invalid(format!("member {other} has that address")));
        }
        let known = members.get(&name);
        if known.is_none() && members.len() >= MEMBERS_MAX {
            return Err(Error::new(ErrorKind::Limit, format!("a cluster has at most {MEMBERS_MAX} members")));
        }
        let has_joined = known.is_some_and(|entry| entry.has_joined);
        members.insert(name.clone(), RosterEntry { endpoint, has_joined, is_leaving: false });
        for group in self.groups.values_mut().filter(|group| group.holders.len() < COPIES_MIN) {
            group.holders.insert(name.clone());
        }
        self.roster.former.remove(&name);
        self.roster.version = self.index;
        Ok(())
    }

    pub(super) fn remove_member(&mut self, name: &str) -> Result<(), Error> {
        if self.roster.former.contains(name) {
            return Ok(());
        }
        let remaining = self.roster.staying().filter(|other| *other != name).count();
        let entry =
            self.roster.members.get_mut(name).ok_or_else(|| not_found(format!("the cluster has no member {name}")))?;
        if remaining < self.copies_min {
            return Err(invalid(format!(
                "without member {name}, the cluster would have too few members to take writes"
            )));
        }
        if let Some((placement, group)) = self.groups.iter().find(|(_, group)| group.holders.len() > remaining) {
            return Err(invalid(format!(
                "placement group {placement} has {} copies, and only {remaining} members would remain: add a member, or use set-copies",
                group.holders.len()
            )));
        }
        entry.is_leaving = true;
        self.roster.version = self.index;
        Ok(())
    }

    pub(super) fn forget_member(&mut self, name: String) -> Result<(), Error> {
        let holds = self.groups.values().any(|group| group.holders.contains(&name));
        if holds || self.names().contains(&name) || !self.roster.is_leaving(&name) {
            return Err(invalid(format!("member {name} is still in use")));
        }
        self.roster.members.remove(&name);
        self.roster.former.insert(name);
        self.roster.version = self.index;
        Ok(())
    }
}
