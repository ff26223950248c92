//! Responses explain their errors wherever the protocol has a field for that.

use crate::common::{create, name, produce, produce_request, start};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use strandline::Codec;
use strandline_kafka::{BatchHeader, HEADER_BYTES, normalize, own};

/// Four records, of which the second and fourth have no key.
fn partly_keyed() -> Vec<u8> {
    own::batch(0, [Some(&b"a"[..]), None, Some(b"b"), None].map(|key| (Some(1), key, Some(&b"v"[..]), &[][..])))
}

#[test]
fn a_rejected_batch_names_its_invalid_records() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    assert_eq!([create(client, "keyed", 1, &[("cleanup.policy", "compact")]), create(client, "plain", 1, &[])], [0, 0]);
    let plain = partly_keyed();
    let packed = normalize(&plain, &BatchHeader::check(&plain).expect("valid"), Codec::Lz4, None).expect("packed").0;
    let mut misnumbered = plain.clone();
    misnumbered[HEADER_BYTES + 3] = 6; // The first record's offset delta.
    let checksum = crc32c::crc32c(&misnumbered[21..]);
    misnumbered[17..21].copy_from_slice(&checksum.to_be_bytes());
    for (topic, sent, indexes, why) in [
        ("keyed", &plain, &[1, 3][..], "needs a key"),
        ("keyed", &packed, &[1, 3], "needs a key"),
        ("plain", &misnumbered, &[0], "offset delta"),
    ] {
        let response = produce(client, topic, sent.clone());
        assert_eq!(response.error_code, ResponseError::InvalidRecord.code());
        assert_eq!(response.record_errors.iter().map(|error| error.batch_index).collect::<Vec<_>>(), indexes);
        assert!(
            response
                .record_errors
                .iter()
                .all(|error| error.batch_index_error_message.as_ref().is_some_and(|text| text.contains(why)))
        );
    }
    let old = client.request(7, &produce_request("keyed", -1, plain.clone())).expect("a version without the field");
    assert_eq!(old.responses[0].partition_responses[0].error_code, ResponseError::InvalidRecord.code());
    assert_eq!(produce(client, "plain", plain).error_code, 0);
}

#[test]
fn errors_have_a_message_where_the_response_has_a_field_for_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let client = &mut broker.client();
    let assert_mentions = |message: Option<StrBytes>, what: &str| {
        assert!(message.as_ref().is_some_and(|text| text.contains(what)), "{message:?}")
    };
    for (topic, what) in
        [(Some("absent"), "does not exist"), (Some("a/b"), "does not exist"), (None, "no topic has this ID")]
    {
        let request =
            DeleteTopicsRequest::default().with_topics(vec![DeleteTopicState::default().with_name(topic.map(name))]);
        assert_mentions(client.request(6, &request).expect("a response").responses.remove(0).error_message, what);
    }
    let controllers = DescribeClusterRequest::default().with_endpoint_type(2);
    assert_mentions(client.request(1, &controllers).expect("a response").error_message, "endpoint type 2");
    assert_mentions(
        client.request(2, &DescribeAclsRequest::default()).expect("a response").error_message,
        "DescribeAcls",
    );
    assert_mentions(
        client.request(0, &ListPartitionReassignmentsRequest::default()).expect("a response").error_message,
        "not support",
    );
    assert_mentions(
        client.request(0, &ConsumerGroupHeartbeatRequest::default()).expect("a response").error_message,
        "not support",
    );
    assert_mentions(
        client.request(2, &SaslAuthenticateRequest::default()).expect("a response").error_message,
        "no users",
    );
}
