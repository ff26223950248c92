//! Shows which group each queue waits for, and reports those that an operator has to look at.

use super::Node;
use crate::node::drive::Drive;
use crate::node::members::{self, Roster};
use crate::node::problem::{Problem, Problems, listed};
use crate::passes::decide::{Consumed, Holder, KeptLog};
use crate::passes::series;
use crate::topic_text::{label, show};
use crate::units::bytes;
use futures_util::{StreamExt, stream};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use strandline::pending::block_on;
use strandline::policy::LOST_OFFSETS;
use strandline::{Offset, Stage, Topic, outlined};

/// A group that leaves records unread for this long without a commit may be forgotten.
const IDLE_MS: u64 = 24 * 3_600_000;
/// The time that a new queue has to get its first group.
const START_MS: u64 = 60_000;
const SERIES_MAX: usize = 1_000;
const READS_AT_ONCE: usize = 16;
/// A backlog is a problem from this share of its limit on.
const FULL_RATIO: f64 = 0.75;

/// The partitions of a queue in which one group is the slowest.
#[derive(Clone, Debug)]
pub struct HeldQueue {
    pub topic: Topic,
    /// `None` if the queue has no group.
    pub group: Option<String>,
    pub bytes: u64,
    /// The largest share of `backlog.max_bytes` that is unread in one partition, if the topic has that limit.
    pub backlog_ratio: Option<f64>,
    /// Why that is a problem, if it is.
    pub trouble: Option<&'static str>,
}

/// The bytes from `start` on. An estimate takes a segment's records to have one size, so it may hide a full backlog.
async fn unread_bytes(drive: &Drive, input: &KeptLog, start: Offset, limit: Option<u64>) -> u64 {
    let info = &input.info;
    let mut segments = info.segments.iter().filter(|segment| segment.end > start).peekable();
    let is_local = segments.peek().is_some_and(|oldest| oldest.file_bytes > 0);
    let most: u64 = segments.map(|segment| segment.byte_size).sum();
    if is_local
        && limit.is_some_and(|limit| most >= limit / 2)
        && let Ok(Some(log)) = drive.store.find_for_reading(&info.id.topic, info.id.partition).await
        && let Ok(bytes) = log.bytes_from(info, start).await
    {
        return bytes;
    }
    input.bytes_in(&(start..info.bounds.end))
}

async fn held_in(drive: &Drive, input: &KeptLog, limit: Option<u64>) -> Option<HeldQueue> {
    let (end, group) = match &input.consumed {
        Some(Consumed { end, holder: Holder::Group(group) }) => (end, Some(group.clone())),
        Some(Consumed { end, holder: Holder::NoGroup }) => (end, None),
        _ => return None,
    };
    let info = &input.info;
    let start = info.bounds.start.max(*end);
    let oldest = info.segments.iter().find(|segment| segment.end > start)?;
    let bytes = unread_bytes(drive, input, start, limit).await;
    let backlog_ratio = limit.map(|limit| bytes as f64 / limit.max(1) as f64);
    let age_ms = |at_ms: u64| drive.store.now().wall_ms.saturating_sub(at_ms);
    let row = group.as_ref().and_then(|group| drive.committed(group, &info.id));
    let idle_ms = age_ms(row.map_or(0, |row| row.committed_at_ms()).max(oldest.opened_at_ms));
    let trouble = if backlog_ratio.is_some_and(|ratio| ratio >= FULL_RATIO) {
        Some("near or at backlog.max_bytes")
    } else if group.is_none() && age_ms(oldest.opened_at_ms) < START_MS {
        None
    } else if input.stage != Stage::Calm {
        Some("on a disk that is short of space")
    } else {
        (idle_ms > IDLE_MS).then_some("with no commit for a day")
    };
    Some(HeldQueue { topic: info.id.topic.clone(), group, bytes, backlog_ratio, trouble })
}

/// One entry for each partition, from the inputs of retention. `None` if they cannot be read.
fn held_on(drive: &Drive) -> Option<Vec<HeldQueue>> {
    let pins = Default::default();
    let source = crate::passes::retention::pass::Limits::default().source(&drive.store, &pins).ok()?;
    let policies = &source.policies;
    if !policies.has_queues() {
        return None;
    }
    let inputs = source.read(&|topic| policies.is_queue(topic)).ok()?;
    let held =
        stream::iter(&inputs).map(|input| held_in(drive, input, policies.backlog_max_bytes(&input.info.id.topic)));
    Some(block_on(held.buffered(READS_AT_ONCE).filter_map(std::future::ready).collect()))
}

