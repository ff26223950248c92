//! Internal topics: where the broker keeps what it has to know again. They are compacted, and clients only read them.

use crate::api::{own_policy, set_policy};
use crate::broker::Broker;
use crate::groups::offsets;
use crate::producers::kept;
use crate::settings::{self, Change};
use crate::topics::checked_name;
use kafka_protocol::ResponseError;
use strandline::{Fields, Log};

/// All of them.
pub(crate) const TOPICS: [&str; 2] = [offsets::TOPIC, kept::TOPIC];

/// Whether a topic is one of them.
pub(crate) fn is_internal(topic: &str) -> bool {
    TOPICS.contains(&topic)
}

/// Refuses what clients may not do with one of them.
pub(crate) fn refuse(topic: &str) -> Result<(), (ResponseError, String)> {
    if is_internal(topic) {
        return Err((ResponseError::InvalidTopicException, format!("topic {topic} is internal and read-only")));
    }
    Ok(())
}

/// The log of an internal topic, which is made where it is missing. It blocks, and whoever calls has the turn to make topics.
pub(crate) fn log(broker: &Broker, name: &str) -> Result<Log, String> {
    let topic = checked_name(name)?;
    let policies = broker.store.policies().list().map_err(|error| error.to_string())?;
    // A crash may have left the topic without its policy, and an older release may have bound another.
    if let Some(log) = broker.topics.partition(name, 0).filter(|_| policies.is_internal(&topic)) {
        return Ok(log);
    }
    let there = broker.topics.find(&topic, name).map_err(|error| error.to_string())?;
    let partitions = match there {
        Some(partitions) => partitions,
        None => broker.topics.make(&topic, name, 1, None).map_err(|error| error.to_string())?,
    };
    let compact = Change::Set("compact".to_owned());
    let fields =
        settings::changed(Fields::new(), "cleanup.policy", &compact, "delete").map_err(|error| error.to_string())?;
    if let Err((_, text)) = set_policy(broker, &topic, &own_policy(name), fields, "kafka@broker") {
        // The next one tries again: without it what is kept there would expire.
        broker.topics.forget(name);
        return Err(text);
    }
    partitions.get(&0).cloned().ok_or_else(|| format!("topic {name} has no partition 0"))
}
