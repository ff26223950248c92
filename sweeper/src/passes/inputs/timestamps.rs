//! Dates segments by their newest record, for logs under Kafka's retention rules. A record ages from its timestamp or,
//! if it has none, from its store time (when it was appended).

use crate::passes::decide::{KeptLog, Segment, State};
use futures_util::{StreamExt, stream};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline::id::SegmentId;
use strandline::pending::block_until;
use strandline::{Latest, Log, LogId, OperationError, ReadError, Store, Time};

/// The timeout for reads, which may go to a bucket. A later pass reads the rest.
const READ_WAIT: Duration = Duration::from_secs(2);
const LOGS_AT_ONCE: usize = 16;
/// If a segment's timestamps trail its store time by less than this, the store time is used, which saves a read.
const TRAILING_MS_MAX: u64 = 1_000;
/// The longest time from dating a segment to deciding on it.
const DECISION_MS_MAX: u64 = 60_000;

type Known = BTreeMap<SegmentId, Latest>;

/// A segment whose date lies between its largest timestamp and its last store time.
struct AmbiguousDate {
    index: usize,
    stamped_ms: u64,
    stored_ms: u64,
}

/// Replaces each segment's seal time with its date. A segment whose date is not yet known has no age.
///
/// The dates are safe for decisions up to shortly after `pass_ms` or the present, whichever is later. A `pass_ms` of 0
/// is for reports, which must show the earliest possible expiry of a segment that has not been searched yet.
pub(crate) fn apply<'a>(
    store: &Store,
    pass_ms: u64,
    logs: impl IntoIterator<Item = &'a mut KeptLog>,
) -> Result<(), OperationError> {
    let mut logs = Vec::from_iter(logs);
    if logs.is_empty() {
        return Ok(());
    }
    let ids: Arc<[LogId]> = logs.iter().map(|log| log.id.clone()).collect();
    let mut known = store.newest_timestamps(ids.clone())?;
    let mut unreadable = Vec::new();
    let mut footers = Vec::new();
    for log in &logs {
        let is_unknown =
            |segment: &&Segment| segment.holds_data() && latest(&known, &log.id, segment).client_ms.is_none();
        let unknown = Vec::from_iter(log.segments.iter().filter(is_unknown).cloned());
        // An active segment has no footer, so after a restart it is scanned only once it is as old as the limit.
        let is_old = |segment: &Segment| {
            let due_ms = segment.opened_at_ms.zip(log.effective.max_age_ms.value);
            due_ms.is_some_and(|(opened_ms, limit_ms)| opened_ms.saturating_add(limit_ms) < store.now().wall_ms)
        };
        if unknown.iter().any(|segment| segment.state == State::Sealed || is_old(segment)) {
            footers.push(read_footers(store, log.id.clone(), unknown));
        }
    }
    if !footers.is_empty() {
        run(footers, |segments| unreadable.extend(segments));
        known = store.newest_timestamps(ids)?;
    }
    for id in unreadable {
        known.entry(id).or_default().client_ms.get_or_insert(None);
    }
    let now_ms = store.now().wall_ms;
    let times_ms = now_ms..now_ms.max(pass_ms).saturating_add(DECISION_MS_MAX);
    let searches = logs.iter_mut().filter_map(|log| {
        let ambiguous = date(log, &known, &times_ms);
        for AmbiguousDate { index, stamped_ms, .. } in ambiguous.iter().filter(|_| pass_ms == 0) {
            log.segments[*index].sealed_at_ms = Some(*stamped_ms);
        }
        (!ambiguous.is_empty()).then(|| search_unstamped(store, log, ambiguous))
    });
    run(Vec::from_iter(searches), drop);
    for segment in logs.iter_mut().flat_map(|log| &mut log.segments) {
        if segment.state == State::Sealed && segment.holds_data() && segment.sealed_at_ms.is_some() {
            segment.opened_at_ms = segment.opened_at_ms.min(segment.sealed_at_ms);
        }
    }
    Ok(())
}

fn latest(known: &Known, log: &LogId, segment: &Segment) -> Latest {
    known.get(&SegmentId { log: log.clone(), seq: segment.seq }).copied().unwrap_or_default()
}

