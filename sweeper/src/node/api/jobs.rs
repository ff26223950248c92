//! Reads and counts the jobs of queues that have workers, and deletes their rows with their group or queue.

use super::{AtomicChanges, Node, Table};
use crate::node::error::{Reason, Result};
use crate::node::jobs::{self, DEAD_LETTERS_GROUP, GroupRows, Key, Phase};
use crate::node::members;
use crate::passes::series;
use crate::topic_text::{label, show};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::ops::Bound::{Excluded, Included};
use strandline::pending::block_on;
use strandline::{Log, Offset, ReadOptions, Topic};

const SERIES_MAX: usize = 1_000;
/// A group's name has up to 1 KiB, and the tombstones of one write are one batch.
const DELETION_BYTES: usize = 12 << 10;

/// The jobs of one group of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobCounts {
    /// The queue, as the CLI shows its name.
    pub queue: String,
    /// The group.
    pub group: String,
    /// The jobs that wait for a worker, or for an earlier job with their key.
    pub waiting: u64,
    /// The jobs that are leased.
    pub in_flight: u64,
    /// The jobs that wait for the time of their next attempt.
    pub delayed: u64,
    /// The dead letters that were not sent back. They are those of all the queue's groups.
    pub dead: u64,
    /// The age of the oldest unfinished job in milliseconds, by its timestamp.
    pub oldest_ms: Option<u64>,
}

impl GroupRows {
    /// Reads them from a queue's table.
    pub async fn read(table: &Table, group: &str) -> Result<GroupRows> {
        let first = Key::Cursor(0).encode(group);
        let end = Key::Record(0).encode(group);
        let mut rows = GroupRows::default();
        for (key, value) in table.range(Included(&first), Excluded(&end)).await? {
            match Key::decode(&key) {
                Some(Key::Head) => rows.head = Some(decode(table, &value)?),
                Some(Key::Cursor(partition)) => rows.cursors.push((partition, decode(table, &value)?)),
                Some(Key::Job(slot)) => rows.jobs.push((slot, decode(table, &value)?)),
                Some(Key::Record(_)) | None => {}
            }
        }
        Ok(rows)
    }
}

fn decode<T: DeserializeOwned>(table: &Table, value: &[u8]) -> Result<T> {
    rmp_serde::from_slice(value).map_err(|error| {
        let topic = &table.log().id().topic;
        Reason::NotATable
            .because(format!("topic {topic} has a row that no worker has written ({error}): delete the group"))
    })
}

fn readable_end(log: &Log) -> u64 {
    log.high_watermark().unwrap_or(log.latest()).0
}

/// `None` if the record cannot be read.
async fn timestamp_at(log: &Log, offset: u64) -> Option<i64> {
    let reading = log.read_when_room(Offset(offset), ReadOptions { bytes: 1, past_durable: false });
    let read = log.unless_offline(reading).await?.ok()?;
    let batch = read.batches.first()?;
    let record = batch.records().map_while(|record| record.ok()).find(|record| record.offset.0 >= offset);
    Some(record.and_then(|record| record.timestamp_ms).unwrap_or(batch.store_time_ms() as i64))
}

impl Node {
    /// The table of a queue, if it has one that this node leads.
    fn jobs_table(&self, queue: &Topic) -> Result<Option<Table>> {
        let Some(topic) = jobs::table_of(queue) else { return Ok(None) };
        let log = self.topic(&topic)?.and_then(|entry| entry.partitions.values().next().cloned());
        Ok(log.filter(|log| log.check_leader().is_ok()).map(|log| self.table_of(log)))
    }

    /// The jobs of each group of a queue. There are none unless the queue was opened for workers, and this node leads it.
    pub fn job_counts(&self, queue: &Topic) -> Result<Vec<JobCounts>> {
        let Some(table) = self.jobs_table(queue)? else { return Ok(Vec::new()) };
        let logs = self.controller.logs_of(queue)?;
        for log in &logs {
            self.online_drive_of(log)?;
            self.require_offsets_of(log.id())?;
        }
        let groups = Vec::from_iter(members::of(&self.stored_policies(), queue));
        let mut all = Vec::new();
        let mut dead = 0;
        for group in groups {
            let rows = block_on(GroupRows::read(&table, &group))?;
            if let Some(topic) = rows.head.as_ref().and_then(|head| Topic::new(&head.dead_letters).ok()) {
                dead = self.count_dead_letters(&topic)?;
            }
            all.push(JobCounts { queue: show(queue), ..block_on(self.count_jobs(group, rows, &logs)) });
        }
        for counts in &mut all {
            counts.dead = dead;
        }
        Ok(all)
    }

    /// [`Node::job_counts`] of all queues, each with its own outcome.
    pub fn all_job_counts(&self) -> Vec<(Topic, Result<Vec<JobCounts>>)> {
        let catalog = self.catalog().unwrap_or_default();
        let queues = catalog.topics().filter_map(|(topic, _)| jobs::queue_of(topic));
        queues.map(|queue| (queue.clone(), self.job_counts(&queue))).collect()
    }

