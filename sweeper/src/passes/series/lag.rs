//! Consumer lag, which the application reports.

use super::table::LAG;
use crate::topic_text::label;
use std::cmp::Reverse;
use strandline::outlined;

/// Clients choose group names, so their series need a bound.
const SERIES_MAX: usize = 10_000;

/// Sends the 10,000 largest lags to the current recorder. Each is a group, an unescaped topic name, a partition and the
/// number of offsets.
pub fn publish_consumer_lag(mut lags: Vec<(String, Vec<u8>, u32, u64)>) {
    LAG.describe();
    outlined::sort_by_key(&mut lags, |(.., lag)| Reverse(*lag));
    for (group, topic, partition, lag) in lags.into_iter().take(SERIES_MAX) {
        LAG.set(lag, &[&label(group.as_bytes()), &label(&topic), &partition.to_string()]);
    }
}
