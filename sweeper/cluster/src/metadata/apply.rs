//! Applies the entries of the Raft log. Each checks all its conditions before it changes anything.

use super::topic::{GROUPS_MAX, PARTITIONS_MAX, check_policy};
use super::{Assignment, COPIES_MIN, Change, Command, Group, Metadata, NO_LEADER};
use super::{Topic, TopicChange, TopicConfig, migrate};
use crate::error::{invalid, not_found, unavailable};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_embed::{Error, ErrorKind};

/// How many deletions the metadata remembers by name.
const DELETIONS_MAX: usize = 100;

impl Metadata {
    pub(crate) fn set_membership(&mut self, mut nodes: BTreeMap<u64, String>, voters: BTreeSet<u64>) {
        migrate::hide_learners(self, &mut nodes, &voters);
        self.voters = voters;
        if self.cluster == 0 {
            self.cluster = nodes.keys().next().copied().unwrap_or_default();
        }
        self.retired.extend(self.nodes.keys().filter(|node| !nodes.contains_key(node)));
        self.nodes = nodes;
    }

    /// Applies the command of the entry at `self.index`. After an error, nothing has changed.
    pub(crate) fn apply(&mut self, command: Command) -> Result<(), Error> {
        self.apply_avoiding(command, &BTreeSet::new())
    }

    fn apply_avoiding(&mut self, command: Command, down: &BTreeSet<String>) -> Result<(), Error> {
        let index = self.index;
        match command {
            Command::CreateTopic(name, config) => self.create_topic(name, config, down)?,
            Command::Adopt(member, name, config) => self.adopt(member, name, config, down)?,
            Command::Several(commands) => {
                for command in commands {
                    // Its proposer sees in the metadata whether it is still needed.
                    _ = self.apply_avoiding(command, down);
                }
            }
            Command::Avoiding(down, command) => self.apply_avoiding(*command, &down)?,
            Command::SetLimits(name, limits) => {
                let topic = self.topic_mut(&name)?;
                topic.policy = limits.apply_to(topic.policy.clone());
            }
            Command::ChangeTopic(name, change) => self.change_topic(&name, change)?,
            Command::DeleteTopic(name) => self.delete_topic(&name),
            Command::Started(node) => self.note_start(node)?,
            Command::Assign { placement, version, change } => {
                self.assignment(&placement, version)?.apply(change, index)?
            }
            Command::FirstRoster(endpoints) => self.set_first_roster(endpoints),
            Command::RaiseLevel { level, members } => self.raise_level(level, &members),
            Command::SetCopies(placement, copies) => self.set_copies(&placement, copies, down)?,
            Command::AddMember { name, endpoint } => self.add_member(name, endpoint)?,
            Command::RemoveMember(name) => self.remove_member(&name)?,
            Command::ForgetMember(name) => self.forget_member(name)?,
            Command::SetHolders { placement, version, holders } => {
                self.assignment(&placement, version)?;
                if !holders.iter().all(|holder| self.roster.members.contains_key(holder)) {
                    return Err(invalid("the members have changed"));
                }
                self.set_holders(&placement, holders);
            }
            Command::AcceptLoss { placement, version, heir } => {
                self.assignment(&placement, version)?;
                self.bequeath(&placement, heir);
            }
            Command::Inherit { placement, version, node } => {
                // The loss is accepted, so every other copy gives way to this one.
                let own = Assignment { is_confirmed: true, ..Assignment::first(index, node, [node].into()) };
                *self.assignment(&placement, version)? = own;
                self.group_mut(&placement).heir = None;
            }
        }
        self.raise_copies_min();
        Ok(())
    }

    /// Leaves a group without a leader until the process `heir` has claimed it.
    pub(crate) fn bequeath(&mut self, placement: &str, heir: u64) {
        self.placements.insert(placement.to_owned(), Assignment::first(self.index, NO_LEADER, BTreeSet::new()));
        self.group_mut(placement).heir = Some(heir);
    }

    fn group_mut(&mut self, placement: &str) -> &mut Group {
        self.groups.get_mut(placement).expect("every placement group has holders")
    }

    fn topic_mut(&mut self, name: &str) -> Result<&mut Topic, Error> {
        self.topics.get_mut(name).map(Arc::make_mut).ok_or_else(|| not_found(format!("topic {name} does not exist")))
    }

    fn assignment(&mut self, placement: &str, version: u64) -> Result<&mut Assignment, Error> {
        let current = self.placements.get_mut(placement).filter(|assignment| assignment.version == version);
        current.ok_or_else(|| invalid("the assignment has changed"))
    }

    fn check_partitions(&self, added: u32) -> Result<(), Error> {
        if self.topics.values().map(|topic| topic.partitions).sum::<u32>() + added > PARTITIONS_MAX {
            return Err(Error::new(ErrorKind::Limit, format!("the cluster has at most {PARTITIONS_MAX} partitions")));
        }
        Ok(())
    }