impl Node {
    /// What the queues' slowest groups have yet to read, the largest first.
    #[must_use]
    pub fn held_queues(&self) -> Vec<HeldQueue> {
        let mut sums = BTreeMap::<(Topic, Option<String>), HeldQueue>::new();
        for held in self.on_each_drive(|drive| Ok(held_on(drive).unwrap_or_default())).into_iter().flatten().flatten() {
            let key = (held.topic.clone(), held.group.clone());
            let sum = sums.entry(key).or_insert_with(|| HeldQueue { bytes: 0, ..held.clone() });
            sum.bytes += held.bytes;
            if held.backlog_ratio > sum.backlog_ratio {
                sum.backlog_ratio = held.backlog_ratio;
            }
            sum.trouble = sum.trouble.or(held.trouble);
        }
        let mut all = Vec::from_iter(sums.into_values());
        outlined::sort_by_key(&mut all, |held| Reverse(held.bytes));
        all
    }

    pub(super) fn publish_queues(&self) {
        let all = self.held_queues();
        for held in all.iter().take(SERIES_MAX) {
            series::QUEUE_HELD.set(
                held.bytes,
                &[&label(held.group.as_deref().unwrap_or_default().as_bytes()), &label(held.topic.as_bytes())],
            );
        }
        let policies = self.stored_policies();
        if !policies.has_queues() {
            return;
        }
        // Drained queues too, since a recorder may keep a gauge's last value.
        let mut percents = BTreeMap::new();
        for (topic, _) in self.catalog().unwrap_or_default().topics() {
            if policies.is_queue(topic) && policies.backlog_max_bytes(topic).is_some() {
                percents.insert(topic.clone(), 0);
            }
        }
        for held in &all {
            if let Some((percent, ratio)) = percents.get_mut(&held.topic).zip(held.backlog_ratio) {
                *percent = ((ratio * 100.0) as u64).max(*percent);
            }
        }
        let mut percents = Vec::from_iter(percents);
        outlined::sort_by_key(&mut percents, |(_, percent)| Reverse(*percent));
        for (topic, percent) in percents.into_iter().take(SERIES_MAX) {
            series::QUEUE_BACKLOG.set(percent, &[&label(topic.as_bytes())]);
        }
    }

    /// The topics that are no queues any more although nothing says so.
    fn queue_policy_problems(&self) -> Vec<Problem> {
        let policies = self.stored_policies();
        let mut problems = Problems::default();
        if !policies.has_queues() && !members::exist(&policies) {
            return problems.0;
        }
        let mut ended = Vec::new();
        let mut compacted = Vec::new();
        for (topic, entry) in self.catalog().unwrap_or_default().topics() {
            let own = &entry.settings.policy;
            if policies.is_queue(topic) {
                continue;
            }
            if own.fields.expires_consumed() == Some(true)
                && policies.cleanup(topic).compacts()
                && members::of(&policies, topic).next().is_some()
            {
                compacted.push(show(topic));
            } else if !own.undefined
                && (own.fields.expires_consumed().is_none() || policies.backlog_max_bytes(topic).is_some())
                && Roster::of(&policies, topic) != Roster::Absent
                && members::of(&policies, topic).next().is_some()
            {
                ended.push(show(topic));
            }
        }
        problems.add("queue_compacted", listed(compacted.into_iter()).map(|topics| {
            format!("These topics were queues and still have groups, but are compacted now, which deletes unread records: {topics}. Set their cleanup to delete. To end a queue, set retention.consumed to false.")
        }));
        problems.add("queue_ended", listed(ended.into_iter()).map(|topics| {
            format!("These topics were queues and still have groups, but their policies no longer set retention.consumed=true, so consuming frees nothing: {topics}. Set it again. To end a queue, set it to false and turn backlog.max_bytes off.")
        }));
        problems.0
    }

    pub(super) fn queue_problems(&self) -> Vec<Problem> {
        let mut problems = Problems::default();
        let mut topics = Vec::from_iter(self.committed_by(LOST_OFFSETS).iter().map(|(log, _)| show(&log.id().topic)));
        topics.dedup();
        problems.add("offsets_lost", listed(topics.into_iter()).map(|topics| {
            format!("Consumer offsets were lost, so these queues may lack a group or a reset, and keep their records: {topics}. Check their groups and offsets, then run `strandline group delete {LOST_OFFSETS}`.")
        }));
        let troubled = self.held_queues().into_iter().filter_map(|held| {
            let holder = held.group.map_or("a first group".to_owned(), |group| format!("group {group:?}"));
            Some(format!("{} ({} for {holder}, {})", show(&held.topic), bytes(held.bytes), held.trouble?))
        });
        problems.add("queue_held", listed(troubled).map(|queues| {
            format!("These queues keep records that a group has not read: {queues}. Check its consumers. If it has left the topic, run `strandline group delete GROUP --topic TOPIC`.")
        }));
        problems.0.extend(self.queue_policy_problems());
        problems.0
    }
}
