//! Consumer groups over the wire, in every supported version and across restarts.

use crate::admin::alter_request;
use crate::common::{Running, config, create, fetch, name, produce, start, text, versions};
use crate::producers::{numbered, producer};
use crate::protocol::batch;
use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ApiKey, DeleteGroupsRequest, DeleteRecordsRequest, DeleteTopicsRequest, DescribeGroupsRequest,
    FindCoordinatorRequest, GroupId, HeartbeatRequest, InitProducerIdRequest, JoinGroupRequest, JoinGroupResponse,
    LeaveGroupRequest, ListGroupsRequest, MetadataRequest, OffsetCommitRequest, OffsetDeleteRequest,
    OffsetFetchRequest, SyncGroupRequest,
};
use strandline::{RangeNumber, Store, Topic};
use strandline_testkit::kafka::Client;

pub(crate) fn group(name: &str) -> GroupId {
    text(name).into()
}

/// A client that has sent FindCoordinator.
pub(crate) fn coordinated(broker: &Running) -> Client {
    let mut client = broker.client();
    let response = client.request(3, &FindCoordinatorRequest::default().with_key(text("g"))).expect("a response");
    assert_eq!((response.error_code, response.port), (0, i32::from(broker.address.port())));
    client
}

pub(crate) fn join_request(id: &str) -> JoinGroupRequest {
    let protocol =
        JoinGroupRequestProtocol::default().with_name(text("range")).with_metadata(Bytes::from_static(b"topics"));
    JoinGroupRequest::default()
        .with_group_id(group("g"))
        .with_session_timeout_ms(10_000)
        .with_rebalance_timeout_ms(10_000)
        .with_member_id(text(id))
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol])
}

/// The leader assigns everything to itself.
pub(crate) fn sync_request(id: &str, generation: i32) -> SyncGroupRequest {
    let part =
        SyncGroupRequestAssignment::default().with_member_id(text(id)).with_assignment(Bytes::from_static(b"all"));
    SyncGroupRequest::default()
        .with_protocol_type(Some(text("consumer")))
        .with_protocol_name(Some(text("range")))
        .with_group_id(group("g"))
        .with_generation_id(generation)
        .with_member_id(text(id))
        .with_assignments(vec![part])
}

/// Joins as the only member. From version 4 on, that takes a second request with the assigned member ID.
pub(crate) fn join(client: &mut Client, version: i16) -> JoinGroupResponse {
    let first = client.request(version, &join_request("")).expect("a response");
    if version < 4 {
        return first;
    }
    assert_eq!(first.error_code, ResponseError::MemberIdRequired.code());
    client.request(version, &join_request(&first.member_id)).expect("a response")
}

pub(crate) fn commit_request((id, generation): (&str, i32), offset: i64) -> OffsetCommitRequest {
    let partition = OffsetCommitRequestPartition::default()
        .with_committed_offset(offset)
        .with_committed_metadata(Some(text("a note")));
    let topic = OffsetCommitRequestTopic::default().with_name(name("t")).with_partitions(vec![partition]);
    OffsetCommitRequest::default()
        .with_group_id(group("g"))
        .with_member_id(text(id))
        .with_generation_id_or_member_epoch(generation)
        .with_topics(vec![topic])
}

/// Commits an offset, and returns the error code.
fn commit(client: &mut Client, version: i16, identity: (&str, i32), offset: i64) -> i16 {
    client.request(version, &commit_request(identity, offset)).expect("a response").topics[0].partitions[0].error_code
}

/// An OffsetFetch for partition 0, in the format of versions 8 and later.
pub(crate) fn fetch_request() -> OffsetFetchRequest {
    let topic = OffsetFetchRequestTopics::default().with_name(name("t")).with_partition_indexes(vec![0]);
    let of = OffsetFetchRequestGroup::default().with_group_id(group("g")).with_topics(Some(vec![topic]));
    OffsetFetchRequest::default().with_groups(vec![of])
}

