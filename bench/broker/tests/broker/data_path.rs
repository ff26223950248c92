//! Fetch sessions, concurrent reads from the bucket, and producers on several network threads.

use crate::admin::keyed;
use crate::common::*;
use crate::producers::{numbered, producer};
use futures_util::stream::BoxStream;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::ForgottenTopic;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::*;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use strandline::remote::{Bucket, Bytes, Condition, Object, ObjectInfo, RemoteError, Request};
use strandline::{Config, Topic};
use strandline_broker::limits::Limits;
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::tiering::TierSweep;
use strandline_testkit::kafka::Client;

fn fetch_all(partitions: i32, wait_ms: i32) -> FetchRequest {
    let mut request = fetch_request("t", 0, wait_ms, 1).with_max_bytes(50 << 20);
    request.topics[0].partitions =
        (0..partitions).map(|index| request.topics[0].partitions[0].clone().with_partition(index)).collect();
    request
}

fn produce_to(client: &mut Client, partition: i32) {
    let mut request = produce_request("t", -1, keyed("k", Some(&[7; 5_000])));
    request.topic_data[0].partition_data[0].index = partition;
    assert_eq!(client.request(9, &request).expect("a response").responses[0].partition_responses[0].error_code, 0);
}

/// Each listed partition, and whether it has records.
fn listed(response: &FetchResponse) -> Vec<(i32, bool)> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    partitions
        .map(|data| (data.partition_index, data.records.as_ref().is_some_and(|records| !records.is_empty())))
        .collect()
}

#[test]
fn a_session_lists_only_what_has_changed_and_serves_partitions_in_turn() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let [consumer, writer] = &mut [broker.client(), broker.client()];
    create(writer, "t", 3, &[]);
    let full = consumer.request(12, &fetch_all(3, 0).with_session_epoch(0)).expect("a response");
    assert_eq!(listed(&full), [(0, false), (1, false), (2, false)]);
    let next = |epoch, wait_ms| {
        fetch_all(0, wait_ms).with_session_id(full.session_id).with_session_epoch(epoch).with_max_bytes(1)
    };
    assert_eq!(listed(&consumer.request(12, &next(1, 0)).expect("a response")), []);
    consumer.send(12, &next(2, 60_000)).expect("sent");
    produce_to(writer, 1);
    assert_eq!(listed(&consumer.receive::<FetchRequest>(12).expect("a response")), [(1, true)]);
    produce_to(writer, 2);
    assert_eq!(
        [3, 4].map(|epoch| listed(&consumer.request(12, &next(epoch, 0)).expect("a response"))),
        [[(2, true)], [(1, true)]]
    );
    let forgotten = vec![ForgottenTopic::default().with_topic(name("t")).with_partitions(vec![1, 2])];
    assert_eq!(
        listed(&consumer.request(12, &next(5, 0).with_forgotten_topics_data(forgotten)).expect("a response")),
        []
    );
    assert_eq!(
        consumer.request(12, &next(5, 0)).expect("a response").error_code,
        ResponseError::InvalidFetchSessionEpoch.code()
    );

    writer.request(4, &DeleteTopicsRequest::default().with_topic_names(vec![name("t")])).expect("a response");
    assert_eq!(
        consumer.request(12, &next(6, 60_000)).expect("a response").responses[0].partitions[0].error_code,
        ResponseError::UnknownTopicOrPartition.code()
    );
    create(writer, "t", 1, &[]);
    produce_to(writer, 0);
    assert_eq!(listed(&consumer.request(12, &next(7, 0)).expect("a response")), [(0, true)]);
}

#[test]
fn a_producer_that_resends_on_several_connections_under_overload_is_stored_once_and_in_order() {
    const BATCHES: i32 = 200;
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start_configured(Config { outstanding_max: 4, ..config(dir.path()) }, Limits::default(), None, None);
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let id = producer(client);
    let send_all = || {
        let mut client = broker.client();
        (0..BATCHES)
            .for_each(|sequence| client.send(9, &produce_request("t", -1, numbered(id, sequence, "v"))).expect("sent"));
        for sequence in 0..BATCHES {
            let response = client
                .receive::<ProduceRequest>(9)
                .expect("a response")
                .responses
                .remove(0)
                .partition_responses
                .remove(0);
            assert!(
                response.error_code != 0 || response.base_offset == i64::from(sequence),
                "{sequence}: {response:?}"
            );
        }
    };
    std::thread::scope(|scope| (0..4).for_each(|_| _ = scope.spawn(send_all)));
    send_all();
    assert_eq!(fetch(client, "t", 0).high_watermark, i64::from(BATCHES));
}

/// Counts reads of segments, and blocks them while the gate is locked.
#[derive(Debug)]
struct Gated {
    bucket: Arc<dyn Bucket>,
    gate: Arc<tokio::sync::RwLock<()>>,
    reads: AtomicUsize,
}

