//! Fetch: whole batches, as they were sent, as soon as there is enough of them or the client's time is up. Only what is durable.

use super::Answer;
use crate::broker::Broker;
use crate::errors;
use crate::frame::Frame;
use crate::limits::SMALL_BYTES;
use crate::memory::{self, Held};
use crate::old_data;
use crate::record::{batch, own};
use crate::shape::Malformed;
use bytes::{Bytes, BytesMut};
use futures_util::future::select_all;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::FetchPartition;
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline::{Log, Offset, ReadAnswer, StoredBatch};
use tokio::time::Instant;

/// The longest that a client may have an empty log watched.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// How long memory for a large answer is waited for.
const CROWDED_WAIT: Duration = Duration::from_millis(100);

/// How long a fetch waits for the bucket, and after that for each further local partition. The download continues, and a later
/// fetch finds it in the cache.
const REMOTE_WAIT: [Duration; 2] = [Duration::from_secs(2), Duration::from_millis(100)];

/// The shortest rest between two looks of whoever wants more than there is.
const REST_MIN: Duration = Duration::from_millis(1);

/// A partition that nothing was read of yet, and where it would be read from.
type Watched = (Log, Offset);

pub(super) async fn answer(broker: &Broker, frame: &Frame) -> Result<Answer, Malformed> {
    let request: FetchRequest = frame.decode()?;
    // Epochs 0 and -1 ask for a full fetch, whatever the ID.
    if !matches!(request.session_epoch, -1 | 0) {
        let refused = FetchResponse::default().with_error_code(ResponseError::FetchSessionIdNotFound.code());
        return Ok(frame.answer(&refused).unwrap_or_default().into());
    }
    let room = (request.max_bytes.max(0).unsigned_abs() as usize).min(broker.limits.fetch_bytes_max);
    let wait = Duration::from_millis(request.max_wait_ms.max(0).unsigned_abs().into()).min(WAIT_MAX);
    let deadline = Instant::now() + wait;
    let mut came = None;
    loop {
        let (held, fetched) = read_within(broker, (&request, frame.version), room).await;
        let Fetched { response, bytes, is_old, is_over, watched, .. } = fetched;
        let is_enough = is_over || bytes >= request.min_bytes.max(0).unsigned_abs() as usize;
        if is_enough || Instant::now() >= deadline {
            let frame = frame.answer(&response).unwrap_or_default();
            broker.bytes_out.fetch_add(bytes as u64, Ordering::Relaxed);
            let held = memory::keep(held, frame.len());
            return Ok(Answer { held, frame, is_old });
        }
        // What was read is read again, from memory: nothing is held while nothing comes.
        drop((response, held));
        more(watched, deadline).await;
        // Whoever wants much, and gets it bit by bit, has it read no more often than is worth it: each time after a quarter of the time since the first of it came.
        if bytes > 0 {
            let rest = came.get_or_insert_with(Instant::now).elapsed() / 4;
            tokio::time::sleep_until(deadline.min(Instant::now() + rest.max(REST_MIN))).await;
        }
    }
}

/// Reads with the memory that the answer may need. Where others hold that, the answer is a small one, which needs none: they may never read theirs.
async fn read_within(broker: &Broker, request: (&FetchRequest, i16), room: usize) -> (Held, Fetched) {
    let taking = broker.fetch_memory.take(room);
    if let Ok(held) = tokio::time::timeout(CROWDED_WAIT, taking).await {
        return (held, read(broker, request, room).await);
    }
    let fetched = read(broker, request, SMALL_BYTES).await;
    if fetched.bytes <= SMALL_BYTES {
        // More may be there than that, and is asked for next.
        return (None, Fetched { is_over: fetched.bytes > 0 || fetched.is_over, ..fetched });
    }
    // The first batch alone is larger, and goes whole or not at all.
    let least = fetched.bytes;
    drop(fetched);
    let held = broker.fetch_memory.take(least).await;
    (held, read(broker, request, SMALL_BYTES).await)
}

/// Waits until one of the logs has more, or the time is up.
async fn more(watched: Vec<Watched>, deadline: Instant) {
    if watched.is_empty() {
        return tokio::time::sleep_until(deadline).await;
    }
    let followers =
        watched.into_iter().map(|(log, from)| Box::pin(async move { drop(log.follower(from).next(1).await) }));
    let _ = tokio::time::timeout_at(deadline, select_all(followers)).await;
}

/// What one look at all partitions gave.
#[derive(Default)]
struct Fetched {
    response: FetchResponse,
    bytes: usize,
    /// Some of them were stored long ago.
    is_old: bool,
    /// There is nothing to wait for: an error is to be told, or the answer is full.
    is_over: bool,
    watched: Vec<Watched>,
    /// A read has timed out.
    is_late: bool,
    /// An evicted batch did not fit. Those of further partitions would be downloaded in vain too.
    has_wasted_download: bool,
}

async fn read(broker: &Broker, (request, version): (&FetchRequest, i16), room: usize) -> Fetched {
    let mut fetched = Fetched::default();
    for topic in &request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for wanted in &topic.partitions {
            let data = PartitionData::default().with_partition_index(wanted.partition);
            let data = match super::led_partition(broker, &topic.topic, wanted.partition, wanted.current_leader_epoch) {
                Ok(log) => read_log(broker, &log, (wanted, version), (room, data), &mut fetched).await,
                Err(error) => {
                    fetched.is_over = true;
                    data.with_error_code(error.code()).with_high_watermark(-1)
                }
            };
            partitions.push(data);
        }
        let topic = FetchableTopicResponse::default().with_topic(topic.topic.clone()).with_partitions(partitions);
        fetched.response.responses.push(topic);
    }
    fetched
}

