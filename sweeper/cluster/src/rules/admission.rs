//! Refuses a change to the topics that some member could not apply, and finds the records that a new topic begins with.

use crate::error::{invalid, unavailable};
use crate::metadata::{Command, Metadata, TopicConfig};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use strandline_embed::{Error, ErrorKind};

/// What a running member says about a change to one topic.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Survey {
    /// The logs and consumer groups that its store's limits leave for the cluster, including those in use.
    pub logs_max: usize,
    pub groups_max: usize,
    /// How many of the cluster's logs it has opened. While it opens more, `logs_max` is too low.
    pub logs: usize,
    /// The topic with that name in its store, unless that is the cluster's or has never had a record.
    pub own: Option<OwnTopic>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OwnTopic {
    pub partitions: u32,
    /// The groups for which it keeps records, if it is a queue.
    pub groups: Vec<String>,
    pub is_compacted: bool,
}

/// Every member has a log for each partition and each placement group, even without a copy.
pub(crate) fn logs(metadata: &Metadata) -> usize {
    metadata.topics.values().map(|topic| topic.partitions as usize).sum::<usize>() + metadata.placements.len()
}

pub(crate) fn groups(metadata: &Metadata) -> BTreeSet<&String> {
    metadata.topics.values().flat_map(|topic| &topic.groups).collect()
}

/// Refuses a step from `old` to `new` that needs more than a member has.
pub(crate) fn check_limits(old: &Metadata, new: &Metadata, surveys: &BTreeMap<String, Survey>) -> Result<(), Error> {
    let check = |what: &str, setting: &str, count: fn(&Metadata) -> usize, limit: fn(&Survey) -> usize| {
        let needed = count(new);
        match surveys.iter().find(|(_, survey)| limit(survey) < needed) {
            Some((member, survey)) if needed > count(old) => Err(Error::new(
                ErrorKind::Limit,
                format!(
                    "the cluster would have {needed} {what}, but member {member} has space for {}: delete some, or raise {setting} on every member",
                    limit(survey)
                ),
            )),
            _ => Ok(()),
        }
    };
    let is_unsure = |survey: &Survey| survey.logs != logs(old) && survey.logs_max < logs(new) && logs(new) > logs(old);
    if let Some((member, _)) = surveys.iter().find(|(_, survey)| is_unsure(survey)) {
        return Err(unavailable(format!(
            "member {member} may lack space for more logs, and has yet to apply an earlier change"
        )));
    }
    check("logs", "logs_max", logs, |survey| survey.logs_max)?;
    check("consumer groups", "groups_max", |metadata| groups(metadata).len(), |survey| survey.groups_max)
}

/// The command that creates a topic. It adopts the records of a member that has them under that name.
pub(crate) fn creation(name: &str, config: &TopicConfig, surveys: &BTreeMap<String, Survey>) -> Result<Command, Error> {
    let owners = Vec::from_iter(surveys.iter().filter_map(|(member, survey)| Some((member, survey.own.as_ref()?))));
    let (member, own) = match owners[..] {
        [] => return Ok(Command::create_topic(name, config)),
        [only] => only,
        [(one, _), (other, _), ..] => {
            return Err(invalid(format!(
                "members {one} and {other} each have records in a topic {name} of their own, and the cluster can adopt only one: save the records of the others, and run `strandline topic delete {name}` on those members"
            )));
        }
    };
    if let Some(group) = own.groups.iter().find(|group| !config.groups.contains(group)) {
        return Err(invalid(format!(
            "member {member} keeps the records of its own queue {name} for group {group:?}: pass that group too, or unregister it there, so that the cluster can adopt the queue"
        )));
    }
    if own.is_compacted && config.policy.cleanup.is_none() {
        return Err(invalid(format!(
            "member {member} has records in its own compacted topic {name}: pass a policy with that cleanup, so that the cluster can adopt the topic"
        )));
    }
    let config = TopicConfig { partitions: config.partitions.max(own.partitions), ..config.clone() };
    Ok(Command::Adopt(member.clone(), name.to_owned(), config))
}
