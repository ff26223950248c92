//! The internal topics, which hold the broker's durable state. They are compacted, and read-only for clients.

use kafka_protocol::ResponseError;
use strandline_sweeper::node::{OFFSETS_TOPIC, STATE_TOPIC};

pub(crate) fn is_internal(topic: &str) -> bool {
    [OFFSETS_TOPIC, STATE_TOPIC].contains(&topic)
}

/// Returns an error if `topic` is internal.
pub(crate) fn refuse(topic: &str) -> Result<(), (ResponseError, String)> {
    if is_internal(topic) {
        return Err((ResponseError::InvalidTopicException, format!("topic {topic} is internal and read-only")));
    }
    Ok(())
}
