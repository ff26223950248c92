//! The shape of the metadata in snapshots, backups and messages.
//!
//! Release 0.1.6 wrote it without a [`Layout`], and 0.1.7 without a level. Since 0.1.6 wrote no field names, the
//! fields keep their order. A new one comes last, and needs a default.

use super::{Assignment, Group, Metadata, Roster, Topic, TopicConfig, TopicSpec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_embed::Policy;

#[derive(Serialize, Deserialize)]
pub(crate) struct Encoded {
    index: u64,
    cluster: u64,
    #[serde(rename = "voters")]
    nodes: BTreeMap<u64, String>,
    retired: BTreeSet<u64>,
    pub topics: BTreeMap<String, TopicHead>,
    pub placements: BTreeMap<String, Assignment>,
    /// `None` before the first roster.
    #[serde(default)]
    pub layout: Option<Layout>,
    #[serde(default)]
    level: u32,
    #[serde(default)]
    deleted: BTreeMap<String, u64>,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Layout {
    roster: Roster,
    voters: BTreeSet<u64>,
    default_copies: usize,
    copies_min: usize,
    pub groups: BTreeMap<String, Group>,
    /// By topic ID.
    #[serde(rename = "extras")]
    pub tails: BTreeMap<u64, TopicTail>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct TopicHead {
    pub id: u64,
    spec: TopicSpec,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct TopicTail {
    /// Without it, the head's limits are the whole policy.
    policy: Option<Policy>,
    removed_groups: BTreeSet<String>,
    #[serde(default)]
    has_own_name: bool,
    #[serde(default)]
    origin: Option<String>,
    #[serde(default)]
    declared: Option<TopicConfig>,
}

pub(crate) fn split(topic: &Topic) -> (TopicHead, TopicTail) {
    let Topic { id, policy, removed_groups, has_own_name, origin, declared, .. } = topic.clone();
    (
        TopicHead { id, spec: topic.spec() },
        TopicTail { policy: Some(policy), removed_groups, has_own_name, origin, declared },
    )
}

impl From<Metadata> for Encoded {
    fn from(metadata: Metadata) -> Encoded {
        let has_roster = metadata.has_roster();
        let mut topics = BTreeMap::new();
        let mut tails = BTreeMap::new();
        for (name, topic) in metadata.topics {
            let (head, tail) = split(&topic);
            topics.insert(name, head);
            tails.insert(topic.id, tail);
        }
        let Metadata { index, cluster, level, roster, nodes, voters, retired, .. } = metadata;
        let Metadata { default_copies, copies_min, groups, placements, deleted, .. } = metadata;
        let layout = has_roster.then_some(Layout { roster, voters, default_copies, copies_min, groups, tails });
        Encoded { index, cluster, nodes, retired, topics, placements, layout, level, deleted }
    }
}

impl From<Encoded> for Metadata {
    fn from(encoded: Encoded) -> Metadata {
        let Encoded { index, cluster, nodes, retired, topics: heads, placements, layout, level, deleted } = encoded;
        let layout = layout.unwrap_or_else(|| Layout { voters: nodes.keys().copied().collect(), ..Layout::default() });
        let Layout { roster, voters, default_copies, copies_min, groups, mut tails } = layout;
        let mut topics = BTreeMap::new();
        for (name, TopicHead { id, spec }) in heads {
            let TopicTail { policy, removed_groups, has_own_name, origin, declared } =
                tails.remove(&id).unwrap_or_default();
            let head = Topic::new(&name, id, spec.into());
            let policy = policy.unwrap_or(head.policy);
            topics.insert(name, Arc::new(Topic { policy, removed_groups, has_own_name, origin, declared, ..head }));
        }
        Metadata {
            index,
            cluster,
            level,
            roster,
            nodes,
            voters,
            retired,
            default_copies,
            copies_min,
            topics,
            groups,
            placements,
            deleted,
        }
    }
}
