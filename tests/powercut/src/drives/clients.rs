//! Idempotent producers that commit offsets, and a check of what was acknowledged to them. Record `n` of a partition
//! has sequence number and offset `n`, so any loss or duplicate is detected.

use super::{Outcome, Violation};
use crate::server::lock;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    FetchRequest, MetadataRequest, OffsetCommitRequest, OffsetFetchRequest, ProduceRequest,
};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{
    Compression, Record, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use strandline_testkit::kafka::Client;

/// Partitions per topic. Partition `n` of the first topic is on drive `n % 3`.
pub(crate) const PARTITIONS: usize = 6;
pub(crate) const TOPIC: &str = "events";
const GROUP: &str = "readers";

#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger {
    pub partitions: [Progress; PARTITIONS],
    /// Whether each topic exists. One that is being created or deleted has no entry.
    pub topics: BTreeMap<String, bool>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    pub acknowledged: i64,
    pub committed: i64,
    pub errors: u64,
    pub last_error: i16,
    pub waited: Duration,
}

fn name<T: From<StrBytes>>(text: &'static str) -> T {
    StrBytes::from_static_str(text).into()
}

pub(crate) fn connect(address: SocketAddr) -> Outcome<Client> {
    let client = Client::connect(address)?;
    client.stream.set_read_timeout(Some(Duration::from_secs(20)))?;
    Ok(client)
}

fn value(partition: usize, number: i64) -> String {
    format!("{partition} {number:>2000}")
}

/// Produces record `number`, and returns the response's error code.
fn produce(client: &mut Client, partition: usize, number: i64) -> Outcome<i16> {
    let record = Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: 7,
        producer_epoch: 0,
        timestamp_type: TimestampType::Creation,
        offset: 0,
        sequence: number as i32,
        timestamp: 1,
        key: None,
        value: Some(value(partition, number).into()),
        headers: Default::default(),
    };
    let mut batch = Vec::new();
    RecordBatchEncoder::encode(
        &mut batch,
        [&record],
        &RecordEncodeOptions { version: 2, compression: Compression::None },
    )?;
    let data = PartitionProduceData::default().with_index(partition as i32).with_records(Some(batch.into()));
    let topic = TopicProduceData::default().with_name(name(TOPIC)).with_partition_data(vec![data]);
    let response = client.request(9, &ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic]))?;
    let outcome = &response.responses[0].partition_responses[0];
    match (outcome.error_code, outcome.base_offset) {
        (0, offset) if offset == number => Ok(0),
        // A timeout and a storage error, which clients retry.
        (code @ (7 | 56), _) => Ok(code),
        (code, offset) => {
            Err(format!("record {number} of partition {partition} got error {code} and offset {offset}").into())
        }
    }
}

fn commit(client: &mut Client, partition: usize, offset: i64) -> Outcome<bool> {
    let own =
        OffsetCommitRequestPartition::default().with_partition_index(partition as i32).with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default().with_name(name(TOPIC)).with_partitions(vec![own]);
    let request = OffsetCommitRequest::default().with_group_id(name(GROUP)).with_topics(vec![topic]);
    Ok(client.request(7, &request)?.topics[0].partitions[0].error_code == 0)
}

/// The group's committed offset, or `None` if the broker returns an error.
pub(crate) fn committed(client: &mut Client, partition: usize) -> Outcome<Option<i64>> {
    let topic =
        OffsetFetchRequestTopic::default().with_name(name(TOPIC)).with_partition_indexes(vec![partition as i32]);
    let response =
        client.request(7, &OffsetFetchRequest::default().with_group_id(name(GROUP)).with_topics(Some(vec![topic])))?;
    let own = &response.topics[0].partitions[0];
    Ok((own.error_code == 0).then_some(own.committed_offset.max(0)))
}

