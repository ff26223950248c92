//! Tests of the broker's responses at the level of the Kafka protocol.

use crate::common::{
    NEVER, create, fetch, fetch_request, is_cut_off_when_dripping, name, produce, produce_request, start, start_with,
    text, versions,
};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::fetch_request::ForgottenTopic;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, CreateTopicsRequest, EndTxnRequest, FetchRequest, FindCoordinatorRequest,
    InitProducerIdRequest, ListOffsetsRequest, MetadataRequest, ProduceRequest,
};
use std::io::{ErrorKind, Read, Write};
use std::time::{Duration, Instant};
use strandline::{Codec, Offset, RangeNumber, Topic};
use strandline_broker::limits::Limits;
use strandline_kafka::{BatchHeader, HEADER_BYTES, codec, own};
use strandline_testkit::kafka::Client;

pub(crate) fn batch(values: &[&str]) -> Vec<u8> {
    own::batch(
        0,
        values.iter().enumerate().map(|(at, value)| (Some(at as i64 * 10), None, Some(value.as_bytes()), &[][..])),
    )
}

/// Whether the broker still responds on this connection.
fn responds(client: &mut Client) -> bool {
    client.request(0, &ApiVersionsRequest::default()).is_ok_and(|response| response.error_code == 0)
}

#[test]
fn a_batch_is_served_as_sent_except_for_its_offset() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    assert_eq!(create(client, "news", 1, &[]), 0);
    let sent = batch(&["high tide", "low tide"]);
    assert_eq!(produce(client, "news", sent.clone()).base_offset, 0);
    let again = produce(client, "news", sent.clone());
    assert_eq!((again.error_code, again.base_offset), (0, 2));
    let read = fetch(client, "news", 2);
    assert_eq!((read.error_code, read.high_watermark, read.log_start_offset), (0, 4, 0));
    let records = read.records.expect("records");
    assert_eq!(records[16..], sent[16..]);
    assert_eq!(BatchHeader::check(&records).map(|header| header.base), Ok(2));
}

#[test]
fn what_was_stored_is_there_after_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = start(dir.path());
    assert_eq!(produce_once(&mut first.client()), 0);
    drop(first);
    let second = start(dir.path());
    assert_eq!(fetch(&mut second.client(), "kept", 0).high_watermark, 1);
}

fn produce_once(client: &mut Client) -> i16 {
    create(client, "kept", 1, &[]);
    produce(client, "kept", batch(&["v"])).error_code
}

#[test]
fn an_out_of_range_fetch_reports_the_bounds() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    produce(client, "t", batch(&["a", "b"]));
    for from in [3, i64::MAX, -1] {
        let read = fetch(client, "t", from);
        assert_eq!(read.error_code, ResponseError::OffsetOutOfRange.code(), "{from}");
        assert_eq!((read.log_start_offset, read.high_watermark), (0, 2));
    }
    assert_eq!(fetch(client, "t", 2).error_code, 0, "the end is in range");
}

#[test]
fn a_damaged_batch_is_refused_and_not_stored() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let mut bad = batch(&["a", "b"]);
    *bad.last_mut().expect("bytes") ^= 1;
    let response = produce(client, "t", bad);
    assert_eq!(response.error_code, ResponseError::CorruptMessage.code());
    assert_eq!(fetch(client, "t", 0).high_watermark, 0);
}

/// A zstd batch with the header of `plain`, the given `records`, and a record count of `count`.
fn packed(plain: &[u8], records: &[u8], count: i32) -> Vec<u8> {
    let packed = codec::pack(Codec::Zstd, records.to_vec()).expect("packed");
    let mut batch = [&plain[..HEADER_BYTES], &packed].concat();
    let length = (batch.len() - 12) as u32;
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[22] = 4;
    batch[23..27].copy_from_slice(&(count - 1).to_be_bytes());
    batch[57..61].copy_from_slice(&count.to_be_bytes());
    let crc = crc32c::crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch
}

