//! Applies the entries of the Raft log. Each checks all its conditions before it changes anything.

use super::topic::{GROUPS_MAX, PARTITIONS_MAX, check_policy};
use super::{Assignment, COPIES_MIN, Change, Command, Group, Layout, Limits, Metadata, NO_LEADER};
use super::{Topic, TopicChange, TopicConfig};
use std::collections::{BTreeMap, BTreeSet};
use strandline_embed::Policy;

impl Metadata {
    pub fn set_membership(&mut self, mut nodes: BTreeMap<u64, String>, voters: BTreeSet<u64>) {
        match &mut self.layout {
            Some(layout) => layout.voters = voters,
            None => nodes.retain(|node, _| voters.contains(node)),
        }
        if self.cluster == 0 {
            self.cluster = nodes.keys().next().copied().unwrap_or_default();
        }
        self.retired.extend(self.nodes.keys().filter(|node| !nodes.contains_key(node)));
        self.nodes = nodes;
    }

    /// Applies the command of the entry at `self.index`. After an error, nothing has changed.
    pub fn apply(&mut self, command: Command) -> Result<(), String> {
        self.apply_avoiding(command, &BTreeSet::new())
    }

    fn apply_avoiding(&mut self, command: Command, down: &BTreeSet<String>) -> Result<(), String> {
        if command.needs_layout() {
            self.require_layout()?;
        }
        let index = self.index;
        match command {
            Command::CreateTopic(name, spec) => self.create_topic(name, spec.into(), down)?,
            Command::DefineTopic(name, config) => self.create_topic(name, config, down)?,
            Command::Avoiding(down, command) => self.apply_avoiding(*command, &down)?,
            Command::SetLimits(name, limits) => {
                let policy = limits.apply_to(self.policy(self.topic(&name)?));
                self.set_policy(&name, policy);
            }
            Command::ChangeTopic(name, change) => self.change_topic(&name, change)?,
            Command::DeleteTopic(name) => self.delete_topic(&name),
            Command::Started(node) => self.note_start(node)?,
            Command::Assign { placement, version, change } => {
                self.assignment(&placement, version)?.apply(change, index)?
            }
            Command::Upgrade(endpoints) => self.upgrade(endpoints),
            Command::SetCopies(placement, copies) => self.set_copies(&placement, copies, down)?,
            Command::AddMember { name, endpoint } => self.layout_mut().add_member(name, endpoint, index)?,
            Command::RemoveMember(name) => self.layout_mut().remove_member(&name, index)?,
            Command::ForgetMember(name) => self.forget_member(name)?,
            Command::SetHolders { placement, version, holders } => {
                self.assignment(&placement, version)?;
                if !holders.iter().all(|holder| self.layout_mut().roster.members.contains_key(holder)) {
                    return Err("the members have changed".to_owned());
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

    pub fn upgrade(&mut self, endpoints: BTreeMap<String, String>) {
        if self.layout.is_none() {
            let layout = Layout::new(endpoints, self.weights().keys().map(|name| (*name).to_owned()), self.index);
            self.layout = Some(Layout { voters: self.voters(), ..layout });
        }
    }

    /// Leaves a group without a leader until the process `heir` has claimed it.
    pub fn bequeath(&mut self, placement: &str, heir: u64) {
        self.placements.insert(placement.to_owned(), Assignment::first(self.index, NO_LEADER, BTreeSet::new()));
        self.group_mut(placement).heir = Some(heir);
    }

    fn layout_mut(&mut self) -> &mut Layout {
        self.layout.as_mut().expect("the command needs a layout")
    }

    fn group_mut(&mut self, placement: &str) -> &mut Group {
        self.layout_mut().groups.get_mut(placement).expect("a layout has every placement group")
    }

    fn topic(&self, name: &str) -> Result<&Topic, String> {
        self.topics.get(name).ok_or(format!("topic {name} does not exist"))
    }

    fn assignment(&mut self, placement: &str, version: u64) -> Result<&mut Assignment, String> {
        let current = self.placements.get_mut(placement).filter(|assignment| assignment.version == version);
        current.ok_or_else(|| "the assignment has changed".to_owned())
    }

    fn check_partitions(&self, added: u32) -> Result<(), String> {
        if self.weights().values().sum::<u32>() + added > PARTITIONS_MAX {
            return Err(format!("the cluster has at most {PARTITIONS_MAX} partitions"));
        }
        Ok(())
    }

    fn create_topic(&mut self, name: String, config: TopicConfig, down: &BTreeSet<String>) -> Result<(), String> {
        let spec = config.spec(&name);
        let placement = &spec.placement;
        let copies = self.holders(placement).len();
        if self.placements.contains_key(placement) && config.copies.is_some_and(|wanted| wanted != copies) {
            return Err(format!("placement group {placement} has {copies} copies: use set-copies to change that"));
        }
        match self.topics.get(&name) {
            Some(topic) if topic.spec == spec && self.policy(topic) == config.policy => return Ok(()),
            Some(_) => return Err(format!("topic {name} exists with other settings")),
            None => {}
        }
        self.check_partitions(spec.partitions)?;
        if !self.placements.contains_key(placement) {
            self.create_group(placement, config.copies, down)?;
        }
        self.insert_topic(name, self.index, config);
        Ok(())
    }

    /// Its placement group has to exist.
    pub fn insert_topic(&mut self, name: String, id: u64, config: TopicConfig) {
        self.topics.insert(name.clone(), Topic { id, spec: config.spec(&name) });
        self.set_policy(&name, config.policy);
    }

    fn create_group(&mut self, placement: &str, copies: Option<usize>, down: &BTreeSet<String>) -> Result<(), String> {
        let Some(layout) = &self.layout else {
            // Release 0.1.6 applies this command too, and has to choose the same leader.
            let load = |node: &&u64| self.placements.values().filter(|assignment| assignment.leader == **node).count();
            let leader = *self.nodes.keys().min_by_key(load).ok_or("the cluster has no members")?;
            self.placements.insert(placement.to_owned(), Assignment::first(self.index, leader, self.voters()));
            return Ok(());
        };
        let copies = copies.unwrap_or(layout.default_copies.min(layout.roster.staying().count()));
        layout.check_copies(copies)?;
        let holders = self.choose_holders(placement, copies, down);
        let in_sync = self.nodes_of(&holders);
        let loads = self.loads();
        let rank = |node: &&u64| (down.contains(&self.nodes[node]), loads.led(&self.nodes[node]));
        let leader = *in_sync.iter().min_by_key(rank).ok_or("no member has joined")?;
        self.placements.insert(placement.to_owned(), Assignment::first(self.index, leader, in_sync));
        let group = Group { id: self.index, holders, heir: None };
        self.layout_mut().groups.insert(placement.to_owned(), group);
        Ok(())
    }

    /// Prefers the members that are running, then those that have a copy already, and then those with the fewest partitions.
    pub fn choose_holders(&self, placement: &str, copies: usize, down: &BTreeSet<String>) -> BTreeSet<String> {
        let loads = self.loads();
        let in_sync = self.in_sync(placement);
        let joined = self.names();
        let holders = self.group(placement).map(|group| group.holders.clone()).unwrap_or_default();
        let mut names = Vec::from_iter(self.layout.iter().flat_map(|layout| layout.roster.staying()));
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

    fn set_copies(&mut self, placement: &str, copies: usize, down: &BTreeSet<String>) -> Result<(), String> {
        let current = self.group(placement).ok_or(format!("placement group {placement} does not exist"))?.holders.len();
        self.layout_mut().check_copies(copies)?;
        if copies != current {
            self.set_holders(placement, self.choose_holders(placement, copies, down));
        }
        Ok(())
    }

    fn set_holders(&mut self, placement: &str, holders: BTreeSet<String>) {
        self.group_mut(placement).holders = holders;
        self.placements.get_mut(placement).expect("it has a group").version = self.index;
    }

    fn set_policy(&mut self, name: &str, policy: Policy) {
        let topic = self.topics.get_mut(name).expect("it exists");
        topic.spec.limits = Limits::of(&policy);
        if let Some(layout) = &mut self.layout {
            layout.extras.entry(topic.id).or_default().policy = Some(policy);
        }
    }

    fn change_topic(&mut self, name: &str, change: TopicChange) -> Result<(), String> {
        let Topic { id, mut spec } = self.topic(name)?.clone();
        match change {
            TopicChange::Policy(policy) => {
                check_policy(&policy, !spec.groups.is_empty())?;
                self.set_policy(name, policy);
                return Ok(());
            }
            TopicChange::Partitions(count) => {
                self.check_partitions(count.checked_sub(spec.partitions).ok_or("partitions cannot be removed")?)?;
                spec.partitions = count;
            }
            TopicChange::Groups(groups) => {
                if groups.is_empty() || spec.groups.is_empty() {
                    return Err("only a queue has groups, and it keeps at least one".to_owned());
                }
                let removed = &mut self.layout_mut().extras.entry(id).or_default().removed_groups;
                if removed.len() > GROUPS_MAX {
                    removed.clear();
                }
                removed.append(&mut spec.groups.into_iter().collect());
                removed.retain(|group| !groups.contains(group));
                spec.groups = groups;
            }
        }
        self.topics.insert(name.to_owned(), Topic { id, spec });
        Ok(())
    }

    fn delete_topic(&mut self, name: &str) {
        let Some(topic) = self.topics.remove(name) else { return };
        let is_last = !self.weights().contains_key(topic.spec.placement.as_str());
        if is_last {
            self.placements.remove(&topic.spec.placement);
        }
        if let Some(layout) = &mut self.layout {
            layout.extras.remove(&topic.id);
            layout.groups.retain(|placement, _| self.placements.contains_key(placement));
        }
    }

    fn note_start(&mut self, node: u64) -> Result<(), String> {
        for assignment in self.placements.values_mut().filter(|assignment| assignment.leader == node) {
            assignment.apply(Change::Elect { leader: node, keeps_predecessor: true }, self.index)?;
        }
        if let Some((Layout { roster, .. }, name)) = self.layout.as_mut().zip(self.nodes.get(&node))
            && let Some(entry) = roster.members.get_mut(name).filter(|entry| !entry.has_joined)
        {
            entry.has_joined = true;
            roster.version = self.index;
        }
        Ok(())
    }

    fn forget_member(&mut self, name: String) -> Result<(), String> {
        let has_node = self.names().contains(&name);
        let index = self.index;
        let layout = self.layout_mut();
        if has_node || !layout.roster.is_leaving(&name) || layout.groups.values().any(|own| own.holders.contains(&name))
        {
            return Err(format!("member {name} is still in use"));
        }
        layout.roster.members.remove(&name);
        layout.roster.former.insert(name);
        layout.roster.version = index;
        Ok(())
    }

    /// A cluster that began with one member needs two copies for a write once every group has them.
    fn raise_copies_min(&mut self) {
        if self.layout.as_ref().is_none_or(|layout| layout.copies_min >= COPIES_MIN) {
            return;
        }
        let has_copies = |name: &String| self.holders(name).intersection(&self.in_sync(name)).count() >= COPIES_MIN;
        if self.names().len() >= COPIES_MIN && self.placements.keys().all(has_copies) {
            self.layout_mut().copies_min = COPIES_MIN;
        }
    }
}
