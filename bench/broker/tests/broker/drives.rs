//! Clients while a drive is missing, and after its records are lost. `strandline-powercut drives` has the other faults.

use crate::common::{create, fetch, fetch_request, name, produce};
use crate::kcat::{SHORT_POLL, kcat};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::{DescribeLogDirsRequest, MetadataRequest, OffsetForLeaderEpochRequest};
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use strandline::Store;
use strandline_kafka::own;
use strandline_sweeper::node::{Node, Rolling};
use strandline_testkit::kafka::Client;
use strandline_testkit::process::ChildGuard;

pub(crate) fn spawn(command: &mut Command) -> (ChildGuard, impl Iterator<Item = String> + use<>) {
    let mut process = ChildGuard::spawn(command.stdout(Stdio::piped()).stderr(Stdio::null())).expect("started");
    let lines = BufReader::new(process.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    (process, lines)
}

fn start(dir: &Path) -> (ChildGuard, SocketAddr) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_strandline-broker"));
    command.env_clear().envs([("STRANDLINE_DRIVES", "a,b,c"), ("STRANDLINE_SHARDS", "1")]).current_dir(dir);
    let (process, mut lines) =
        spawn(command.args(["--listen=127.0.0.1:0", "--admin-listen=127.0.0.1:0", "--partitions=3"]));
    (process, lines.next().expect("a line").parse().expect("an address"))
}

#[test]
fn a_group_reads_the_other_drives_and_resumes_on_a_missing_one_when_it_returns() {
    let dir = tempfile::tempdir().expect("a directory");
    let (broker, address) = start(dir.path());
    let produce = |word: &str| {
        ["0", "1", "2"].iter().try_for_each(|number| {
            kcat(address, &["-P", "-t", "t", "-p", number], &format!("{word}{number}\n")).map(drop)
        })
    };
    let Some(()) = produce("old") else { return };
    let group =
        ["-G", "g", "-u", "-c3", SHORT_POLL, "-Xauto.offset.reset=earliest", "-Xheartbeat.interval.ms=100", "t"];
    kcat(address, &group, "");
    produce("new");
    drop(broker);
    std::fs::rename(dir.path().join("c"), dir.path().join("away")).expect("moved");

    let (_broker, address) = start(dir.path());
    let request = DescribeLogDirsRequest::default().with_topics(None);
    let directories =
        Client::connect(address).and_then(|mut client| client.request(2, &request)).expect("a response").results;
    assert_eq!(Vec::from_iter(directories.iter().map(|directory| directory.error_code)), [0, 0, 56]);
    let (mut consumer, mut lines) =
        spawn(Command::new("timeout").args(["120", "kcat", "-b", &address.to_string()]).args(group));
    assert_eq!(
        std::collections::BTreeSet::from_iter(lines.by_ref().take(2)),
        ["new0".to_owned(), "new1".to_owned()].into()
    );
    std::fs::rename(dir.path().join("away"), dir.path().join("c")).expect("moved");
    assert_eq!(lines.next().as_deref(), Some("new2"));
    consumer.wait().expect("it ends");
}

/// Appends `records` records to partition 0, and returns its leader epoch and the end offset of epoch 0.
fn append_and_read_epoch(dir: &Path, records: usize) -> (i32, i64) {
    let (_broker, address) = start(dir);
    let client = &mut Client::connect(address).expect("connected");
    create(client, "t", 3, &[]);
    let batch = own::batch(0, [(None, None, Some(&b"value"[..]), &[][..])]);
    let last = (0..records).map(|_| produce(client, "t", batch.clone()).base_offset).last().expect("a record");
    let topics = client.request(9, &MetadataRequest::default().with_topics(None)).expect("a response").topics;
    let epoch = topics.iter().find(|topic| topic.name == Some(name("t"))).expect("listed").partitions[0].leader_epoch;
    assert_eq!(fetch(client, "t", last).records.expect("records")[12..16], epoch.to_be_bytes());
    let mut outdated = fetch_request("t", 0, 0, 0);
    outdated.topics[0].partitions[0].current_leader_epoch = 0;
    let error = client.request(11, &outdated).expect("a response").responses[0].partitions[0].error_code;
    assert_eq!(error, if epoch > 0 { ResponseError::FencedLeaderEpoch.code() } else { 0 });
    let partition = OffsetForLeaderPartition::default().with_current_leader_epoch(epoch).with_leader_epoch(0);
    let topic = OffsetForLeaderTopic::default().with_topic(name("t")).with_partitions(vec![partition]);
    let ends = client.request(3, &OffsetForLeaderEpochRequest::default().with_topics(vec![topic])).expect("a response");
    (epoch, ends.topics[0].partitions[0].end_offset)
}