/// If only the checksum were verified, consumers could get undecodable records, or offsets without a record.
#[test]
fn the_records_of_a_compressed_batch_are_validated() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let plain = batch(&["a", "b"]);
    let packed = |records: &[u8], count: i32| packed(&plain, records, count);
    let records = &plain[HEADER_BYTES..];
    let bad = [packed(b"no records", 2), packed(records, 1_000), packed(records, 1), packed(&[], 2)];
    for bad in bad {
        assert_eq!(produce(client, "t", bad).error_code, ResponseError::InvalidRecord.code());
    }
    assert_eq!(produce(client, "t", packed(records, 2)).error_code, 0);
    assert_eq!(fetch(client, "t", 0).high_watermark, 2);
}

#[test]
fn a_fetch_waits_for_min_bytes_up_to_max_wait() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let begin = Instant::now();
    let response = client.request(11, &fetch_request("t", 0, 300, 1)).expect("a response");
    assert_eq!(response.responses[0].partitions[0].records.as_deref(), Some(&b""[..]));
    assert!(begin.elapsed() >= Duration::from_millis(300), "{:?}", begin.elapsed());

    client.send(11, &fetch_request("t", 0, NEVER.as_millis() as i32, 100)).expect("sent");
    let other = &mut broker.client();
    for _ in 0..2 {
        std::thread::sleep(Duration::from_millis(50));
        produce(other, "t", batch(&["v"]));
    }
    let response = client.receive::<FetchRequest>(11).expect("a response");
    let bytes = response.responses[0].partitions[0].records.as_ref().map_or(0, |records| records.len());
    assert!(bytes >= 100, "{bytes} bytes");
}

#[test]
fn a_waiting_fetch_returns_when_a_record_arrives() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let (client, other) = (&mut broker.client(), &mut broker.client());
    create(client, "t", 1, &[]);
    client.send(11, &fetch_request("t", 0, NEVER.as_millis() as i32, 1)).expect("sent");
    std::thread::sleep(Duration::from_millis(100));
    produce(other, "t", batch(&["v"]));
    let response = client.receive::<FetchRequest>(11).expect("a response");
    assert_eq!(response.responses[0].partitions[0].high_watermark, 1);
}

#[test]
fn internal_topics_do_not_count_against_the_topic_limit() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start_with(dir.path(), Limits { topics_max: 2, ..Limits::default() });
    let client = &mut broker.client();
    assert_eq!(create(client, "a", 1, &[]), 0);
    client.request(3, &FindCoordinatorRequest::default().with_key(text("g"))).expect("a response");
    assert_eq!([create(client, "b", 1, &[]), create(client, "c", 1, &[])], [0, ResponseError::PolicyViolation.code()]);
}

/// Waiting would only reread the same data until the deadline.
#[test]
fn a_fetch_does_not_wait_for_more_than_fits_in_its_response() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    for _ in 0..5 {
        produce(client, "t", batch(&[&"x".repeat(10_000)]));
    }
    let mut request = fetch_request("t", 0, NEVER.as_millis() as i32, 1 << 20);
    request.topics[0].partitions[0].partition_max_bytes = 25_000;
    let response = client.request(11, &request).expect("a response");
    let bytes = response.responses[0].partitions[0].records.as_ref().map_or(0, |records| records.len());
    assert_eq!(bytes / 10_000, 2);
}

#[test]
fn only_the_first_batch_may_exceed_the_fetch_size() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let large = "x".repeat(10_000);
    for _ in 0..5 {
        produce(client, "t", batch(&[&large]));
    }
    let mut bytes_at_most = |limit: i32| {
        let mut request = fetch_request("t", 0, 0, 0);
        request.topics[0].partitions[0].partition_max_bytes = limit;
        let response = client.request(11, &request).expect("a response");
        response.responses[0].partitions[0].records.as_ref().map_or(0, |records| records.len()) / 10_000
    };
    assert_eq!([bytes_at_most(1), bytes_at_most(25_000), bytes_at_most(1 << 20)], [1, 2, 5]);
    // A first batch that does not fit any more waits for the next fetch.
    create(client, "u", 1, &[]);
    produce(client, "u", batch(&[&large]));
    let mut request = fetch_request("t", 0, 0, 0).with_max_bytes(15_000);
    request.topics.extend(fetch_request("u", 0, 0, 0).topics);
    let response = client.request(11, &request).expect("a response");
    let bytes =
        |topic: usize| response.responses[topic].partitions[0].records.as_ref().map_or(0, |records| records.len());
    assert_eq!((bytes(0) / 10_000, bytes(1)), (1, 0));
}

