//! Takes a command from any member to Raft's leader, which checks it against the running members and commits it.

use super::Member;
use super::host::Host;
use super::topics::identify;
use crate::error::{invalid, unavailable};
use crate::metadata::{Command, Metadata, TopicChange, declaration, gate};
use crate::net::connection::CALL_TIMEOUT;
use crate::net::protocol::{PeerRequest, Request};
use crate::rules::admission::{self, OwnTopic, Survey};
use futures_util::future::try_join_all;
use std::collections::{BTreeMap, BTreeSet};
use strandline::{Fields, Topic};
use strandline_embed::{Error, Policy};
use strandline_sweeper::node::{Node, endangering_field};
use tokio::time::timeout;

/// The commands of one entry, which has to fit the Raft log.
const COMMANDS_MAX: usize = 500;

impl Member {
    /// Commits through Raft's leader. The command may take effect even after an error.
    pub(crate) async fn propose(&self, command: Command) -> Result<u64, Error> {
        if self.raft_leader() == Some(self.node) {
            return self.commit(command).await;
        }
        // The leader may be of the previous release.
        self.check(&command).await?;
        self.call_raft_leader(PeerRequest::Propose(command)).await
    }

    /// Proposes independent commands, of which the metadata will show whether they have taken effect.
    pub(super) async fn propose_all(&self, commands: Vec<Command>) {
        let chunk = if self.metadata().is_upgraded() { COMMANDS_MAX } else { 1 };
        let proposals = commands.chunks(chunk).map(|some| match some {
            [only] => self.propose(only.clone()),
            _ => self.propose(Command::Several(some.to_vec())),
        });
        futures_util::future::join_all(proposals).await;
    }

    /// Only Raft's leader succeeds. Returns the index of the entry.
    pub(crate) async fn commit(&self, command: Command) -> Result<u64, Error> {
        self.record_members().await?;
        let (Command::CreateTopic(name, _)
        | Command::ChangeTopic(name, _)
        | Command::SetLimits(name, _)
        | Command::DeleteTopic(name)) = &command
        else {
            self.check(&command).await?;
            return self.write(self.placed(command)).await;
        };
        let name = name.clone();
        // What is checked and computed here holds only until the next change to a topic.
        let _changing = timeout(CALL_TIMEOUT, self.changing_topics.lock())
            .await
            .map_err(|_| unavailable("other topics are changing"))?;
        self.check(&command).await?;
        let index = self.read_index().await?;
        match self.admit(&name, command).await? {
            Some(command) => self.write(self.placed(command)).await,
            None => Ok(index),
        }
    }

    /// Refuses a command that is invalid, or that a member would not understand yet.
    async fn check(&self, command: &Command) -> Result<(), Error> {
        command.check()?;
        let node = self.store.node()?;
        if let Some(policy) = command.policy() {
            node.store().policies().check(&Fields::from(policy))?;
        }
        if let Command::ChangeTopic(name, TopicChange::Policy(policy)) = command {
            check_replacement(&*self.current_metadata().await?, name, policy)?;
        }
        if let Some(novelty) = gate::novelty(command, &node.store().config().host_fields)
            && !self.metadata().is_upgraded()
        {
            self.current_metadata().await?.require_upgrade(&novelty)?;
        }
        Ok(())
    }

    /// What to commit for a change to a topic, if anything.
    async fn admit(&self, name: &str, mut command: Command) -> Result<Option<Command>, Error> {
        let metadata = self.metadata();
        if let Command::CreateTopic(_, config) = &command
            && let Some(topic) = metadata.topics.get(name)
        {
            let change = declaration::compare(&metadata, name, topic, config)?.change;
            let Some(change) = change.filter(|_| metadata.is_upgraded()) else { return Ok(None) };
            command = Command::ChangeTopic(name.to_owned(), change);
        }
        if matches!(
            command,
            Command::SetLimits(..) | Command::DeleteTopic(_) | Command::ChangeTopic(_, TopicChange::Policy(_))
        ) {
            return Ok(Some(command));
        }
        let surveys = self.surveys(&metadata, name).await?;
        if let Command::CreateTopic(_, config) = &command {
            command = admission::creation(name, config, &surveys)?;
            self.check(&command).await?;
        }
        let mut changed = Metadata::clone(&metadata);
        changed.apply(command.clone())?;
        admission::check_limits(&metadata, &changed, &surveys)?;
        Ok(Some(command))
    }

