//! Frees what lies inside a queue's segments, after whole ones have expired: it trims consumed records, and seals an
//! active segment that is drained. The store frees a sealed segment as soon as it is wholly trimmed.

use super::listed::Listed;
use super::report::{Failure, Report, SegmentOperation};
use crate::inputs::logs::Snapshot;
use crate::internal::has_internal_name;
use futures_util::{StreamExt, stream};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use strandline::id::SegmentId;
use strandline::pending::block_on;
use strandline::{LogId, LogInfo, Offset, OperationError, SegmentInfo, SegmentState, Stage, outlined};

/// While the disk has space, a drained log rolls at most this often.
const ROLL_INTERVAL: Duration = Duration::from_secs(30);

/// Up to this size, a file is rolled early only for a full disk, and does not start another pass.
const SMALL_FILE_BYTES: u64 = 256 << 10;

/// Trims each log to its consumed end, and updates its start in the snapshot.
pub(super) fn trim_consumed(listed: Listed<'_>, snapshot: &mut Snapshot, report: &mut Report) {
    let mut trims = Vec::new();
    for (kept, info) in snapshot.logs.iter().zip(&mut snapshot.infos) {
        let Some(consumed) = snapshot.rules.consumed.get(&kept.id) else { continue };
        let start = kept.pins.iter().map(|pin| pin.from).fold(consumed.end.min(info.bounds.end), Offset::min);
        if start > info.bounds.start {
            trims.push(async move { (info.id.clone(), trim(listed, info, start).await) });
        }
    }
    for (log, result) in block_on(stream::iter(trims).buffer_unordered(listed.logs_at_once()).collect::<Vec<_>>()) {
        match result {
            Ok(true) => _ = report.per_topic.entry(log.topic).or_default(),
            Ok(false) | Err(OperationError::NoSuchLog { .. }) => {}
            Err(error) => tracing::warn!(%log, %error, "cannot trim consumed records"),
        }
    }
}

/// Returns whether the log's start has moved.
async fn trim(listed: Listed<'_>, info: &mut LogInfo, start: Offset) -> Result<bool, OperationError> {
    let Some(log) = listed.find(&info.id).await? else { return Ok(false) };
    let before = log.earliest();
    // A segment that is still there was held by the per-pass cap or by the application.
    let passes =
        |segment: &SegmentInfo| segment.state == SegmentState::Sealed && before < segment.end && segment.end <= start;
    if info.segments.iter().any(passes) {
        return Ok(false);
    }
    info.bounds.start = log.expire_records(start, info.epoch).await?;
    Ok(info.bounds.start > before)
}

/// When logs were last rolled because they were drained.
#[derive(Debug, Default)]
pub(super) struct DrainedRolls(HashMap<LogId, (u64, Instant)>);

impl DrainedRolls {
    /// Seals up to `cap` active segments, the largest first.
    pub fn roll(&mut self, listed: Listed<'_>, infos: &[LogInfo], cap: usize, report: &mut Report) {
        self.0.retain(|_, (_, at)| at.elapsed() < ROLL_INTERVAL);
        let stage = listed.store.pressure().stage;
        let mut due = Vec::from_iter(infos.iter().filter_map(|info| Some((&info.id, self.due(info, stage)?))));
        outlined::sort_by_key(&mut due, |(_, active)| Reverse(active.file_bytes));
        report.budget_spent |=
            due.get(cap).is_some_and(|(_, next)| next.file_bytes > SMALL_FILE_BYTES || stage == Stage::Hard);
        let seals = stream::iter(due).take(cap).map(async |(id, active)| (id, active, seal(listed, id).await));
        for (id, active, result) in block_on(seals.buffered(listed.logs_at_once().min(16)).collect::<Vec<_>>()) {
            let segment = SegmentId { log: id.clone(), seq: active.seq };
            self.0.insert(id.clone(), (active.end.0, Instant::now()));
            match result {
                Ok(()) => {
                    report.per_topic.entry(id.topic.clone()).or_default();
                    report.rolled.push(segment);
                    // The next pass rewrites it if it has records left.
                    report.budget_spent |= stage == Stage::Hard;
                }
                Err(OperationError::NoSuchLog { .. }) => {}
                Err(error) => {
                    report.failures.push(Failure { segment, doing: SegmentOperation::Roll, error: error.into() })
                }
            }
        }
    }