#[test]
fn a_topic_that_was_deleted_elsewhere_is_unknown() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    broker.store.delete_topic(&strandline::Topic::new("t").expect("a valid name")).expect("deleted");
    for _ in 0..2 {
        assert_eq!(produce(client, "t", batch(&["v"])).error_code, ResponseError::UnknownTopicOrPartition.code());
    }
    assert_eq!(create(client, "t", 1, &[]), 0);
}

#[test]
fn offsets_are_found_by_time_within_a_batch() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    produce(client, "t", batch(&["at 0", "at 10", "at 20"]));
    let mut at = |time_ms| {
        let partition = ListOffsetsPartition::default().with_timestamp(time_ms);
        let topic = ListOffsetsTopic::default().with_name(name("t")).with_partitions(vec![partition]);
        let response = client.request(5, &ListOffsetsRequest::default().with_topics(vec![topic])).expect("a response");
        let found = &response.topics[0].partitions[0];
        (found.offset, found.timestamp)
    };
    assert_eq!(
        [at(-2), at(-1), at(0), at(5), at(10), at(20), at(21)],
        [(0, -1), (3, -1), (0, 0), (1, 10), (1, 10), (2, 20), (-1, -1)]
    );
    // A lookup must not return a trimmed offset, which would reset the consumer to the end.
    let log = broker.store.log(&Topic::new("t").expect("a valid name"), RangeNumber::default()).expect("a log");
    log.trim(Offset(2)).wait().expect("trimmed");
    assert_eq!([at(0), at(5)], [(2, 20), (2, 20)]);
    produce(&mut broker.client(), "t", batch(&["at 0", "at 10"]));
    log.trim(Offset(3)).wait().expect("trimmed");
    assert_eq!([at(0), at(5), at(11)], [(3, 0), (4, 10), (-1, -1)]);
}

/// Decompression must not run on a network thread.
#[test]
fn other_clients_are_served_while_a_large_batch_is_decompressed() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let plain = batch(&[&"0".repeat(60 << 20)]);
    assert_eq!(produce(client, "t", packed(&plain, &plain[HEADER_BYTES..], 1)).error_code, 0);
    let topic = ListOffsetsTopic::default()
        .with_name(name("t"))
        .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(0)]);
    let requester = std::thread::spawn({
        let mut requester = broker.client();
        move || requester.request(5, &ListOffsetsRequest::default().with_topics(vec![topic; 20])).expect("a response")
    });
    let mut response_count = 0;
    while !requester.is_finished() {
        assert!(responds(client));
        response_count += 1;
    }
    let found = requester.join().expect("no panic");
    assert!(found.topics[0].partitions.iter().all(|of| (of.error_code, of.offset) == (0, 0)));
    assert!(response_count > 100, "{response_count} responses while 20 batches were unpacked");
}

#[test]
fn with_acks_0_batches_are_stored_without_a_response() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    for _ in 0..10 {
        client.send(9, &produce_request("t", 0, batch(&["v"]))).expect("sent");
    }
    assert!(responds(client), "the next response belongs to the next request");
    let deadline = Instant::now() + Duration::from_secs(10);
    while fetch(client, "t", 0).high_watermark < 10 {
        assert!(Instant::now() < deadline, "not all of it became durable");
    }
    let written = client.request(9, &produce_request("t", 1, batch(&["v"]))).expect("a response");
    assert_eq!(written.responses[0].partition_responses[0].base_offset, 10);
}

