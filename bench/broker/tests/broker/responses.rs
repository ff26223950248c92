//! Responses that must match Kafka's, and the broker's own state.

use crate::admin::{change, change_request, describe, describe_request, keyed};
use crate::common::*;
use crate::groups::{coordinated, group, join};
use crate::operating::{Process, a1_b1_a2_b_null, until};
use crate::producers::{numbered, producer};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::*;
use std::sync::Arc;
use strandline::encryption::KeyFile;
use strandline::{Bound, Config};
use strandline_broker::limits::Limits;
use strandline_kafka::{decompress, own};

#[test]
fn described_configs_can_be_set_and_read_back() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    assert_eq!(create(client, "default", 1, &[]), 0);
    let mut configs = describe(client, "default");
    for (config, value) in [("segment.jitter.ms", "7"), ("message.timestamp.after.max.ms", "3600000")] {
        configs.get_mut(config).expect(config).0 = value.to_owned();
    }
    assert_eq!(
        create(client, "t", 1, &Vec::from_iter(configs.iter().map(|(name, (value, ..))| (&**name, &**value)))),
        0
    );
    for (config, (value, source, _)) in describe(client, "t") {
        assert!(value == configs[&config].0 && source == 1, "{config}");
    }
    let ahead = |ms| own::batch(0, [(Some(broker.store.now().wall_ms as i64 + ms), None, Some(&b"v"[..]), &[][..])]);
    assert_eq!(
        [3_000_000, 4_000_000].map(|ms| produce(client, "t", ahead(ms)).error_code),
        [0, ResponseError::InvalidTimestamp.code()]
    );
    for config in configs.keys().map(String::as_str).chain(["of.a.later.release"]) {
        assert_eq!(change(client, "t", 1, config, "").0, 0, "{config}");
    }
    assert_eq!(describe(client, "t"), describe(client, "default"));
}

#[test]
fn a_topic_can_take_records_of_8_mib_and_compact_them() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = Process::start(dir.path(), "127.0.0.1:0");
    let client = &mut broker.client();
    let large = keyed("k", Some(&vec![7; (8 << 20) - 100]));
    assert_eq!(create(client, "t", 1, &[("cleanup.policy", "compact"), ("segment.bytes", "1048576")]), 0);
    assert_eq!(produce(client, "t", large.clone()).error_code, ResponseError::MessageTooLarge.code());
    assert_eq!(change(client, "t", 0, "max.message.bytes", "8388608").0, 0);
    assert_eq!([0, 1].map(|_| produce(client, "t", large.clone()).base_offset), [0, 1]);
    assert_eq!(
        produce(client, "t", keyed("k", Some(&vec![7; 9_000_000]))).error_code,
        ResponseError::MessageTooLarge.code()
    );
    drop(broker);
    let broker = Process::start(dir.path(), "127.0.0.1:0");
    let client = &mut broker.client();
    assert_eq!(change(client, "t", 0, "max.compaction.lag.ms", "100").0, 0);
    until(|| fetch(client, "t", 0).records.is_some_and(|batch| batch[7] == 1 && batch[16..] == large[16..]));
}

#[test]
fn a_segment_rolls_early_enough_for_both_compaction_lags() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = Process::start(dir.path(), "127.0.0.1:0");
    let client = &mut broker.client();
    assert_eq!(
        create(
            client,
            "t",
            1,
            &[("cleanup.policy", "compact"), ("min.compaction.lag.ms", "2500"), ("max.compaction.lag.ms", "3000")]
        ),
        0
    );
    assert!(broker.get("/topics/t/policy").contains(r#""value":500}"#));
    produce(client, "t", a1_b1_a2_b_null());
    until(|| decompress(&fetch(client, "t", 0).records.expect("records")).expect("a batch").0.records == 2);
}

#[test]
fn the_first_leader_epoch_ends_at_the_log_end_offset() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    produce(client, "t", a1_b1_a2_b_null());
    let topic = OffsetForLeaderTopic::default()
        .with_topic(name("t"))
        .with_partitions(vec![OffsetForLeaderPartition::default()]);
    for version in 2..=4 {
        let response = client
            .request(version, &OffsetForLeaderEpochRequest::default().with_topics(vec![topic.clone()]))
            .expect("a response");
        assert_eq!(response.topics[0].partitions[0].end_offset, 4);
    }
}

