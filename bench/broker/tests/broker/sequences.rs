//! Kafka's sequence and epoch rules for idempotent producers.

use crate::common::{Running, config, create, fetch, produce, produce_request, start};
use crate::producers::idempotent_batch;
use kafka_protocol::ResponseError::{self, InvalidProducerEpoch, InvalidRecord, MessageTooLarge, RequestTimedOut};
use strandline::{RangeNumber, Record, Store, Topic};
use strandline_testkit::Random;
use tempfile::TempDir;

/// The base offset of an acknowledged batch, or the error.
type Outcome = Result<i64, ResponseError>;

const OUT_OF_ORDER: Outcome = Err(ResponseError::OutOfOrderSequenceNumber);

/// A broker with the single-partition topic `t`.
struct Partition {
    broker: Running,
    directory: TempDir,
}

fn topic(name: &str) -> Topic {
    Topic::new(name).expect("a valid name")
}

fn batch(epoch: i16, sequence: i32, records: usize) -> Vec<u8> {
    idempotent_batch(1, epoch, sequence, &vec!["v"; records])
}

impl Partition {
    fn new() -> Partition {
        let directory = tempfile::tempdir().expect("a directory");
        let broker = start(directory.path());
        assert_eq!(create(&mut broker.client(), "t", 1, &[]), 0);
        Partition { broker, directory }
    }

    fn produce(&self, records: Vec<u8>) -> Outcome {
        let response = produce(&mut self.broker.client(), "t", records);
        ResponseError::try_from_code(response.error_code).map_or(Ok(response.base_offset), Err)
    }

    fn send(&self, epoch: i16, sequence: i32, records: usize) -> Outcome {
        self.produce(batch(epoch, sequence, records))
    }

    fn end(&self) -> i64 {
        fetch(&mut self.broker.client(), "t", 0).high_watermark
    }

    fn restart(self, while_stopped: impl FnOnce(&Store)) -> Partition {
        drop(self.broker);
        while_stopped(&Store::open(config(self.directory.path())).expect("a store"));
        Partition { broker: start(self.directory.path()), directory: self.directory }
    }
}

fn delete_snapshots(store: &Store) {
    store.delete_topic(&topic("__producer_state")).expect("deleted");
}

#[test]
fn only_an_exact_match_is_a_duplicate_before_and_after_a_restart() {
    let check = |t: Partition| {
        for (sequence, records) in [(0, 5), (0, 1), (1, 1), (2, 2), (2, 4), (4, 2), (6, 1)] {
            assert_eq!(t.send(0, sequence, records), OUT_OF_ORDER, "{records} from {sequence}");
        }
        assert_eq!((t.send(0, 0, 2), t.send(0, 2, 3), t.end()), (Ok(0), Ok(2), 5));
        t
    };
    let write_snapshot_without_counts = |store: &Store| {
        let log = store.log(&topic("__producer_state"), RangeNumber::default()).expect("a log");
        let value = br#"{"until":5,"producers":[{"id":1,"epoch":0,"next":5,"batches":[[0,0],[2,2]]}]}"#;
        let mut batch = log.batch();
        batch.push(&Record { key: Some(b"t 0"), value: Some(value), ..Record::default() }).expect("pushed");
        log.append_blocking(batch.build().expect("a batch")).expect("appended");
    };
    let t = Partition::new();
    assert_eq!([t.send(0, 0, 2), t.send(0, 2, 3)], [Ok(0), Ok(2)]);
    let t = check(check(t).restart(|_| ()));
    let t = check(t.restart(write_snapshot_without_counts));
    check(t.restart(delete_snapshots));
}

#[test]
fn a_new_epoch_starts_at_zero_and_then_fences_the_old_one() {
    let t = Partition::new();
    assert_eq!(t.send(3, 7, 1), Ok(0), "an unknown producer starts anywhere");
    assert_eq!([t.send(4, 8, 1), t.send(3, 8, 1), t.send(4, 0, 1)], [OUT_OF_ORDER, Ok(1), Ok(2)]);
    let t = t.restart(|_| ());
    assert_eq!([t.send(3, 8, 1), t.send(3, 9, 1)], [Err(InvalidProducerEpoch); 2]);
}

#[test]
fn a_rejected_batch_leaves_the_last_five_intact() {
    let t = Partition::new();
    (0..6).for_each(|sequence| assert_eq!(t.send(0, sequence, 1), Ok(sequence.into())));
    assert_eq!(t.produce(idempotent_batch(1, 0, 6, &[&"x".repeat(2 << 20)])), Err(MessageTooLarge));
    assert_eq!([t.send(0, 1, 1), t.send(0, 0, 1), t.send(0, 6, 2)], [Ok(1), OUT_OF_ORDER, Ok(6)]);
}

#[test]
fn negative_sequences_and_anything_but_one_batch_are_invalid() {
    let t = Partition::new();
    let invalid = [batch(0, -1, 1), [batch(0, 0, 1), batch(0, 1, 1)].concat(), Vec::new()];
    assert_eq!(invalid.map(|records| t.produce(records)), [Err(InvalidRecord); 3]);
    assert_eq!(t.send(0, 0, 1), Ok(0));
}

