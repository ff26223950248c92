//! Slow, vanishing and large clients, restarts under a running group, and topic IDs.

use crate::common::*;
use crate::groups::{commit_request, coordinated, group, join, join_request, sync_request};
use crate::protocol::batch;
use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::*;
use std::time::{Duration, Instant};
use strandline_broker::limits::Limits;
use strandline_testkit::kafka::Client;

fn records(response: &FetchResponse) -> Bytes {
    response.responses[0].partitions[0].records.clone().unwrap_or_default()
}

#[test]
fn stalled_consumers_block_no_others_and_get_their_records_when_they_resume() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start_with(dir.path(), Limits { memory_bytes_max: 24 << 20, stall_max: NEVER, ..Limits::default() });
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    for letter in 'a'..='l' {
        produce(client, "t", batch(&[&letter.to_string().repeat(900_000)]));
        produce(client, "t", batch(&["small"]));
    }
    let mut large = fetch_request("t", 0, 0, 1).with_max_bytes(8 << 20);
    large.topics[0].partitions[0].partition_max_bytes = 8 << 20;
    let mut all = Vec::new();
    (0..24).step_by(2).for_each(|offset| all.extend_from_slice(&fetch(client, "t", offset).records.expect("records")));

    let mut stalled = Vec::from_iter((0..16).map(|_| broker.client()));
    stalled.iter_mut().for_each(|client| (0..8).for_each(|_| client.send(11, &large).expect("sent")));
    std::thread::sleep(Duration::from_secs(1));
    assert!(fetch(client, "t", 2).records.expect("records").len() > 900_000);
    for client in &mut stalled {
        for _ in 0..8 {
            let got = records(&client.receive::<FetchRequest>(11).expect("a response"));
            assert!(got.len() > 900_000 && all.starts_with(&got), "{} bytes", got.len());
        }
    }
}

fn committed(client: &mut Client) -> i64 {
    client.request(8, &crate::groups::fetch_request()).expect("a response").groups[0].topics[0].partitions[0]
        .committed_offset
}

#[test]
fn commits_are_applied_even_if_their_client_disconnects_at_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut coordinated(&broker);
    create(client, "t", 1, &[]);
    for round in 1..=20 {
        let mut leaving = broker.client();
        if round % 2 == 0 {
            leaving.send(11, &fetch_request("t", 0, 60_000, 1)).expect("sent");
        }
        (1..=5).for_each(|step| leaving.send(7, &commit_request(("", -1), 10 * round + step)).expect("sent"));
        drop(leaving);
        let started = Instant::now();
        while committed(client) != 10 * round + 5 {
            assert!(started.elapsed() < TIMEOUT, "round {round}: {}", committed(client));
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

#[test]
fn a_large_group_survives_a_restart_until_its_members_leave() {
    let dir = tempfile::tempdir().expect("a directory");
    let assignment = Bytes::from(vec![7; 600_000]);
    let (id, generation) = {
        let broker = start(dir.path());
        let client = &mut coordinated(&broker);
        create(client, "t", 1, &[]);
        let mut request = join_request("").with_session_timeout_ms(600_000);
        request.protocols[0].metadata = vec![1; 300_000].into();
        let joined = client.request(3, &request).expect("a response");
        let mut sync = sync_request(&joined.member_id, joined.generation_id);
        sync.assignments[0].assignment = assignment.clone();
        assert_eq!(client.request(5, &sync).expect("a response").error_code, 0);
        (joined.member_id, joined.generation_id)
    };
    let beat =
        HeartbeatRequest::default().with_group_id(group("g")).with_generation_id(generation).with_member_id(id.clone());
    {
        let broker = start(dir.path());
        let client = &mut coordinated(&broker);
        assert_eq!(client.request(3, &beat).expect("a response").error_code, 0);
        assert_eq!(
            client.request(7, &commit_request((&id, generation), 0)).expect("a response").topics[0].partitions[0]
                .error_code,
            0
        );
        assert_eq!(client.request(5, &sync_request(&id, generation)).expect("a response").assignment, assignment);
        let leave = LeaveGroupRequest::default().with_group_id(group("g")).with_member_id(id.clone());
        assert_eq!(client.request(2, &leave).expect("a response").error_code, 0);
    }
    let broker = start(dir.path());
    let client = &mut coordinated(&broker);
    assert_eq!(client.request(3, &beat).expect("a response").error_code, ResponseError::UnknownMemberId.code());
    assert_eq!(join(client, 5).members.len(), 1);
}

#[test]
fn a_batch_may_have_any_number_of_records() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    assert_eq!(produce(client, "t", batch(&vec![""; 90_000])).error_code, 0);
    assert_eq!(fetch(client, "t", 0).high_watermark, 90_000);
}

#[test]
fn an_empty_fetch_does_not_wait_and_a_session_reports_a_new_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    produce(client, "t", batch(&["a", "b"]));
    let id = client.request(12, &fetch_request("t", 2, 0, 1).with_session_epoch(0)).expect("a response").session_id;
    let next = |epoch, wait_ms| {
        fetch_request("t", 0, wait_ms, 1).with_topics(Vec::new()).with_session_id(id).with_session_epoch(epoch)
    };
    let partitions = vec![DeleteRecordsPartition::default().with_offset(1)];
    let topics = vec![DeleteRecordsTopic::default().with_name(name("t")).with_partitions(partitions)];
    client.request(1, &DeleteRecordsRequest::default().with_topics(topics)).expect("a response");
    assert_eq!(client.request(12, &next(1, 0)).expect("a response").responses[0].partitions[0].log_start_offset, 1);
    assert!(client.request(12, &next(2, 0)).expect("a response").responses.is_empty());
    assert_eq!(client.request(12, &next(-1, 60_000)).expect("a response before the timeout").error_code, 0);
}

