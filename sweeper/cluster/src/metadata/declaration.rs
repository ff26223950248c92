//! Follows the settings that an application passes for a topic at every start, its *declaration*.
//!
//! Only what differs from the last declaration counts, so a change in between survives a start. As on one node, further
//! partitions, further groups and limits that keep more are applied, and a limit that keeps less is only reported.

use super::{Metadata, Topic, TopicChange, TopicConfig};
use crate::error::invalid;
use strandline_embed::Error;
use strandline_sweeper::node::redeclare;

/// What a declaration means for a topic that exists.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub change: Option<TopicChange>,
    /// A setting that is not applied.
    pub unapplied: Option<&'static str>,
}

/// Fails if no change could make the topic what is declared.
pub(crate) fn compare(metadata: &Metadata, name: &str, topic: &Topic, new: &TopicConfig) -> Result<Outcome, Error> {
    if new.placement.as_ref().is_some_and(|placement| *placement != topic.placement) {
        return Err(invalid(format!(
            "topic {name} is in placement group {}, and cannot move to another: pass that group, or create a new topic",
            topic.placement
        )));
    }
    if topic.groups.is_empty() && !new.groups.is_empty() {
        return Err(invalid(format!("topic {name} exists and is not a queue: pass no groups, or create a new topic")));
    }
    // Nothing shows that the application has changed its mind since an earlier release created the topic.
    let known = topic.declared.as_ref().unwrap_or(new);
    let current = metadata.config(topic);
    let mut config = TopicConfig { partitions: topic.partitions.max(new.partitions), ..current.clone() };
    for group in &new.groups {
        if !known.groups.contains(group) && !config.groups.contains(group) {
            config.groups.push(group.clone());
        }
    }
    super::topic::check_size(config.partitions, &config.groups)?;

    let mut stored = topic.stored_policy(name, &topic.policy)?;
    stored.fields = topic.policy.clone();
    let limits = redeclare(&stored, &known.policy, &new.policy, true, Default::default());
    config.policy = limits.policy.unwrap_or(config.policy);
    let has_other_copies = new.copies.is_some() && new.copies != known.copies && new.copies != current.copies;
    let mut declared = TopicConfig { policy: limits.applied.unwrap_or(known.policy.clone()), ..new.clone() };
    if has_other_copies || new.copies.is_none() {
        declared.copies = known.copies;
    }
    if new.groups.is_empty() {
        declared.groups.clone_from(&known.groups);
    }

    let is_changed = config != current || topic.declared.as_ref() != Some(&declared);
    Ok(Outcome {
        change: is_changed.then(|| TopicChange::Declared { config: Box::new(config), declared: Box::new(declared) }),
        unapplied: limits.tighter.or(has_other_copies.then_some("copies")),
    })
}
