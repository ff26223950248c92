//! Retention by consumption, as Kafka clients meet it.

use crate::admin::{change, describe};
use crate::common::{Running, create, produce, start};
use crate::groups::{commit_request, coordinated, group, join, sync_request};
use bytes::Bytes;
use kafka_protocol::messages::{DeleteGroupsRequest, LeaveGroupRequest};
use strandline::policy::FieldValue;
use strandline::{Fields, Topic};
use strandline_kafka::own;
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::node::Node;
use strandline_sweeper::pass::Sweep;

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
