//! The `request` fuzz target, shared by `fuzz/` and the corpus tests.
//!
//! `#[inline]` defers code generation to those callers, so the broker itself does not compile the request encoders.

use crate::admin::{self, wire::Reader};
use crate::frame::Frame;
use crate::shape;
use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::{self, ProduceRequest};
use kafka_protocol::protocol::Request;
use strandline_kafka::{BatchHeader, HEADER_BYTES, inspect};

/// Longer inputs are truncated.
const INPUT_BYTES_MAX: usize = 128 << 10;

/// Decodes the bytes as a Kafka request, an admin request, the state of a group and a file of users.
#[inline]
pub fn check(bytes: &[u8]) {
    let bytes = bytes.get(..INPUT_BYTES_MAX).unwrap_or(bytes);
    if let Ok(frame) = Frame::read(Bytes::copy_from_slice(bytes)) {
        assert!(frame.body.len() + 8 <= bytes.len(), "a request lies in its frame");
        check_kafka_request(&frame);
    }
    crate::groups::decode_any(bytes);
    _ = crate::users::Users::parse(bytes);
    let mut reader = Reader(bytes);
    if let (Ok(key), Ok(_)) = (reader.u16(), reader.u32()) {
        // Any result is acceptable, as long as it does not panic.
        let _ = admin::decode_request(key, reader.0);
    }
}

#[inline]
fn check_kafka_request(frame: &Frame) {
    macro_rules! read {
        ($($request:ident),* $(,)?) => {
            match frame.key {
                $(key if key == messages::$request::KEY => check_round_trip::<messages::$request>(frame),)*
                _ => assert!(frame.api().and_then(shape::versions).is_none(), "API {} is not fuzzed", frame.key),
            }
        };
    }
    read!(
        AlterConfigsRequest,
        ApiVersionsRequest,
        CreatePartitionsRequest,
        CreateTopicsRequest,
        DeleteGroupsRequest,
        DeleteRecordsRequest,
        DeleteTopicsRequest,
        DescribeClusterRequest,
        DescribeConfigsRequest,
        DescribeGroupsRequest,
        DescribeLogDirsRequest,
        FetchRequest,
        FindCoordinatorRequest,
        HeartbeatRequest,
        IncrementalAlterConfigsRequest,
        InitProducerIdRequest,
        JoinGroupRequest,
        LeaveGroupRequest,
        ListGroupsRequest,
        ListOffsetsRequest,
        MetadataRequest,
        OffsetCommitRequest,
        OffsetDeleteRequest,
        OffsetFetchRequest,
        OffsetForLeaderEpochRequest,
        ProduceRequest,
        SaslAuthenticateRequest,
        SaslHandshakeRequest,
        SyncGroupRequest,
    );
    if frame.key == ProduceRequest::KEY
        && let Ok(request) = frame.decode::<ProduceRequest>()
    {
        let partitions = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
        partitions.filter_map(|partition| partition.records.as_deref()).for_each(batch);
    }
}

/// Checks that a decoded request survives encoding and decoding unchanged.
fn check_round_trip<R: Request + PartialEq + std::fmt::Debug>(frame: &Frame) {
    let Ok(request) = frame.decode::<R>() else { return };
    let mut written = BytesMut::new();
    request.encode(&mut written, frame.version).expect("what was read can be written");
    // `kafka-protocol` does not round-trip every tagged field. That is harmless, as the broker encodes no requests.
    if let Ok(again) = R::decode(&mut written.freeze(), frame.version) {
        assert_eq!(again, request);
    }
}

/// Checks a batch as sent, and again with a correct length and checksum, which random inputs almost never have.
fn batch(sent: &[u8]) {
    let mut corrected = sent.to_vec();
    if corrected.len() >= HEADER_BYTES {
        let length = (corrected.len() - 12) as u32;
        corrected[8..12].copy_from_slice(&length.to_be_bytes());
        let checksum = crc32c::crc32c(&corrected[21..]);
        corrected[17..21].copy_from_slice(&checksum.to_be_bytes());
    }
    for batch in [sent, &corrected] {
        if let Ok(header) = BatchHeader::check(batch) {
            assert!(header.records > 0 && header.last == header.records - 1, "{header:?}");
            let _ = inspect(batch, &header);
        }
    }
}