/// Checks the records from `next` on. Returns their end, or `None` after a storage error.
fn consume(client: &mut Client, partition: usize, mut next: i64) -> Outcome<Option<i64>> {
    loop {
        let own = FetchPartition::default()
            .with_partition(partition as i32)
            .with_fetch_offset(next)
            .with_partition_max_bytes(1 << 20);
        let topic = FetchTopic::default().with_topic(name(TOPIC)).with_partitions(vec![own]);
        let mut response = client.request(11, &FetchRequest::default().with_topics(vec![topic]))?;
        let data = response.responses.swap_remove(0).partitions.swap_remove(0);
        match data.error_code {
            0 => {}
            56 => return Ok(None),
            code => return Err(format!("a fetch from offset {next} of partition {partition} got error {code}").into()),
        }
        for record in
            RecordBatchDecoder::decode_all(&mut data.records.unwrap_or_default())?.iter().flat_map(|set| &set.records)
        {
            if record.offset != next || record.value.as_deref() != Some(value(partition, next).as_bytes()) {
                return Err(format!("offset {next} of partition {partition} has another record").into());
            }
            next += 1;
        }
        if next >= data.high_watermark {
            return Ok(Some(next));
        }
    }
}

fn work(address: SocketAddr, partition: usize, ledger: &Mutex<Ledger>, stops: &AtomicBool) -> Outcome {
    let mut client = connect(address)?;
    let mut own = lock(ledger).partitions[partition];
    while !stops.load(Relaxed) {
        let started = Instant::now();
        own.last_error = produce(&mut client, partition, own.acknowledged)?;
        own.waited += started.elapsed();
        own.acknowledged += i64::from(own.last_error == 0);
        own.errors += u64::from(own.last_error != 0);
        lock(ledger).partitions[partition] = own;
        if own.acknowledged >= own.committed + 4
            && let Some(end) = consume(&mut client, partition, own.committed)?
            && commit(&mut client, partition, end)?
        {
            own.committed = end;
        }
        lock(ledger).partitions[partition] = own;
        std::thread::sleep(Duration::from_millis(15));
    }
    Ok(())
}

/// Runs a client for each partition until `meanwhile` returns.
pub(crate) fn during(address: SocketAddr, ledger: &Mutex<Ledger>, meanwhile: impl FnOnce() -> Outcome) -> Outcome {
    let stops = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let clients = Vec::from_iter(
            (0..PARTITIONS).map(|partition| scope.spawn(move || work(address, partition, ledger, stops))),
        );
        let result = meanwhile();
        stops.store(true, Relaxed);
        clients.into_iter().try_for_each(|client| client.join().expect("no panic")).and(result)
    })
}

pub(crate) fn check_topics(client: &mut Client, ledger: &Ledger) -> Outcome {
    let topics = client.request(9, &MetadataRequest::default().with_topics(None))?.topics;
    let listed = topics.iter().filter(|topic| !topic.is_internal);
    let listed = BTreeMap::from_iter(
        listed.filter_map(|topic| Some((topic.name.as_ref()?.to_string(), topic.partitions.len()))),
    );
    let is_kept = ledger.topics.iter().all(|(name, exists)| listed.contains_key(name) == *exists);
    if is_kept && listed.values().all(|count| *count == PARTITIONS) {
        return Ok(());
    }
    Err(Violation(format!("the topics are {listed:?}, and {:?} was acknowledged", ledger.topics)).into())
}

/// Checks a broker whose drives are all online.
pub(crate) fn check(address: SocketAddr, ledger: &Ledger) -> Outcome {
    let client = &mut connect(address)?;
    check_topics(client, ledger)?;
    for (partition, own) in ledger.partitions.iter().enumerate().filter(|_| ledger.topics.contains_key(TOPIC)) {
        let found = consume(client, partition, 0)?.zip(committed(client, partition)?);
        let Some((end, _)) =
            found.filter(|(end, offset)| *end >= own.acknowledged && (own.committed..=*end).contains(offset))
        else {
            return Err(
                Violation(format!("partition {partition} has the end and offset {found:?}, against {own:?}")).into()
            );
        };
        // A retry must be deduplicated, and the next record accepted.
        for number in (end - 1).max(0)..=end {
            if produce(client, partition, number)? != 0 {
                return Err(format!("partition {partition} rejects record {number}").into());
            }
        }
    }
    Ok(())
}
