//! Handles ListOffsets, which finds a partition's start, its end, or the offset for a timestamp.

use crate::broker::Broker;
use crate::errors;
use futures_util::{StreamExt, stream};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_offsets_request::ListOffsetsPartition;
use kafka_protocol::messages::list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use std::sync::Arc;
use std::time::Duration;
use strandline::{Log, Offset, StoredBatch, Time};
use strandline_kafka::layout::UNPACKED_BYTES_MAX;
use strandline_kafka::{BatchHeader, Entries, HEADER_BYTES, codec};
use tokio::time::{Instant, timeout_at};

/// The protocol's special timestamps.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// The first record with the largest timestamp.
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
/// The last record in the bucket.
const LATEST_TIERED: i64 = -5;

/// The read size once the first candidate batch has no matching record.
const READ_BYTES: usize = 1 << 20;

const LOOKUPS_AT_ONCE: usize = 8;
/// How long a request waits for the bucket, and how long each remaining lookup may take after that.
const REMOTE_WAIT: Duration = Duration::from_secs(5);
const LOOKUP_WAIT_MIN: Duration = Duration::from_millis(250);

type Found = Result<Option<(Offset, i64)>, ResponseError>;

pub(super) async fn handle(broker: &Arc<Broker>, request: ListOffsetsRequest, version: i16) -> ListOffsetsResponse {
    let lowest = match version {
        ..7 => EARLIEST,
        7 => MAX_TIMESTAMP,
        8 => EARLIEST_LOCAL,
        _ => LATEST_TIERED,
    };
    let deadline = broker.store().config().bucket().map(|_| Instant::now() + REMOTE_WAIT);
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let repeated =
            super::alter_configs::duplicates(topic.partitions.iter().map(|requested| requested.partition_index));
        let look_up = async |requested: &ListOffsetsPartition| {
            let log = match super::partition_at_epoch(
                broker,
                &topic.name,
                requested.partition_index,
                requested.current_leader_epoch,
            ) {
                _ if repeated.contains(&requested.partition_index) => Err(ResponseError::InvalidRequest),
                _ if requested.timestamp < lowest => Err(ResponseError::UnsupportedVersion),
                log => log,
            }?;
            let finding = log.unless_offline(find(broker, &log, requested.timestamp));
            let found = match deadline.filter(|_| requested.timestamp >= 0 || requested.timestamp == MAX_TIMESTAMP) {
                Some(end) => timeout_at(end.max(Instant::now() + LOOKUP_WAIT_MIN), finding).await.ok().flatten(),
                None => finding.await,
            };
            let (offset, time_ms) = found.unwrap_or(Err(ResponseError::KafkaStorageError))?;
            let epoch = (offset >= 0 && version >= 4).then(|| super::kafka_epoch(log.epoch_at(Offset(offset as u64))));
            Ok((offset, time_ms, epoch.unwrap_or(-1)))
        };
        let respond = async |requested: &ListOffsetsPartition| {
            let response = ListOffsetsPartitionResponse::default().with_partition_index(requested.partition_index);
            match look_up(requested).await {
                Ok((offset, time_ms, epoch)) => {
                    response.with_offset(offset).with_timestamp(time_ms).with_leader_epoch(epoch)
                }
                Err::<_, ResponseError>(error) => {
                    response.with_offset(-1).with_timestamp(-1).with_error_code(error.code())
                }
            }
        };
        let partitions = stream::iter(&topic.partitions)
            .map(|requested| respond(requested))
            .buffered(LOOKUPS_AT_ONCE)
            .collect()
            .await;
        topics.push(ListOffsetsTopicResponse::default().with_name(topic.name).with_partitions(partitions));
    }
    ListOffsetsResponse::default().with_topics(topics)
}