#[test]
fn a_topic_is_used_by_its_id_and_a_recreated_one_has_another() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    let create =
        |client: &mut Client| client.request(7, &create_request("t", 1, &[])).expect("a response").topics[0].topic_id;
    let id = create(client);
    let metadata = MetadataRequest::default()
        .with_topics(Some(vec![MetadataRequestTopic::default().with_name(None).with_topic_id(id)]));
    let mut produce = produce_request("", -1, batch(&["v"]));
    produce.topic_data[0].topic_id = id;
    let mut fetch = fetch_request("", 0, 0, 1);
    fetch.topics[0].topic_id = id;
    let delete =
        DeleteTopicsRequest::default().with_topics(vec![DeleteTopicState::default().with_name(None).with_topic_id(id)]);
    for error in [0, ResponseError::UnknownTopicId.code()] {
        let topic = client.request(12, &metadata).expect("a response").topics.remove(0);
        assert_eq!((topic.error_code, topic.topic_id, topic.name), (error, id, (error == 0).then(|| name("t"))));
        let produced = client.request(13, &produce).expect("a response").responses.remove(0);
        assert_eq!((produced.partition_responses[0].error_code, produced.topic_id), (error, id));
        let fetched = client.request(13, &fetch).expect("a response");
        assert_eq!((fetched.responses[0].partitions[0].error_code, fetched.responses[0].topic_id), (error, id));
        assert_eq!(records(&fetched).is_empty(), error != 0);
        assert_eq!(client.request(6, &delete).expect("a response").responses[0].error_code, error);
        assert_ne!(create(client), id);
    }
}

#[test]
fn configs_read_back_as_in_kafka() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    let own = [("cleanup.policy", "delete,compact"), ("retention.bytes", "-2")];
    assert_eq!(create(client, "t", 1, &own), 0);
    for (kind, resource, wanted) in
        [(2, "t", own), (4, "0", [("min.insync.replicas", "1"), ("offsets.topic.replication.factor", "1")])]
    {
        let resource = DescribeConfigsResource::default().with_resource_type(kind).with_resource_name(text(resource));
        let response =
            client.request(4, &DescribeConfigsRequest::default().with_resources(vec![resource])).expect("a response");
        for (name, value) in wanted {
            let config = response.results[0].configs.iter().find(|config| *config.name == *name);
            assert_eq!(config.and_then(|config| config.value.as_deref()), Some(value), "{name}");
        }
    }
}