    /// A member that is down is left out. If it cannot apply the change later, only its copy of that group fails.
    async fn surveys(&self, metadata: &Metadata, topic: &str) -> Result<BTreeMap<String, Survey>, Error> {
        let mut others = self.peers.alive();
        others.retain(|_, pong| pong.report.level >= gate::LEVEL);
        let request = Request::Survey(topic.to_owned());
        let requests =
            others.into_keys().map(async |name| match self.peers.link(&name).call(&request, CALL_TIMEOUT / 2).await {
                Ok(survey) => Ok((name, survey)),
                Err(error) => {
                    Err(unavailable(format!("member {name} does not say whether it can take the change: {error}")))
                }
            });
        let own = survey(self.store.node()?, metadata, self.logs.borrow().count(), topic);
        let (own, others) = tokio::try_join!(own, try_join_all(requests))?;
        Ok(others.into_iter().chain([(self.peers.name.clone(), own)]).collect())
    }

    /// Adds the members that cannot take a copy to a command that chooses holders. Applying it must not depend on pings.
    fn placed(&self, command: Command) -> Command {
        if !matches!(command, Command::CreateTopic(..) | Command::Adopt(..) | Command::SetCopies(..)) {
            return command;
        }
        let alive = self.peers.alive();
        let mut avoided = self.peers.others();
        // One that has only just joined is about to be healthy.
        avoided.retain(|name| {
            alive
                .get(name)
                .is_none_or(|pong| pong.report.is_ready && !(pong.is_healthy && pong.report.faults.is_empty()))
        });
        if self.progress.borrow().as_ref().is_some_and(|own| !own.faults.is_empty())
            || (self.is_ready() && !self.is_healthy())
        {
            avoided.insert(self.peers.name.clone());
        }
        if avoided.is_empty() { command } else { Command::Avoiding(avoided, Box::new(command)) }
    }

    /// On Raft's leader: records the first roster, and opens the gate once every member runs this release.
    pub(super) async fn record_members(&self) -> Result<(), Error> {
        if !self.metadata().has_roster() {
            self.write(Command::FirstRoster(self.peers.listed.clone())).await?;
        }
        let mut levels = BTreeMap::from([(self.peers.name.clone(), gate::LEVEL)]);
        levels.extend(self.peers.alive().into_iter().map(|(name, pong)| (name, pong.report.level)));
        if let Some(command) = self.metadata().next_level(&levels) {
            self.write(command).await?;
        }
        Ok(())
    }

    async fn write(&self, command: Command) -> Result<u64, Error> {
        let written = timeout(CALL_TIMEOUT, self.consensus.raft.client_write(command)).await;
        let written = written.map_err(|_| unavailable("Raft has no quorum").in_doubt())?;
        // It may have lost the lead after it sent the entry.
        let response = written.map_err(|_| unavailable("it does not lead Raft").in_doubt())?;
        response.data?;
        Ok(response.log_id.index)
    }
}

/// Refuses a policy that endangers a topic's records by a field that it omits.
fn check_replacement(metadata: &Metadata, name: &str, policy: &Policy) -> Result<(), Error> {
    let Some(topic) = metadata.topics.get(name) else { return Ok(()) };
    let old = topic.stored_policy(name, &topic.policy)?;
    match endangering_field(&old, &topic.stored_policy(name, policy)?, policy, Default::default()) {
        Some(field) => Err(invalid(format!(
            "the policy omits {field}, whose default would endanger the records of topic {name}: set that field"
        ))),
        None => Ok(()),
    }
}

impl Host {
    /// The response to [`Request::Survey`]. It needs no Raft, so a member that is starting holds up no change.
    pub(crate) async fn survey(&self, topic: &str) -> Result<Survey, Error> {
        let open = self.member().map_or(0, |member| member.logs.borrow().count());
        survey(self.store.node()?, &self.metadata(), open, topic).await
    }
}

/// `open` is the number of the cluster's logs that the member is known to have.
fn survey(
    node: Node,
    metadata: &Metadata,
    open: usize,
    name: &str,
) -> impl Future<Output = Result<Survey, Error>> + use<> {
    let shared = BTreeSet::from_iter(admission::groups(metadata).into_iter().cloned());
    let topic = Topic::new(name).map_err(invalid);
    // A member that is starting has not opened them yet.
    let open = if open == 0 { admission::logs(metadata) } else { open };
    super::unblock(move || {
        let topic = topic?;
        let own_groups = node.groups().iter().filter(|group| !shared.contains(*group)).count();
        let mut survey = Survey {
            logs_max: open + node.partitions_left_for_cluster(),
            groups_max: node.groups_max().saturating_sub(own_groups),
            logs: open,
            own: None,
        };
        if let Some(entry) = node.topic(&topic)?
            && identify(&node, &topic, &entry).is_none()
            && node.has_been_used(&topic)?
        {
            let policies = node.stored_policies();
            let groups = node
                .topics_by_group()
                .into_iter()
                .filter(|(_, topics)| policies.is_queue(&topic) && topics.contains(&topic));
            survey.own = Some(OwnTopic {
                partitions: entry.partitions.keys().last().map_or(0, |last| last.get() + 1),
                groups: groups.map(|(group, _)| group).collect(),
                is_compacted: policies.cleanup(&topic).compacts(),
            });
        }
        Ok(survey)
    })
}