/// Reads batches; of old ones a piece at most, while somebody produces. Says whether they are.
async fn read_batches(broker: &Broker, log: &Log, from: Offset, bytes: usize) -> (ReadAnswer, bool) {
    let Some(piece) = broker.old_data.piece() else { return (log.read(from, bytes).await, false) };
    let read = log.read(from, piece.min(bytes)).await;
    let is_old = matches!(&read, Ok(read) if read.batches.first().is_some_and(old_data::is_old));
    let has_more = matches!(&read, Ok(read) if !read.batches.is_empty() && read.next < log.latest());
    // What was read is read again, from memory.
    if !is_old && has_more && bytes > piece { (log.read(from, bytes).await, false) } else { (read, is_old) }
}

async fn read_log(
    broker: &Broker,
    log: &Log,
    (wanted, version): (&FetchPartition, i16),
    (room, data): (usize, PartitionData),
    fetched: &mut Fetched,
) -> PartitionData {
    let from = Offset(wanted.fetch_offset.try_into().unwrap_or(u64::MAX));
    let left = room.saturating_sub(fetched.bytes).min(wanted.partition_max_bytes.max(0).unsigned_abs() as usize);
    let is_first = fetched.bytes == 0;
    // Before the read: what comes meanwhile may be waited for with the rest.
    let end = if from > log.latest() { super::acknowledged_end(log).await } else { log.latest() };
    let is_unflushed = from > end && from <= log.bounds().written_end;
    let is_evicted = (log.earliest()..log.eviction().evicted_end()).contains(&from);
    let is_skipped = is_unflushed || (is_evicted && (fetched.is_late || fetched.has_wasted_download));
    let reading = ((left > 0 || is_first) && !is_skipped).then(|| read_batches(broker, log, from, left));
    let read = match reading {
        Some(reading) if broker.store.config().bucket().is_some() => {
            let read = tokio::time::timeout(REMOTE_WAIT[usize::from(fetched.is_late)], reading).await.ok();
            (fetched.is_late, fetched.is_over) = (fetched.is_late || read.is_none(), fetched.is_over || read.is_none());
            read
        }
        Some(reading) => Some(reading.await),
        None => None,
    };
    let (read, is_old) = read.map_or((None, false), |(read, is_old)| (Some(read), is_old));
    let bounds = log.bounds();
    let data = data
        .with_high_watermark(bounds.end.0 as i64)
        .with_last_stable_offset(bounds.end.0 as i64)
        .with_log_start_offset(bounds.start.0 as i64)
        .with_records(Some(Bytes::new()));
    match read {
        None => {
            fetched.is_over |= fetched.bytes >= room;
            data
        }
        Some(Err(error)) => {
            fetched.is_over = true;
            data.with_error_code(errors::of_read(&error).code())
        }
        Some(Ok(read))
            if version < 10
                && read.batches.iter().any(|batch| batch.is_foreign() && batch.codec() == strandline::Codec::Zstd) =>
        {
            fetched.is_over = true;
            data.with_error_code(ResponseError::UnsupportedCompressionType.code())
        }
        Some(Ok(read)) => {
            // One batch is always read whole: it makes progress where it is the first, and waits for the next fetch where it is not.
            let fits = |batch: &&StoredBatch| is_first || batch.payload().len() <= left;
            let batches: Vec<_> = read.batches.iter().take_while(fits).collect();
            // Where more was there than one read gives, nothing that comes makes the answer longer.
            fetched.is_over |= batches.len() < read.batches.len() || read.next < end;
            fetched.has_wasted_download |= is_evicted && batches.len() < read.batches.len();
            fetched.watched.push((log.clone(), read.next));
            let records = if read.batches.is_empty() && read.next > from {
                gap(from, read.next, version)
            } else {
                joined(&batches)
            };
            fetched.bytes += records.len();
            fetched.is_old |= is_old && !records.is_empty();
            data.with_records(Some(records))
        }
    }
}

/// Moves a client over the compacted offsets at the end of a log. Several clients fail on a batch without records, so
/// this is a control batch. Clients of version 4 may not know those, but they skip a record below their offset.
fn gap(from: Offset, next: Offset, version: i16) -> Bytes {
    let base = if version > 4 { next } else { from };
    own::filler(base.0 as i64 - 1, next.since(base).min(i32::MAX as u64) as u32).into()
}

/// Batches behind each other, each with its place in the log.
fn joined(batches: &[&StoredBatch]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(batches.iter().map(|batch| batch.payload().len()).sum());
    for stored in batches {
        let start = bytes.len();
        if stored.is_foreign() {
            bytes.extend_from_slice(stored.payload());
        } else {
            bytes.extend_from_slice(&translated(stored));
        }
        batch::place(bytes.get_mut(start..).unwrap_or_default(), stored.first().0);
    }
    bytes.freeze()
}

/// A batch that was written by another host of the store than this one, in Kafka's words. Records that do not read are left out.
fn translated(stored: &StoredBatch) -> Vec<u8> {
    let first = stored.first();
    let records: Vec<_> = stored.records().filter_map(Result::ok).collect();
    let headers: Vec<Vec<_>> = records.iter().map(|record| record.headers().collect()).collect();
    let written = records.iter().zip(&headers).map(|(record, headers)| {
        let delta = record.offset.since(first) as u32;
        (delta, (record.timestamp_ms, record.key, record.value, &headers[..]))
    });
    own::with_gaps(first.0, written, Some(stored.end().since(first).saturating_sub(1) as u32))
}