/// Otherwise the members would keep positions that the restored logs have not reached.
#[test]
fn a_restore_makes_every_group_join_again() {
    if crate::operating::ran_in_clean_environment("isolation::a_restore_makes_every_group_join_again") {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let (root, restored) = (dir.path().join("store"), dir.path().join("restored"));
    let broker = start(&root);
    let client = &mut coordinated(&broker);
    let joined = join(client, 5);
    client.request(5, &sync_request(&joined.member_id, joined.generation_id)).expect("a response");
    assert!(
        broker.store.topics().expect("topics").keys().any(|topic| topic.as_bytes() == b"__producer_state"),
        "saved first"
    );
    broker.store.snapshot("monday", "test").expect("a snapshot");
    let snapshot = root.join("snapshots/monday");
    let words = ["strandline", "restore", snapshot.to_str().expect("text"), "--to", restored.to_str().expect("text")];
    let matches = strandline_ops::commands::syntax().try_get_matches_from(words).expect("valid syntax");
    strandline_ops::commands::run_matches(&matches).expect("restored");

    let beat = HeartbeatRequest::default()
        .with_group_id(group("g"))
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id);
    let restored = start(&restored);
    assert_eq!(
        coordinated(&restored).request(3, &beat).expect("a response").error_code,
        ResponseError::UnknownMemberId.code()
    );
}

#[test]
fn clients_that_stall_in_mid_request_block_no_producer() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start_with(dir.path(), Limits { memory_bytes_max: 16 << 20, stall_max: NEVER, ..Limits::default() });
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let mut stalled = Vec::from_iter((0..20).map(|_| broker.client()));
    let start_of_produce = [&1_000_000_u32.to_be_bytes()[..], &[0; 70_000]].concat();
    for client in &mut stalled {
        std::io::Write::write_all(&mut client.stream, &start_of_produce).expect("sent");
    }
    for _ in 0..5 {
        assert_eq!(produce(client, "t", batch(&[&"x".repeat(900_000)])).error_code, 0);
    }
}

#[test]
fn unread_describe_configs_responses_block_no_other_client() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start_with(dir.path(), Limits { memory_bytes_max: 16 << 20, stall_max: NEVER, ..Limits::default() });
    let client = &mut broker.client();
    let topics = Vec::from_iter((0..200).map(|number| format!("t{number}")));
    topics.iter().for_each(|topic| assert_eq!(create(client, topic, 1, &[]), 0));
    let resource = |topic: &String| {
        let all = DescribeConfigsResource::default().with_configuration_keys(None);
        all.with_resource_type(2).with_resource_name(text(topic))
    };
    let request = DescribeConfigsRequest::default()
        .with_resources(topics.iter().map(resource).collect())
        .with_include_synonyms(true);
    let mut stalled = Vec::from_iter((0..6).map(|_| broker.client()));
    for _ in 0..16 {
        // Those that the broker has disconnected cannot send.
        stalled.iter_mut().for_each(|client| drop(client.send(4, &request)));
        assert_eq!(client.request(4, &request).expect("a response").results.len(), topics.len());
    }
}

#[test]
fn a_produce_does_not_overtake_a_change_of_its_topic() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    let partitions = vec![DeleteRecordsPartition::default().with_offset(-1)];
    let topics = vec![DeleteRecordsTopic::default().with_name(name("t")).with_partitions(partitions)];
    client.send(5, &create_request("t", 1, &[])).expect("sent");
    client.send(9, &produce_request("t", -1, batch(&["deleted"]))).expect("sent");
    client.send(1, &DeleteRecordsRequest::default().with_topics(topics)).expect("sent");
    client.send(9, &produce_request("t", -1, batch(&["kept"]))).expect("sent");
    client.receive::<CreateTopicsRequest>(5).expect("a response");
    client.receive::<ProduceRequest>(9).expect("a response");
    client.receive::<DeleteRecordsRequest>(1).expect("a response");
    client.receive::<ProduceRequest>(9).expect("a response");
    let partition = fetch(client, "t", 1);
    assert_eq!((partition.log_start_offset, partition.high_watermark), (1, 2));
}

#[test]
fn offsets_can_be_committed_when_topics_have_reached_logs_max() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = strandline::Config { logs_max: 8, ..config(dir.path()) };
    let broker = start_configured(config, Limits::default(), None, None);
    let client = &mut broker.client();
    assert!((1..=8).rev().any(|partitions| create(client, "t", partitions, &[]) == 0));
    client.request(7, &commit_request(("", -1), 0)).expect("a response");
    assert_eq!(committed(client), 0);
}