/// An OffsetDelete for partition 0.
pub(crate) fn delete_request() -> OffsetDeleteRequest {
    let partition = OffsetDeleteRequestPartition::default();
    let topic = OffsetDeleteRequestTopic::default().with_name(name("t")).with_partitions(vec![partition]);
    OffsetDeleteRequest::default().with_group_id(group("g")).with_topics(vec![topic])
}

/// The group's committed offset and metadata for partition 0.
pub(crate) fn committed(client: &mut Client, version: i16) -> (i64, String) {
    if version >= 8 {
        let response = client.request(version, &fetch_request()).expect("a response");
        let partition = &response.groups[0].topics[0].partitions[0];
        assert_eq!((response.groups[0].error_code, partition.error_code), (0, 0));
        return (partition.committed_offset, partition.metadata.as_deref().unwrap_or_default().to_owned());
    }
    let topic = OffsetFetchRequestTopic::default().with_name(name("t")).with_partition_indexes(vec![0]);
    let request = OffsetFetchRequest::default().with_group_id(group("g")).with_topics(Some(vec![topic]));
    let response = client.request(version, &request).expect("a response");
    let partition = &response.topics[0].partitions[0];
    assert_eq!((response.error_code, partition.error_code), (0, 0));
    (partition.committed_offset, partition.metadata.as_deref().unwrap_or_default().to_owned())
}

#[test]
fn a_group_is_joined_synced_and_left_in_every_version() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut coordinated(&broker);
    create(client, "t", 1, &[]);
    let versions = versions(client);
    let nearest = |key: ApiKey, version: i16| version.clamp(*versions(key).start(), *versions(key).end());
    for version in versions(ApiKey::JoinGroup) {
        let joined = join(client, version);
        assert_eq!((joined.error_code, joined.members.len()), (0, 1), "{version}");
        assert_eq!((&joined.leader, &*joined.members[0].metadata), (&joined.member_id, &b"topics"[..]));
        let (id, generation) = (joined.member_id.clone(), joined.generation_id);
        let synced =
            client.request(nearest(ApiKey::SyncGroup, version), &sync_request(&id, generation)).expect("a response");
        assert_eq!((synced.error_code, &*synced.assignment), (0, &b"all"[..]), "{version}");

        let beat = HeartbeatRequest::default()
            .with_group_id(group("g"))
            .with_generation_id(generation)
            .with_member_id(id.clone());
        assert_eq!(client.request(nearest(ApiKey::Heartbeat, version), &beat).expect("a response").error_code, 0);
        let commits = nearest(ApiKey::OffsetCommit, version);
        assert_eq!(commit(client, commits, (&id, generation), i64::from(version)), 0, "{version}");
        assert_eq!(commit(client, commits, (&id, generation - 1), 99), ResponseError::IllegalGeneration.code());
        assert_eq!(commit(client, commits, ("nobody", generation), 99), ResponseError::UnknownMemberId.code());
        let fetched = committed(client, nearest(ApiKey::OffsetFetch, version));
        assert_eq!(fetched, (i64::from(version), "a note".to_owned()));

        let describe = DescribeGroupsRequest::default().with_groups(vec![group("g")]);
        let described = client.request(nearest(ApiKey::DescribeGroups, version), &describe).expect("a response");
        let described = &described.groups[0];
        assert_eq!((&*described.group_state, described.members.len()), ("Stable", 1), "{version}");
        assert_eq!(&*described.members[0].client_id, "strandline");

        let leave = LeaveGroupRequest::default().with_group_id(group("g"));
        let leaves = nearest(ApiKey::LeaveGroup, version);
        let leave = match leaves {
            0..3 => leave.with_member_id(id),
            _ => leave.with_members(vec![MemberIdentity::default().with_member_id(id)]),
        };
        assert_eq!(client.request(leaves, &leave).expect("a response").error_code, 0, "{version}");
        let listed =
            client.request(nearest(ApiKey::ListGroups, version), &ListGroupsRequest::default()).expect("a response");
        assert_eq!(listed.groups.iter().map(|of| &**of.group_id).collect::<Vec<_>>(), ["g"]);
    }
}

