//! Previews a policy before it is stored.

use super::Node;
use crate::node::catalog::TopicEntry;
use crate::node::drive::Drive;
use crate::node::endangering::deletion_policy;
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
use strandline::policy::RETENTION_HOLD;
use strandline::{Cleanup, Fields, Policies, Policy, PolicyError, PolicyName, Store, Topic};

/// What a policy would delete from all partitions of a topic. Bytes are logical, without padding and preallocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PolicyPreview {
    /// The records that retention would delete now. Offsets that compaction has left empty count too.
    pub expired_records: u64,
    /// The bytes of those records.
    pub expired_bytes: u64,
    /// The further records that would expire by age, if nothing more were appended.
    pub later_records: u64,
    /// The bytes of those records.
    pub later_bytes: u64,
    /// The old values and tombstones that compaction would remove.
    pub compacted_records: u64,
    /// The bytes that compaction would free.
    pub compacted_bytes: u64,
    /// Why the counts may be too low, such as a segment that cannot be read.
    pub warnings: Vec<String>,
}

/// What a new definition of a policy would delete from the topics that are bound to it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct DefinitionPreview {
    /// The policies with the new definition, and without a retention hold.
    pub policies: Arc<Policies>,
    /// Whether a retention hold is in force. The preview shows what is deleted once it ends.
    pub is_held: bool,
    /// The topics whose records the new definition endangers.
    pub topics: Vec<TopicPreview>,
}

/// One topic of a [`DefinitionPreview`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TopicPreview {
    /// The topic.
    pub topic: Topic,
    /// The fields that endanger its records: tighter limits, and a changed kind of cleanup.
    pub risks: Vec<&'static str>,
    /// The records that it has now. Offsets that compaction has left empty count too.
    pub records: u64,
    /// What would be deleted.
    pub deleted: PolicyPreview,
}

impl Node {
    /// Held during a preview or a dry run of compaction, so that only one has a key map in memory.
    pub fn preview_lock(&self) -> &Mutex<()> {
        &self.common.preview_lock
    }

    /// What [`Node::set_policy`] would delete. It needs every drive of the topic.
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
        let proposed = Arc::new(proposed);
        let drives = self.drives_to_preview(&entry, proposed.is_queue(topic))?;

        let _alone = self.preview_lock().lock();
        let mut total = PolicyPreview::default();
        for drive in drives.values() {
            check_download_space(&drive.store, &name, &policy, Some(topic))?;
            total.add_drive(drive, &proposed, topic, &name)?;
        }
        Ok(total)
    }

    /// What defining the policy `name` with these fields would delete. It needs the drives of the topics that it lists.
    /// The caller holds [`Node::preview_lock`].
    pub fn preview_definition(&self, name: &str, fields: &Fields) -> Result<DefinitionPreview> {
        let name = PolicyName::new(name).map_err(PolicyError::from)?;
        let store = self.lead().store.clone();
        store.policies().check(fields)?;
        let policy = fields.policy(&store.config().host_fields).map_err(PolicyError::from)?;
        let mut stored = (*self.policies()?).clone();
        let is_held = stored.definitions.remove(RETENTION_HOLD).is_some();
        let mut proposed = stored.clone();
        proposed.definitions.insert(name.clone(), policy.clone());
        let proposed = Arc::new(proposed);
        for drive in self.controller.drives().iter().filter(|drive| drive.store.is_available()) {
            check_download_space(&drive.store, &name, &policy, None)?;
        }

        let defaults = store.policies().default_retention();
        let mut topics = Vec::new();
        for topic in stored.bound_to(&name) {
            let before = deletion_policy(&stored.get(&topic), defaults);
            let risks = Vec::from_iter(before.risks(&deletion_policy(&proposed.get(&topic), defaults)));
            if risks.is_empty() {
                continue;
            }
            let Some(entry) = self.topic(&topic)? else { continue };
            let drives = self.drives_to_preview(&entry, proposed.is_queue(&topic))?;
            let records = entry.partitions.values().map(|log| log.latest().0.saturating_sub(log.earliest().0)).sum();
            if records == 0 {
                continue;
            }
            let mut deleted = PolicyPreview::default();
            for drive in drives.values() {
                deleted.add_drive(drive, &proposed, &topic, &name)?;
            }
            topics.push(TopicPreview { topic, risks, records, deleted });
        }
        Ok(DefinitionPreview { policies: proposed, is_held, topics })
    }

    /// The drives of a topic, by number. Fails if one of them cannot tell what it would delete.
    fn drives_to_preview(&self, entry: &TopicEntry, is_queue: bool) -> Result<BTreeMap<usize, Drive>> {
        let mut drives = BTreeMap::new();
        for log in entry.partitions.values() {
            let drive = self.drive_of(log.id())?;
            if !drive.store.is_available() {
                return Err(drive.offline());
            }
            if is_queue {
                // Unknown offsets would hide what is deleted once they are known.
                self.require_offsets_of(log.id())?;
            }
            drives.insert(drive.number, drive);
        }
        Ok(drives)
    }
}

impl PolicyPreview {
    /// Adds a drive's partitions of `topic`, which `proposed` binds to the policy `name`.
    fn add_drive(&mut self, drive: &Drive, proposed: &Arc<Policies>, topic: &Topic, name: &PolicyName) -> Result<()> {
        let (schedule, pins) = drive.sweeper().map(|own| (own.schedule(), own.pins().clone())).unwrap_or_default();
        let clock = SharedClock::of(&drive.store);
        let retention = schedule.retention.limits;
        let compaction = schedule.compaction.map(|every| every.limits).unwrap_or_default();
        let compaction = CompactLimits { pin_bytes_max: retention.pin_bytes_max, ..compaction };

        let mut source = retention.source(&drive.store, &pins).map_err(cause)?;
        source.policies = proposed.clone();
        let preview = Preview::from_source(&mut source, &clock, (topic, name), &compaction).map_err(cause)?;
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

        let (records, bytes) =
            Preview::later_totals(&mut source, &clock, (topic, name), &schedule.decided()).map_err(cause)?;
        self.later_records += records;
        self.later_bytes += bytes;
        Ok(())
    }
}

/// Refuses a policy whose compaction would download more evicted segments than fit on the drive. The policy applies to
/// `only_topic`, or else to the topics that are bound to `name`.
fn check_download_space(store: &Store, name: &PolicyName, policy: &Policy, only_topic: Option<&Topic>) -> Result<()> {
    let pressure = store.pressure();
    if !store.tiers().is_used() || pressure.total == 0 {
        return Ok(());
    }
    let (_, mut state) = store.tiers().state().wait()?;
    let edit = match only_topic {
        None => PolicyEdit::Defined { name: name.clone(), policy: policy.clone() },
        Some(topic) => {
            // The check compares the topic before and after one edit, so the topic must not be bound to this name yet.
            let name = PolicyName::new("(preview)").map_err(PolicyError::from)?;
            Arc::make_mut(&mut state.policies).definitions.insert(name.clone(), policy.clone());
            PolicyEdit::Bound { topic: topic.clone(), name }
        }
    };
    let free = pressure.free.saturating_sub(pressure.marks.soft);
    Ok(state.check_download_space(&edit, free).map_err(PolicyError::from)?)
}

fn cause(skip: Skip) -> NodeError {
    match skip {
        Skip::Policies(error) => error.into(),
        Skip::Inventory(error) => error.into(),
    }
}
