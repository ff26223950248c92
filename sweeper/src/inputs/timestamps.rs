//! Dates segments by their largest record timestamp, for logs under Kafka's rules.

use crate::decide::{KeptLog, Segment, State};
use futures_util::{StreamExt, stream};
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline::id::SegmentId;
use strandline::pending::block_until;
use strandline::{LogId, Store, Time, VerbError};

/// How long footers are waited for, since they may be in a bucket. A later pass gets the rest.
const FOOTER_WAIT: Duration = Duration::from_secs(2);
const LOGS_AT_ONCE: usize = 16;

/// Puts each segment's timestamp in place of its seal time. One whose timestamp is unknown has no age.
pub(crate) fn apply<'a>(store: &Store, logs: impl IntoIterator<Item = &'a mut KeptLog>) -> Result<(), VerbError> {
    let logs = Vec::from_iter(logs);
    if logs.is_empty() {
        return Ok(());
    }
    let ids: Arc<[LogId]> = logs.iter().map(|log| log.id.clone()).collect();
    let id = |log: &LogId, segment: &Segment| SegmentId { log: log.clone(), seq: segment.seq };
    let mut known = store.newest_timestamps(ids.clone())?;
    let unknown = Vec::from_iter(logs.iter().filter(|log| {
        log.segments.iter().any(|segment| {
            segment.state == State::Sealed && segment.holds_data() && !known.contains_key(&id(&log.id, segment))
        })
    }));
    if !unknown.is_empty() {
        let searches = stream::iter(unknown).map(|log| read_footers(store, &log.id)).buffer_unordered(LOGS_AT_ONCE);
        block_until(searches.count(), Some(Instant::now() + FOOTER_WAIT));
        known = store.newest_timestamps(ids)?;
    }
    for log in logs {
        for segment in log.segments.iter_mut().filter(|segment| segment.holds_data()) {
            match known.get(&id(&log.id, segment)) {
                Some(Some(time_ms @ 1..)) => segment.sealed_at_ms = Some(time_ms.unsigned_abs()),
                Some(_) => {}
                None => segment.sealed_at_ms = None,
            }
            if segment.state == State::Sealed && segment.sealed_at_ms.is_some() {
                segment.opened_at_ms = segment.opened_at_ms.min(segment.sealed_at_ms);
            }
        }
    }
    Ok(())
}

/// A search for the end of time passes every segment.
async fn read_footers(store: &Store, id: &LogId) {
    if let Ok(Some(log)) = store.find_async(&id.topic, id.range).await
        && let Err(error) = log.offset_at(Time::Client(i64::MAX)).await
    {
        tracing::debug!(log = %id, %error, "cannot read the timestamps of all segments");
    }
}
