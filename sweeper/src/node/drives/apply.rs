//! Brings one drive's store in line with the layout. Every step can be repeated.

use super::layout::{Layout, Name, Partition, Pending};
use super::policies;
use crate::node::lifecycle::Exclusive;
use crate::node::{ACTOR, Node, Result};
use std::collections::{BTreeMap, BTreeSet};
use strandline::format::manifest::PolicyEdit;
use strandline::{Log, LogId, LogOptions};

const EDITS_PER_COMMIT: usize = 16;

pub fn list_logs(node: &Node) -> Result<BTreeMap<LogId, Log>> {
    let catalog = node.catalog()?;
    let logs = catalog.topics().flat_map(|(_, entry)| entry.partitions.values());
    Ok(logs.map(|log| (log.id().clone(), log.clone())).collect())
}

pub fn apply(node: &Node, layout: &Layout, number: usize) -> Result<()> {
    let node = node.exclusive();
    let pending = &layout.drives[number].pending;
    delete(&node, pending)?;
    let new = Vec::from_iter(&pending.new);
    let topics = || new.chunk_by(|one, other| one.0.topic == other.0.topic);
    // Only an existing topic can be bound.
    for Partition(first) in topics().map(|logs| logs[0]) {
        let segment_bytes = node.segment_bytes(&layout.policies.get(&first.topic).fields);
        node.store().log_with(&first.topic, first.range, LogOptions { segment_bytes, ..LogOptions::default() })?;
    }
    apply_policies(&node, layout)?;
    topics().try_for_each(|logs| node.open_sized(&logs[0].0.topic, logs.iter().map(|log| log.0.range)))
}

fn delete(node: &Exclusive<'_>, pending: &Pending) -> Result<()> {
    for Name(topic) in &pending.deleted_topics {
        node.delete(topic, ACTOR)?;
    }
    for Partition(id) in &pending.stale {
        node.store().find(&id.topic, id.range)?.map(|log| log.delete_copy()).transpose()?;
    }
    if !pending.stale.is_empty() {
        node.store().discard_import()?;
        node.load_offsets()?;
        node.purge_offsets()?;
    }
    Ok(())
}

/// A topic that the layout does not know keeps its policy, until it is adopted with it.
pub fn apply_policies(node: &Exclusive<'_>, layout: &Layout) -> Result<()> {
    let catalog = node.catalog()?;
    let stored = node.store().policies().stored();
    let unknown = stored.bindings.iter().filter(|(topic, _)| !layout.topics.contains_key(*topic));
    let kept = BTreeSet::from_iter(unknown.map(|(_, name)| name));
    let mut edits = policies::difference(&stored, &layout.policies);
    edits.retain(|edit| match edit {
        PolicyEdit::Bound { topic, .. } => catalog.get(topic).is_some(),
        PolicyEdit::Unbound { topic } => layout.topics.contains_key(topic),
        PolicyEdit::Deleted { name } => !kept.contains(name),
        _ => true,
    });
    Ok(edits.chunks(EDITS_PER_COMMIT).try_for_each(|some| node.store().edit_policies(some.to_vec()))?)
}