#[test]
fn a_group_is_empty_after_its_last_member_until_it_is_deleted() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut coordinated(&broker);
    let member = join(client, 3).member_id;
    client
        .request(1, &LeaveGroupRequest::default().with_group_id(group("g")).with_member_id(member))
        .expect("a response");
    for (state, code) in [("Empty", 0), ("Dead", ResponseError::GroupIdNotFound.code())] {
        let described =
            client.request(4, &DescribeGroupsRequest::default().with_groups(vec![group("g")])).expect("a response");
        let deleted =
            client.request(1, &DeleteGroupsRequest::default().with_groups_names(vec![group("g")])).expect("a response");
        assert_eq!((&*described.groups[0].group_state, deleted.results[0].error_code), (state, code));
    }
}

#[test]
fn unsupported_requests_without_a_top_level_error_code_get_an_error_per_item() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    let acls = client.request(1, &CreateAclsRequest::default()).expect("a response");
    assert_eq!(acls.results[0].error_message.as_deref(), Some("this broker does not support CreateAcls"));
    let election = client.request(0, &ElectLeadersRequest::default()).expect("a response");
    assert_eq!(
        election.replica_election_results[0].partition_result[0].error_code,
        ResponseError::UnsupportedVersion.code()
    );
}

#[test]
fn broker_configs_are_the_global_policy() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    let mut alter = change_request("", 0, "log.retention.ms", "5000");
    alter.resources[0].resource_type = 4;
    assert_eq!(client.request(1, &alter).expect("a response").responses[0].error_code, 0);
    assert_eq!(broker.store.policies().stored().global.max_age_ms, Bound::Is(5_000));
    let mut describe = describe_request("0");
    describe.resources[0].resource_type = 4;
    let configs = client.request(4, &describe).expect("a response").results.remove(0).configs;
    assert!(configs.iter().any(|config| &*config.name == "log.retention.ms"
        && config.value.as_deref() == Some("5000")
        && config.config_source == 3));
}

#[test]
fn routine_trims_do_not_displace_administrative_events() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker =
        start_configured(Config { audit_bytes: 64 << 10, ..config(dir.path()) }, Limits::default(), None, None);
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let topic =
        DeleteRecordsTopic::default()
            .with_name(name("t"))
            .with_partitions(vec![DeleteRecordsPartition::default(); 600]);
    client.request(1, &DeleteRecordsRequest::default().with_topics(vec![topic])).expect("a response");
    let read = |file| std::fs::read_to_string(dir.path().join("audit").join(file)).expect("a file");
    assert!(read("0.jsonl").contains("topic_created") && read("routine-3.jsonl").contains("log_trimmed"));
}

#[test]
fn producer_state_is_rebuilt_when_its_key_is_lost() {
    let dir = tempfile::tempdir().expect("a directory");
    let master = Arc::new(KeyFile::new(dir.path().join("key")));
    master.generate().expect("a key");
    let root = dir.path().join("store");
    let start = || start_configured(config(&root).encryption(master.clone()), Limits::default(), None, None);
    let keys = || {
        Vec::from_iter(root.join("strandline.keys").read_dir().expect("keys").map(|file| file.expect("a file").path()))
    };
    let broker = start();
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let others = keys();
    let batch = numbered(producer(client), 0, "v");
    produce(client, "t", batch.clone());
    drop(broker);
    std::fs::remove_file(keys().iter().find(|file| !others.contains(file)).expect("the key of the state"))
        .expect("removed");
    assert_eq!(produce(&mut start().client(), "t", batch).base_offset, 0);
}