/// Runs `jobs`, and passes each result that arrives within the timeout to `take`.
fn run<T>(jobs: Vec<impl Future<Output = T>>, mut take: impl FnMut(T)) {
    let results = stream::iter(jobs).buffer_unordered(LOGS_AT_ONCE).map(&mut take);
    block_until(results.count(), Some(Instant::now() + READ_WAIT));
}

/// Dates the segments from their indexes. If a record without a timestamp could change whether a segment is due, this
/// assumes that its last record has none, and returns the segment so that its records are searched.
fn date(log: &mut KeptLog, known: &Known, times_ms: &Range<u64>) -> Vec<AmbiguousDate> {
    let effective = log.effective;
    let limits_ms = [
        effective.max_age_ms.value.filter(|_| effective.cleanup.value.deletes()),
        effective.min_compaction_lag_ms.value.filter(|_| effective.cleanup.value.compacts()),
    ];
    let mut ambiguous = Vec::new();
    for (index, segment) in log.segments.iter_mut().enumerate().filter(|(_, segment)| segment.holds_data()) {
        let Latest { store_ms, client_ms } = latest(known, &log.id, segment);
        let stamped_ms = match client_ms {
            Some(Some(time_ms @ 1..)) => time_ms.unsigned_abs(),
            Some(_) => continue,
            None => {
                segment.sealed_at_ms = None;
                continue;
            }
        };
        // An operator can correct a seal time that lies in the future, but not a store time.
        let stored_ms = store_ms.into_iter().chain(segment.known_sealed_at_ms()).min().unwrap_or(times_ms.end);
        let is_between = |limit_ms: u64| {
            stamped_ms < stored_ms
                && stamped_ms.saturating_add(limit_ms) < times_ms.end
                && stored_ms.saturating_add(limit_ms) >= times_ms.start
        };
        let is_decisive = limits_ms.into_iter().flatten().any(is_between);
        segment.sealed_at_ms = Some(if is_decisive { stored_ms } else { stamped_ms });
        if is_decisive && stored_ms > stamped_ms.saturating_add(TRAILING_MS_MAX) {
            ambiguous.push(AmbiguousDate { index, stamped_ms, stored_ms });
        }
    }
    ambiguous
}

async fn find(store: &Store, id: &LogId) -> Option<Log> {
    store.find_async(&id.topic, id.partition).await.ok()?
}

/// Corrects the dates that [`date`] had to assume. A segment that cannot be read keeps its store time.
async fn search_unstamped(store: &Store, log: &mut KeptLog, ambiguous: Vec<AmbiguousDate>) {
    let Some(handle) = find(store, &log.id).await else { return };
    for AmbiguousDate { index, stamped_ms, stored_ms } in ambiguous {
        let segment = &mut log.segments[index];
        let unstamped_ms = handle.last_unstamped_ms(segment.base..segment.end).await.unwrap_or(Some(stored_ms));
        segment.sealed_at_ms = Some(unstamped_ms.unwrap_or(0).clamp(stamped_ms, stored_ms));
    }
}

/// Makes the store read the footers of these segments. Returns those that need no retry. If their timestamps are still
/// unknown, they are lost or corrupt, and age from their seal time.
async fn read_footers(store: &Store, id: LogId, segments: Vec<Segment>) -> Vec<SegmentId> {
    let mut settled = Vec::new();
    let Some(log) = find(store, &id).await else { return settled };
    let mut rest = &segments[..];
    while let Some(first) = rest.first() {
        // A search for the maximum timestamp visits every segment, up to the first that fails.
        let (reached, is_final) = match log.offset_at_from(Time::Client(i64::MAX), first.base).await {
            Ok(offset) => (rest.partition_point(|segment| segment.base <= offset), true),
            Err(ReadError::Corrupt { segment: failed, .. }) => {
                (rest.partition_point(|segment| segment.seq <= failed.seq), true)
            }
            Err(ReadError::Disk { segment: failed, source, .. }) => {
                (rest.partition_point(|segment| segment.seq <= failed.seq), source.is_absent() || source.is_foreign())
            }
            Err(ReadError::Key { segment: failed, .. }) => {
                (rest.partition_point(|segment| segment.seq <= failed.seq), false)
            }
            Err(_) => break,
        };
        let (passed, later) = rest.split_at(reached.max(1));
        let passed = passed.iter().filter(|segment| is_final && segment.state == State::Sealed);
        settled.extend(passed.map(|segment| SegmentId { log: id.clone(), seq: segment.seq }));
        rest = later;
    }
    settled
}
