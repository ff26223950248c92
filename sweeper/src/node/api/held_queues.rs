//! Shows which group each queue waits for, and reports those that an operator has to look at.

use super::Node;
use crate::node::drive::Drive;
use crate::node::problem::{Problem, Problems, listed};
use crate::passes::decide::{Consumed, Holder};
use crate::passes::series;
use crate::topic_text::{label, show};
use crate::units::bytes;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use strandline::policy::LOST_OFFSETS;
use strandline::{Stage, Topic, outlined};

/// A group that leaves records unread for this long without a commit may be forgotten.
const IDLE_MS: u64 = 24 * 3_600_000;
/// The time that a new queue has to get its first group.
const START_MS: u64 = 60_000;
const SERIES_MAX: usize = 1_000;

/// The partitions of a queue in which one group is the slowest.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct HeldQueue {
    pub topic: Topic,
    /// `None` if the queue has no group.
    pub group: Option<String>,
    pub bytes: u64,
    /// Why that is a problem, if it is.
    trouble: Option<&'static str>,
}

/// One entry for each partition, from the inputs of retention. `None` if they cannot be read.
fn held_on(drive: &Drive) -> Option<Vec<HeldQueue>> {
    let pins = Default::default();
    let source = crate::passes::retention::pass::Limits::default().source(&drive.store, &pins).ok()?;
    let policies = &source.policies;
    let mut all = Vec::new();
    if !policies.has_queues() {
        return Some(all);
    }
    let age_ms = |at_ms: u64| drive.store.now().wall_ms.saturating_sub(at_ms);
    for input in source.read(&|topic| policies.is_queue(topic)).ok()? {
        let (end, group) = match &input.consumed {
            Some(Consumed { end, holder: Holder::Group(group) }) => (end, Some(group.clone())),
            Some(Consumed { end, holder: Holder::NoGroup }) => (end, None),
            _ => continue,
        };
        let info = &input.info;
        let unread = info.bounds.start.max(*end)..info.bounds.end;
        let Some(oldest) = info.segments.iter().find(|segment| segment.end > unread.start) else { continue };
        let bytes = input.bytes_in(&unread);
        if group.is_none() && age_ms(oldest.opened_at_ms) < START_MS {
            continue;
        }
        let row = group.as_ref().and_then(|group| drive.committed(group, &info.id));
        let idle_ms = age_ms(row.map_or(0, |row| row.committed_at_ms()).max(oldest.opened_at_ms));
        // The size is an estimate.
        let trouble = if policies.backlog_max_bytes(&info.id.topic).is_some_and(|limit| bytes >= limit / 4 * 3) {
            Some("near or at backlog.max_bytes")
        } else if input.stage != Stage::Calm {
            Some("on a disk that is short of space")
        } else {
            (idle_ms > IDLE_MS).then_some("with no commit for a day")
        };
        all.push(HeldQueue { topic: info.id.topic.clone(), group, bytes, trouble });
    }
    Some(all)
}

impl Node {
    /// What the queues' slowest groups have yet to read, the largest first.
    #[doc(hidden)]
    #[must_use]
    pub fn held_queues(&self) -> Vec<HeldQueue> {
        let mut sums = BTreeMap::<(Topic, Option<String>), HeldQueue>::new();
        for held in self.on_each_drive(|drive| Ok(held_on(drive).unwrap_or_default())).into_iter().flatten().flatten() {
            let key = (held.topic.clone(), held.group.clone());
            let sum = sums.entry(key).or_insert_with(|| HeldQueue { bytes: 0, ..held.clone() });
            sum.bytes += held.bytes;
            sum.trouble = sum.trouble.or(held.trouble);
        }
        let mut all = Vec::from_iter(sums.into_values());
        outlined::sort_by_key(&mut all, |held| Reverse(held.bytes));
        all
    }

    pub(super) fn publish_queues(&self) {
        for held in self.held_queues().iter().take(SERIES_MAX) {
            series::QUEUE_HELD.set(
                held.bytes,
                &[&label(held.group.as_deref().unwrap_or_default().as_bytes()), &label(held.topic.as_bytes())],
            );
        }
    }

    pub(super) fn queue_problems(&self) -> Vec<Problem> {
        let mut problems = Problems::default();
        let mut topics = Vec::from_iter(self.committed_by(LOST_OFFSETS).iter().map(|(log, _)| show(&log.id().topic)));
        topics.dedup();
        problems.add("offsets_lost", listed(topics.into_iter()).map(|topics| {
            format!("Consumer offsets were lost, so these queues may lack a group, and keep their records: {topics}. Let every group commit or register again, then run `strandline group delete {LOST_OFFSETS}`.")
        }));
        let troubled = self.held_queues().into_iter().filter_map(|held| {
            let holder = held.group.map_or("a first group".to_owned(), |group| format!("group {group:?}"));
            Some(format!("{} ({} for {holder}, {})", show(&held.topic), bytes(held.bytes), held.trouble?))
        });
        problems.add("queue_held", listed(troubled).map(|queues| {
            format!("These queues keep records that a group has not read: {queues}. Check its consumers. If it has left the topic, run `strandline group delete GROUP --topic TOPIC`.")
        }));
        problems.0
    }
}
