//! The broker serves everything in the golden stores `broker-7-*`, which its release 0.1.7 wrote.
//!
//! kcat and confluent-kafka took these steps, after which the broker was stopped or killed:
//!
//! 1. They created `events` and `table` with configs, `automatic` by producing to it, and `deleted`, which they deleted.
//! 2. An idempotent producer wrote 20 records to each partition of `events`, with another codec for each. The first
//!    five of partition 0 were deleted.
//! 3. The group `finished` consumed `events` and left. The member of `active` committed an offset of `table` and stayed.
//! 4. Once the producer state was saved, new idempotent producers wrote 20 more records to each partition.

use crate::admin::describe;
use crate::common::{fetch_request, produce, produce_request, text};
use crate::groups::group;
use crate::operating::Process;
use crate::producers::numbered;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{DescribeGroupsRequest, ListGroupsRequest, MetadataRequest, OffsetFetchRequest};
use std::collections::BTreeMap;
use std::process::Command;
use strandline_kafka::{BatchHeader, Entries, decompress, entry};
use strandline_testkit::kafka::Client;

/// The source of a config that was set for the topic.
const TOPIC_CONFIG: i8 = 1;

#[test]
fn a_stopped_broker_of_format_7_keeps_everything() {
    check("closed", "05677c55257731d2597a8286fdcccba9", "33877c08c9c34e07b40653e403a4ea77");
}

#[test]
fn a_killed_broker_of_format_7_keeps_everything() {
    check("killed", "1bd768d174a17952ec68bb0ea6a94048", "4d8ee3541fe248898d2c9cf7c9788c24");
}

