//! The entries of the Raft log.

use super::topic::{check_name, check_size};
use super::{Change, Limits, TopicChange, TopicConfig};
use crate::address::{Address, parse_name};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use strandline_embed::{Error, Policy};

/// Those with a `version` take effect only if the group's assignment still has it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    #[serde(rename = "DefineTopic", alias = "CreateTopic")]
    CreateTopic(String, #[serde(deserialize_with = "super::migrate::topic_config")] TopicConfig),
    SetLimits(String, Limits),
    DeleteTopic(String),
    /// A restarted leader has forgotten which replicas it was adding, so it gets new epochs.
    Started(u64),
    Assign {
        placement: String,
        version: u64,
        change: Change,
    },
    /// The addresses of the members that have formed the cluster, which Raft knows only by name.
    #[serde(rename = "Upgrade")]
    FirstRoster(BTreeMap<String, String>),
    /// Opens the [gate](super::gate), if the roster has no other members than these, which have reported that level.
    RaiseLevel {
        level: u32,
        members: BTreeSet<String>,
    },
    ChangeTopic(String, TopicChange),
    SetCopies(String, usize),
    /// Creates a topic from the one that this member has under its name.
    Adopt(String, String, TopicConfig),
    /// Commands that are independent of each other. One that fails does not stop the others.
    Several(Vec<Command>),
    /// A command that chooses holders, with the members that were down or unhealthy when it was proposed.
    Avoiding(BTreeSet<String>, Box<Command>),
    AddMember {
        name: String,
        endpoint: String,
    },
    /// Begins a removal, which `ForgetMember` ends.
    RemoveMember(String),
    ForgetMember(String),
    SetHolders {
        placement: String,
        version: u64,
        holders: BTreeSet<String>,
    },
    /// Empties the in-sync set, and names the process that may then `Inherit` the group.
    AcceptLoss {
        placement: String,
        version: u64,
        heir: u64,
    },
    Inherit {
        placement: String,
        version: u64,
        node: u64,
    },
}

impl Command {
    pub(crate) fn create_topic(name: &str, config: &TopicConfig) -> Command {
        Command::CreateTopic(name.to_owned(), config.clone())
    }

    /// Whether an operator may send it. The others are safe only as the rules propose them.
    pub(crate) fn is_for_clients(&self) -> bool {
        matches!(
            self,
            Command::CreateTopic(..)
                | Command::SetLimits(..)
                | Command::ChangeTopic(_, TopicChange::Groups(_) | TopicChange::Partitions(_))
                | Command::SetCopies(..)
                | Command::AddMember { .. }
                | Command::RemoveMember(_)
        )
    }

    pub(crate) fn policy(&self) -> Option<&Policy> {
        match self {
            Command::CreateTopic(_, config) => Some(&config.policy),
            Command::ChangeTopic(_, TopicChange::Policy(policy)) => Some(policy),
            _ => None,
        }
    }

    /// Call it before proposing. It also bounds the size, since an entry that the Raft log rejects stops the node.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self {
            Command::CreateTopic(name, config) => config.check(name),
            Command::SetLimits(name, _) | Command::ChangeTopic(name, _) | Command::DeleteTopic(name)
                if name.starts_with(strandline::JOBS_PREFIX) =>
            {
                Err(crate::error::invalid(format!(
                    "topic {name} has the unfinished jobs of a queue: change or delete that queue"
                )))
            }
            Command::SetLimits(name, limits) => check_name("topic", name).and(limits.check()),
            Command::ChangeTopic(name, TopicChange::Groups(groups)) => {
                check_name("topic", name).and(check_size(1, groups))
            }
            Command::ChangeTopic(name, TopicChange::Partitions(count)) => {
                check_name("topic", name).and(check_size(*count, &[]))
            }
            Command::ChangeTopic(name, _) | Command::DeleteTopic(name) => check_name("topic", name),
            Command::SetCopies(placement, _) => check_name("placement group", placement),
            Command::AddMember { name, endpoint } => format!("{name}={endpoint}").parse::<Address>().map(drop),
            Command::RemoveMember(name) => parse_name(name).map(drop),
            _ => Ok(()),
        }
    }
}
