//! Previews a topic's own policy before it is stored.

use super::Node;
use crate::node::drive::Drive;
use crate::node::error::{NodeError, Result};
use crate::node::topic::{NewPolicy, own_policy};
use crate::passes::compaction::cleaning::Ended;
use crate::passes::compaction::compact::CompactLimits;
use crate::passes::inputs::clock::SharedClock;
use crate::passes::inputs::logs::Skip;
use crate::passes::preview::Preview;
use antidote::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline::format::manifest::PolicyEdit;
use strandline::{Cleanup, Fields, Policy, PolicyError, PolicyName, Store, Topic};

/// What a policy would delete from all partitions of a topic. Bytes are logical, without padding and preallocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PolicyPreview {
    /// The records that retention would delete now. Offsets that compaction has left empty count too.
    pub expired_records: u64,
    /// The bytes of those records.
    pub expired_bytes: u64,
    /// The further bytes that would expire by age, if nothing more were appended.
    pub later_bytes: u64,
    /// The old values and tombstones that compaction would remove.
    pub compacted_records: u64,
    /// The bytes that compaction would free.
    pub compacted_bytes: u64,
    /// Why the counts may be too low, such as a segment that cannot be read.
    pub warnings: Vec<String>,
}

impl Node {
    /// Held during a preview or a dry run of compaction, so that only one has a key map in memory.
    pub fn preview_lock(&self) -> &Mutex<()> {
        &self.common.preview_lock
    }

    /// What [`Node::set_policy`] would delete. It needs a started node, and every drive of the topic.
    pub fn preview_policy(&self, topic: &Topic, policy: &Policy) -> Result<PolicyPreview> {
        let entry = self.topic(topic)?.ok_or_else(|| PolicyError::NoSuchTopic { topic: topic.clone() })?;
        let fields = Fields::from(policy);
        let mut policy = policy.clone();
        if self.stays_compacted(topic, &fields) {
            policy = policy.with_cleanup(Cleanup::Compact);
        }
        self.on(&self.lead()).check_policy(topic, &NewPolicy::Own(Fields::from(&policy)))?;

        let name = PolicyName::new(&own_policy(topic)).map_err(PolicyError::from)?;
        let mut proposed = (*self.policies()?).clone();
        proposed.definitions.insert(name.clone(), policy.clone());
        proposed.bindings.insert(topic.clone(), name.clone());
        let mut drives = BTreeMap::new();
        for log in entry.partitions.values() {
            let drive = self.drive_of(log.id())?;
            if !drive.store.is_available() {
                return Err(drive.offline());
            }
            if proposed.is_queue(topic) {
                // Unknown offsets would hide what is deleted once they are known.
                self.require_offsets_of(log.id())?;
            }
            drives.insert(drive.number, drive);
        }

        let _alone = self.preview_lock().lock();
        let mut total = PolicyPreview::default();
        for drive in drives.values() {
            check_download_space(&drive.store, topic, &policy)?;
            total.add_drive(drive, topic, &name, &policy)?;
        }
        Ok(total)
    }
}

impl PolicyPreview {
    fn add_drive(&mut self, drive: &Drive, topic: &Topic, name: &PolicyName, policy: &Policy) -> Result<()> {
        let sweeper = drive.sweeper().ok_or_else(|| drive.offline())?;
        let clock = SharedClock::of(&drive.store);
        let schedule = sweeper.schedule();
        let retention = schedule.retention.limits;
        let compaction = schedule.compaction.map(|every| every.limits).unwrap_or_default();
        let compaction = CompactLimits { pin_bytes_max: retention.pin_bytes_max, ..compaction };

        let mut source = compaction.source(&drive.store, sweeper.pins()).map_err(cause)?;
        source.assume_defined(name, policy);
        let preview = Preview::from_source(source, &clock, (topic, name), &compaction).map_err(cause)?;
        for deletion in &preview.deletions {
            self.expired_records += deletion.records();
            self.expired_bytes += deletion.bytes;
        }
        for (segment, error) in &preview.unreadable {
            self.warnings.push(format!("{segment} exceeds the size limit, and cannot be read to shorten it: {error}"));
        }
        for log in &preview.compacted {
            self.compacted_records += log.outcome.tally.superseded + log.outcome.tally.tombstones;
            self.compacted_bytes += log.freed_bytes();
            let is_whole = matches!(log.outcome.ended, Ended::Through(_));
            if !is_whole || log.outcome.was_full || !log.outcome.damaged.is_empty() {
                self.warnings.push(log.to_string());
            }
        }

        let mut source = retention.source(&drive.store, sweeper.pins()).map_err(cause)?;
        source.assume_defined(name, policy);
        let later = Preview::later_from_source(source, &clock, (topic, name), &schedule.decided()).map_err(cause)?;
        self.later_bytes += later.iter().map(|(_, bytes)| bytes).sum::<u64>();
        Ok(())
    }
}

/// Refuses a policy whose compaction would download more evicted segments than fit on the drive.
fn check_download_space(store: &Store, topic: &Topic, policy: &Policy) -> Result<()> {
    let pressure = store.pressure();
    if !store.tiers().is_used() || pressure.total == 0 {
        return Ok(());
    }
    // The check compares the topic before and after one edit, so the topic must not be bound to this name yet.
    let name = PolicyName::new("(preview)").map_err(PolicyError::from)?;
    let (_, mut state) = store.tiers().state().wait()?;
    Arc::make_mut(&mut state.policies).definitions.insert(name.clone(), policy.clone());
    let edit = PolicyEdit::Bound { topic: topic.clone(), name };
    let free = pressure.free.saturating_sub(pressure.marks.soft);
    Ok(state.check_download_space(&edit, free).map_err(PolicyError::from)?)
}

fn cause(skip: Skip) -> NodeError {
    match skip {
        Skip::Policies(error) => error.into(),
        Skip::Inventory(error) => error.into(),
    }
}
