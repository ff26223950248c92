//! The consumer groups that belong to a topic, its *members*.
//!
//! Each member is a [marker](super::markers). A queue also has a *roster* marker. While that exists, a group becomes a
//! member before its first commit is acknowledged.

use super::markers::{self, hash, marker_of, put_text, text, topic_of, with_prefix};
use std::collections::BTreeMap;
use strandline::format::manifest::PolicyEdit;
use strandline::policy::{GROUP_MARKER, HOST_VALUE_BYTES_MAX};
use strandline::{Log, Policies, Policy, PolicyName, Topic};

/// What the starts may take of a marker's fields, beside the longest names.
const STARTS_BYTES_MAX: usize = 6 * HOST_VALUE_BYTES_MAX;

/// The offset of a row that only names its group, as in Kafka.
pub(super) const NO_OFFSET: i64 = -1;
/// The same for a row that a replica has added itself. Its leader's offsets do not remove it.
pub(super) const OWN_NO_OFFSET: i64 = -2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Member {
    /// Whether a call on this node has named it. Otherwise the node has found it among the offsets.
    pub is_declared: bool,
    /// Where the partitions started when it joined, without those at 0. `None` if that is unknown.
    starts: Option<BTreeMap<u32, u64>>,
}

impl Member {
    /// A group that joins a topic with these partitions.
    pub(crate) fn joining<'a>(partitions: impl IntoIterator<Item = &'a Log>, is_declared: bool) -> Member {
        let mut starts = BTreeMap::new();
        for log in partitions {
            if !log.is_available() {
                return Member { is_declared, starts: None };
            }
            if log.earliest().0 > 0 {
                starts.insert(log.id().partition.get(), log.earliest().0);
            }
        }
        Member { is_declared, starts: Some(starts) }
    }

    /// The first offset that a partition has kept for the group.
    pub(crate) fn start(&self, partition: u32) -> Option<u64> {
        Some(self.starts.as_ref()?.get(&partition).copied().unwrap_or(0))
    }

    /// The edit that stores it.
    pub(crate) fn define(&self, topic: &Topic, group: &str) -> PolicyEdit {
        let mut policy = marker_of(topic);
        put_text(&mut policy, "group", group);
        put_flag(&mut policy, "declared", self.is_declared);
        if let Some(starts) = &self.starts {
            let text = serde_json::to_string(starts).expect("plain data");
            if text.len() <= STARTS_BYTES_MAX {
                put_text(&mut policy, "starts", &text);
            }
        }
        PolicyEdit::Defined { name: member_name(topic, group), policy }
    }
}

/// What a topic's roster says about its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Roster {
    /// The topic has never been seen as a queue.
    Absent,
    /// An offline drive may have the offsets of further groups.
    Partial,
    /// Every group with an acknowledged commit is a member.
    Complete,
}

impl Roster {
    pub(crate) fn of(policies: &Policies, topic: &Topic) -> Roster {
        match policies.definitions.get(roster_name(topic).as_str()) {
            None => Roster::Absent,
            Some(marker) if marker.host.contains_key("complete") => Roster::Complete,
            Some(_) => Roster::Partial,
        }
    }

    pub(crate) fn define(self, topic: &Topic) -> PolicyEdit {
        let mut policy = marker_of(topic);
        put_flag(&mut policy, "complete", self == Roster::Complete);
        PolicyEdit::Defined { name: PolicyName::new(&roster_name(topic)).expect("a short name"), policy }
    }
}

fn roster_name(topic: &Topic) -> String {
    format!("{GROUP_MARKER}{}", hash(topic.as_bytes()))
}

fn member_name(topic: &Topic, group: &str) -> PolicyName {
    PolicyName::new(&format!("{}:{}", roster_name(topic), hash(group.as_bytes()))).expect("a short name")
}

fn is_roster(name: &PolicyName) -> bool {
    !name.as_str()[GROUP_MARKER.len()..].contains(':')
}

fn put_flag(policy: &mut Policy, field: &str, is_set: bool) {
    if is_set {
        policy.host.insert(field.to_owned(), None);
    }
}

fn all_markers(policies: &Policies) -> impl Iterator<Item = (&PolicyName, &Policy)> {
    with_prefix(policies, GROUP_MARKER.to_owned()).take_while(|(name, _)| !markers::is_note(name))
}

/// Whether a commit makes its group a member of the topic.
pub(super) fn follow_commits(policies: &Policies, topic: &Topic) -> bool {
    policies.is_queue(topic) || (exist(policies) && Roster::of(policies, topic) != Roster::Absent)
}

/// Whether any topic has members or a roster.
pub(super) fn exist(policies: &Policies) -> bool {
    all_markers(policies).next().is_some()
}

pub(super) fn get(policies: &Policies, topic: &Topic, group: &str) -> Option<Member> {
    let marker = policies.definitions.get(&member_name(topic, group))?;
    let starts = serde_json::from_str(&text(marker, "starts")).ok();
    Some(Member { is_declared: marker.host.contains_key("declared"), starts })
}