    fn create_topic(&mut self, name: String, config: TopicConfig, down: &BTreeSet<String>) -> Result<(), Error> {
        let wanted = config.copies;
        let mut new = Topic::new(&name, self.index, config.clone());
        let placement = new.placement.clone();
        let copies = self.holders(&placement).len();
        // `set_copies` has changed the number since the application first passed it.
        let is_known = |topic: &Arc<Topic>| {
            topic.placement == placement && topic.declared.as_ref().is_some_and(|own| own.copies == wanted)
        };
        if self.placements.contains_key(&placement)
            && wanted.is_some_and(|wanted| wanted != copies)
            && !self.topics.values().any(is_known)
        {
            return Err(invalid(format!(
                "placement group {placement} has {copies} copies: use set-copies to change that"
            )));
        }
        if let Some(old) = self.topics.get(&name) {
            if (old.partitions, &old.placement, &old.groups, &old.policy)
                != (new.partitions, &placement, &new.groups, &new.policy)
            {
                return Err(invalid(format!("topic {name} exists with other settings")));
            }
            return Ok(());
        }
        self.check_partitions(new.partitions)?;
        if self.is_upgraded() {
            self.check_stored_name(&name)?;
            new.has_own_name = true;
            new.declared = Some(config);
        }
        if !self.placements.contains_key(&placement) {
            self.create_group(&placement, wanted, down)?;
        }
        // A member that has missed the deletion of a namesake must not replicate that with this one.
        let deleted_at = self.deleted.get(&name).max(self.deleted.get("")).copied().unwrap_or(0);
        let assignment = self.placements.get_mut(&placement).expect("it was created");
        if assignment.epoch < deleted_at && assignment.leader != NO_LEADER {
            assignment.apply(Change::Elect { leader: assignment.leader, keeps_predecessor: true }, self.index)?;
        }
        self.topics.insert(name, Arc::new(new));
        Ok(())
    }

    /// Refuses a name that the stores use for an earlier topic.
    fn check_stored_name(&self, name: &str) -> Result<(), Error> {
        let Some(mark) = migrate::mark_in_name(name) else { return Ok(()) };
        let stored = match &mark.name {
            Some(other) => self.topics.get(other).map(|topic| migrate::stored_name(other, topic)),
            None => self.groups.get(&mark.placement).map(|group| migrate::receipts_name(&mark.placement, group)),
        };
        if stored.as_deref() == Some(name) {
            return Err(invalid(format!("the members' stores use the name {name} for another topic of the cluster")));
        }
        Ok(())
    }

    /// Only `member` has the topic's records, so it leads, and is the only one in sync until the others have copied them.
    fn adopt(
        &mut self,
        member: String,
        name: String,
        config: TopicConfig,
        down: &BTreeSet<String>,
    ) -> Result<(), Error> {
        let placement = config.placement_or(&name).to_owned();
        let is_new_group = !self.placements.contains_key(&placement);
        let mut nodes = self.nodes_of(&[member.clone()].into());
        nodes.retain(|node| is_new_group || self.placements[&placement].in_sync.contains(node));
        let ([node], false) = (&Vec::from_iter(nodes)[..], self.topics.contains_key(&name)) else {
            if is_new_group || self.holders(&placement).contains(&member) {
                return Err(unavailable(format!("member {member}, which has topic {name}, is not in sync yet")));
            }
            return Err(invalid(format!(
                "member {member} has records in its own topic {name}, but no copy of placement group {placement}: give the topic a new placement group, or add copies with set-copies"
            )));
        };
        let node = *node;
        self.create_topic(name.clone(), config, down)?;
        let holders = &mut self.group_mut(&placement).holders;
        if is_new_group && !holders.contains(&member) {
            holders.pop_last();
            holders.insert(member.clone());
        }
        self.placements.insert(placement, Assignment::first(self.index, node, [node].into()));
        self.topic_mut(&name)?.origin = Some(member);
        Ok(())
    }

    fn create_group(&mut self, placement: &str, copies: Option<usize>, down: &BTreeSet<String>) -> Result<(), Error> {
        if !self.has_roster() {
            return migrate::create_group(self, placement);
        }
        let copies = copies.unwrap_or(self.default_copies.min(self.roster.staying().count()));
        self.check_copies(copies)?;
        let holders = self.choose_holders(placement, copies, down);
        let in_sync = self.nodes_of(&holders);
        let loads = self.loads();
        let rank = |node: &&u64| (down.contains(&self.nodes[node]), loads.led(&self.nodes[node]));
        let leader = *in_sync.iter().min_by_key(rank).ok_or_else(|| invalid("no member has joined"))?;
        self.placements.insert(placement.to_owned(), Assignment::first(self.index, leader, in_sync));
        let group = Group { id: self.index, holders, heir: None, has_own_name: self.is_upgraded() };
        self.groups.insert(placement.to_owned(), group);
        Ok(())
    }