#[test]
fn batches_in_flight_are_stored_once() {
    let t = Partition::new();
    let mut request = produce_request("t", -1, batch(0, 0, 2));
    for records in [batch(0, 0, 2), batch(0, 0, 5), batch(0, 2, 1)] {
        request.topic_data.extend(produce_request("t", -1, records).topic_data);
    }
    let response = t.broker.client().request(9, &request).expect("a response");
    let codes: Vec<_> = response.responses.iter().map(|topic| topic.partition_responses[0].error_code).collect();
    assert!([0, RequestTimedOut.code()].contains(&codes[1]) && codes[2] != 0, "{codes:?}");
    assert_eq!((codes[0], codes[3], t.end(), t.send(0, 0, 5)), (0, 0, 3, OUT_OF_ORDER));
}

#[test]
fn without_a_snapshot_every_segment_is_replayed() {
    let t = Partition::new();
    let send = |t: &Partition, producer| t.produce(idempotent_batch(producer, 0, 0, &["v"]));
    for producer in 0..4 {
        assert_eq!(send(&t, producer), Ok(producer));
        t.broker.store.log(&topic("t"), RangeNumber::default()).expect("a log").seal().wait().expect("sealed");
    }
    assert_eq!(send(&t.restart(delete_snapshots), 0), Ok(0));
}

#[test]
fn a_topic_deleted_through_the_store_is_recreated_without_producer_state() {
    let t = Partition::new();
    assert_eq!(t.send(0, 0, 1), Ok(0));
    t.broker.store.delete_topic(&topic("t")).expect("deleted");
    assert_eq!(create(&mut t.broker.client(), "t", 1, &[]), 0);
    assert_eq!((t.send(0, 0, 1), t.end()), (Ok(0), 1));
}

#[test]
fn random_batches_across_the_wrap_around_match_a_model() {
    let add = |sequence: i32, count: i32| sequence.wrapping_add(count) & i32::MAX;
    let (mut t, mut random, first) = (Partition::new(), Random::new(1), i32::MAX - 20);
    assert_eq!(t.send(1, first, 1), Ok(0));
    let (mut current, mut next, mut end, mut stored) = (1, first + 1, 1, vec![((first, 1), 0)]);
    for step in 1..600 {
        if step % 200 == 0 {
            assert!(next < first, "the sequence has wrapped");
            t = t.restart(|_| ());
        }
        let epoch = current + if step > 200 { random.pick(&[-1, 0, 0, 0, 0, 0, 1]) } else { 0 };
        let near = add(next, random.below(16) as i32 - 13);
        let (sequence, records) = (random.pick(&[0, next, near, near, near]), 1 + random.below(3));
        if epoch > current && sequence == 0 {
            (current, next, stored) = (epoch, 0, Vec::new());
        }
        let expected = match stored.iter().rev().take(5).find(|(range, _)| *range == (sequence, records)) {
            _ if epoch < current => Err(InvalidProducerEpoch),
            _ if epoch > current => OUT_OF_ORDER,
            Some((_, offset)) => Ok(*offset),
            None if sequence == next => Ok(end),
            None => OUT_OF_ORDER,
        };
        assert_eq!(t.send(epoch, sequence, records), expected, "step {step}: {records} from {sequence}");
        if expected == Ok(end) {
            stored.push(((sequence, records), end));
            (next, end) = (add(next, records as i32), end + records as i64);
        }
    }
    assert_eq!(t.end(), end);
}

#[test]
fn a_batch_that_was_refused_before_its_topic_existed_is_not_overtaken() {
    let directory = tempfile::tempdir().expect("a directory");
    let partition = Partition { broker: start(directory.path()), directory };
    assert_eq!(partition.send(0, 0, 2), Err(ResponseError::UnknownTopicOrPartition));
    assert_eq!(create(&mut partition.broker.client(), "t", 1, &[]), 0);
    assert_eq!(partition.send(0, 2, 1), Err(RequestTimedOut));
    assert_eq!([partition.send(0, 0, 2), partition.send(0, 2, 1)], [Ok(0), Ok(2)]);
}

#[test]
fn a_batch_that_was_refused_under_an_old_topic_id_is_not_overtaken() {
    let t = Partition::new();
    let id = || {
        let request = kafka_protocol::messages::MetadataRequest::default().with_topics(None);
        let topics = t.broker.client().request(12, &request).expect("a response").topics;
        topics.iter().find(|topic| !topic.is_internal).expect("listed").topic_id
    };
    let send = |id, sequence| {
        let mut request = produce_request("", -1, batch(0, sequence, 1));
        request.topic_data[0].topic_id = id;
        let response = t.broker.client().request(13, &request).expect("a response");
        ResponseError::try_from_code(response.responses[0].partition_responses[0].error_code)
    };
    let first = id();
    assert_eq!(send(first, 0), None);
    for deletion in 0..2 {
        t.broker.store.delete_topic(&topic("t")).expect("deleted");
        assert_eq!(create(&mut t.broker.client(), "t", 1, &[]), 0);
        if deletion == 0 {
            assert_eq!(send(first, 1), Some(ResponseError::UnknownTopicId));
        }
        assert_eq!(send(id(), 2), Some(RequestTimedOut));
    }
    assert_eq!((send(id(), 1), send(id(), 2), t.end()), (None, None, 2));
}
