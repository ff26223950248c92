//! The entries of the Raft log.

use super::topic::{check_name, check_policy, check_size};
use super::{Change, Limits, TopicChange, TopicConfig, TopicSpec};
use crate::address::{Address, parse_name};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use strandline_embed::Policy;

/// Those with a `version` take effect only if the group's assignment still has it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    CreateTopic(String, TopicSpec),
    SetLimits(String, Limits),
    DeleteTopic(String),
    /// A restarted leader has forgotten which replicas it was adding, so it gets new epochs.
    Started(u64),
    Assign {
        placement: String,
        version: u64,
        change: Change,
    },
    /// Creates the layout, from the members' addresses. Release 0.1.6 cannot read this command or the following ones.
    Upgrade(BTreeMap<String, String>),
    DefineTopic(String, TopicConfig),
    ChangeTopic(String, TopicChange),
    SetCopies(String, usize),
    /// A command that chooses holders, with the members that were down when it was proposed.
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
    /// The command that the most releases can read.
    pub fn create_topic(name: &str, config: &TopicConfig) -> Command {
        let spec = config.spec(name);
        if config.copies.is_none() && spec.limits.apply_to(Policy::default()) == config.policy {
            return Command::CreateTopic(name.to_owned(), spec);
        }
        Command::DefineTopic(name.to_owned(), config.clone())
    }

    pub fn needs_layout(&self) -> bool {
        !matches!(
            self,
            Command::CreateTopic(..)
                | Command::SetLimits(..)
                | Command::DeleteTopic(_)
                | Command::Started(_)
                | Command::Assign { .. }
                | Command::Upgrade(_)
        )
    }

    /// Whether a client may send it. The others are safe only as the rules propose them.
    pub fn is_for_clients(&self) -> bool {
        matches!(
            self,
            Command::CreateTopic(..)
                | Command::DefineTopic(..)
                | Command::SetCopies(..)
                | Command::AddMember { .. }
                | Command::RemoveMember(_)
        )
    }

    pub fn policy(&self) -> Option<&Policy> {
        match self {
            Command::DefineTopic(_, config) => Some(&config.policy),
            Command::ChangeTopic(_, TopicChange::Policy(policy)) => Some(policy),
            _ => None,
        }
    }

    /// Call it before proposing. It also bounds the size, since an entry that the Raft log rejects stops the node.
    pub fn check(&self) -> Result<(), String> {
        match self {
            Command::CreateTopic(name, spec) => spec.check(name),
            Command::DefineTopic(name, config) => {
                config.spec(name).check(name)?;
                check_policy(&config.policy, !config.groups.is_empty())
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
            Command::AddMember { name, endpoint } => {
                format!("{name}={endpoint}").parse::<Address>().map(drop).map_err(|error| error.to_string())
            }
            Command::RemoveMember(name) => parse_name(name).map(drop).map_err(|error| error.to_string()),
            _ => Ok(()),
        }
    }
}
