//! What Metadata tells each kind of client about a bad drive. `.ci/kafka -run BadDrive` runs the real clients.

use crate::common::{TIMEOUT, create, fetch_request, name, produce_request, text};
use crate::drives::spawn;
use crate::fault_isolation::until;
use bytes::BytesMut;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    ApiVersionsRequest, MetadataRequest, RequestHeader, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use kafka_protocol::protocol::{Request, encode_request_header_into_buffer};
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use strandline_kafka::own;
use strandline_testkit::drive_fault::{DriveFault, TwoDrives};
use strandline_testkit::kafka::Client;
use strandline_testkit::process::ChildGuard;

/// A partition's leader and error code.
type Leader = (i32, i16);

const LED: Leader = (0, 0);
const LEADERLESS: Leader = (-1, 5);
const LEADERLESS_WITHOUT_ERROR: Leader = (-1, 0);

/// An authenticated connection with a client ID of its own.
struct Connection {
    client: Client,
    id: &'static str,
}

impl Connection {
    /// Like real clients, names its software before it authenticates.
    fn open(address: SocketAddr, software: Option<&str>, id: &'static str) -> Connection {
        let mut connection = Connection { client: Client::connect(address).expect("connected"), id };
        connection.client.stream.set_read_timeout(Some(TIMEOUT)).expect("set");
        match software {
            Some(name) => connection.request(3, &ApiVersionsRequest::default().with_client_software_name(text(name))),
            None => connection.request(2, &ApiVersionsRequest::default()),
        };
        connection.request(1, &SaslHandshakeRequest::default().with_mechanism(text("PLAIN")));
        let login = SaslAuthenticateRequest::default().with_auth_bytes(b"\0ann\0high tide at noon"[..].into());
        assert_eq!(connection.request(2, &login).error_code, 0);
        connection
    }

    fn request<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        let header = RequestHeader::default().with_request_api_key(R::KEY).with_request_api_version(version);
        let mut frame = BytesMut::new();
        encode_request_header_into_buffer(&mut frame, &header.with_client_id(Some(text(self.id)))).expect("encoded");
        request.encode(&mut frame, version).expect("encoded");
        self.send_frame(&frame);
        self.client.receive::<R>(version).expect("a response")
    }

    fn send_frame(&mut self, frame: &[u8]) {
        self.client.stream.write_all(&[&(frame.len() as u32).to_be_bytes()[..], frame].concat()).expect("sent");
    }

    fn produce(&mut self, partition: usize) -> i16 {
        let mut request = produce_request("t", -1, own::batch(0, [(None, None, Some(&b"value"[..]), &[][..])]));
        request.topic_data[0].partition_data[0].index = partition as i32;
        self.request(7, &request).responses[0].partition_responses[0].error_code
    }

    /// Describes one of the two partitions, and checks that the other has its leader.
    fn leader(&mut self, version: i16, partition: usize) -> Leader {
        let topic = MetadataRequestTopic::default().with_name(Some(name("t")));
        let response = self.request(version, &MetadataRequest::default().with_topics(Some(vec![topic])));
        let partitions = &response.topics[0].partitions;
        let leader = |index: usize| (partitions[index].leader_id.0, partitions[index].error_code);
        assert_eq!(leader(1 - partition), LED);
        leader(partition)
    }
}

/// Starts a broker with the topic `t`, which has a record on each drive.
fn start(roots: &[PathBuf; 2]) -> (ChildGuard, SocketAddr) {
    let users = roots[0].with_file_name("users");
    std::fs::write(&users, "ann high tide at noon\n").expect("written");
    std::fs::set_permissions(&users, PermissionsExt::from_mode(0o600)).expect("set");
    let mut command = Command::new(env!("CARGO_BIN_EXE_strandline-broker"));
    command.env_clear().envs([("STRANDLINE_SHARDS", "1"), ("STRANDLINE_SEGMENT_BYTES", "4MiB")]);
    command.envs([("STRANDLINE_JOURNAL_BYTES", "1MiB"), ("STRANDLINE_MANIFEST_BYTES", "1MiB")]);
    for root in roots {
        command.arg("--data").arg(root);
    }
    command.args(["--listen=127.0.0.1:0", "--admin-listen=127.0.0.1:0", "--users"]).arg(users);
    let (process, mut lines) = spawn(&mut command);
    let address = lines.next().expect("a line").parse().expect("an address");
    let mut admin = Connection::open(address, None, "admin");
    assert_eq!([create(&mut admin.client, "t", 2, &[]), admin.produce(0), admin.produce(1)], [0; 3]);
    (process, address)
}

