//! ApiVersions: which requests are taken, in which versions.

use crate::frame::Frame;
use crate::shape;
use bytes::BytesMut;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiKey, ApiVersionsResponse};

/// The requests that are answered.
const TAKEN: [ApiKey; 27] = [
    ApiKey::Produce,
    ApiKey::Fetch,
    ApiKey::ListOffsets,
    ApiKey::Metadata,
    ApiKey::ApiVersions,
    ApiKey::CreateTopics,
    ApiKey::InitProducerId,
    ApiKey::DeleteTopics,
    ApiKey::CreatePartitions,
    ApiKey::DeleteRecords,
    ApiKey::DescribeConfigs,
    ApiKey::AlterConfigs,
    ApiKey::IncrementalAlterConfigs,
    ApiKey::DescribeLogDirs,
    ApiKey::DescribeCluster,
    ApiKey::FindCoordinator,
    ApiKey::JoinGroup,
    ApiKey::SyncGroup,
    ApiKey::Heartbeat,
    ApiKey::LeaveGroup,
    ApiKey::OffsetCommit,
    ApiKey::OffsetFetch,
    ApiKey::OffsetDelete,
    ApiKey::OffsetForLeaderEpoch,
    ApiKey::ListGroups,
    ApiKey::DescribeGroups,
    ApiKey::DeleteGroups,
];

/// The requests by which a client says who it is. The first version of the handshake is refused, since no frame follows it; librdkafka does not try the
/// second one where the first is not named.
const GREETING: [(ApiKey, (i16, i16)); 2] = [(ApiKey::SaslHandshake, (0, 1)), (ApiKey::SaslAuthenticate, (0, 2))];

/// Whether a request is taken in its version.
pub(super) fn is_taken(frame: &Frame) -> bool {
    let is_it = |key: &&ApiKey| **key as i16 == frame.key;
    let versions = TAKEN.iter().find(is_it).and_then(|key| shape::versions(*key));
    versions.is_some_and(|(from, to)| (from..=to).contains(&frame.version))
}

/// The answer; `asks_who` where a client says who it is before anything else.
pub(crate) fn answer(frame: &Frame, asks_who: bool) -> Option<BytesMut> {
    let greeting = if asks_who { &GREETING[..] } else { &[] };
    let taken = TAKEN.iter().filter_map(|key| Some((*key, shape::versions(*key)?))).chain(greeting.iter().copied());
    let taken = taken.map(|(key, (from, to))| {
        // Like Kafka, which rejects these versions too: librdkafka compresses only if Produce starts at 0.
        let from = if matches!(key, ApiKey::Produce) { 0 } else { from };
        ApiVersion::default().with_api_key(key as i16).with_min_version(from).with_max_version(to)
    });
    let answer = ApiVersionsResponse::default().with_api_keys(taken.collect());
    if is_taken(frame) {
        return frame.answer(&answer);
    }
    // So says the protocol: in the words of the first version, with all that is taken.
    frame.answer_in(&answer.with_error_code(ResponseError::UnsupportedVersion.code()), 0)
}
