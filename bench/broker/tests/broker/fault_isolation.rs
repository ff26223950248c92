//! A fault stays where it happened: every request gets its response, and healthy partitions keep working.

use crate::common::{TIMEOUT, create, create_request, fetch_request, name, produce_request, start, text};
use crate::drives::spawn;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use strandline_kafka::own;
use strandline_testkit::drive_fault::{DriveFault, TwoDrives};
use strandline_testkit::kafka::Client;
use strandline_testkit::process::ChildGuard;

/// Sends each request over a new connection.
#[derive(Clone, Copy)]
struct Address(SocketAddr);

fn start_on(roots: &[PathBuf]) -> (ChildGuard, Address) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_strandline-broker"));
    command.env_clear().envs([("STRANDLINE_SHARDS", "1"), ("STRANDLINE_SEGMENT_BYTES", "4MiB")]);
    command.envs([("STRANDLINE_JOURNAL_BYTES", "1MiB"), ("STRANDLINE_MANIFEST_BYTES", "1MiB")]);
    roots.iter().for_each(|root| _ = command.arg("--data").arg(root));
    let (process, mut lines) = spawn(command.args(["--listen=127.0.0.1:0", "--admin-listen=127.0.0.1:0"]));
    let address = Address(lines.next().expect("a line").parse().expect("an address"));
    let client = &mut Client::connect(address.0).expect("connected");
    assert_eq!([create(client, "t", 2, &[]), create(client, "to-delete", 2, &[])], [0, 0]);
    assert_eq!([address.produce(0), address.produce(1), address.commit(0, 1), address.commit(1, 1)], [0; 4]);
    (process, address)
}

fn batch() -> Vec<u8> {
    own::batch(5, [(None, None, Some(&b"value"[..]), &[][..])])
}

fn list_offsets(partition: i32, timestamp: i64) -> ListOffsetsRequest {
    let wanted = list_offsets_request::ListOffsetsPartition::default().with_partition_index(partition);
    let topic = list_offsets_request::ListOffsetsTopic::default().with_name(name("t"));
    ListOffsetsRequest::default().with_topics(vec![topic.with_partitions(vec![wanted.with_timestamp(timestamp)])])
}

impl Address {
    fn request<R: Request>(self, version: i16, request: R) -> R::Response {
        let mut client = Client::connect(self.0).expect("connected");
        client.stream.set_read_timeout(Some(TIMEOUT)).expect("set");
        client.request(version, &request).unwrap_or_else(|error| panic!("{}: {error}", std::any::type_name::<R>()))
    }

    fn produce(self, partition: i32) -> i16 {
        let mut request = produce_request("t", -1, batch());
        request.topic_data[0].partition_data[0].index = partition;
        self.request(9, request).responses[0].partition_responses[0].error_code
    }

    fn fetch(self, partition: i32, wait_ms: i32) -> i16 {
        let mut request = fetch_request("t", 0, wait_ms, 1);
        request.topics[0].partitions[0].partition = partition;
        self.request(11, request).responses[0].partitions[0].error_code
    }

    fn commit(self, partition: i32, offset: i64) -> i16 {
        let wanted = offset_commit_request::OffsetCommitRequestPartition::default().with_partition_index(partition);
        let topic = offset_commit_request::OffsetCommitRequestTopic::default().with_name(name("t"));
        let topics = vec![topic.with_partitions(vec![wanted.with_committed_offset(offset)])];
        let request = OffsetCommitRequest::default().with_group_id(text("g").into()).with_topics(topics);
        self.request(7, request).topics[0].partitions[0].error_code
    }
}

/// Each sends one kind of request for a partition, and returns the error code.
const PARTITION_REQUESTS: &[fn(Address, i32) -> i16] = &[
    Address::produce,
    |broker, partition| broker.fetch(partition, 100),
    |broker, partition| broker.commit(partition, 0),
    |broker, partition| broker.request(5, list_offsets(partition, -1)).topics[0].partitions[0].error_code,
    |broker, partition| broker.request(5, list_offsets(partition, 1)).topics[0].partitions[0].error_code,
    |broker, partition| {
        let wanted = offset_for_leader_epoch_request::OffsetForLeaderPartition::default().with_partition(partition);
        let topic = offset_for_leader_epoch_request::OffsetForLeaderTopic::default().with_topic(name("t"));
        let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic.with_partitions(vec![wanted])]);
        broker.request(3, request).topics[0].partitions[0].error_code
    },
    |broker, partition| {
        let wanted = delete_records_request::DeleteRecordsPartition::default().with_partition_index(partition);
        let topic = delete_records_request::DeleteRecordsTopic::default().with_name(name("t"));
        let request = DeleteRecordsRequest::default().with_topics(vec![topic.with_partitions(vec![wanted])]);
        broker.request(1, request).topics[0].partitions[0].error_code
    },
];

