//! What a node stores about a topic beside its policy, in *marker* policies that configure nothing. They reach the
//! drives, backups and the bucket with the topic's own policy.
//!
//! Most markers are the topic's [members](super::members). The others are *notes*, which say how far its policy can be
//! trusted, and whether it belongs to a cluster.

use crate::passes::decide::DeletionPolicy;
use crate::topic_text;
use serde::{Deserialize, Serialize};
use siphasher::sip128::SipHasher24;
use std::ops::Bound::{Included, Unbounded};
use strandline::format::manifest::PolicyEdit;
use strandline::policy::{GROUP_MARKER, HOST_VALUE_BYTES_MAX};
use strandline::{LogId, Policies, Policy, PolicyName, RangeNumber, Topic};

/// Follows [`GROUP_MARKER`] in the names of notes, so that they sort after all members.
const NOTE: char = '~';

pub(super) fn hash(bytes: &[u8]) -> String {
    format!("{:032x}", SipHasher24::new().hash(bytes).as_u128())
}

pub(super) fn marker_of(topic: &Topic) -> Policy {
    let mut policy = Policy::default();
    put_text(&mut policy, "topic", &topic_text::show(topic));
    policy
}

/// Splits a text over the fields `field.0`, `field.1` and so on.
pub(super) fn put_text(policy: &mut Policy, field: &str, mut text: &str) {
    let mut index = 0;
    while !text.is_empty() {
        let (part, rest) = text.split_at(text.floor_char_boundary(HOST_VALUE_BYTES_MAX));
        policy.host.insert(format!("{field}.{index}"), Some(part.to_owned()));
        text = rest;
        index += 1;
    }
}

pub(super) fn text(policy: &Policy, field: &str) -> String {
    (0..).map_while(|index| policy.host.get(&format!("{field}.{index}"))?.as_deref()).collect()
}

pub(super) fn with_prefix(policies: &Policies, prefix: String) -> impl Iterator<Item = (&PolicyName, &Policy)> {
    let later = policies.definitions.range::<str, _>((Included(prefix.as_str()), Unbounded));
    later.take_while(move |(name, _)| name.as_str().starts_with(&prefix))
}

/// The topic that a marker is about.
pub(super) fn topic_of(marker: &Policy) -> Option<Topic> {
    topic_text::read(&text(marker, "topic")).ok()
}

pub(super) fn is_note(name: &PolicyName) -> bool {
    name.as_str()[GROUP_MARKER.len()..].starts_with(NOTE)
}

fn note_prefix(topic: &Topic) -> String {
    format!("{GROUP_MARKER}{NOTE}{}:", hash(topic.as_bytes()))
}

fn note_name(topic: &Topic, kind: &str) -> PolicyName {
    PolicyName::new(&(note_prefix(topic) + kind)).expect("a short name")
}

pub(super) fn notes(policies: &Policies, topic: &Topic) -> impl Iterator<Item = (PolicyName, Policy)> {
    with_prefix(policies, note_prefix(topic)).map(|(name, note)| (name.clone(), note.clone()))
}

/// The limits that the application has last passed with the topic, as far as they were applied.
pub(super) fn declared(policies: &Policies, topic: &Topic) -> Option<Policy> {
    let note = policies.definitions.get(&note_name(topic, "declared"))?;
    Some(Policy { host: Default::default(), ..note.clone() })
}

pub(super) fn declare(topic: &Topic, limits: &Policy) -> PolicyEdit {
    let policy = Policy { host: marker_of(topic).host, ..limits.clone() };
    PolicyEdit::Defined { name: note_name(topic, "declared"), policy }
}

/// What a cluster says about one of its topics in a member's store. Only the cluster can change such a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterMark {
    /// Tells the topic from an earlier one with its name.
    pub id: u64,
    /// The cluster's name for it. `None` for a table that the cluster keeps for the placement group.
    pub name: Option<String>,
    /// Its placement group.
    pub placement: String,
}

pub(super) fn cluster_mark(policies: &Policies, topic: &Topic) -> Option<ClusterMark> {
    serde_json::from_str(&text(policies.definitions.get(&note_name(topic, "cluster"))?, "mark")).ok()
}

pub(super) fn set_cluster_mark(topic: &Topic, mark: &ClusterMark) -> PolicyEdit {
    let mut policy = marker_of(topic);
    put_text(&mut policy, "mark", &serde_json::to_string(mark).expect("plain data"));
    PolicyEdit::Defined { name: note_name(topic, "cluster"), policy }
}

fn leader_name(log: &LogId) -> PolicyName {
    note_name(&log.topic, &format!("leader:{}", log.partition.get()))
}

/// The policy of a partition's last leader, if that kept more than this node's.
pub(super) fn leaders_policy(policies: &Policies, log: &LogId) -> Option<DeletionPolicy> {
    serde_json::from_str(&text(policies.definitions.get(&leader_name(log))?, "policy")).ok()
}

/// The partitions of a topic that have a [`leaders_policy`].
pub(super) fn with_leaders_policy(policies: &Policies, topic: &Topic) -> Vec<LogId> {
    let prefix = note_prefix(topic) + "leader:";
    let numbers =
        with_prefix(policies, prefix.clone()).filter_map(|(name, _)| name.as_str()[prefix.len()..].parse().ok());
    numbers.filter_map(RangeNumber::new).map(|partition| LogId { topic: topic.clone(), partition }).collect()
}

/// The edit that stores or removes [`leaders_policy`], unless it would change nothing.
pub(super) fn set_leaders_policy(policies: &Policies, log: &LogId, new: Option<DeletionPolicy>) -> Option<PolicyEdit> {
    if leaders_policy(policies, log) == new {
        return None;
    }
    let name = leader_name(log);
    let Some(new) = new else { return Some(PolicyEdit::Deleted { name }) };
    let mut policy = marker_of(&log.topic);
    put_text(&mut policy, "policy", &serde_json::to_string(&new).expect("plain data"));
    Some(PolicyEdit::Defined { name, policy })
}
