//! Topic configs and request fields behave as in Kafka.

use crate::common::*;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{
    DescribeClusterRequest, FindCoordinatorRequest, HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest,
    ListOffsetsRequest, MetadataRequest, SyncGroupRequest,
};
use std::time::Duration;
use strandline::policy::FieldValue;
use strandline::{Codec, Config, Fields};
use strandline_broker::limits::Limits;
use strandline_kafka::{BatchHeader, batch::append_time_ms, own};
use strandline_testkit::kafka::Client;

fn timed(times: &[i64]) -> Vec<u8> {
    own::batch(0, times.iter().map(|ms| (Some(*ms), None, Some(&[7; 100][..]), &[][..])))
}

fn offset_at(client: &mut Client, topic: &str, timestamp: i64) -> (i16, i64, i64) {
    let topic = ListOffsetsTopic::default()
        .with_name(name(topic))
        .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(timestamp)]);
    let found = client
        .request(7, &ListOffsetsRequest::default().with_topics(vec![topic]))
        .expect("a response")
        .topics
        .remove(0)
        .partitions
        .remove(0);
    (found.error_code, found.offset, found.timestamp)
}

#[test]
fn kafkas_values_are_accepted_unless_one_node_cannot_honour_them() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let configs = [
        ("segment.ms", "100"),
        ("segment.bytes", "1048576"),
        ("message.timestamp.type", "CreateTime"),
        ("min.insync.replicas", "1"),
        ("compression.type", "producer"),
        ("max.message.bytes", "1048588"),
        ("min.cleanable.dirty.ratio", "0.0001"),
        ("preallocate", "false"),
        ("local.retention.ms", "-2"),
        ("compression.gzip.level", "-1"),
        ("message.format.version", "3.0-IV1"),
    ];
    let created = broker.client().request(5, &create_request("t", 1, &configs)).expect("a response").topics.remove(0);
    assert_eq!(created.error_code, 0, "{created:?}");
    for (name, value) in configs[..6].iter().chain(&[("min.cleanable.dirty.ratio", "0")]) {
        assert!(
            created
                .configs
                .iter()
                .flatten()
                .any(|config| *config.name == **name && config.value.as_deref() == Some(value)),
            "{name}"
        );
    }
    for config in [
        ("min.insync.replicas", "2"),
        ("compression.type", "rar"),
        ("max.message.bytes", "99999999"),
        ("message.timestamp.type", "now"),
        ("segment.ms", "0"),
        ("flush.ms", "1"),
    ] {
        assert_eq!(create(&mut broker.client(), "u", 1, &[config]), ResponseError::InvalidConfig.code(), "{config:?}");
    }
}

#[test]
fn batches_are_stamped_recompressed_and_limited() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    assert_eq!(
        create(
            client,
            "t",
            1,
            &[("message.timestamp.type", "LogAppendTime"), ("compression.type", "zstd"), ("max.message.bytes", "500")]
        ),
        0
    );
    assert_eq!(produce(client, "t", timed(&[5; 5])).error_code, ResponseError::MessageTooLarge.code());
    let (before_ms, stamp) =
        (broker.store.now().wall_ms as i64, produce(client, "t", timed(&[5, 6])).log_append_time_ms);
    let stored = fetch(client, "t", 0).records.expect("records");
    assert!(stamp >= before_ms);
    assert_eq!(
        (BatchHeader::check(&stored).map(|header| header.codec), append_time_ms(&stored)),
        (Ok(Codec::Zstd), Some(stamp))
    );
    assert_eq!(offset_at(client, "t", 7), (0, 0, stamp));
    let old = client.request(9, &fetch_request("t", 0, 0, 0)).expect("a response");
    assert_eq!(old.responses[0].partitions[0].error_code, ResponseError::UnsupportedCompressionType.code());
}

#[test]
fn the_maximum_timestamp_comes_from_the_records() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    assert_eq!((create(client, "t", 1, &[]), offset_at(client, "t", -3)), (0, (0, -1, -1)));
    let mut lying = timed(&[5, 90, 7]);
    (lying[22], lying[42]) = (0x08, 1); // Stamped by a broker, at 1 ms.
    let checksum = crc32c::crc32c(&lying[21..]);
    lying[17..21].copy_from_slice(&checksum.to_be_bytes());
    assert_eq!(produce(client, "t", lying).error_code, 0);
    assert_eq!(fetch(client, "t", 0).records.expect("records"), timed(&[5, 90, 7]));
    produce(client, "t", timed(&[89, 90]));
    assert_eq!(offset_at(client, "t", -3), (0, 1, 90));
}