const NODE_REQUESTS: &[fn(Address)] = &[
    |broker| drop(broker.request(3, ApiVersionsRequest::default())),
    |broker| drop(broker.request(9, MetadataRequest::default().with_topics(None))),
    |broker| drop(broker.request(0, DescribeClusterRequest::default())),
    |broker| drop(broker.request(2, DescribeLogDirsRequest::default().with_topics(None))),
    |broker| drop(broker.request(1, InitProducerIdRequest::default().with_transactional_id(None))),
    |broker| drop(broker.request(5, create_request("new", 4, &[]))),
    |broker| drop(broker.request(3, DeleteTopicsRequest::default().with_topic_names(vec![name("to-delete")]))),
    |broker| {
        let topic = create_partitions_request::CreatePartitionsTopic::default().with_name(name("t")).with_count(4);
        broker.request(1, CreatePartitionsRequest::default().with_topics(vec![topic.with_assignments(None)]));
    },
    |broker| {
        let topic = describe_configs_request::DescribeConfigsResource::default().with_resource_type(2);
        broker.request(2, DescribeConfigsRequest::default().with_resources(vec![topic.with_resource_name(text("t"))]));
    },
    |broker| {
        let topic = alter_configs_request::AlterConfigsResource::default().with_resource_type(2);
        broker.request(1, AlterConfigsRequest::default().with_resources(vec![topic.with_resource_name(text("t"))]));
    },
    |broker| {
        let topic = incremental_alter_configs_request::AlterConfigsResource::default().with_resource_type(2);
        let resources = vec![topic.with_resource_name(text("t"))];
        broker.request(0, IncrementalAlterConfigsRequest::default().with_resources(resources));
    },
    |broker| drop(broker.request(3, FindCoordinatorRequest::default().with_key(text("g")))),
    |broker| drop(broker.request(5, OffsetFetchRequest::default().with_group_id(text("g").into()).with_topics(None))),
    |broker| drop(broker.request(0, OffsetDeleteRequest::default().with_group_id(text("g").into()))),
    |broker| drop(broker.request(2, ListGroupsRequest::default())),
    |broker| drop(broker.request(2, DescribeGroupsRequest::default().with_groups(vec![text("g").into()]))),
    |broker| drop(broker.request(1, DeleteGroupsRequest::default().with_groups_names(vec![text("other").into()]))),
    |broker| {
        let group = || GroupId(text("members"));
        let protocols = vec![join_group_request::JoinGroupRequestProtocol::default().with_name(text("range"))];
        let join = JoinGroupRequest::default().with_group_id(group()).with_protocol_type(text("consumer"));
        let joined = broker.request(0, join.with_session_timeout_ms(30_000).with_protocols(protocols));
        let (id, generation) = (|| joined.member_id.clone(), joined.generation_id);
        broker.request(
            0,
            SyncGroupRequest::default().with_group_id(group()).with_member_id(id()).with_generation_id(generation),
        );
        broker.request(
            0,
            HeartbeatRequest::default().with_group_id(group()).with_member_id(id()).with_generation_id(generation),
        );
        broker.request(0, LeaveGroupRequest::default().with_group_id(group()).with_member_id(id()));
    },
];

fn every_request_ends(fault: DriveFault) {
    let Some(drives) = TwoDrives::new() else { return };
    let (_process, broker) = start_on(&drives.roots());
    let second = drives.second_partition("t") as i32;
    let faulty = drives.inject(fault);
    std::thread::scope(|scope| {
        for request in PARTITION_REQUESTS {
            scope.spawn(move || {
                let error = ResponseError::try_from_code(request(broker, second));
                assert!(error.is_none_or(|error| error.is_retriable()), "{error:?}");
            });
        }
        NODE_REQUESTS.iter().for_each(|request| _ = scope.spawn(move || request(broker)));
        assert_eq!(Vec::from_iter(PARTITION_REQUESTS.iter().map(|request| request(broker, 1 - second))), [0; 7]);
    });
    drop(faulty);
    until(|| broker.produce(second) == 0);
}