#[test]
fn pipelined_requests_get_their_responses_in_order() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    for _ in 0..200 {
        client.send(9, &produce_request("t", -1, batch(&["v"]))).expect("sent");
    }
    for offset in 0..200 {
        let response = client.receive::<ProduceRequest>(9).expect("a response");
        assert_eq!(response.responses[0].partition_responses[0].base_offset, offset);
    }
}

#[test]
fn metadata_creates_a_topic_only_if_the_request_allows_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    let mut lookup = |topic: &str, may_create: bool| {
        let wanted = MetadataRequestTopic::default().with_name(Some(name(topic)));
        let request =
            MetadataRequest::default().with_topics(Some(vec![wanted])).with_allow_auto_topic_creation(may_create);
        let response = client.request(9, &request).expect("a response");
        (response.topics[0].error_code, response.topics[0].partitions.len())
    };
    assert_eq!(lookup("t", false), (ResponseError::UnknownTopicOrPartition.code(), 0));
    assert_eq!(lookup("t", true), (0, 1));
    assert_eq!(lookup("t", false), (0, 1));
    assert_eq!(lookup("a/b", true), (ResponseError::InvalidTopicException.code(), 0));
    // Duplicates are removed, or a small request could cause a huge response.
    let wanted = MetadataRequestTopic::default().with_name(Some(name("t")));
    let often = MetadataRequest::default().with_topics(Some(vec![wanted; 10_000]));
    assert_eq!(client.request(9, &often).expect("a response").topics.len(), 1);
}

/// With a stale topic list, the broker would recreate them with other configs and fewer partitions, or delete them if
/// those configs were rejected.
#[test]
fn topics_created_through_the_store_are_visible_at_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    let partitions = |client: &mut Client, topic: &str| {
        let wanted = MetadataRequestTopic::default().with_name(Some(name(topic)));
        let request = MetadataRequest::default().with_topics(Some(vec![wanted])).with_allow_auto_topic_creation(true);
        client.request(9, &request).expect("a response").topics[0].partitions.len()
    };
    // This refreshes the broker's topic list just before the topics are created.
    assert_eq!(partitions(client, "first"), 1);
    for topic in ["created", "asked-for"] {
        let topic = strandline::Topic::new(topic).expect("a valid name");
        broker.store.create_topic(&topic, 3).expect("created");
    }
    assert_eq!(create(client, "created", 1, &[]), ResponseError::TopicAlreadyExists.code());
    assert_eq!([partitions(client, "created"), partitions(client, "asked-for")], [3, 3]);
}

/// Encoding fails if a response sets a field that its version lacks.
#[test]
fn every_supported_version_gets_a_response() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let versions = versions(client);
    let mut response_count = 0;
    for topic in ["t", "none"] {
        let error = if topic == "t" { 0 } else { ResponseError::UnknownTopicOrPartition.code() };
        // `isolation.rs` has the versions that need a topic ID.
        for version in versions(ApiKey::Produce).filter(|version| *version < 13) {
            let response = client.request(version, &produce_request(topic, -1, batch(&["v"]))).expect("a response");
            assert_eq!(response.responses[0].partition_responses[0].error_code, error, "Produce {version}");
            response_count += 1;
        }
        for version in versions(ApiKey::Fetch).filter(|version| *version < 13) {
            let request = fetch_request(topic, 0, 0, 0).with_session_epoch(if version < 7 { 0 } else { -1 });
            let response = client.request(version, &request).expect("a response");
            assert_eq!(response.responses[0].partitions[0].error_code, error, "Fetch {version}");
            response_count += 1;
        }
        for version in versions(ApiKey::ListOffsets) {
            let wanted = ListOffsetsTopic::default()
                .with_name(name(topic))
                .with_partitions(vec![ListOffsetsPartition::default()]);
            let response =
                client.request(version, &ListOffsetsRequest::default().with_topics(vec![wanted])).expect("a response");
            assert_eq!(response.topics[0].partitions[0].error_code, error, "ListOffsets {version}");
            response_count += 1;
        }
        for version in versions(ApiKey::Metadata) {
            let wanted = MetadataRequestTopic::default().with_name(Some(name(topic)));
            let request =
                MetadataRequest::default().with_topics(Some(vec![wanted])).with_allow_auto_topic_creation(version < 4);
            let response = client.request(version, &request).expect("a response");
            assert_eq!(response.topics[0].error_code, 0, "Metadata {version}");
            response_count += 1;
        }
    }
    for version in versions(ApiKey::CreateTopics) {
        let wanted = CreatableTopic::default().with_name(name("t")).with_num_partitions(1).with_replication_factor(1);
        let response =
            client.request(version, &CreateTopicsRequest::default().with_topics(vec![wanted])).expect("a response");
        assert_eq!(response.topics[0].error_code, ResponseError::TopicAlreadyExists.code(), "CreateTopics {version}");
    }
    for version in versions(ApiKey::InitProducerId) {
        let response =
            client.request(version, &InitProducerIdRequest::default().with_transactional_id(None)).expect("a response");
        assert_eq!(response.error_code, 0, "InitProducerId {version}");
    }
    for version in versions(ApiKey::ApiVersions) {
        assert_eq!(client.request(version, &ApiVersionsRequest::default()).expect("a response").error_code, 0);
    }
    assert!(response_count > 60);
}

