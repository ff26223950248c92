//! Requests that delete data or change retention honour everything that limits them.

use crate::admin::{alter, alter_request, change_request, keyed};
use crate::common::{create, create_request, fetch, name, produce, start_with, text};
use kafka_protocol::ResponseError::{InvalidReplicaAssignment, InvalidRequest, InvalidTopicException, PolicyViolation};
use kafka_protocol::messages::create_partitions_request::{CreatePartitionsAssignment, CreatePartitionsTopic};
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::{
    CreatePartitionsRequest, DeleteRecordsRequest, DeleteTopicsRequest, FindCoordinatorRequest,
};
use strandline::{Cleanup, Policy, PolicyChange, Store, Topic};
use strandline_broker::limits::Limits;
use strandline_testkit::kafka::Client;

/// Runs `test` against a broker that has the compacted topic `t` and the unconfigured `u`, and allows one more.
fn with_broker(test: fn(&mut Client, &Store)) {
    let directory = tempfile::tempdir().expect("a directory");
    let broker = start_with(directory.path(), Limits { topics_max: 3, ..Limits::default() });
    let client = &mut broker.client();
    assert_eq!([create(client, "t", 1, &[("cleanup.policy", "compact")]), create(client, "u", 1, &[])], [0, 0]);
    client.request(3, &FindCoordinatorRequest::default().with_key(text("g"))).expect("a response");
    test(client, &broker.store);
}

fn changes_nothing(store: &Store, requests: impl FnOnce()) {
    let state = || (store.topics().expect("topics"), store.policies().list().expect("policies"));
    let before = state();
    requests();
    assert_eq!(state(), before);
}

/// Requests a second partition, optionally with one assignment per entry of `nodes`.
fn add_partition(client: &mut Client, topic: &str, nodes: Option<&[i32]>, validate_only: bool) -> i16 {
    let assign = |node: &i32| CreatePartitionsAssignment::default().with_broker_ids(vec![(*node).into()]);
    let assignments = nodes.map(|nodes| nodes.iter().map(assign).collect());
    let topic = CreatePartitionsTopic::default().with_name(name(topic)).with_count(2).with_assignments(assignments);
    let request = CreatePartitionsRequest::default().with_topics(vec![topic]).with_validate_only(validate_only);
    client.request(2, &request).expect("a response").results[0].error_code
}

#[test]
fn delete_records_needs_a_cleanup_policy_that_deletes() {
    with_broker(|client, store| {
        let global = Policy { cleanup: Some(Cleanup::Compact), ..Policy::default() };
        store.policies().set_global(&global, "test").expect("set");
        assert_eq!(create(client, "both", 1, &[("cleanup.policy", "compact,delete")]), 0);
        let rejected = (PolicyViolation.code(), 0);
        for (topic, expected) in [("t", rejected), ("u", rejected), ("both", (0, 1)), ("t", rejected)] {
            if topic == "both" {
                // From here on, t's policy is undefined.
                let change = PolicyChange::Delete { name: "topic:t".to_owned(), forced: true };
                store.policies().change(change, "test").wait().expect("deleted");
            }
            produce(client, topic, keyed("k", Some(b"v")));
            let all = vec![DeleteRecordsPartition::default().with_offset(-1)];
            let topics = vec![DeleteRecordsTopic::default().with_name(name(topic)).with_partitions(all)];
            let response = client.request(2, &DeleteRecordsRequest::default().with_topics(topics)).expect("a response");
            let start = fetch(client, topic, 1).log_start_offset;
            assert_eq!((response.topics[0].partitions[0].error_code, start), expected, "{topic}");
        }
    });
}

#[test]
fn delete_topics_does_not_ignore_a_topic_id() {
    with_broker(|client, store| {
        let id = "00000000-0000-0000-0000-000000000007".parse().expect("a UUID");
        let topic = DeleteTopicState::default().with_name(Some(name("t"))).with_topic_id(id);
        changes_nothing(store, || {
            let response = client.request(6, &DeleteTopicsRequest::default().with_topics(vec![topic]));
            assert_eq!(response.expect("a response").responses[0].error_code, InvalidRequest.code());
        });
    });
}

#[test]
fn ambiguous_config_changes_are_rejected() {
    with_broker(|client, store| {
        let mut twice = alter_request("t", &[("cleanup.policy", "compact")]);
        twice.resources.extend(alter_request("t", &[("retention.ms", "1")]).resources);
        changes_nothing(store, || {
            let unknown_operation = client.request(1, &change_request("t", 4, "retention.ms", "1"));
            let codes = [
                unknown_operation.expect("a response").responses[0].error_code,
                client.request(2, &twice).expect("a response").responses[0].error_code,
                alter(client, "t", &[("retention.ms", "-1"), ("retention.ms", "1")]),
                create(client, "v", 1, &[("retention.ms", "-1"), ("retention.ms", "1")]),
            ];
            assert_eq!(codes, [InvalidRequest.code(); 4]);
        });
    });
}

#[test]
fn configuring_one_topic_never_changes_the_retention_of_another() {
    with_broker(|client, store| {
        let short = [("retention.ms", "1")];
        store.policies().bind(&Topic::new("u").expect("a valid name"), "topic:t", "test").expect("bound");
        changes_nothing(store, || assert_eq!(alter(client, "t", &short), PolicyViolation.code()));
        client.request(5, &DeleteTopicsRequest::default().with_topic_names(vec![name("t")])).expect("a response");
        changes_nothing(store, || assert_eq!(create(client, "t", 1, &short), PolicyViolation.code()));
        assert_eq!(create(client, "t", 1, &[]), 0);
    });
}

#[test]
fn create_partitions_rejects_internal_topics_and_impossible_assignments() {
    with_broker(|client, store| {
        changes_nothing(store, || {
            let cases = [("__consumer_offsets", None), ("t", Some(&[7][..])), ("u", Some(&[0, 0][..]))];
            let codes = cases.map(|(topic, nodes)| add_partition(client, topic, nodes, false));
            let invalid = InvalidReplicaAssignment.code();
            assert_eq!(codes, [InvalidTopicException.code(), invalid, invalid]);
        });
        assert_eq!(add_partition(client, "t", Some(&[0]), false), 0);
    });
}

#[test]
fn validate_only_predicts_the_result_and_changes_nothing() {
    with_broker(|client, store| {
        let short = [("retention.ms", "1")];
        let new = create_request("new", 1, &short).with_validate_only(true);
        changes_nothing(store, || {
            assert_eq!(client.request(5, &new).expect("a response").topics[0].error_code, 0);
            let all = alter_request("t", &short).with_validate_only(true);
            assert_eq!(client.request(2, &all).expect("a response").responses[0].error_code, 0);
            let one = change_request("t", 0, "retention.ms", "1").with_validate_only(true);
            assert_eq!(client.request(1, &one).expect("a response").responses[0].error_code, 0);
            assert_eq!(add_partition(client, "t", None, true), 0);
        });
        assert_eq!(create(client, "last", 1, &[]), 0);
        assert_eq!(client.request(5, &new).expect("a response").topics[0].error_code, PolicyViolation.code());
    });
}
