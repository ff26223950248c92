//! Internal topics: where the broker keeps what it has to know again. They are compacted, and clients only read them.

use kafka_protocol::ResponseError;
use strandline_sweeper::node::{OFFSETS_TOPIC, STATE_TOPIC};

/// Whether a topic is one of them.
pub(crate) fn is_internal(topic: &str) -> bool {
    [OFFSETS_TOPIC, STATE_TOPIC].contains(&topic)
}

/// Refuses what clients may not do with one of them.
pub(crate) fn refuse(topic: &str) -> Result<(), (ResponseError, String)> {
    if is_internal(topic) {
        return Err((ResponseError::InvalidTopicException, format!("topic {topic} is internal and read-only")));
    }
    Ok(())
}