pub(super) fn contains(policies: &Policies, topic: &Topic, group: &str) -> bool {
    policies.definitions.contains_key(&member_name(topic, group))
}

/// The names of a topic's members.
pub(super) fn of(policies: &Policies, topic: &Topic) -> impl Iterator<Item = String> {
    with_prefix(policies, roster_name(topic) + ":").map(|(_, marker)| text(marker, "group"))
}

/// The names of a topic's declared members.
pub(super) fn declared(policies: &Policies, topic: &Topic) -> impl Iterator<Item = String> {
    let all = with_prefix(policies, roster_name(topic) + ":");
    all.filter(|(_, marker)| marker.host.contains_key("declared")).map(|(_, marker)| text(marker, "group"))
}

/// The topics that a group is a member of.
pub(super) fn topics_of(policies: &Policies, group: &str) -> impl Iterator<Item = Topic> {
    let suffix = format!(":{}", hash(group.as_bytes()));
    let own = all_markers(policies).filter(move |(name, _)| name.as_str().ends_with(&suffix) && !is_roster(name));
    own.filter_map(|(_, marker)| topic_of(marker))
}

/// All members, each with its topic.
pub(super) fn all(policies: &Policies) -> impl Iterator<Item = (String, Topic)> {
    let members = all_markers(policies).filter(|(name, _)| !is_roster(name));
    members.filter_map(|(_, marker)| Some((text(marker, "group"), topic_of(marker)?)))
}

/// The topic of each marker, with repetitions.
pub(super) fn topics(policies: &Policies) -> impl Iterator<Item = Topic> {
    all_markers(policies).filter_map(|(_, marker)| topic_of(marker))
}

/// The edit that removes a member, if it is one.
pub(super) fn removal(policies: &Policies, topic: &Topic, group: &str) -> Option<PolicyEdit> {
    contains(policies, topic, group).then(|| PolicyEdit::Deleted { name: member_name(topic, group) })
}

/// A topic's roster, then its members, and then its notes.
fn markers_of(policies: &Policies, topic: &Topic) -> impl Iterator<Item = (PolicyName, Policy)> {
    let members = with_prefix(policies, roster_name(topic)).map(|(name, marker)| (name.clone(), marker.clone()));
    members.chain(markers::notes(policies, topic))
}

/// The edits that remove all markers of a topic.
pub(super) fn removal_of_all(policies: &Policies, topic: &Topic) -> Vec<PolicyEdit> {
    markers_of(policies, topic).map(|(name, _)| PolicyEdit::Deleted { name }).collect()
}

/// The edits that give another store a topic's markers.
pub(super) fn copy(policies: &Policies, topic: &Topic) -> Vec<PolicyEdit> {
    markers_of(policies, topic).map(|(name, policy)| PolicyEdit::Defined { name, policy }).collect()
}

/// The edits that give a new topic just its own markers. Deleting its predecessor without the node leaves others.
pub(super) fn for_new_topic(
    policies: &Policies,
    topic: &Topic,
    groups: &[String],
    declared: Option<&Policy>,
    mark: Option<&markers::ClusterMark>,
) -> Vec<PolicyEdit> {
    let mut edits = removal_of_all(policies, topic);
    edits.extend(mark.map(|mark| markers::set_cluster_mark(topic, mark)));
    if let Some(limits) = declared.filter(|limits| **limits != Policy::default()) {
        edits.push(markers::declare(topic, limits));
    }
    for group in groups {
        edits.push(Member::joining([], true).define(topic, group));
    }
    if !groups.is_empty() {
        edits.push(Roster::Complete.define(topic));
    }
    edits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_names_and_starts_fit_a_stored_policy() {
        let longest = (1..1024).map_while(|length| Topic::new(vec![0xff; length]).ok()).last().expect("a name");
        for (topic, group) in [(longest, "\u{1f30a}".repeat(256)), (Topic::new("a").expect("a name"), String::new())] {
            for (partitions, fits) in [(0, true), (55, true), (60, false)] {
                let member =
                    Member { is_declared: fits, starts: Some((0..partitions).map(|at| (at, u64::MAX)).collect()) };
                let edit = PolicyEdit::from_text(&member.define(&topic, &group).into_text());
                let Some(PolicyEdit::Defined { name, policy }) = edit else { panic!("it cannot be stored") };
                let policies = Policies { definitions: [(name, policy)].into(), ..Policies::default() };
                let expected = Member { starts: member.starts.clone().filter(|_| fits), ..member };
                assert_eq!(get(&policies, &topic, &group), Some(expected));
                assert_eq!(Vec::from_iter(all(&policies)), [(group.clone(), topic.clone())]);
                assert_eq!(Vec::from_iter(topics_of(&policies, &group)), std::slice::from_ref(&topic));
                assert_eq!(Roster::of(&policies, &topic), Roster::Absent);
            }
        }
    }
}
