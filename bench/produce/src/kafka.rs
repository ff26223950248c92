//! Builds Kafka requests for the reference broker.

use anyhow::{Result, bail};
use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{CreateTopicsRequest, ProduceRequest, ProduceResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{
    Compression, NO_PARTITION_LEADER_EPOCH, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, Record, RecordBatchEncoder,
    RecordEncodeOptions, TimestampType,
};
use std::io::{Read, Write};
use strandline_client::Client;

/// The Produce version to use.
pub const PRODUCE: i16 = 9;

/// The `timeout_ms` of each request.
const TIMEOUT_MS: i32 = 30_000;

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Converts a topic name to the protocol's type.
pub fn name(topic: &str) -> TopicName {
    text(topic).into()
}

/// Creates a topic, optionally with `retention.bytes`.
pub fn create_topic<S: Read + Write>(
    client: &mut Client<S>,
    topic: &str,
    partitions: usize,
    retention_bytes: Option<u64>,
) -> Result<()> {
    let retention = |bytes: u64| {
        CreatableTopicConfig::default().with_name(text("retention.bytes")).with_value(Some(text(&bytes.to_string())))
    };
    let wanted = CreatableTopic::default()
        .with_name(name(topic))
        .with_num_partitions(partitions as i32)
        .with_replication_factor(1)
        .with_configs(retention_bytes.map(retention).into_iter().collect());
    let request = CreateTopicsRequest::default().with_topics(vec![wanted]).with_timeout_ms(TIMEOUT_MS);
    let response = client.ask(5, &request)?;
    match response.topics.iter().find(|topic| topic.error_code != 0) {
        Some(topic) => bail!("CreateTopics failed with Kafka error code {}", topic.error_code),
        None => Ok(()),
    }
}

/// The earlier name of [`create_topic`].
pub use create_topic as make_topic;

/// Encodes a batch of records without keys.
pub fn batch(values: impl IntoIterator<Item = Bytes>) -> Result<Bytes> {
    let record = |(offset, value)| Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: NO_PARTITION_LEADER_EPOCH,
        producer_id: NO_PRODUCER_ID,
        producer_epoch: NO_PRODUCER_EPOCH,
        timestamp_type: TimestampType::Creation,
        offset,
        // The encoder starts a new batch unless sequence numbers advance with the offsets.
        sequence: NO_SEQUENCE + offset as i32,
        timestamp: 1,
        key: None,
        value: Some(value),
        headers: Default::default(),
    };
    let records: Vec<Record> = (0..).zip(values).map(record).collect();
    let mut batch = BytesMut::new();
    let options = RecordEncodeOptions { version: 2, compression: Compression::None };
    RecordBatchEncoder::encode(&mut batch, &records, &options)?;
    Ok(batch.freeze())
}

/// A request that produces one batch with `acks=all`.
pub fn produce(topic: &TopicName, partition: usize, batch: Bytes) -> ProduceRequest {
    let data = PartitionProduceData::default().with_index(partition as i32).with_records(Some(batch));
    let topic = TopicProduceData::default().with_name(topic.clone()).with_partition_data(vec![data]);
    ProduceRequest::default().with_acks(-1).with_timeout_ms(TIMEOUT_MS).with_topic_data(vec![topic])
}

/// Returns an error if any partition in the response has one.
pub fn check_response(response: &ProduceResponse) -> Result<()> {
    let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    match partitions.find(|partition| partition.error_code != 0) {
        Some(partition) => bail!("Produce failed with Kafka error code {}", partition.error_code),
        None => Ok(()),
    }
}

/// The earlier name of [`check_response`].
pub use check_response as taken;