#[test]
fn unsupported_requests_get_an_error_response() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    let unsupported = ResponseError::UnsupportedVersion.code();
    let response =
        client.request(3, &EndTxnRequest::default().with_transactional_id(text("pay").into())).expect("a response");
    assert_eq!(response.error_code, unsupported);
    // For an unknown API or version, the response holds only the error code.
    for (key, version) in [(999_i16, 0_i16), (3, 99)] {
        let frame =
            [&[0, 0, 0, 10][..], &key.to_be_bytes(), &version.to_be_bytes(), &7_i32.to_be_bytes(), &[0, 0]].concat();
        client.stream.write_all(&frame).expect("sent");
        assert_eq!(
            client.receive_frame().expect("a frame")[..],
            [&[0, 0, 0, 7][..], &unsupported.to_be_bytes()].concat()
        );
    }
    // A newer ApiVersions request gets a version 0 response.
    client.stream.write_all(&[0, 0, 0, 8, 0, 18, 0, 99, 0, 0, 0, 8]).expect("sent");
    let frame = client.receive_frame().expect("a frame");
    assert_eq!(frame[..6], [&[0, 0, 0, 8][..], &unsupported.to_be_bytes()].concat());
    assert!(responds(client), "the connection stays open");
}

/// Without a limit in bytes, each connection could hold 128 pending requests of 8 MiB.
#[test]
fn reading_pauses_while_a_connection_has_too_many_pending_bytes() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    create(client, "empty", 1, &[]);
    create(client, "behind", 1, &[]);
    // These names only pad the request.
    let long = ForgottenTopic::default().with_topic(name(&"x".repeat(30_000)));
    let request = fetch_request("empty", 0, 20_000, 1).with_forgotten_topics_data(vec![long; 6]);
    let waiting = &mut broker.client();
    waiting.send(11, &request).expect("sent");
    waiting.send(11, &request).expect("sent");
    waiting.send(9, &produce_request("behind", -1, batch(&["v"]))).expect("sent");
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(fetch(client, "behind", 0).high_watermark, 0, "two long requests pause reading");
    produce(client, "empty", batch(&["v"]));
    for _ in 0..2 {
        assert_eq!(waiting.receive::<FetchRequest>(11).expect("a response").error_code, 0);
    }
    let stored = waiting.receive::<ProduceRequest>(9).expect("a response");
    assert_eq!(stored.responses[0].partition_responses[0].base_offset, 0);

    // A request above 16 MiB closes its connection, unless it is a Produce.
    let is_closed = |key: u8, wait: Duration| {
        let mut client = broker.client();
        client.stream.write_all(&[1, 5, 0, 0, 0, key, 0, 9]).expect("sent");
        client.stream.set_read_timeout(Some(wait)).expect("a limit");
        matches!(client.stream.read(&mut [0; 10]), Ok(0))
    };
    assert_eq!([is_closed(3, Duration::from_secs(20)), is_closed(0, Duration::from_millis(500))], [true, false]);
}