    fn due<'a>(&self, info: &'a LogInfo, stage: Stage) -> Option<&'a SegmentInfo> {
        let active = info.segments.last().filter(|last| last.state == SegmentState::Active)?;
        let start = info.pinned.map_or(info.bounds.start, |pinned| pinned.min(info.bounds.start));
        if start <= active.base || info.failed.is_some() || has_internal_name(&info.id.topic) {
            return None;
        }
        let is_drained = start >= active.end;
        let is_large = active.byte_size > SMALL_FILE_BYTES;
        // A busy queue is never quite drained. Its segment is freed when the consumers have read the rest.
        let is_mostly_trimmed = start.since(active.base) >= active.end.since(start);
        // A new log of the same name starts below the old one's end.
        let has_just_rolled = self.0.get(&info.id).is_some_and(|(end, _)| active.base.0 >= *end);
        let is_due = match stage {
            Stage::Soft | Stage::Hard if is_large => is_mostly_trimmed,
            Stage::Hard => is_drained,
            Stage::Calm | Stage::Soft => is_drained && !has_just_rolled,
        };
        is_due.then_some(active)
    }
}

/// The sealed segments that were rewritten for the full disk, each with its log's start and its size before that.
#[derive(Debug, Default)]
pub(super) struct Rewrites(HashMap<SegmentId, (Offset, u64, Instant)>);

impl Rewrites {
    /// Rewrites up to `cap` mostly trimmed segments. Their consumers may commit the rest only after more appends.
    pub fn start(&mut self, listed: Listed<'_>, infos: &[LogInfo], cap: usize, report: &mut Report) {
        let pressure = listed.store.pressure();
        if pressure.stage == Stage::Calm {
            self.0.clear();
        }
        if pressure.stage != Stage::Hard {
            return;
        }
        // A snapshot may keep the old files, so the new ones must fit beside them.
        let mut space = pressure.free.saturating_sub(pressure.marks.hard / 2);
        let mut oldest = std::collections::HashSet::new();
        let mut due = Vec::new();
        for info in infos {
            let Some(first) = info.segments.first() else { continue };
            let id = SegmentId { log: info.id.clone(), seq: first.seq };
            if due.len() < cap
                && let Some(left) = self.bytes_to_copy(&id, info, first).and_then(|bytes| space.checked_sub(bytes))
            {
                space = left;
                self.0.insert(id.clone(), (info.bounds.start, first.byte_size, Instant::now()));
                report.per_topic.entry(info.id.topic.clone()).or_default();
                due.push(&info.id);
            }
            oldest.insert(id);
        }
        self.0.retain(|id, _| oldest.contains(id));
        block_on(stream::iter(due).for_each_concurrent(listed.logs_at_once().min(16), async |id| {
            // Offset 0 trims nothing more.
            if let Ok(Some(log)) = listed.find(id).await
                && let Err(error) = log.shorten(Offset(0)).await
            {
                tracing::warn!(log = %id, %error, "cannot rewrite a trimmed segment");
            }
        }));
    }

    /// An estimate, or `None` unless half of the segment's stored records are trimmed.
    fn bytes_to_copy(&self, id: &SegmentId, info: &LogInfo, first: &SegmentInfo) -> Option<u64> {
        let start = info.bounds.start;
        // A rewrite that has failed is repeated after a while.
        let earlier = self.0.get(id).filter(|(_, bytes, at)| first.byte_size < *bytes || at.elapsed() < ROLL_INTERVAL);
        let stored = first.end.0.saturating_sub(earlier.map_or(first.base, |(start, ..)| *start).0);
        let left = first.end.0.saturating_sub(start.0);
        let is_due = first.state == SegmentState::Sealed
            && first.file_bytes > SMALL_FILE_BYTES
            && (1..=stored / 2).contains(&left)
            && info.pinned.is_none_or(|pinned| pinned >= start)
            && info.failed.is_none()
            && !has_internal_name(&info.id.topic);
        is_due.then(|| first.byte_size / stored * left)
    }
}

async fn seal(listed: Listed<'_>, id: &LogId) -> Result<(), OperationError> {
    let log = listed.find(id).await?.ok_or_else(|| OperationError::NoSuchLog { log: id.clone() })?;
    log.seal().await.map(drop)
}