#[test]
fn an_offline_partition_is_described_as_each_client_needs() {
    let dir = tempfile::tempdir().expect("a directory");
    let roots = ["a", "b"].map(|name| dir.path().join(name));
    let (_process, address) = start(&roots);
    std::fs::rename(&roots[1], dir.path().join("away")).expect("moved");
    let mut unnamed = Connection::open(address, None, "application");
    until(|| unnamed.leader(9, 1) != LED);
    for version in 0..=12 {
        let expected = if version == 6 { LEADERLESS_WITHOUT_ERROR } else { LEADERLESS };
        assert_eq!(unnamed.leader(version, 1), expected, "version {version}");
    }
    assert_eq!(Connection::open(address, Some("sarama"), "application").leader(6, 1), LEADERLESS);
    assert_eq!(Connection::open(address, None, "sarama").leader(6, 1), LEADERLESS);

    for (software, version, epoch) in [
        ("librdkafka", "2.3.0", 0),
        ("librdkafka", "2.4.0", -1),
        ("confluent-kafka-python", "2.6.1", -1),
        ("librdkafka", "2.8.0", 0),
        ("apache-kafka-java", "2.6.0", 0),
    ] {
        let request = ApiVersionsRequest::default().with_client_software_name(text(software));
        unnamed.request(3, &request.with_client_software_version(text(version)));
        let topics = unnamed.request(12, &MetadataRequest::default().with_topics(None)).topics;
        let partitions = &topics.iter().find(|topic| topic.name == Some(name("t"))).expect("listed").partitions;
        assert_eq!([partitions[0].leader_epoch, partitions[1].leader_epoch], [0, epoch], "{software} {version}");
    }
}

#[test]
fn a_full_partition_has_no_leader_for_a_client_that_only_produces() {
    let Some(drives) = TwoDrives::new() else { return };
    let (_process, address) = start(&drives.roots());
    let full = drives.second_partition("t") as usize;
    let fault = drives.inject(DriveFault::Full);
    let mut producer = Connection::open(address, None, "application");
    assert_eq!(producer.leader(9, full), LED, "it may be a consumer");
    until(|| producer.produce(full) == ResponseError::KafkaStorageError.code() && producer.leader(9, full) != LED);
    assert_eq!([5, 6, 11].map(|version| producer.leader(version, full)), [LEADERLESS_WITHOUT_ERROR; 3]);
    assert_eq!(Connection::open(address, None, "application").leader(9, full), LED);
    producer.request(11, &fetch_request("t", 0, 0, 0));
    assert_eq!(producer.leader(9, full), LED);

    let mut producer = Connection::open(address, None, "application");
    assert_eq!(producer.produce(1 - full), 0);
    assert_eq!(producer.leader(9, full), LEADERLESS_WITHOUT_ERROR);

    // Sarama needs the error code, and from time to time a response without it.
    let mut sarama = Connection::open(address, Some("sarama"), "application");
    assert_eq!(sarama.produce(1 - full), 0);
    until(|| sarama.leader(11, full) == LEADERLESS);
    until(|| sarama.leader(11, full) == LED);

    drop(fault);
    until(|| producer.leader(9, full) == LED);
}

#[test]
fn the_open_connections_of_a_franz_go_client_count_together() {
    let Some(drives) = TwoDrives::new() else { return };
    let (_process, address) = start(&drives.roots());
    let full = drives.second_partition("t") as usize;
    let _fault = drives.inject(DriveFault::Full);
    let open = || Connection::open(address, Some("kgo"), "application");
    // franz-go starts with ApiVersions 5, which is too new, and does not repeat it on that connection.
    let mut metadata = Connection::open(address, None, "application");
    let request = b"\0\x12\0\x05\0\0\0\0\0\x0bapplication\0\x04kgo\x021\x03id\0\0\0\0\0";
    metadata.send_frame(request);
    metadata.client.receive_frame().expect("a response");
    let mut producer = open();
    until(|| producer.produce(full) != 0 && metadata.leader(12, full) == LEADERLESS);
    assert_eq!(Connection::open(address, Some("kgo"), "another").leader(12, full), LED);
    assert_eq!(Connection::open(address, Some("librdkafka"), "application").leader(12, full), LED);

    let mut consumer = open();
    consumer.request(11, &fetch_request("t", 0, 0, 0));
    assert_eq!(metadata.leader(12, full), LED);
    drop(consumer);
    until(|| metadata.leader(12, full) == LEADERLESS);
    drop(producer);
    until(|| metadata.leader(12, full) == LED);
}
