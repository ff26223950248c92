//! Turns a failed job into a dead letter, and a dead letter into a job.

use super::driver::Context;
use super::queue::Queue;
use crate::topics::topic_of;
use crate::{AtomicWrite, Batch, ConsumerRecord, Entry, Error, ErrorKind, Header, Log, Record, Result};
use std::time::Instant;
use strandline::pending::block_on;
use strandline_sweeper::node::jobs::{DEAD_LETTERS_GROUP, Job, Phase};

const QUEUE: &str = "strandline.queue";
const GROUP: &str = "strandline.group";
const PARTITION: &str = "strandline.partition";
/// The headers that a dead letter gets, in their order.
const ORIGIN: [&str; 6] = [QUEUE, GROUP, PARTITION, "strandline.offset", "strandline.attempts", "strandline.reason"];
/// Names the only group that has to run a job that was sent back.
const ONLY_GROUP: &str = "strandline.only_group";
/// With the other headers, a reason fits what a full disk allows a worker to add.
const REASON_BYTES_MAX: usize = 2 << 10;

pub(super) fn shorten(mut reason: String) -> String {
    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    reason
}

fn header<'a>(entry: &'a Entry, name: &str) -> Option<&'a [u8]> {
    entry.headers().filter(|header| header.name == name.as_bytes()).last()?.value
}

/// The headers that the job's producer has set.
fn own_headers(entry: &Entry) -> Vec<Header<'_>> {
    let is_added = |header: &Header<'_>| ORIGIN.iter().chain([&ONLY_GROUP]).any(|name| header.name == name.as_bytes());
    entry.headers().filter(|header| !is_added(header)).collect()
}

/// What precedes the group in the header [`ONLY_GROUP`]. A worker may copy its job's headers to other jobs, which every group
/// has to run.
fn scope(queue: &str, timestamp_ms: i64) -> Vec<u8> {
    format!("{queue}@{timestamp_ms} ").into_bytes()
}

pub(super) fn is_for(entry: &Entry, context: &Context) -> bool {
    let only =
        header(entry, ONLY_GROUP).and_then(|only| only.strip_prefix(&*scope(&context.queue, entry.timestamp_ms())));
    only.is_none_or(|only| only == context.group.as_bytes())
}

/// The append of a failed job's dead letter. It may exceed the batch limits by its headers.
pub(super) fn letter(context: &Context, job: &Job, entry: &Entry) -> Result<(strandline::Log, strandline::Batch)> {
    let Phase::Failed(reason) = &job.phase else { unreachable!("only a failed job becomes a dead letter") };
    let [partition, offset, attempts] =
        [job.partition.into(), job.offset, job.attempts.into()].map(|number| number.to_string());
    let values = [&context.queue, &context.group, &partition, &offset, &attempts, reason];
    let mut headers = own_headers(entry);
    for (name, value) in ORIGIN.iter().zip(values) {
        headers.push(Header { name: name.as_bytes(), value: Some(value.as_bytes()) });
    }
    let log = context.dead_letters.inner.for_stored_records();
    let mut batch = log.batch();
    batch.push(&Record {
        key: entry.key(),
        value: entry.value(),
        headers: &headers,
        timestamp_ms: Some(job.timestamp_ms),
    })?;
    Ok((log, batch.build()?))
}

impl Queue {
    /// The topic of its dead letters. Each has its job's key, value and headers, and the headers `strandline.queue`,
    /// `strandline.group`, `strandline.partition`, `strandline.offset`, `strandline.attempts` and `strandline.reason` as text.
    ///
    /// They stay until they are [sent back](Queue::send_back) or [trimmed](Log::trim).
    #[must_use]
    pub fn dead_letters(&self) -> &Log {
        &self.0.dead_letters
    }

    /// Turns up to `count_max` dead letters into new jobs, the oldest first, and returns their number. Only the group that
    /// failed a job gets it again, unless that was deleted. If several queues share the topic, each letter returns to its own.
    ///
    /// # Errors
    ///
    /// Those of [`Queue::send`]. Each letter is moved atomically, so the call can be repeated. Of two concurrent calls, the earlier
    /// ends with [`Fenced`](ErrorKind::Fenced).
    #[inline]
    pub fn send_back(&self, count_max: usize) -> Result<usize> {
        block_on(self.send_back_async(count_max))
    }

    /// The non-blocking form of [`Queue::send_back`].
    pub async fn send_back_async(&self, count_max: usize) -> Result<usize> {
        let log = self.dead_letters();
        log.await_current().await?;
        // A job that fails again meanwhile stays a dead letter.
        let end = log.offsets().end;
        let mut consumer = log.consumer_async(DEAD_LETTERS_GROUP).await?;
        let mut count = 0;
        let mut started = Instant::now();
        while count < count_max {
            let letter = match consumer.try_recv_async().await {
                Ok(Some(letter)) if letter.offset() < end => letter,
                Ok(_) => break,
                Err(error) if error.kind() == ErrorKind::Expired => continue,
                Err(error) => return Err(error),
            };
            let (origin, batch) = self.job_of(&letter).await?;
            let mut write = AtomicWrite::default();
            write.append(&origin, batch);
            match consumer.commit_with_async(write).await {
                Ok(_) => {
                    count += 1;
                    started = Instant::now();
                }
                Err(error) => self.await_room(&origin, error, started).await?,
            }
        }
        Ok(count)
    }

    async fn job_of(&self, letter: &ConsumerRecord) -> Result<(Log, Batch)> {
        let text = |name| header(letter, name).map(String::from_utf8_lossy);
        let node = self.0.store.node()?;
        let logs = match text(QUEUE).filter(|queue| *queue != self.0.name) {
            Some(queue) if !node.stored_policies().is_queue(&topic_of(&queue)?) => {
                let message = format!(
                    "dead letter {} is of queue {queue:?}, which does not exist: create that, or trim the letter",
                    letter.offset()
                );
                return Err(Error::new(ErrorKind::NotFound, message));
            }
            Some(queue) => {
                self.0.store.partitions_of(&queue).await?.into_iter().map(|log| self.0.store.wrap(log)).collect()
            }
            None => self.partitions().await?,
        };
        let partition = match letter.key() {
            Some(key) => super::queue::partition_of(key, logs.len()),
            None => text(PARTITION)
                .and_then(|text| text.parse().ok())
                .filter(|partition| *partition < logs.len())
                .unwrap_or(0),
        };
        let log = Log { inner: logs[partition].inner.for_stored_records(), ..logs[partition].clone() };
        let mut headers = own_headers(letter);
        let now_ms = node.store().now().wall_ms as i64;
        // If its group is gone, the current ones get it.
        let group = text(GROUP).filter(|group| node.is_member(group, &log.inner.id().topic));
        let only = group.map(|group| [&scope(&log.topic(), now_ms), group.as_bytes()].concat());
        if only.is_some() {
            headers.push(Header { name: ONLY_GROUP.as_bytes(), value: only.as_deref() });
        }
        let mut batch = log.batch();
        batch.push(&Record {
            key: letter.key(),
            value: letter.value(),
            headers: &headers,
            timestamp_ms: Some(now_ms),
        })?;
        Ok((log, batch))
    }
}