/// Returns the offset and timestamp of the first record at or after `time_ms`, or -1 if there is none.
async fn find(broker: &Arc<Broker>, log: &Log, time_ms: i64) -> Result<(i64, i64), ResponseError> {
    let end = super::acknowledged_end(log).await;
    match time_ms {
        LATEST => return Ok((end.0 as i64, -1)),
        EARLIEST => return Ok((log.earliest().0 as i64, -1)),

        EARLIEST_LOCAL => return Ok((log.earliest().max(log.eviction().evicted_end()).0 as i64, -1)),
        LATEST_TIERED => {
            let drive = broker.node.drive_of(log.id()).map_err(|error| errors::of_node(error).0)?;
            let (_, state) = drive
                .store()
                .tiers()
                .state_of(Some(log.id().clone()))
                .await
                .map_err(|error| errors::of_operation(&error))?;
            let uploaded = state.records().filter(|(_, record)| record.tier.location.is_uploaded());
            return Ok((
                uploaded.filter_map(|(_, record)| Some(record.offsets()?.end.0 as i64 - 1)).max().unwrap_or(-1),
                -1,
            ));
        }
        _ => {}
    }
    let record =
        if time_ms == MAX_TIMESTAMP { newest(broker, log).await } else { first_at(broker, log, time_ms).await }?;
    Ok(record.map_or((-1, -1), |(offset, time_ms)| (offset.0 as i64, time_ms)))
}

/// Finds the first record at or after `time_ms`. It reads before it takes a decompression permit, since the batches
/// may have to come from the bucket.
async fn first_at(broker: &Arc<Broker>, log: &Log, time_ms: i64) -> Found {
    let failed = |error| errors::of_read(&error);
    let (mut from, mut bytes) = (log.offset_at(Time::Client(time_ms)).await.map_err(failed)?, 1);
    loop {
        let read = log.read(from, bytes).await.map_err(failed)?;
        let batches = read.batches;
        let search = move |_: &Broker| batches.iter().find_map(|batch| first_of(batch, from, time_ms));
        let found = broker.run_decompression(search).await.ok_or(ResponseError::UnknownServerError)?;
        if found.is_some() || read.next <= from {
            return Ok(found);
        }
        // The matching records of that batch were trimmed.
        (from, bytes) = (read.next, READ_BYTES);
    }
}

/// Finds the largest timestamp by binary search. Each step is a lookup in the store's indexes.
async fn newest(broker: &Arc<Broker>, log: &Log) -> Found {
    let (Some(mut best), mut limit) = (first_at(broker, log, 0).await?, i64::MAX) else { return Ok(None) };
    while best.1 < limit {
        let middle = best.1.midpoint(limit) + 1;
        match first_at(broker, log, middle).await? {
            Some(later) => best = later,
            None => limit = middle - 1,
        }
    }
    Ok(Some(best))
}

/// Finds the batch's first record at or after both `from` and `time_ms`. A Kafka batch has to be decoded for that,
/// since the store knows only its largest timestamp.
fn first_of(batch: &StoredBatch, from: Offset, time_ms: i64) -> Option<(Offset, i64)> {
    if !batch.is_foreign() {
        let mut records = batch.records().filter_map(Result::ok);
        let found = records.find(|record| record.offset >= from && record.timestamp_ms >= Some(time_ms))?;
        return Some((found.offset, found.timestamp_ms?));
    }
    let header = BatchHeader::read(batch.payload()).ok().filter(|header| header.time_max_ms >= time_ms)?;
    let records = codec::unpack(header.codec, batch.payload().get(HEADER_BYTES..)?, UNPACKED_BYTES_MAX)?;
    let entries = Entries::new(&records, header.records, header.base_time_ms).flatten();
    let offset = |delta: u32| batch.first().plus(delta.into());
    let stamp = strandline_kafka::batch::append_time_ms(batch.payload());
    entries
        .map(|(entry, _)| (offset(entry.delta), stamp.unwrap_or(entry.time_ms)))
        .find(|found| found.0 >= from && found.1 >= time_ms)
}
