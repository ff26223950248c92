//! Idempotent producers. A retried batch is stored once, with the durability that the retry requests.

use crate::common::{config, create, fetch, produce, produce_request, start, start_configured};
use crate::protocol::batch;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{InitProducerIdRequest, ProduceRequest};
use std::time::{Duration, Instant};
use strandline::{Config, RangeNumber, Topic};
use strandline_testkit::kafka::Client;

/// Obtains a new producer ID.
pub(crate) fn producer(client: &mut Client) -> i64 {
    let response = client.request(1, &InitProducerIdRequest::default().with_transactional_id(None));
    response.expect("a response").producer_id.0
}

/// An idempotent batch with one record.
pub(crate) fn numbered(producer: i64, sequence: i32, value: &str) -> Vec<u8> {
    idempotent_batch(producer, 0, sequence, &[value])
}

pub(crate) fn idempotent_batch(producer: i64, epoch: i16, sequence: i32, values: &[&str]) -> Vec<u8> {
    let mut numbered = batch(values);
    numbered[43..51].copy_from_slice(&producer.to_be_bytes());
    numbered[51..53].copy_from_slice(&epoch.to_be_bytes());
    numbered[53..57].copy_from_slice(&sequence.to_be_bytes());
    let crc = crc32c::crc32c(&numbered[21..]);
    numbered[17..21].copy_from_slice(&crc.to_be_bytes());
    numbered
}

#[test]
fn a_producer_that_sends_a_batch_again_stores_it_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let numbered = numbered(producer(client), 0, "v");
    assert_eq!(
        [produce(client, "t", numbered.clone()), produce(client, "t", numbered)].map(|of| of.base_offset),
        [0, 0]
    );
    assert_eq!(fetch(client, "t", 0).high_watermark, 1);
}

/// A retry with `acks=all` must not be acknowledged while the original is only written.
#[test]
fn a_retry_with_acks_all_waits_until_the_original_is_durable() {
    let dir = tempfile::tempdir().expect("a directory");
    // Each round waits for one flush interval.
    let config = Config { flush_interval: Duration::from_millis(10), ..config(dir.path()) };
    let broker = start_configured(config, Default::default(), None, None);
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let log = broker.store.log(&Topic::new("t").expect("a valid name"), RangeNumber::default()).expect("a log");
    let (producer, mut early) = (producer(client), 0);
    for number in 0..100 {
        let batch = numbered(producer, number, "v");
        let offsets = [1, -1].map(|acks| {
            let response = client.request(9, &produce_request("t", acks, batch.clone())).expect("a response");
            early += i32::from(log.latest().0 <= number as u64);
            response.responses[0].partition_responses[0].base_offset
        });
        assert_eq!(offsets, [i64::from(number); 2]);
        assert!(log.latest().0 > number as u64, "{number} is only written");
    }
    assert!(early > 0, "every batch was durable at once, so the test proves nothing");
}

/// A batch's result must be recorded even if no response is sent, or its retries would time out forever.
#[test]
fn a_producer_continues_on_a_new_connection() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    // The connection often, but not always, closes before the batch is stored.
    for round in 0..30 {
        let numbered = numbered(producer(client), 0, "v");
        broker.client().send(9, &produce_request("t", -1, numbered.clone())).expect("sent");
        let deadline = Instant::now() + Duration::from_secs(10);
        let response = loop {
            let response = produce(client, "t", numbered.clone());
            if response.error_code != ResponseError::RequestTimedOut.code() {
                break response;
            }
            assert!(Instant::now() < deadline, "round {round}: the batch is still in flight");
            std::thread::sleep(Duration::from_millis(2));
        };
        assert_eq!((response.error_code, response.base_offset), (0, round));
    }
    assert_eq!(fetch(client, "t", 0).high_watermark, 30);
}

/// A rejection must not reset the producer's state, or retries of its other batches would be stored twice.
#[test]
fn a_rejected_batch_does_not_reset_the_producer_state() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let id = producer(client);
    let too_large = "x".repeat(2 << 20);
    for (sequence, value) in [(0, "a"), (1, &too_large[..]), (2, "c")] {
        client.send(9, &produce_request("t", -1, numbered(id, sequence, value))).expect("sent");
    }
    let codes = [(); 3].map(|()| {
        let response = client.receive::<ProduceRequest>(9).expect("a response");
        response.responses[0].partition_responses[0].error_code
    });
    let (large, early) = (ResponseError::MessageTooLarge.code(), ResponseError::RequestTimedOut.code());
    assert_eq!(codes, [0, large, early]);
    let again =
        [(0, "a"), (1, "b"), (2, "c")].map(|(sequence, value)| produce(client, "t", numbered(id, sequence, value)));
    assert_eq!(again.map(|response| (response.error_code, response.base_offset)), [(0, 0), (0, 1), (0, 2)]);
}