/// Lets consumers detect truncation (KIP-320). The drives are changed while the broker is stopped, as the CLI does it.
#[test]
fn every_loss_of_records_begins_a_leader_epoch() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name);
    let open = || Node::open(crate::common::config(&path("b"))).expect("opened");
    assert_eq!(append_and_read_epoch(dir.path(), 2), (0, 2));
    assert!(Command::new("cp").arg("-a").args([path("a"), path("image")]).status().expect("cp is there").success());
    assert_eq!(append_and_read_epoch(dir.path(), 3), (0, 5));

    std::fs::rename(path("a"), path("lost")).and_then(|()| std::fs::rename(path("image"), path("a"))).expect("moved");
    open().add_drive(&path("a"), "test").expect("accepted");
    let (restored, end) = append_and_read_epoch(dir.path(), 4);
    assert!(restored > 0 && end == 2, "{restored} {end}");

    std::fs::rename(path("a"), path("discarded")).expect("moved");
    open().retire_drive(0, true, "test").expect("retired");
    let (discarded, end) = append_and_read_epoch(dir.path(), 7);
    assert!(discarded > restored && end == 0, "{discarded} {end}");
}

#[test]
fn a_replicated_log_takes_its_epochs_only_from_the_application() {
    let dir = tempfile::tempdir().expect("a directory");
    let options = || crate::common::config(dir.path()).default_retention(Rolling::Kafka.apply(Default::default()));
    let topic = strandline::Topic::new("t").expect("a name");
    let store = Store::open(options()).expect("a store");
    let logs = store.create_topic(&topic, 2).expect("created");
    logs.iter().for_each(|log| _ = log.reset(strandline::Offset(0)).wait().expect("rewound"));
    logs[0].begin_epoch(5).wait().expect("begun");
    drop(store);
    let node = Node::open(options()).expect("opened");
    let epochs = Vec::from_iter(
        node.topic(&topic).expect("listed").expect("a topic").partitions.values().map(|log| log.leader_epoch()),
    );
    assert!(epochs[0] == 5 && epochs[1] > 5, "{epochs:?}");
}

#[test]
fn a_producer_may_skip_sequence_numbers_once_and_only_on_a_restored_drive() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name);
    let send = |batches: &[(i32, i32)]| {
        let (_broker, address) = start(dir.path());
        let client = &mut Client::connect(address).expect("connected");
        create(client, "t", 3, &[]);
        Vec::from_iter(batches.iter().map(|(partition, sequence)| {
            let batch = crate::producers::idempotent_batch(1, 0, *sequence, &["v"]);
            let mut request = crate::common::produce_request("t", -1, batch);
            request.topic_data[0].partition_data[0].index = *partition;
            client.request(9, &request).expect("a response").responses[0].partition_responses[0].error_code
        }))
    };
    let gap = ResponseError::OutOfOrderSequenceNumber.code();
    assert_eq!(send(&[(0, 0), (1, 0)]), [0, 0]);
    assert!(Command::new("cp").arg("-a").args([path("a"), path("image")]).status().expect("cp is there").success());
    assert_eq!(send(&[(0, 1), (0, 3)]), [0, gap]);
    std::fs::rename(path("a"), path("lost")).and_then(|()| std::fs::rename(path("image"), path("a"))).expect("moved");
    Node::open(crate::common::config(&path("b"))).expect("opened").add_drive(&path("a"), "test").expect("accepted");
    assert_eq!(send(&[(1, 2), (0, 2), (0, 4)]), [gap, 0, gap]);
    assert_eq!(send(&[(0, 4), (0, 3)]), [gap, 0]);
}
