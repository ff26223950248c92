//! Loads for the `crowd` tests and the `latency` benchmark.

use crate::common::{Running, create, fetch_request, name, produce, produce_request, start_with};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{ApiVersionsRequest, CreateTopicsRequest, DeleteTopicsRequest};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::Write;
use std::time::Duration;
use strandline_broker::limits::Limits;
use strandline_kafka::own;
use strandline_testkit::kafka::Client;

fn batch(bytes: usize) -> Vec<u8> {
    own::batch(0, [(Some(1), None, Some(&vec![7; bytes][..]), &[][..])])
}

/// Produces one record to topic `t`.
pub(crate) fn produce_one(client: &mut Client, bytes: usize) {
    assert_eq!(produce(client, "t", batch(bytes)).error_code, 0);
}

/// A broker with a topic `t` of 36 MB.
pub(crate) fn broker() -> (tempfile::TempDir, Running) {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start_with(dir.path(), Limits::default());
    let client = &mut broker.client();
    assert_eq!(create(client, "t", 1, &[]), 0);
    (0..40).for_each(|_| produce_one(client, 900_000));
    (dir, broker)
}

/// Connects 5,000 clients, half of which send one request.
pub(crate) fn idle_clients(broker: &Running) -> Vec<Client> {
    let most = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most }).expect("up to what is allowed");
    assert!(most.is_none_or(|most| most > 11_000), "{most:?} files may be open: raise the hard limit (ulimit -Hn)");
    let connect = |number: usize| {
        let mut client = broker.client();
        if number.is_multiple_of(2) {
            client.request(0, &ApiVersionsRequest::default()).expect("a response");
        }
        client
    };
    (0..5_000).map(connect).collect()
}

/// Connects 300 clients that do not read, stop in mid-request or send garbage.
pub(crate) fn misbehaving_clients(broker: &Running) -> Vec<Client> {
    let corpus = std::fs::read_dir("../../fuzz/corpus/request").expect("the corpus");
    let mut corpus: Vec<_> =
        corpus.map(|entry| std::fs::read(entry.expect("an entry").path()).expect("a frame")).collect();
    // Truncate the requests, since valid ones would create topics.
    corpus.iter_mut().for_each(|frame| frame.truncate(frame.len() * 9 / 10));
    let mut bad = Vec::new();
    for number in 0..300_u32 {
        let mut client = broker.client();
        match number % 4 {
            // Sends many large fetches and reads no response.
            0 => (0..20).for_each(|_| {
                let mut request = fetch_request("t", 0, 0, 1).with_max_bytes(8 << 20);
                request.topics[0].partitions[0].partition_max_bytes = 8 << 20;
                drop(client.send(11, &request));
            }),
            // Announces a request of 8 MiB and sends half of it.
            1 => {
                let mut frame = vec![0; 4 << 20];
                frame[..8].copy_from_slice(&[0, 0x7f, 0, 0, 0, 0, 0, 9]);
                client.stream.set_write_timeout(Some(Duration::from_millis(20))).expect("set");
                drop(client.stream.write(&frame));
            }
            2 => drop(client.stream.write(&[0xff; 64])),
            3 if number % 8 == 3 => {
                let frame = &corpus[number as usize / 8 % corpus.len()];
                let length = (frame.len() as u32).to_be_bytes();
                drop(client.stream.write_all(&[&length, &frame[..]].concat()));
            }
            _ => drop(client.stream.write(&[0, 0, 0])),
        }
        bad.push(client);
    }
    bad
}

/// Creates 500 topics, writes to some and deletes them all.
pub(crate) fn churn_topics(client: &mut Client, round: usize) {
    let topics = |from: usize| (from..from + 100).map(move |number| name(&format!("many-{round}-{number}")));
    for from in (0..500).step_by(100) {
        let wanted = topics(from)
            .map(|name| CreatableTopic::default().with_name(name).with_num_partitions(1).with_replication_factor(1));
        let created =
            client.request(5, &CreateTopicsRequest::default().with_topics(wanted.collect())).expect("a response");
        assert!(created.topics.iter().all(|topic| topic.error_code == 0), "{:?}", created.topics[0]);
        let topic = &*format!("many-{round}-{from}");
        assert_eq!(client.request(9, &produce_request(topic, -1, batch(10))).map(|_| ()).ok(), Some(()));
    }
    for from in (0..500).step_by(100) {
        let request = DeleteTopicsRequest::default().with_topic_names(topics(from).collect());
        let deleted = client.request(5, &request).expect("a response");
        assert!(deleted.responses.iter().all(|topic| topic.error_code == 0), "{:?}", deleted.responses[0]);
    }
}