impl Bucket for Gated {
    fn url(&self) -> &str {
        self.bucket.url()
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> Request<Object> {
        self.reads.fetch_add(1, Relaxed);
        let (gate, request) = (self.gate.clone(), self.bucket.get(key, range));
        Box::pin(async move {
            drop(gate.read().await);
            request.await
        })
    }

    fn put(&self, key: &str, bytes: Bytes, condition: Condition) -> Request<()> {
        self.bucket.put(key, bytes, condition)
    }

    fn delete(&self, keys: Vec<String>) -> Request<()> {
        self.bucket.delete(keys)
    }

    fn list(&self, directory: &str) -> BoxStream<'static, Result<ObjectInfo, RemoteError>> {
        self.bucket.list(directory)
    }
}

#[test]
fn evicted_partitions_are_read_together_and_a_hung_bucket_does_not_block_local_ones() {
    let [dir, objects] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let bucket =
        strandline_remote::Remote::new(format!("file://{}", objects.path().display())).connect().expect("a bucket");
    let bucket = Arc::new(Gated { bucket, gate: Arc::default(), reads: 0.into() });
    let broker = start_configured(config(dir.path()).remote(bucket.clone()), Limits::default(), None, None);
    let client = &mut broker.client();
    create(client, "t", 41, &[("local.retention.bytes", "0")]);
    (0..41).for_each(|partition| produce_to(client, partition));
    let logs = broker.store.create_topic(&Topic::new("t").expect("a name"), 40).expect("logs");
    logs.iter().for_each(|log| drop(log.seal().wait().expect("sealed")));
    let mut sweep = TierSweep::new(SharedClock::of(&broker.store));
    let mut evicted = 0;
    // A pass skips the segment that is being shrunk.
    crate::operating::until(|| {
        evicted += sweep.pass(&broker.store, read_of(&broker.store), &Default::default()).expect("a pass").evicted;
        evicted == 40
    });

    let hung = bucket.gate.blocking_write();
    bucket.reads.store(0, Relaxed);
    let response = client.request(12, &fetch_all(41, 200)).expect("a response");
    assert_eq!(listed(&response), Vec::from_iter((0..41).map(|partition| (partition, partition == 40))));
    crate::operating::until(|| bucket.reads.load(Relaxed) >= 16);
    drop(hung);
    crate::operating::until(|| {
        listed(&client.request(12, &fetch_all(41, 10_000)).expect("a response"))
            .iter()
            .all(|(_, has_records)| *has_records)
    });

    for (timestamp, offset) in [(-2, 0), (-4, 1), (-5, 0)] {
        let topic = ListOffsetsTopic::default()
            .with_name(name("t"))
            .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(timestamp)]);
        assert_eq!(
            client.request(9, &ListOffsetsRequest::default().with_topics(vec![topic])).expect("a response").topics[0]
                .partitions[0]
                .offset,
            offset
        );
    }
    let directory =
        client.request(2, &DescribeLogDirsRequest::default().with_topics(None)).expect("a response").results.remove(0);
    let partitions = &directory.topics.iter().find(|topic| topic.name == name("t")).expect("the topic").partitions;
    assert!(partitions.iter().all(|partition| (partition.partition_size > 0) == (partition.partition_index == 40)));
}

#[test]
fn a_large_batch_on_disk_is_not_starved_by_a_busy_partition() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    create(&mut broker.client(), "t", 2, &[]);
    produce_to(&mut broker.client(), 0);
    drop(broker);
    let broker = start(dir.path());
    let client = &mut broker.client();
    let mut request = fetch_all(2, 0);
    request.topics[0].partitions[0].partition_max_bytes = 100;
    client.request(12, &request).expect("a response");
    produce_to(client, 1);
    assert_eq!(listed(&client.request(12, &request).expect("a response")), [(0, true), (1, true)]);
}

#[test]
fn compressed_native_batches_count_against_the_fetch_limit_at_their_uncompressed_size() {
    use strandline::{Codec, RangeNumber, Record, Store, Topic};
    let directory = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(directory.path())).expect("a store");
    let log = store.log(&Topic::new("t").expect("a name"), RangeNumber::default()).expect("a log");
    for _ in 0..5 {
        let mut batch = log.batch();
        batch.push(&Record { value: Some(&vec![0; 300_000]), ..Record::default() }).expect("a record");
        log.append_blocking(batch.build_compressed(Codec::Lz4).expect("a batch")).expect("an append");
    }
    store.close().expect("a clean close");
    let broker = start(directory.path());
    let batches = [0, 3].map(|from| fetch(&mut broker.client(), "t", from).records.expect("records").len() / 300_000);
    assert_eq!(batches, [3, 2]);
}