    fn first_unconsumed(&self, group: &str, log: &Log) -> u64 {
        let committed = self.committed(group, log.id()).map_or(0, |row| row.offset.max(0) as u64);
        committed.max(log.earliest().0)
    }

    fn count_dead_letters(&self, topic: &Topic) -> Result<u64> {
        let Some(log) = self.controller.logs_of(topic)?.into_iter().next() else { return Ok(0) };
        self.online_drive_of(&log)?;
        self.require_offsets_of(log.id())?;
        Ok(readable_end(&log).saturating_sub(self.first_unconsumed(DEAD_LETTERS_GROUP, &log)))
    }

    async fn count_jobs(&self, group: String, rows: GroupRows, logs: &[Log]) -> JobCounts {
        let now_ms = self.store().now().wall_ms;
        let mut counts = JobCounts::default();
        let mut timestamps = Vec::new();
        let cursors = HashMap::<_, _>::from_iter(rows.cursors);
        let mut begun = HashMap::new();
        for log in logs {
            let partition = log.id().partition.get();
            let first = self.first_unconsumed(&group, log);
            let cursor = cursors.get(&partition).filter(|cursor| cursor.commit <= first);
            let next = cursor.map_or(first, |cursor| cursor.next.max(first));
            begun.insert(partition, first..next);
            if next < readable_end(log) {
                counts.waiting += readable_end(log) - next;
                timestamps.extend(timestamp_at(log, next).await);
            }
        }
        for (_, job) in rows.jobs {
            // A reset or a trim has passed the others.
            let is_kept =
                |begun: &std::ops::Range<u64>| job.offset < begun.end && (job.is_parked || job.offset >= begun.start);
            if begun.get(&job.partition).is_some_and(is_kept) {
                timestamps.push(job.timestamp_ms);
                match job.phase {
                    Phase::Leased { .. } => counts.in_flight += 1,
                    Phase::Delayed(until_ms) if until_ms > now_ms => counts.delayed += 1,
                    Phase::Waiting | Phase::Delayed(_) | Phase::Failed(_) => counts.waiting += 1,
                }
            }
        }
        let oldest_ms = timestamps.into_iter().min().map(|at_ms| now_ms.saturating_sub(at_ms.max(0) as u64));
        JobCounts { group, oldest_ms, ..counts }
    }

    pub(super) fn publish_jobs(&self) {
        // An unknown count must not show as 0.
        let known = self.all_job_counts().into_iter().filter_map(|(queue, counts)| Some((queue, counts.ok()?)));
        let all = known.flat_map(|(queue, all)| all.into_iter().map(move |counts| (label(queue.as_bytes()), counts)));
        for (topic, counts) in all.take(SERIES_MAX) {
            let group = label(counts.group.as_bytes());
            for (state, count) in
                [("waiting", counts.waiting), ("in_flight", counts.in_flight), ("delayed", counts.delayed)]
            {
                series::JOBS.set(count, &[&group, &topic, state]);
            }
            series::OLDEST_JOB.set(counts.oldest_ms.unwrap_or(0) / 1_000, &[&group, &topic]);
            series::DEAD_LETTERS.set(counts.dead, &[&topic]);
        }
    }

    /// Deletes the rows of a group that leaves a queue.
    pub(super) async fn delete_jobs(&self, group: &str, queue: &Topic) -> Result<()> {
        let node = self.without_workers();
        let queue = queue.clone();
        let Some(table) = self.unblock(move || node.jobs_table(&queue)).await? else { return Ok(()) };
        let delete = async |keys: &[Vec<u8>]| {
            let rows = keys.iter().map(|key| (table.clone(), (key.clone(), None))).collect();
            let (result, confirmation) = self.write(AtomicChanges { rows, ..AtomicChanges::default() }).await?;
            confirmation.wait().await.and(result)
        };
        // Without the head, no write of its pool can follow.
        delete(&[Key::Head.encode(group)]).await?;
        let all = Key::all(group);
        let keys = Vec::from_iter(table.range(Included(&all.start), Excluded(&all.end)).await?.into_keys());
        for some in keys.chunks(DELETION_BYTES / (all.start.len() + 32)) {
            delete(some).await?;
        }
        Ok(())
    }

    /// Deletes the table of a queue that does not exist.
    pub fn delete_orphaned_jobs(&self, queue: &Topic, actor: &str) -> Result<()> {
        if let Some(table) = jobs::table_of(queue)
            && self.stored_policies().bindings.contains_key(&table)
            && self.topic(&table)?.is_some()
            && self.topic(queue)?.is_none()
        {
            self.delete_topic(&table, actor)?;
        }
        Ok(())
    }

    /// Refuses to delete, trim or change the table of a queue. Does not block.
    pub(super) fn check_not_jobs(&self, topic: &Topic) -> Result<()> {
        let Some(queue) = jobs::queue_of(topic).filter(|queue| self.stored_policies().is_queue(queue)) else {
            return Ok(());
        };
        Err(Reason::InternalTopic.because(format!(
            "topic {} has the unfinished jobs of queue {}: delete that queue, or one of its groups",
            show(topic),
            show(&queue)
        )))
    }
}
