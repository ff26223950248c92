//! ListOffsets: where a log begins and ends, and where the records of a time are.

use crate::broker::Broker;
use crate::errors;
use crate::record::layout::UNPACKED_BYTES_MAX;
use crate::record::{BatchHeader, Entries, HEADER_BYTES, codec};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use std::sync::Arc;
use strandline::{Log, Offset, ReadError, StoredBatch, Time};

/// Times that are none.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// The first record with the largest timestamp.
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
/// The last record in the bucket.
const LATEST_TIERED: i64 = -5;

/// How much is read at once of what stands behind a batch that has nothing of a time, in bytes.
const READ_BYTES: usize = 1 << 20;

pub(super) async fn answer(broker: &Arc<Broker>, request: ListOffsetsRequest, version: i16) -> ListOffsetsResponse {
    let lowest = match version {
        ..7 => EARLIEST,
        7 => MAX_TIMESTAMP,
        8 => EARLIEST_LOCAL,
        _ => LATEST_TIERED,
    };
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        let repeated = super::alter_configs::duplicates(topic.partitions.iter().map(|wanted| wanted.partition_index));
        for wanted in topic.partitions {
            let response = ListOffsetsPartitionResponse::default().with_partition_index(wanted.partition_index);
            let found =
                match super::led_partition(broker, &topic.name, wanted.partition_index, wanted.current_leader_epoch) {
                    _ if repeated.contains(&wanted.partition_index) => Err(ResponseError::InvalidRequest),
                    _ if wanted.timestamp < lowest => Err(ResponseError::UnsupportedVersion),
                    Ok(log) => log
                        .unless_offline(find(broker, log.clone(), wanted.timestamp))
                        .await
                        .unwrap_or(Err(ResponseError::KafkaStorageError))
                        .map(|(offset, time_ms)| (offset, time_ms, log.epoch_at(Offset(offset.max(0) as u64)))),
                    Err(error) => Err(error),
                };
            partitions.push(match found {
                Ok((offset, time_ms, epoch)) => response
                    .with_offset(offset)
                    .with_timestamp(time_ms)
                    .with_leader_epoch(if offset < 0 || version < 4 { -1 } else { super::kafka_epoch(epoch) }),
                Err(error) => response.with_offset(-1).with_timestamp(-1).with_error_code(error.code()),
            });
        }
        topics.push(ListOffsetsTopicResponse::default().with_name(topic.name).with_partitions(partitions));
    }
    ListOffsetsResponse::default().with_topics(topics)
}

/// The first offset of a time or later, and the time of its record; -1 where there is none.
async fn find(broker: &Arc<Broker>, log: Log, time_ms: i64) -> Result<(i64, i64), ResponseError> {
    let end = super::acknowledged_end(&log).await;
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
                .map_err(|error| errors::of_verb(&error))?;
            let uploaded = state.records().filter(|(_, record)| record.tier.location.is_uploaded());
            return Ok((
                uploaded.filter_map(|(_, record)| Some(record.offsets()?.end.0 as i64 - 1)).max().unwrap_or(-1),
                -1,
            ));
        }
        _ => {}
    }
    // The store leaves it to whoever takes its answer to unpack the batch.
    let found =
        broker.aside_unpacking(move |_| if time_ms == MAX_TIMESTAMP { newest(&log) } else { first_at(&log, time_ms) });
    let record = found.await.ok_or(ResponseError::UnknownServerError)?;
    let record = record.map_err(|error: ReadError| errors::of_read(&error))?;
    Ok(record.map_or((-1, -1), |(offset, time_ms)| (offset.0 as i64, time_ms)))
}

fn first_at(log: &Log, time_ms: i64) -> Result<Option<(Offset, i64)>, ReadError> {
    let (mut from, mut bytes) = (log.offset_at(Time::Client(time_ms)).wait()?, 1);
    loop {
        let read = log.read(from, bytes).wait()?;
        let found = read.batches.into_iter().find_map(|batch| first_of(&batch, from, time_ms));
        if found.is_some() || read.next <= from {
            return Ok(found);
        }
        // The matching records of that batch were trimmed.
        (from, bytes) = (read.next, READ_BYTES);
    }
}

/// Bisects over time. The store's indexes answer each step.
fn newest(log: &Log) -> Result<Option<(Offset, i64)>, ReadError> {
    let (Some(mut best), mut limit) = (first_at(log, 0)?, i64::MAX) else { return Ok(None) };
    while best.1 < limit {
        let middle = best.1.midpoint(limit) + 1;
        match first_at(log, middle)? {
            Some(later) => best = later,
            None => limit = middle - 1,
        }
    }
    Ok(Some(best))
}

/// The first record of a batch that is of this time or later, from an offset on. The store knows only the latest time of a batch that it did not write.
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
    let stamp = crate::record::batch::append_time_ms(batch.payload());
    entries
        .map(|(entry, _)| (offset(entry.delta), stamp.unwrap_or(entry.time_ms)))
        .find(|found| found.0 >= from && found.1 >= time_ms)
}