    /// Prefers the members that are healthy, then those that have a copy already, and then those with the fewest partitions.
    pub(crate) fn choose_holders(&self, placement: &str, copies: usize, down: &BTreeSet<String>) -> BTreeSet<String> {
        let loads = self.loads();
        let in_sync = self.in_sync(placement);
        let joined = self.names();
        let holders = self.holders(placement);
        let mut names = Vec::from_iter(self.roster.staying());
        names.sort_by_key(|name| {
            (
                down.contains(*name),
                !in_sync.contains(*name),
                !holders.contains(*name),
                !joined.contains(*name),
                loads.held(name),
                loads.led(name),
            )
        });
        names.into_iter().take(copies).cloned().collect()
    }

    fn set_copies(&mut self, placement: &str, copies: usize, down: &BTreeSet<String>) -> Result<(), Error> {
        let Some(group) = self.groups.get(placement) else {
            return Err(not_found(format!("placement group {placement} does not exist")));
        };
        let current = group.holders.len();
        self.check_copies(copies)?;
        if copies != current {
            self.set_holders(placement, self.choose_holders(placement, copies, down));
        }
        Ok(())
    }

    fn set_holders(&mut self, placement: &str, holders: BTreeSet<String>) {
        self.group_mut(placement).holders = holders;
        self.placements.get_mut(placement).expect("it has a group").version = self.index;
    }

    fn change_topic(&mut self, name: &str, change: TopicChange) -> Result<(), Error> {
        let mut topic = self.topic_mut(name)?.clone();
        match change {
            TopicChange::Policy(policy) => {
                check_policy(&policy, !topic.groups.is_empty())?;
                topic.policy = policy;
            }
            TopicChange::Partitions(count) => {
                let Some(added) = count.checked_sub(topic.partitions) else {
                    return Err(invalid("partitions cannot be removed"));
                };
                self.check_partitions(added)?;
                topic.partitions = count;
            }
            TopicChange::Groups(groups) => {
                if groups.is_empty() || topic.groups.is_empty() {
                    return Err(invalid("only a queue has groups, and it keeps at least one"));
                }
                if topic.removed_groups.len() > GROUPS_MAX {
                    topic.removed_groups.clear();
                }
                topic.removed_groups.extend(topic.groups);
                topic.removed_groups.retain(|group| !groups.contains(group));
                topic.groups = groups;
            }
            TopicChange::Declared { config, declared } => {
                self.check_partitions(config.partitions.saturating_sub(topic.partitions))?;
                topic.partitions = topic.partitions.max(config.partitions);
                topic.removed_groups.retain(|group| !config.groups.contains(group));
                topic.groups = config.groups;
                topic.policy = config.policy;
                topic.declared = Some(*declared);
            }
        }
        self.topics.insert(name.to_owned(), Arc::new(topic));
        Ok(())
    }

    fn delete_topic(&mut self, name: &str) {
        let Some(topic) = self.topics.remove(name) else { return };
        self.delete_topic(&strandline_sweeper::node::jobs::table_name(&super::migrate::stored_name(name, &topic)));
        if topic.has_own_name {
            if self.deleted.len() >= DELETIONS_MAX {
                self.deleted = [(String::new(), self.index)].into();
            }
            self.deleted.insert(name.to_owned(), self.index);
        }
        if self.topics.values().all(|other| other.placement != topic.placement) {
            self.placements.remove(&topic.placement);
            self.groups.remove(&topic.placement);
        }
    }

    fn note_start(&mut self, node: u64) -> Result<(), Error> {
        for assignment in self.placements.values_mut().filter(|assignment| assignment.leader == node) {
            assignment.apply(Change::Elect { leader: node, keeps_predecessor: true }, self.index)?;
        }
        if let Some(name) = self.nodes.get(&node)
            && let Some(entry) = self.roster.members.get_mut(name).filter(|entry| !entry.has_joined)
        {
            entry.has_joined = true;
            self.roster.version = self.index;
        }
        Ok(())
    }

    /// A cluster that began with one member needs two copies for a write once every group has them.
    fn raise_copies_min(&mut self) {
        if !self.has_roster() || self.copies_min >= COPIES_MIN {
            return;
        }
        let has_copies = |name: &String| self.holders(name).intersection(&self.in_sync(name)).count() >= COPIES_MIN;
        if self.names().len() >= COPIES_MIN && self.placements.keys().all(has_copies) {
            self.copies_min = COPIES_MIN;
        }
    }
}