#[test]
fn offsets_and_producers_are_known_after_a_restart_and_forgotten_with_their_topic() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = start(dir.path());
    let client = &mut coordinated(&first);
    create(client, "t", 1, &[]);
    let id = producer(client);
    for sequence in 0..3 {
        assert_eq!(produce(client, "t", numbered(id, sequence, "v")).base_offset, i64::from(sequence));
    }
    for offset in [1, 2] {
        assert_eq!(commit(client, 8, ("", -1), offset), 0, "the group is empty");
    }
    drop(first);

    let second = start(dir.path());
    let client = &mut coordinated(&second);
    assert_eq!(committed(client, 7).0, 2);
    assert_eq!(produce(client, "t", numbered(id, 2, "v")).base_offset, 2, "it is stored already");
    assert_eq!(produce(client, "t", numbered(id, 4, "v")).error_code, ResponseError::OutOfOrderSequenceNumber.code());
    assert_eq!(produce(client, "t", numbered(id, 3, "v")).base_offset, 3);
    assert_eq!(fetch(client, "t", 0).high_watermark, 4);

    let deleted =
        client.request(5, &DeleteTopicsRequest::default().with_topic_names(vec![name("t")])).expect("a response");
    assert_eq!(deleted.responses[0].error_code, 0);
    create(client, "t", 1, &[]);
    assert_eq!(committed(client, 7).0, -1, "a new topic does not inherit the offset");
    assert_eq!(produce(client, "t", numbered(id, 3, "v")).base_offset, 0);
}

/// If the broker is down when a topic is deleted, or crashes before deleting its offsets, a new topic with the same
/// name must not inherit them.
#[test]
fn offsets_of_a_topic_deleted_while_the_broker_was_down_are_dropped() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = start(dir.path());
    let client = &mut coordinated(&first);
    create(client, "t", 1, &[]);
    assert_eq!(commit(client, 8, ("", -1), 7), 0);
    drop(first);
    let store = Store::open(config(dir.path())).expect("a store");
    store.delete_log(&Topic::new("t").expect("a valid name"), RangeNumber::default()).expect("deleted");
    store.close().expect("a clean close");
    let second = start(dir.path());
    let client = &mut coordinated(&second);
    create(client, "t", 1, &[]);
    assert_eq!(committed(client, 7).0, -1, "a new topic does not inherit the offset");
}

#[test]
fn a_partition_that_is_requested_repeatedly_is_reported_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut coordinated(&broker);
    let topic = OffsetFetchRequestTopics::default().with_name(name("t")).with_partition_indexes(vec![0; 1_000]);
    let of = OffsetFetchRequestGroup::default().with_group_id(group("g")).with_topics(Some(vec![topic; 3]));
    let response = client.request(8, &OffsetFetchRequest::default().with_groups(vec![of; 3])).expect("a response");
    let partitions = response.groups.iter().flat_map(|group| &group.topics).flat_map(|topic| &topic.partitions);
    assert_eq!(partitions.count(), 1);
}

#[test]
fn offsets_are_deleted_one_by_one_or_with_their_group() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut coordinated(&broker);
    create(client, "t", 1, &[]);
    let delete = delete_request();
    let unknown = ResponseError::GroupIdNotFound.code();
    assert_eq!(client.request(0, &delete).expect("a response").error_code, unknown);
    assert_eq!(commit(client, 8, ("", -1), 5), 0);
    assert_eq!(client.request(0, &delete).expect("a response").topics[0].partitions[0].error_code, 0);
    assert_eq!(committed(client, 7).0, -1);

    let delete = DeleteGroupsRequest::default().with_groups_names(vec![group("g")]);
    let deleted = |client: &mut Client| client.request(2, &delete).expect("a response").results[0].error_code;
    assert_eq!(deleted(client), unknown);
    assert_eq!(commit(client, 8, ("", -1), 5), 0);
    assert_eq!(join(client, 7).error_code, 0);
    assert_eq!(deleted(client), ResponseError::NonEmptyGroup.code());
    assert_eq!(commit(client, 8, ("", -1), 6), ResponseError::UnknownMemberId.code(), "the group has a member now");
}