/// One client reads both partitions and commits them together, and another only produces.
fn healthy_partitions_keep_working(fault: DriveFault) {
    let Some(drives) = TwoDrives::new() else { return };
    let (_process, broker) = start_on(&drives.roots());
    let second = drives.second_partition("t") as i32;
    let first = 1 - second;
    let producer = std::cell::RefCell::new(Client::connect(broker.0).expect("connected"));
    producer.borrow_mut().request(9, &produce_request("t", -1, batch())).expect("a response");
    let leaders = |client: &mut Client| {
        let topics = client.request(9, &MetadataRequest::default().with_topics(None)).expect("a response").topics;
        let topic = topics.iter().find(|topic| topic.name == Some(name("t"))).expect("listed");
        assert!(
            topic
                .partitions
                .iter()
                .all(|partition| partition.error_code == 0 || !partition.offline_replicas.is_empty())
        );
        [first, second].map(|index| *topic.partitions[index as usize].leader_id >= 0)
    };
    let commit = |offsets: [i64; 2]| {
        let partitions = [first, second].into_iter().zip(offsets).map(|(index, offset)| {
            offset_commit_request::OffsetCommitRequestPartition::default()
                .with_partition_index(index)
                .with_committed_offset(offset)
        });
        let topic = offset_commit_request::OffsetCommitRequestTopic::default()
            .with_name(name("t"))
            .with_partitions(partitions.collect());
        let response =
            broker.request(7, OffsetCommitRequest::default().with_group_id(text("g").into()).with_topics(vec![topic]));
        [0, 1].map(|index| response.topics[0].partitions[index].error_code == 0)
    };
    let _faulty = drives.inject(fault);
    until(|| broker.produce(second) != 0 && leaders(&mut producer.borrow_mut()) == [true, false]);
    assert_eq!([broker.produce(first), broker.fetch(first, 0)], [0, 0], "{fault:?}");
    assert_eq!(
        [commit([2, 1]), commit([1, 0]), commit([2, 1])],
        [[true, true], [true, fault == DriveFault::Full], [true, true]],
        "{fault:?}"
    );
    if fault == DriveFault::Full {
        assert_eq!(
            (leaders(&mut Client::connect(broker.0).expect("connected")), broker.fetch(second, 0)),
            ([true; 2], 0)
        );
    }
    let topic = |topic| {
        offset_fetch_request::OffsetFetchRequestTopic::default()
            .with_name(name(topic))
            .with_partition_indexes(vec![1, 0])
    };
    let request =
        OffsetFetchRequest::default().with_group_id(text("g").into()).with_topics(Some(vec![topic("z"), topic("t")]));
    let topics = broker.request(5, request).topics;
    assert_eq!(topics[1].partitions[1 - first as usize].committed_offset, 2, "in the request's order");
}

#[test]
fn healthy_partitions_keep_working_in_every_state_of_another_drive() {
    use DriveFault::{Full, Hung, Offline, ReadOnly, Replaced};
    std::thread::scope(|scope| {
        for fault in [Offline, Hung, Full, ReadOnly, Replaced] {
            // A skip is reported under the thread's name.
            let thread = std::thread::Builder::new().name(std::thread::current().name().expect("a test").to_owned());
            thread.spawn_scoped(scope, move || healthy_partitions_keep_working(fault)).expect("a thread");
        }
    });
}

pub(crate) fn until(mut is_done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_done() {
        assert!(started.elapsed() < TIMEOUT, "timed out");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn every_request_ends_with_a_hung_drive() {
    every_request_ends(DriveFault::Hung);
}

#[test]
fn every_request_ends_with_an_offline_drive() {
    every_request_ends(DriveFault::Offline);
}

#[test]
fn every_request_ends_with_a_full_drive() {
    every_request_ends(DriveFault::Full);
}

#[test]
fn an_offline_partition_has_no_leader_and_its_clients_neither_spin_nor_stall() {
    let dir = tempfile::tempdir().expect("a directory");
    let roots = ["a", "b"].map(|name| dir.path().join(name));
    let (_process, broker) = start_on(&roots);
    std::fs::rename(&roots[1], dir.path().join("away")).expect("moved");
    let leaders = || {
        let topics = broker.request(9, MetadataRequest::default().with_topics(None)).topics;
        let topic = topics.into_iter().find(|topic| topic.name == Some(name("t"))).expect("listed");
        Vec::from_iter(topic.partitions.iter().map(|partition| (partition.leader_id.0, partition.error_code)))
    };
    until(|| leaders() == [(0, 0), (-1, ResponseError::LeaderNotAvailable.code())]);
    assert_eq!([broker.commit(1, 1), broker.commit(1, 0)], [0, ResponseError::CoordinatorLoadInProgress.code()]);
    let started = Instant::now();
    assert_eq!(broker.fetch(1, 300), ResponseError::KafkaStorageError.code());
    assert!(started.elapsed() >= Duration::from_millis(300), "the fetch has not waited");
}

#[test]
fn a_produce_does_not_overtake_the_request_before_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    assert_eq!(create(client, "t", 1, &[]), 0);
    for _ in 0..50 {
        client.send(5, &list_offsets(0, -1)).expect("sent");
        client.send(9, &produce_request("t", -1, batch())).expect("sent");
    }
    for end in 0..50 {
        let listed = client.receive::<ListOffsetsRequest>(5).expect("a response");
        assert_eq!(listed.topics[0].partitions[0].offset, end);
        client.receive::<ProduceRequest>(9).expect("a response");
    }
}
