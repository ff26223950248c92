//! Handles ApiVersions, which lists the supported APIs and their versions.

use crate::frame::Frame;
use crate::shape;
use bytes::BytesMut;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiKey, ApiVersionsResponse};

/// The authentication requests. librdkafka tries SaslHandshake version 1 only if version 0 is listed too.
const SASL_APIS: [ApiKey; 2] = [ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];

/// Whether the request's API and version are supported after authentication.
pub(super) fn is_supported(frame: &Frame) -> bool {
    frame.api().is_some_and(|key| !SASL_APIS.contains(&key) && shape::of(key, frame.version).is_some())
}

/// Encodes the response. The SASL requests are listed only if `with_sasl` is set.
pub(crate) fn handle(frame: &Frame, with_sasl: bool) -> Option<BytesMut> {
    let supported = shape::apis().filter(|(key, _)| with_sasl || !SASL_APIS.contains(key)).map(|(key, (from, to))| {
        // Like Kafka, which rejects these versions too: librdkafka compresses only if Produce starts at 0.
        let from = if matches!(key, ApiKey::Produce) { 0 } else { from };
        ApiVersion::default().with_api_key(key as i16).with_min_version(from).with_max_version(to)
    });
    let response = ApiVersionsResponse::default().with_api_keys(supported.collect());
    if is_supported(frame) {
        return frame.respond(&response);
    }
    // The protocol requires a version 0 response that still lists the supported versions.
    frame.respond_in(&response.with_error_code(ResponseError::UnsupportedVersion.code()), 0)
}