#[test]
fn internal_topics_are_read_only() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut coordinated(&broker);
    create(client, "t", 1, &[]);
    assert_eq!(commit(client, 8, ("", -1), 5), 0);
    let topic = "__consumer_offsets";
    let metadata = client.request(9, &MetadataRequest::default().with_topics(None)).expect("a response");
    let internal: Vec<_> =
        metadata.topics.iter().filter(|of| of.is_internal).filter_map(|of| of.name.as_ref()).collect();
    assert_eq!(internal, [&name(topic)]);
    assert_eq!(fetch(client, topic, 0).high_watermark, 1);
    assert_eq!(produce(client, topic, batch(&["v"])).error_code, ResponseError::InvalidTopicException.code());
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![name(topic)]);
    let deleted = client.request(5, &delete).expect("a response");
    assert_eq!(deleted.responses[0].error_code, ResponseError::PolicyViolation.code());
    let to_the_end = DeleteRecordsPartition::default().with_offset(-1);
    let cut = DeleteRecordsTopic::default().with_name(name(topic)).with_partitions(vec![to_the_end]);
    let cut = client.request(2, &DeleteRecordsRequest::default().with_topics(vec![cut])).expect("a response");
    assert_eq!(cut.topics[0].partitions[0].error_code, ResponseError::InvalidTopicException.code());
    let change = alter_request(topic, &[("cleanup.policy", "delete")]);
    let changed = client.request(2, &change).expect("a response").responses[0].error_code;
    assert_eq!(changed, ResponseError::InvalidTopicException.code());
    assert_eq!(fetch(client, topic, 0).high_watermark, 1, "the committed offset is still there");
    assert_eq!(create(client, "__producer_state", 1, &[]), ResponseError::InvalidTopicException.code());
}

#[test]
fn transactions_are_refused_at_a_producers_first_request() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    let refused = ResponseError::TransactionalIdAuthorizationFailed.code();
    let find = FindCoordinatorRequest::default().with_key(text("pay")).with_key_type(1);
    assert_eq!(client.request(3, &find).expect("a response").error_code, refused);
    let begin = InitProducerIdRequest::default().with_transactional_id(Some(text("pay").into()));
    assert_eq!(client.request(4, &begin).expect("a response").error_code, refused);
}

#[test]
fn a_static_leader_restarts_without_a_rebalance_and_protects_only_its_own_topics() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut coordinated(&broker);
    create(client, "t", 1, &[]);
    let mut request = join_request("").with_group_instance_id(Some(text("one")));
    request.protocols[0].metadata = Bytes::from_static(b"\0\0\0\0\0\x01\0\x05other");
    let first = client.request(9, &request).expect("a response");
    let sync = sync_request(&first.member_id, first.generation_id);
    let codes = [
        sync.clone().with_protocol_name(Some(text("sticky"))),
        sync.clone().with_group_instance_id(Some(text("two"))),
        sync,
    ]
    .map(|sync| client.request(5, &sync).expect("a response").error_code);
    assert_eq!(codes, [ResponseError::InconsistentGroupProtocol.code(), ResponseError::UnknownMemberId.code(), 0]);
    let second = client.request(9, &request).expect("a response");
    assert_eq!(
        (second.skip_assignment, second.generation_id, second.leader),
        (true, first.generation_id, second.member_id)
    );
    assert_eq!(client.request(0, &delete_request()).expect("a response").topics[0].partitions[0].error_code, 0);
}