fn check(archive: &str, cluster_id: &str, events_id: &str) {
    let dir = tempfile::tempdir().expect("a directory");
    let archive = format!("{}/../../tests/golden/broker-7-{archive}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    assert!(Command::new("tar").args(["-xzf", &archive, "-C"]).arg(dir.path()).status().expect("tar").success());
    // The first start migrates the store, and the second finds it killed.
    for start in 0..2 {
        let broker = Process::start(dir.path(), "127.0.0.1:0");
        let client = &mut broker.client();
        check_topics(client, cluster_id, events_id);
        check_configs(client);
        check_producers(client);
        check_records(client);
        check_groups(client);
        let appended = produce(client, "automatic", numbered(1, start, "new"));
        assert_eq!((appended.error_code, appended.base_offset), (0, 2 + i64::from(start)));
    }
}

fn check_topics(client: &mut Client, cluster_id: &str, events_id: &str) {
    let metadata = client.request(12, &MetadataRequest::default().with_topics(None)).expect("a response");
    assert_eq!(metadata.cluster_id.as_deref(), Some(cluster_id));
    let mut partitions = BTreeMap::new();
    for topic in metadata.topics.iter().filter(|topic| !topic.is_internal) {
        let name = topic.name.as_ref().expect("a name").as_str();
        partitions.insert(name, topic.partitions.len());
        if name == "events" {
            assert_eq!(topic.topic_id.simple().to_string(), events_id);
        }
    }
    assert_eq!(partitions, BTreeMap::from([("automatic", 1), ("events", 5), ("table", 1)]));
}

fn check_configs(client: &mut Client) {
    let mut own_configs = |topic| {
        let own = describe(client, topic).into_iter().filter(|(_, (_, source, _))| *source == TOPIC_CONFIG);
        Vec::from_iter(own.map(|(name, (value, ..))| format!("{name}={value}")))
    };
    let events = ["min.insync.replicas=1", "retention.bytes=1073741824", "retention.ms=-1", "segment.bytes=2097152"];
    assert_eq!(own_configs("events"), events);
    assert_eq!(own_configs("table"), ["cleanup.policy=compact", "min.compaction.lag.ms=60000"]);
    assert_eq!(own_configs("automatic"), [""; 0]);
}

/// A retry of any stored batch gets that batch's offset. `check_records` then shows that it was not stored again.
fn check_producers(client: &mut Client) {
    for partition in 0..5 {
        for batch in batches(client, "events", partition, 5) {
            let header = BatchHeader::check(&batch).expect("a valid batch");
            assert!(header.producer >= 0, "the batch is idempotent");
            let mut retry = produce_request("events", -1, batch);
            retry.topic_data[0].partition_data[0].index = partition;
            let response = client.request(9, &retry).expect("a response");
            let response = &response.responses[0].partition_responses[0];
            assert_eq!((response.error_code, response.base_offset), (0, header.base), "partition {partition}");
        }
    }
}

fn check_records(client: &mut Client) {
    for (partition, codec) in (0..).zip(["none", "gzip", "snappy", "lz4", "zstd"]) {
        let start = if partition == 0 { 5 } else { 0 };
        let expected = (start..40).map(|offset| format!("{offset} key{offset}:value {offset} of {partition} h=1"));
        assert_eq!(records(client, "events", partition, start), Vec::from_iter(expected));
        let batch = &batches(client, "events", partition, start)[0];
        assert_eq!(BatchHeader::read(batch).expect("a header").codec.name(), codec);
    }
    let trimmed = client.request(11, &fetch_request("events", 4, 0, 0)).expect("a response");
    assert_eq!(trimmed.responses[0].partitions[0].error_code, ResponseError::OffsetOutOfRange.code());
    // Compaction may have removed the records that these supersede.
    assert_eq!(records(client, "table", 0, 2), ["2 a:2", "3 b:null", "4 c:3"]);
    assert_eq!(records(client, "automatic", 0, 0)[..2], ["0 null:x", "1 null:y"]);
}

fn check_groups(client: &mut Client) {
    let listed = client.request(4, &ListGroupsRequest::default()).expect("a response").groups;
    let states = listed.iter().map(|group| (group.group_id.as_str(), group.group_state.as_str()));
    assert_eq!(BTreeMap::from_iter(states), BTreeMap::from([("active", "Stable"), ("finished", "Empty")]));

    let request = DescribeGroupsRequest::default().with_groups(vec![group("active")]);
    let active = client.request(4, &request).expect("a response").groups.remove(0);
    let [member] = &active.members[..] else { panic!("{active:?}") };
    assert_eq!(member.client_id, text("worker"));
    assert!(member.member_assignment.windows(5).any(|bytes| bytes == b"table"), "{member:?}");

    // confluent-kafka sends the terminator of its C string too.
    assert_eq!(commits(client, "active"), ["table 0 at 3: a note\0"]);
    let finished = (0..5).map(|partition| format!("events {partition} at 20: "));
    assert_eq!(commits(client, "finished"), Vec::from_iter(finished));
}

/// The batches of a partition, from the one that holds the offset `from`.
fn batches(client: &mut Client, topic: &str, partition: i32, mut from: i64) -> Vec<Vec<u8>> {
    let mut batches = Vec::new();
    loop {
        let mut request = fetch_request(topic, from, 0, 0);
        request.topics[0].partitions[0].partition = partition;
        let data = client.request(11, &request).expect("a response").responses.remove(0).partitions.remove(0);
        assert_eq!(data.error_code, 0, "partition {partition} of {topic}");
        if from == data.high_watermark {
            return batches;
        }
        // The base offset and the length take the first 12 bytes.
        let bytes = data.records.expect("records");
        let length = u32::from_be_bytes(bytes[8..12].try_into().expect("four bytes"));
        let batch = bytes[..12 + length as usize].to_vec();
        let header = BatchHeader::check(&batch).expect("a valid batch");
        from = header.base + i64::from(header.last) + 1;
        batches.push(batch);
    }
}

/// The records of a partition from the offset `from` on, each as `OFFSET KEY:VALUE HEADER=VALUE`.
fn records(client: &mut Client, topic: &str, partition: i32, from: i64) -> Vec<String> {
    let show = |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or(b"null")).into_owned();
    let mut records = Vec::new();
    for batch in batches(client, topic, partition, from) {
        let (header, bytes) = decompress(&batch).expect("a valid batch");
        for record in Entries::new(&bytes, header.records, header.base_time_ms) {
            let (record, range) = record.expect("a valid record");
            let offset = header.base + i64::from(record.delta);
            let mut line = format!("{offset} {}:{}", show(record.key), show(record.value));
            for header in entry::headers(&bytes[range]).expect("valid headers") {
                line += &format!(" {}={}", show(Some(header.name)), show(header.value));
            }
            if offset >= from {
                records.push(line);
            }
        }
    }
    records
}

/// All committed offsets of a group, with their metadata.
fn commits(client: &mut Client, group_id: &str) -> Vec<String> {
    let request = OffsetFetchRequest::default().with_group_id(group(group_id)).with_topics(None);
    let mut commits = Vec::new();
    for topic in client.request(7, &request).expect("a response").topics {
        for partition in topic.partitions {
            let position = format!("{} at {}", partition.partition_index, partition.committed_offset);
            commits.push(format!(
                "{} {position}: {}",
                topic.name.as_str(),
                partition.metadata.unwrap_or_default().as_str()
            ));
        }
    }
    commits.sort();
    commits
}