#[test]
fn offsets_acknowledged_with_acks_1_are_in_range() {
    let dir = tempfile::tempdir().expect("a directory");
    let lazy =
        Config { flush_interval: Duration::from_secs(60), sync: strandline::SyncMode::PerFile, ..config(dir.path()) };
    let broker = start_configured(lazy, Limits::default(), None, None);
    let (client, write) = (&mut broker.client(), produce_request("t", 1, timed(&[1])));
    create(client, "t", 1, &[]);
    (0..2).for_each(|_| drop(client.request(9, &write)));
    let fetched = fetch(client, "t", 1);
    assert_eq!((fetched.error_code, fetched.high_watermark), (0, 2));
    client.request(9, &write).expect("a response");
    assert_eq!(offset_at(client, "t", -1).1, 3);
}

#[test]
fn optional_request_fields_are_served() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let (client, mut twice, mut fetch) =
        (&mut broker.client(), create_request("t", 1, &[]), fetch_request("t", 0, 0, 0));
    twice.topics.extend_from_within(..);
    assert_eq!(
        client.request(5, &twice).expect("a response").topics[0].error_code,
        ResponseError::InvalidRequest.code()
    );
    assert_eq!(create(client, "t", 1, &[]), 0);
    fetch.topics[0].partitions[0].current_leader_epoch = 1;
    assert_eq!(
        client.request(11, &fetch).expect("a response").responses[0].partitions[0].error_code,
        ResponseError::UnknownLeaderEpoch.code()
    );
    let metadata = MetadataRequest::default().with_topics(None).with_include_topic_authorized_operations(true);
    assert_eq!(client.request(9, &metadata).expect("a response").topics[0].topic_authorized_operations, 3576);
    let controllers = client.request(1, &DescribeClusterRequest::default().with_endpoint_type(2)).expect("a response");
    assert_eq!(controllers.error_code, ResponseError::MismatchedEndpointType.code());
}

#[test]
fn invalid_group_requests_get_kafkas_errors() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let (client, group) = (&mut broker.client(), || text("g").into());
    let found = client.request(3, &FindCoordinatorRequest::default().with_key_type(9)).expect("a response");
    assert_eq!((found.error_code, found.node_id.0, found.port), (ResponseError::InvalidRequest.code(), -1, -1));
    client.request(3, &FindCoordinatorRequest::default().with_key(text("g"))).expect("a response");
    let untyped = JoinGroupRequest::default()
        .with_group_id(group())
        .with_session_timeout_ms(10_000)
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("range"))]);
    let codes = [
        client.request(4, &HeartbeatRequest::default()).expect("a response").error_code,
        client.request(4, &SyncGroupRequest::default()).expect("a response").error_code,
        client.request(2, &LeaveGroupRequest::default()).expect("a response").error_code,
        client.request(3, &untyped).expect("a response").error_code,
        client.request(5, &SyncGroupRequest::default().with_group_id(group())).expect("a response").error_code,
    ];
    let (invalid, inconsistent) =
        (ResponseError::InvalidGroupId.code(), ResponseError::InconsistentGroupProtocol.code());
    assert_eq!(codes, [invalid, invalid, invalid, inconsistent, inconsistent]);
}

#[test]
fn a_global_segment_ms_applies_to_topics_without_a_roll_age() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let global = Fields::new().with("segment.ms", FieldValue::Text("100".to_owned()));
    broker.store.policies().set_global(global, "test").expect("set");
    for (topic, own, expected) in [("t", &[][..], "100"), ("u", &[("segment.ms", "90000")], "90000")] {
        let created = broker.client().request(5, &create_request(topic, 1, own)).expect("a response").topics.remove(0);
        let config = created.configs.into_iter().flatten().find(|config| *config.name == *"segment.ms");
        assert_eq!(config.and_then(|config| config.value).as_deref(), Some(expected));
    }
}