#[test]
fn a_restart_does_not_bring_back_a_member_that_has_left() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let [mut stays, mut leaves] = [coordinated(&broker), broker.client()];
    let beat = |client: &mut Client, member: &JoinGroupResponse| {
        let request = HeartbeatRequest::default().with_group_id(group("g")).with_generation_id(member.generation_id);
        client.request(3, &request.with_member_id(member.member_id.clone())).expect("a response").error_code
    };
    let request = |id: &str| join_request(id).with_session_timeout_ms(600_000);
    let alone = stays.request(3, &request("")).expect("a response");
    leaves.send(3, &request("")).expect("sent");
    while beat(&mut stays, &alone) == 0 {}
    let first = stays.request(3, &request(&alone.member_id)).expect("a response");
    let second = leaves.receive::<JoinGroupRequest>(3).expect("a response");
    assert_eq!(
        stays.request(5, &sync_request(&first.member_id, first.generation_id)).expect("a response").error_code,
        0
    );
    let leave = LeaveGroupRequest::default().with_group_id(group("g")).with_member_id(second.member_id.clone());
    assert_eq!(leaves.request(2, &leave).expect("a response").error_code, 0);
    drop(broker);
    let broker = start(dir.path());
    let client = &mut coordinated(&broker);
    assert_eq!(beat(client, &first), ResponseError::RebalanceInProgress.code());
    assert_eq!(beat(client, &second), ResponseError::UnknownMemberId.code());
}

#[test]
fn a_group_has_a_lag_before_its_first_commit() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = crate::operating::Process::start(dir.path(), "127.0.0.1:0");
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    produce(client, "t", batch(&["a", "b", "c"]));
    let joined = client.request(3, &join_request("").with_session_timeout_ms(600_000)).expect("a response");
    let mut sync = sync_request(&joined.member_id, joined.generation_id);
    sync.assignments[0].assignment = Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0\0\0\0\0");
    assert_eq!(client.request(5, &sync).expect("a response").error_code, 0);
    let lags = broker.get("/consumers");
    assert!(lags.contains(r#""lag":3"#), "{lags}");
    assert!(broker.get("/overview/topic?name=t").contains(r#""partitions":1,"lag":3"#));

    // It starts at `latest`, and what it has skipped is deleted.
    fetch(client, "t", 3);
    assert!(broker.get("/consumers").ends_with("[]"));
    let before = DeleteRecordsPartition::default().with_offset(3);
    let topic = DeleteRecordsTopic::default().with_name(name("t")).with_partitions(vec![before]);
    client.request(1, &DeleteRecordsRequest::default().with_topics(vec![topic])).expect("a response");
    assert!(broker.get("/metrics").contains("strandline_consumer_expired_offsets_total 0\n"));
    produce(client, "t", batch(&["d"]));
    assert!(broker.get("/consumers").contains(r#""committed":3,"lag":1"#));
}

#[test]
fn groups_that_start_together_are_distinguished_by_their_client_ids() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = crate::operating::Process::start(dir.path(), "127.0.0.1:0");
    let address = &broker.addresses[0];
    let Some(_) = crate::kcat::kcat(address.parse().expect("an address"), &["-P", "-t", "t"], "a\nb\nc\n") else {
        return;
    };
    let _consumers = ["latest", "earliest"].map(|start| {
        let mut command = std::process::Command::new("kcat");
        command.args(["-b", address, "-G", start, "-Xenable.auto.commit=false", "-Xenable.auto.offset.store=false"]);
        crate::drives::spawn(
            command.args([format!("-Xclient.id={start}"), format!("-Xauto.offset.reset={start}")]).arg("t"),
        )
    });
    let started = std::time::Instant::now();
    let has_lag = |groups: &str, group, lag: u32| {
        groups.contains(&format!(r#""{group}","members":1,"partitions":{},"lag":{lag}"#, u32::from(lag > 0)))
    };
    // Both show no lag until they have their assignment.
    let mut stable_polls = 0;
    while stable_polls < 20 {
        let groups = broker.get("/groups");
        assert!(started.elapsed() < TIMEOUT, "{groups}");
        stable_polls =
            if has_lag(&groups, "latest", 0) && has_lag(&groups, "earliest", 3) { stable_polls + 1 } else { 0 };
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
}