/// If each byte renewed the timeout, a slow client could hold a large reservation indefinitely.
#[test]
fn a_request_that_comes_byte_by_byte_ends_its_connection() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start_with(dir.path(), Limits { stall_max: Duration::from_millis(300), ..Limits::default() });
    assert!(is_cut_off_when_dripping(&mut broker.client().stream));
}

#[test]
fn a_length_prefix_alone_reserves_no_memory() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start_with(dir.path(), Limits { memory_bytes_max: 1 << 20, stall_max: NEVER, ..Limits::default() });
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    let stalled: Vec<Client> = (0..3).map(|_| broker.client()).collect();
    for connection in &stalled {
        (&connection.stream).write_all(&[0, 0x10, 0, 0, 0, 0]).expect("sent");
    }
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(produce(client, "t", batch(&[&"x".repeat(500_000)])).error_code, 0);
}

/// Unread responses must not hold all of the memory until their connections time out.
#[test]
fn unread_fetch_responses_block_no_other_client() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start_with(dir.path(), Limits { memory_bytes_max: 1 << 20, stall_max: NEVER, ..Limits::default() });
    let client = &mut broker.client();
    create(client, "t", 1, &[]);
    for _ in 0..20 {
        produce(client, "t", batch(&[&"x".repeat(50_000)]));
    }
    let mut greedy: Vec<Client> = (0..2).map(|_| broker.client()).collect();
    for _ in 0..100 {
        greedy.iter_mut().for_each(|greedy| greedy.send(11, &fetch_request("t", 0, 100, 1)).expect("sent"));
    }
    std::thread::sleep(Duration::from_millis(500));
    for _ in 0..3 {
        assert!(!fetch(client, "t", 0).records.expect("records").is_empty());
        assert_eq!(produce(client, "t", batch(&[&"x".repeat(400_000)])).error_code, 0);
    }
}

#[test]
fn exceeding_a_limit_closes_only_that_connection() {
    let dir = tempfile::tempdir().expect("a directory");
    let limits = Limits {
        connections_max: 4,
        frame_bytes_max: 10_000,
        stall_max: Duration::from_millis(300),
        greeting_max: NEVER,
        ..Limits::default()
    };
    let broker = start_with(dir.path(), limits);
    let mut good = broker.client();
    let is_closed = |bytes: &[u8]| {
        let mut client = broker.client();
        client.stream.write_all(bytes).expect("sent");
        client.stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a limit");
        match client.stream.read(&mut [0; 10]) {
            Ok(bytes) => bytes == 0,
            Err(error) => error.kind() == ErrorKind::ConnectionReset,
        }
    };
    assert!(is_closed(&10_001_u32.to_be_bytes()), "too long");
    assert!(is_closed(&[0, 0, 0, 100, 1, 2, 3]), "half sent");
    assert!(is_closed(&[0, 0, 0, 2, 1, 2]), "no header");
    // A Metadata request that claims two billion topics and contains none.
    assert!(is_closed(&[0, 0, 0, 14, 0, 3, 0, 1, 0, 0, 0, 1, 0xff, 0xff, 0x7f, 0xff, 0xff, 0xff]), "too many");
    assert!(responds(&mut good));
    let mut others: Vec<Client> = (0..3).map(|_| broker.client()).collect();
    assert!(others.iter_mut().all(responds));
    assert!(!responds(&mut broker.client()), "one too many");
    assert!(responds(&mut good));
}

#[test]
fn a_closed_connection_no_longer_counts_against_the_limit() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start_with(dir.path(), Limits { connections_max: 1, ..Limits::default() });
    for round in 0..2_000 {
        let mut client = broker.client();
        assert!(responds(&mut client), "refused in round {round}");
        client.stream.shutdown(std::net::Shutdown::Write).expect("shut down");
        assert_eq!(client.stream.read(&mut [0]).expect("closed by the broker"), 0);
    }
}
