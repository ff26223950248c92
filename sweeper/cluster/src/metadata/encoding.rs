//! The shape of the metadata in snapshots, backups and messages.
//!
//! Release 0.1.6 wrote it without a [`Layout`], and 0.1.7 without a level. Since 0.1.6 wrote no field names, the
//! fields keep their order. A new one comes last, and needs a default.

use super::{Assignment, Group, Metadata, Roster, Topic, TopicSpec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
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
}

impl From<Metadata> for Encoded {
    fn from(metadata: Metadata) -> Encoded {
        let has_roster = metadata.has_roster();
        let mut topics = BTreeMap::new();
        let mut tails = BTreeMap::new();
        for (name, topic) in metadata.topics {
            topics.insert(name, TopicHead { id: topic.id, spec: topic.spec() });
            tails.insert(topic.id, TopicTail { policy: Some(topic.policy), removed_groups: topic.removed_groups });
        }
        let Metadata { index, cluster, level, roster, nodes, voters, retired, .. } = metadata;
        let Metadata { default_copies, copies_min, groups, placements, .. } = metadata;
        let layout = has_roster.then_some(Layout { roster, voters, default_copies, copies_min, groups, tails });
        Encoded { index, cluster, nodes, retired, topics, placements, layout, level }
    }
}

impl From<Encoded> for Metadata {
    fn from(Encoded { index, cluster, nodes, retired, topics: heads, placements, layout, level }: Encoded) -> Metadata {
        let layout = layout.unwrap_or_else(|| Layout { voters: nodes.keys().copied().collect(), ..Layout::default() });
        let Layout { roster, voters, default_copies, copies_min, groups, mut tails } = layout;
        let mut topics = BTreeMap::new();
        for (name, TopicHead { id, spec }) in heads {
            let TopicTail { policy, removed_groups } = tails.remove(&id).unwrap_or_default();
            let head = Topic::new(&name, id, spec.into());
            topics.insert(name, Topic { policy: policy.unwrap_or(head.policy), removed_groups, ..head });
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
        }
    }
}
