//! Runs the `request` fuzz target on the saved corpus and on random mutations of it.

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    ApiVersionsRequest, DeleteGroupsRequest, DeleteRecordsRequest, DescribeClusterRequest, DescribeGroupsRequest,
    FindCoordinatorRequest, HeartbeatRequest, InitProducerIdRequest, LeaveGroupRequest, ListGroupsRequest,
    ListOffsetsRequest, MetadataRequest, RequestHeader, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use kafka_protocol::protocol::{Request, encode_request_header_into_buffer};
use std::path::PathBuf;
use strandline::policy::FieldValue;
use strandline::{Codec, Fields};
use strandline_broker::admin::wire::Writer;
use strandline_broker::fuzzing::check;
use strandline_kafka::{HEADER_BYTES, codec, own};
use strandline_testkit::Random;
use strandline_testkit::memory::largest_request;
use strandline_testkit::mutation::mutated;

/// The number of mutated inputs to try.
const MUTATIONS: u64 = 2_000;

/// The largest allowed allocation. It fits the largest decompressed batch in a buffer that grows by doubling.
const BYTES_MAX: usize = 130 << 20;

fn corpus() -> PathBuf {
    PathBuf::from("../../fuzz/corpus/request")
}

fn saved() -> Vec<(String, Vec<u8>)> {
    let files = std::fs::read_dir(corpus()).expect("the corpus").map(|entry| entry.expect("an entry").path());
    let mut saved: Vec<_> =
        files.map(|file| (file.display().to_string(), std::fs::read(&file).expect("a saved input"))).collect();
    saved.sort();
    saved
}

fn check_bounded(input: &[u8], what: &str) {
    let largest = largest_request(|| check(input));
    assert!(largest <= BYTES_MAX, "{largest} bytes at once for {what}: {}", input.escape_ascii());
}

#[test]
fn every_saved_frame_passes_the_fuzz_target() {
    let saved = saved();
    assert!(saved.len() >= 15 && saved.iter().map(|(_, input)| input.len()).sum::<usize>() < 64 << 10);
    saved.iter().for_each(|(name, input)| check_bounded(input, name));
}

#[test]
fn mutations_of_saved_frames_pass_the_fuzz_target() {
    let seed = strandline_testkit::fresh_seed();
    let (mut random, inputs) = (Random::new(seed), saved());
    for change in 0..MUTATIONS {
        let (input, other) = (random.below(inputs.len()), random.below(inputs.len()));
        check_bounded(&mutated(&mut random, &inputs[input].1, &inputs[other].1), &format!("change {change}"));
    }
}

/// Writes the seed inputs. Other files in the corpus are kept.
#[test]
#[ignore = "writes into the source: run it by name when a request is added"]
fn seeds_are_written_into_the_corpus() {
    std::fs::create_dir_all(corpus()).expect("the corpus");
    save_client_requests();
    save_group_requests();
    batches();
    save_admin_requests();
    save_group();
}

/// Saves a group with one member, as the broker stores it.
fn save_group() {
    let text: &[u8] = b"\0\0\0\x01a";
    let one: &[u8] = &1_u32.to_be_bytes();
    let time: &[u8] = &10_000_u64.to_be_bytes();
    let member = [&[1, 0], text, text, text, text, time, time, text, one, text, text].concat();
    save("saved-group", &[time, one, text, text, text, &member].concat());
}

fn save(name: &str, frame: &[u8]) {
    std::fs::write(corpus().join(name), frame).expect("a seed");
}

/// Saves a request frame without its length prefix.
fn save_request<R: Request>(name: &str, version: i16, request: &R) {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(7)
        .with_client_id(Some(crate::common::text("ann")));
    let mut frame = BytesMut::new();
    encode_request_header_into_buffer(&mut frame, &header).expect("a header");
    request.encode(&mut frame, version).expect("a request");
    save(name, &frame);
}

