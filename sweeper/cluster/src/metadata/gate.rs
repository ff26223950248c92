//! The one gate of a rolling upgrade. Until every member runs this release, nothing is decided or sent that the
//! previous release would not understand.
//!
//! Each member reports its [`LEVEL`] in its pings. Once all have, Raft's leader records it in the metadata, and a member
//! of a lower level can no longer join.
//!
//! | To put this behind the gate | Do this |
//! |---|---|
//! | a policy field | Nothing: only the `PREVIOUS_FIELDS` pass. |
//! | a command | Name it in [`novelty`]. |
//! | a call, a message or a record format | Call [`Metadata::require_upgrade`], or keep the old way until [`Metadata::is_upgraded`]. |
//!
//! After a release, raise the level with the first such change, and add the released fields to the list.

use super::{Command, Metadata, TopicChange, migrate};
use crate::error::invalid;
use std::collections::{BTreeMap, BTreeSet};
use strandline::Fields;
use strandline_embed::{Error, Policy};

/// What this release understands. A member that reports no level has 0.
pub(crate) const LEVEL: u32 = 1;

/// The built-in policy fields of the previous level.
const PREVIOUS_FIELDS: &[&str] = &[
    "retention.max_age_ms",
    "retention.max_bytes",
    "retention.segment_max_age_ms",
    "retention.consumed",
    "retention.rules",
    "backlog.max_bytes",
    "cleanup",
    "min_cleanable_dirty_ratio",
    "min_compaction_lag_ms",
    "max_compaction_lag_ms",
    "delete_retention_ms",
    "remote.enabled",
    "remote.local_max_age_ms",
    "remote.local_max_bytes",
];

/// The part of a command that needs this level, if any. The application has declared the `own_fields` of policies.
pub(crate) fn novelty(command: &Command, own_fields: &[String]) -> Option<String> {
    match command {
        Command::CreateTopic(name, config) => {
            let names = [name].into_iter().chain(&config.placement).chain(&config.groups);
            new_name(names).or_else(|| new_field(&config.policy, own_fields))
        }
        Command::ChangeTopic(_, TopicChange::Policy(policy)) => new_field(policy, own_fields),
        Command::ChangeTopic(_, TopicChange::Groups(groups)) => new_name(groups),
        Command::ChangeTopic(_, TopicChange::Partitions(_)) => None,
        Command::ChangeTopic(_, TopicChange::Declared { .. }) => Some("changing a topic at a start".to_owned()),
        Command::Adopt(..) => Some("adopting a member's topic".to_owned()),
        Command::Several(_) => Some("deciding several things at once".to_owned()),
        Command::Avoiding(_, command) => novelty(command, own_fields),
        // It is proposed only once every member can read it.
        Command::RaiseLevel { .. } => None,
        Command::SetLimits(..)
        | Command::DeleteTopic(_)
        | Command::Started(_)
        | Command::Assign { .. }
        | Command::FirstRoster(_)
        | Command::SetCopies(..)
        | Command::AddMember { .. }
        | Command::RemoveMember(_)
        | Command::ForgetMember(_)
        | Command::SetHolders { .. }
        | Command::AcceptLoss { .. }
        | Command::Inherit { .. } => None,
    }
}

fn new_name<'a>(names: impl IntoIterator<Item = &'a String>) -> Option<String> {
    names.into_iter().find(|name| !migrate::is_numberable(name)).map(|name| format!("the name {name:?}"))
}

fn new_field(policy: &Policy, own_fields: &[String]) -> Option<String> {
    let is_new = |name: &&str| !PREVIOUS_FIELDS.contains(name) && own_fields.iter().all(|own| own != name);
    Fields::from(policy).iter().map(|(name, _)| name).find(is_new).map(|name| format!("policy field {name}"))
}

impl Metadata {
    /// Whether the gate is open.
    pub(crate) fn is_upgraded(&self) -> bool {
        self.level >= LEVEL
    }

    /// Refuses a `novelty` while the gate is closed.
    pub(crate) fn require_upgrade(&self, novelty: &str) -> Result<(), Error> {
        if self.is_upgraded() {
            return Ok(());
        }
        Err(invalid(format!(
            "{novelty} needs this release on every member (unsupported_policy_field): finish the upgrade, by restarting or removing each member that is down or runs the previous release"
        )))
    }

    /// The command that opens the gate, if it is closed and `levels` has this level for every member.
    pub(crate) fn next_level(&self, levels: &BTreeMap<String, u32>) -> Option<Command> {
        let members = BTreeSet::from_iter(self.roster.members.keys().cloned());
        let have_reached = members.iter().all(|name| levels.get(name).is_some_and(|level| *level >= LEVEL));
        (self.has_roster() && have_reached && !self.is_upgraded())
            .then_some(Command::RaiseLevel { level: LEVEL, members })
    }

    pub(super) fn raise_level(&mut self, level: u32, members: &BTreeSet<String>) {
        if self.roster.members.keys().all(|name| members.contains(name)) {
            self.level = self.level.max(level);
        }
    }
}
