//! ApiVersions: which requests are taken, in which versions.

use crate::frame::Frame;
use crate::shape;
use bytes::BytesMut;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiKey, ApiVersionsResponse};

/// The requests by which a client says who it is. The first version of the handshake is refused, since no frame follows it; librdkafka does not try the
/// second one where the first is not named.
const GREETING: [ApiKey; 2] = [ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];

/// Whether a request is taken in its version.
pub(super) fn is_taken(frame: &Frame) -> bool {
    frame.api().is_some_and(|key| !GREETING.contains(&key) && shape::of(key, frame.version).is_some())
}

/// The answer; `asks_who` where a client says who it is before anything else.
pub(crate) fn answer(frame: &Frame, asks_who: bool) -> Option<BytesMut> {
    let taken = shape::apis().filter(|(key, _)| asks_who || !GREETING.contains(key)).map(|(key, (from, to))| {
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