fn save_client_requests() {
    use crate::{admin, common};
    save_request("versions", 4, &ApiVersionsRequest::default());
    let topics = vec![MetadataRequestTopic::default().with_name(Some(common::name("tide")))];
    save_request("metadata", 12, &MetadataRequest::default().with_topics(Some(topics.clone())));
    save_request("metadata-old", 1, &MetadataRequest::default().with_topics(Some(topics)));
    save_request("create", 7, &common::create_request("tide", 3, &[("retention.ms", "60000")]));
    save_request("fetch", 12, &common::fetch_request("tide", 5, 100, 1));
    save_request("fetch-old", 4, &common::fetch_request("tide", 5, 100, 1));
    let partitions = vec![ListOffsetsPartition::default().with_timestamp(-2)];
    let topic = ListOffsetsTopic::default().with_name(common::name("tide")).with_partitions(partitions);
    save_request("offsets", 6, &ListOffsetsRequest::default().with_topics(vec![topic]));
    let partitions = vec![DeleteRecordsPartition::default().with_offset(9)];
    let topic = DeleteRecordsTopic::default().with_name(common::name("tide")).with_partitions(partitions);
    save_request("delete-records", 2, &DeleteRecordsRequest::default().with_topics(vec![topic]));
    save_request("describe", 4, &admin::describe_request("tide"));
    save_request("incremental", 1, &admin::change_request("tide", 0, "retention.ms", "5"));
    save_request("alter", 2, &admin::alter_request("tide", &[("cleanup.policy", "compact")]));
    save_request("producer", 4, &InitProducerIdRequest::default());
    save_request("cluster", 1, &DescribeClusterRequest::default());
    save_request("mechanism", 1, &SaslHandshakeRequest::default().with_mechanism(common::text("PLAIN")));
    let plain = Bytes::from_static(b"\0ann\0high tide at noon");
    save_request("password", 2, &SaslAuthenticateRequest::default().with_auth_bytes(plain));
}

fn save_group_requests() {
    use crate::{common, groups};
    let group = || groups::group("g");
    save_request("coordinator", 4, &FindCoordinatorRequest::default().with_coordinator_keys(vec![common::text("g")]));
    save_request("join", 9, &groups::join_request("a"));
    save_request("join-old", 1, &groups::join_request(""));
    save_request("sync", 5, &groups::sync_request("a", 1));
    save_request("heartbeat", 4, &HeartbeatRequest::default().with_group_id(group()).with_member_id(common::text("a")));
    let leaves = vec![MemberIdentity::default().with_member_id(common::text("a"))];
    save_request("leave", 5, &LeaveGroupRequest::default().with_group_id(group()).with_members(leaves));
    save_request("commit", 9, &groups::commit_request(("a", 1), 5));
    save_request("commit-old", 2, &groups::commit_request(("a", 1), 5));
    save_request("committed", 8, &groups::fetch_request());
    save_request("take-back", 0, &groups::delete_request());
    save_request("groups", 5, &ListGroupsRequest::default().with_states_filter(vec![common::text("Stable")]));
    save_request("describe-groups", 5, &DescribeGroupsRequest::default().with_groups(vec![group()]));
    save_request("delete-groups", 2, &DeleteGroupsRequest::default().with_groups_names(vec![group()]));
}

fn batches() {
    use crate::common::produce_request;
    let header = strandline::Header { name: b"h", value: Some(b"1") };
    let headers = [header];
    let records =
        [(Some(5), Some(&b"k"[..]), Some(&b"high tide"[..]), &headers[..]), (Some(6), Some(&b"k"[..]), None, &[])];
    let plain = own::batch(0, records);
    save_request("produce", 9, &produce_request("tide", -1, plain.clone()));
    save_request("produce-old", 3, &produce_request("tide", 1, plain.clone()));
    for (number, codec) in [(1, Codec::Gzip), (2, Codec::Snappy), (3, Codec::Lz4), (4, Codec::Zstd)] {
        let packed = codec::pack(codec, plain[HEADER_BYTES..].to_vec()).expect("packed");
        let mut batch = [&plain[..HEADER_BYTES], &packed].concat();
        // The fuzz target corrects the length and the checksum.
        batch[22] = number;
        save_request(&format!("produce-{codec}"), 9, &produce_request("tide", -1, batch));
    }
}

fn save_admin_requests() {
    let frame = |key: u8, write: &dyn Fn(&mut Writer)| {
        let mut writer = Writer(vec![0, key, 0, 0, 0, 9]);
        write(&mut writer);
        writer.0
    };
    let fields = Fields::new()
        .with("retention.max_age_ms", FieldValue::Number(60_000))
        .with("retention.max_bytes", FieldValue::Off)
        .with("cleanup", FieldValue::Text("compact".into()));
    let define = |writer: &mut Writer| {
        writer.text(Some("short"));
        writer.fields(&fields);
    };
    save("admin-define", &frame(17, &define));
    let bind = |writer: &mut Writer| ["tide", "short"].map(Some).into_iter().for_each(|text| writer.text(text));
    save("admin-bind", &frame(20, &bind));
    save("admin-get", &frame(21, &|writer| writer.text(Some("tide"))));
}
