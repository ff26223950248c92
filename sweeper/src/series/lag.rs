//! Consumer lag, which the application reports.

use crate::topic_text::label;
use std::cmp::Reverse;

const LAG: &str = "strandline_consumer_lag";
/// Clients choose group names, so their series need a bound.
const SERIES_MAX: usize = 10_000;

/// Sends the 10,000 largest lags to the current recorder. Each is a group, an unescaped topic name, a partition and the
/// number of offsets.
pub fn publish_consumer_lag(mut lags: Vec<(String, Vec<u8>, u32, u64)>) {
    metrics::describe_gauge!(LAG, "Offsets that a consumer group has yet to commit in a partition.");
    lags.sort_by_key(|(.., lag)| Reverse(*lag));
    for (group, topic, partition, lag) in lags.into_iter().take(SERIES_MAX) {
        let (group, topic) = (label(group.as_bytes()), label(&topic));
        metrics::gauge!(LAG, "group" => group, "topic" => topic, "partition" => partition.to_string()).set(lag as f64);
    }
}
