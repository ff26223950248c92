//! Retention by consumption, as Kafka clients meet it.

use crate::admin::{change, describe};
use crate::common::{Running, create, name, produce, start, start_with_groups_max};
use crate::groups::{commit_request, committed, coordinated, group, join, sync_request};
use crate::kcat::{SHORT_POLL, kcat};
use crate::operating::until;
use crate::protocol::batch;
use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{DeleteGroupsRequest, LeaveGroupRequest};
use strandline::policy::FieldValue;
use strandline::{Fields, Offset, Topic};
use strandline_kafka::own;
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::node::Node;
use strandline_sweeper::pass::Sweep;
use strandline_testkit::kafka::Client;

/// Partition 0 of the topic `t`, in the consumer protocol.
const ASSIGNMENT: &[u8] = b"\0\0\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0\0\0\0\0";

fn start_after_a_pass(broker: &Running) -> u64 {
    let store = &broker.store;
    Sweep::new(SharedClock::of(store)).pass_in_detail(store, read_of(store), &Default::default()).expect("a pass");
    store.log(&Topic::new("t").expect("a name"), Default::default()).expect("opened").earliest().0
}

#[test]
fn a_group_holds_a_queue_from_its_first_assignment() {
    for was_queue in [true, false] {
        let dir = tempfile::tempdir().expect("a directory");
        let broker = start(dir.path());
        let mut client = coordinated(&broker);
        assert_eq!(create(&mut client, "t", 1, &[("retention.consumed", &was_queue.to_string())]), 0);
        produce(&mut client, "t", own::batch(0, [(None, None, Some(&b"job"[..]), &[][..])]));
        let joined = join(&mut client, 5);
        let mut sync = sync_request(&joined.member_id, joined.generation_id);
        sync.assignments[0].assignment = Bytes::from_static(ASSIGNMENT);
        assert_eq!(client.request(5, &sync).expect("a response").error_code, 0);
        assert_eq!(change(&mut client, "t", 0, "retention.consumed", "true").0, 0);
        client.request(7, &commit_request(("", -1), 1).with_group_id(group("fast"))).expect("a response");
        assert_eq!(start_after_a_pass(&broker), 0);
        assert!(Node::attach(broker.store.clone(), None).holds_queue("g"));

        let leave = LeaveGroupRequest::default().with_group_id(group("g")).with_member_id(joined.member_id);
        assert_eq!(client.request(2, &leave).expect("a response").error_code, 0);
        drop(broker);
        let broker = start(dir.path());
        assert_eq!(start_after_a_pass(&broker), 0, "its worker may come back");
        let delete = DeleteGroupsRequest::default().with_groups_names(vec![group("g")]);
        coordinated(&broker).request(2, &delete).expect("a response");
        assert_eq!(start_after_a_pass(&broker), 1);
    }
}

#[test]
fn kcat_with_its_defaults_gets_the_jobs_that_wait() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    assert_eq!(create(&mut broker.client(), "t", 1, &[("retention.consumed", "true")]), 0);
    let jobs = String::from_iter((0..100).map(|job| format!("{job}\n")));
    let Some(_) = kcat(broker.address, &["-P", "-t", "t"], &jobs) else { return };
    assert_eq!(kcat(broker.address, &["-G", "workers", "-e", "-q", SHORT_POLL, "t"], ""), Some(jobs));
}

#[test]
fn a_group_without_a_commit_in_a_queue_continues_at_its_start() {
    for (is_queue, expected) in [(true, [1, 2, 3]), (false, [-1, 2, 2])] {
        let dir = tempfile::tempdir().expect("a directory");
        let broker = start(dir.path());
        let client = &mut coordinated(&broker);
        assert_eq!(create(client, "t", 1, &[("retention.consumed", &is_queue.to_string())]), 0);
        for _ in 0..4 {
            produce(client, "t", batch(&["job"]));
        }
        let log = broker.store.log(&Topic::new("t").expect("a name"), Default::default()).expect("opened");
        log.trim(Offset(1)).wait().expect("trimmed");
        let without_commit = committed(client, 7).0;
        assert_eq!(commit(client, "g", "t", 2), 0);
        let with_commit = committed(client, 8).0;
        log.trim(Offset(3)).wait().expect("trimmed");
        assert_eq!([without_commit, with_commit, committed(client, 8).0], expected);
    }
}

fn commit(client: &mut Client, of: &str, topic: &str, offset: i64) -> i16 {
    let mut request = commit_request(("", -1), offset).with_group_id(group(of));
    request.topics[0].name = name(topic);
    client.request(7, &request).expect("a response").topics[0].partitions[0].error_code
}

#[test]
fn at_the_limit_the_longest_idle_group_that_holds_no_queue_goes() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start_with_groups_max(dir.path(), 3);
    let groups = || Node::attach(broker.store.clone(), None).groups();
    let client = &mut coordinated(&broker);
    assert_eq!(create(client, "t", 1, &[("retention.consumed", "true")]), 0);
    assert_eq!(create(client, "events", 1, &[]), 0);
    for (group, topic) in [("worker", "t"), ("a", "events"), ("b", "events"), ("a", "events"), ("c", "events")] {
        assert_eq!(commit(client, group, topic, 0), 0, "{group}");
    }
    assert_eq!(groups(), ["a", "c", "worker"]);

    let joined = join(client, 5);
    let mut sync = sync_request(&joined.member_id, joined.generation_id);
    sync.assignments[0].assignment = Bytes::from_static(ASSIGNMENT);
    assert_eq!(client.request(5, &sync).expect("a response").error_code, 0);
    until(|| groups() == ["c", "g", "worker"] || client.request(5, &sync).is_err());

    assert_eq!(commit(client, "second", "t", 0), 0);
    assert_eq!(commit(client, "d", "events", 0), ResponseError::PolicyViolation.code());
    assert_eq!(groups(), ["g", "second", "worker"]);
}

#[test]
fn the_broker_accepts_every_value_that_it_describes() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let mut client = broker.client();
    for topic in ["t", "copy"] {
        assert_eq!(create(&mut client, topic, 1, &[]), 0);
    }
    let own = "retention.consumed backlog.max_bytes retention.rules retention.max_bytes retention.max_age_ms \
        retention.segment_max_age_ms remote.enabled remote.local_max_bytes remote.local_max_age_ms \
        min_cleanable_dirty_ratio min_compaction_lag_ms max_compaction_lag_ms delete_retention_ms";
    let defaults = describe(&mut client, "t");
    let policies = broker.store.policies();
    let mut refused = Vec::new();
    for field in own.split(' ').chain(broker.store.config().host_fields.iter().map(String::as_str)) {
        if policies.define("off", Fields::new().with(field, FieldValue::Off), "test").is_err() {
            assert_ne!(field, "retention.consumed");
            continue;
        }
        policies.bind(&Topic::new("t").expect("a name"), "off", "test").expect("bound");
        for (name, (value, ..)) in describe(&mut client, "t") {
            let is_new = defaults.get(&name).is_none_or(|default| default.0 != value);
            if is_new && change(&mut client, "copy", 0, &name, &value).0 != 0 {
                refused.push(format!("{name}={value}"));
            }
        }
    }
    assert_eq!(refused, [""; 0]);
}
