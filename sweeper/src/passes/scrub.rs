//! Periodically verifies segments, to find corruption while another copy still exists.
//!
//! Corrupt data is reported and never changed. A corrupt index is rebuilt if its data is intact.

use crate::count;
use crate::passes::decide::ClockReading;
use crate::passes::runtime::stopping::Stopping;
use crate::passes::runtime::worker::Pass;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline::id::SegmentId;
use strandline::outlined;
use strandline::{Corruption, OperationError, ScrubAt, ScrubCursor, Scrubbed, SegmentState, Store};

/// The cursor is persisted after this many bytes and at the end of a pass, which bounds rereading after a crash.
const CHECKPOINT_BYTES: u64 = 1 << 30;

/// The number of retries while the store is overloaded, each after `PAUSE`.
const TRIES_MAX: u32 = 100;
const PAUSE: Duration = Duration::from_millis(100);

/// Scrub settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubLimits {
    /// Time between the starts of two full scrubs (rounds), and before a store's first. Default 14 days.
    pub round: Duration,
}

impl Default for ScrubLimits {
    fn default() -> ScrubLimits {
        ScrubLimits { round: Duration::from_secs(14 * 24 * 3_600) }
    }
}

/// Why a scrub pass was skipped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScrubSkip {
    /// The logs could not be listed.
    #[error("cannot list logs: {0}; scrubbing is paused")]
    Inventory(OperationError),
    /// The scrub position could not be saved.
    #[error("cannot save scrub progress: {0}; scrubbing is paused")]
    Cursor(OperationError),
}

impl ScrubSkip {
    /// The value of the `cause` metric label.
    #[must_use]
    pub fn cause(&self) -> &'static str {
        match self {
            ScrubSkip::Inventory(_) => "inventory",
            ScrubSkip::Cursor(_) => "cursor",
        }
    }
}

/// The result of a scrub pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubReport {
    /// Start of the pass, in Unix ms.
    pub at_ms: u64,
    /// Start of the current round in Unix ms, or `None` if none was due.
    pub round_begun_ms: Option<u64>,
    /// When the next round is due, in Unix ms.
    pub next_round_ms: u64,
    /// Segments read completely.
    pub segments: usize,
    /// Valid batches in them.
    pub batches: u64,
    /// Bytes read.
    pub bytes: u64,
    /// Segments that were removed or changed meanwhile.
    pub changed: usize,
    /// Corrupt regions found.
    pub corruption: Vec<Corruption>,
    /// Segments whose index was rebuilt.
    pub rebuilt: Vec<SegmentId>,
    /// Failed reads and index rebuilds.
    pub failures: Vec<(SegmentId, OperationError)>,
    /// The round is complete.
    pub ended: bool,
    /// The pass was cancelled. The next one resumes the round.
    pub stopped: bool,
}

impl fmt::Display for ScrubReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ScrubReport { segments, batches, bytes, changed, .. } = self;
        let (segments, batches) = (count(*segments as u64, "segment"), count(*batches, "batch"));
        let Some(begun_ms) = self.round_begun_ms else {
            return writeln!(f, "next scrub due at {}", self.next_round_ms);
        };
        let how = if self.ended { "finished" } else { "in progress" };
        writeln!(f, "scrub started at {begun_ms}, {how}: {segments}, {batches}, {bytes} bytes, {changed} changed")?;
        for Corruption { segment, position, from, to, reason, .. } in &self.corruption {
            writeln!(f, "{segment} is damaged at {position}: offsets {from} to {to} cannot be read ({reason})")?;
        }
        self.rebuilt.iter().try_for_each(|segment| writeln!(f, "rebuilt the index of {segment}"))?;
        self.failures.iter().try_for_each(|(segment, error)| writeln!(f, "{segment}: {error}"))
    }
}

/// Totals over all scrub passes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubCounts {
    /// Segments read completely.
    pub segments: u64,
    /// Bytes read.
    pub bytes: u64,
    /// Corrupt regions found, counted again in each round.
    pub damaged: u64,
    /// Indexes rebuilt.
    pub rebuilt: u64,
    /// Failed reads and index rebuilds.
    pub failed: u64,
    /// Rounds completed.
    pub rounds: u64,
    /// When the next round is due, in Unix ms.
    pub next_round_ms: u64,
}

/// A handle for requesting an unscheduled round. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct RoundRequest(Arc<AtomicBool>);

impl RoundRequest {
    /// Makes the next pass start a round.
    pub fn ask(&self) {
        self.0.store(true, Ordering::Release);
    }

    fn take(&self) -> bool {
        self.0.swap(false, Ordering::AcqRel)
    }
}

/// Runs scrub passes over one store, which persists their position.
#[derive(Debug, Default)]
pub struct ScrubSweep {
    stopping: Stopping,
    requested: RoundRequest,
}

impl Pass for ScrubSweep {
    const NAME: &'static str = "scrub";
    type Limits = ScrubLimits;
    type Report = ScrubReport;
    type Skip = ScrubSkip;
    type Counts = ScrubCounts;

    fn pass(&mut self, store: &Store, at: ClockReading, limits: &ScrubLimits) -> Result<ScrubReport, ScrubSkip> {
        ScrubSweep::pass(self, store, at, limits)
    }

    fn heed(&mut self, stopping: Stopping) {
        self.stopping = stopping;
    }

    /// A pass reads to the end of its round.
    fn is_due_again(_: &ScrubReport) -> bool {
        false
    }

    fn cause(skip: &ScrubSkip) -> &'static str {
        skip.cause()
    }

    fn count(report: &ScrubReport, counts: &mut ScrubCounts) {
        counts.segments += report.segments as u64;
        counts.bytes += report.bytes;
        counts.damaged += report.corruption.len() as u64;
        counts.rebuilt += report.rebuilt.len() as u64;
        counts.failed += report.failures.len() as u64;
        counts.rounds += u64::from(report.ended);
        counts.next_round_ms = report.next_round_ms;
    }
}

impl ScrubSweep {
    /// The handle for requesting a round.
    #[must_use]
    pub fn asked(&self) -> &RoundRequest {
        &self.requested
    }

    /// Runs the rest of the current round, or a new round if one is due at time `at`.
    ///
    /// # Errors
    /// [`ScrubSkip`]: nothing was read.
    pub fn pass(&mut self, store: &Store, at: ClockReading, limits: &ScrubLimits) -> Result<ScrubReport, ScrubSkip> {
        let round_ms: u64 = limits.round.as_millis().try_into().unwrap_or(u64::MAX);
        let cursor = next_cursor(store.scrub_cursor(), at.wall_ms, round_ms, self.requested.take());
        let next_round_ms = cursor.begun_ms.saturating_add(round_ms);
        let mut report = ScrubReport { at_ms: at.wall_ms, next_round_ms, ..ScrubReport::default() };
        if store.scrub_cursor().as_ref() != Some(&cursor) {
            let saved = store.keep_scrub_cursor(cursor.clone());
            saved.inspect_err(|_| self.requested.ask()).map_err(ScrubSkip::Cursor)?;
        }
        if cursor.at == ScrubAt::End {
            return Ok(report);
        }
        report.round_begun_ms = Some(cursor.begun_ms);
        let mut last = cursor.clone();
        let (mut unsaved_bytes, mut is_complete) = (0, true);
        for segment in remaining(store, &cursor.at)? {
            if self.stopping.is_asked() {
                break;
            }
            let before = report.bytes;
            if !self.scrub(store, &segment, &mut report) {
                is_complete = false;
                break;
            }
            self.stopping.note_progress();
            last.at = ScrubAt::Behind(segment);
            unsaved_bytes += report.bytes - before;
            if unsaved_bytes >= CHECKPOINT_BYTES {
                unsaved_bytes = 0;
                save_cursor(store, &last);
            }
        }
        report.stopped = self.stopping.is_asked();
        report.ended = is_complete && !report.stopped;
        if report.ended {
            last.at = ScrubAt::End;
        }
        save_cursor(store, &last);
        Ok(report)
    }

    /// Verifies one segment. Returns false if the pass must end before it, because the worker was stopped or the store
    /// is unavailable.
    fn scrub(&self, store: &Store, segment: &SegmentId, report: &mut ScrubReport) -> bool {
        let read = std::cell::Cell::new(store.counters().scrub.bytes);
        let should_continue = || {
            // Scrubbing is rate-limited, so report progress within a large segment.
            let bytes = store.counters().scrub.bytes;
            if read.replace(bytes) != bytes {
                self.stopping.note_progress();
            }
            !self.stopping.is_asked()
        };
        // Retry, so that the round completes even on a store that is often overloaded.
        let mut tries = 0;
        let scrubbed = loop {
            match store.scrub_while(segment, should_continue) {
                Err(OperationError::Overloaded { .. }) if tries < TRIES_MAX && !self.stopping.is_asked() => {
                    tries += 1;
                    std::thread::sleep(PAUSE);
                }
                result => break result,
            }
        };
        match scrubbed {
            Ok(None) if self.stopping.is_asked() => return false,
            Ok(None)
            | Err(
                OperationError::NoSuchLog { .. }
                | OperationError::NoSuchSegment { .. }
                | OperationError::NotSealed { .. },
            ) => {
                report.changed += 1;
            }
            Ok(Some(scrubbed)) => note(store, segment, scrubbed, report),
            Err(error) => {
                tracing::warn!(%segment, %error, "cannot scrub segment");
                let is_disk_error = matches!(error, OperationError::Disk(_) | OperationError::TooManyOpen { .. });
                report.failures.push((segment.clone(), error));
                return is_disk_error;
            }
        }
        true
    }
}

/// Adds a segment's result to the report, and rebuilds its index if only the index is corrupt.
fn note(store: &Store, segment: &SegmentId, scrubbed: Scrubbed, report: &mut ScrubReport) {
    let Scrubbed { bytes, batches, corruption, index } = scrubbed;
    report.segments += 1;
    report.bytes += bytes;
    report.batches += batches;
    for Corruption { position, from, to, reason, .. } in &corruption {
        tracing::error!(%segment, %position, %from, %to, reason, "corrupt segment; unless it is uploaded, restore it from a replica or backup");
    }
    if let Some(why) = index.filter(|_| corruption.is_empty()) {
        tracing::warn!(%segment, why, "rebuilding corrupt index");
        match rebuild(store, segment) {
            Ok(()) => report.rebuilt.push(segment.clone()),
            Err(error) => report.failures.push((segment.clone(), error)),
        }
    }
    report.corruption.extend(corruption);
}

fn rebuild(store: &Store, segment: &SegmentId) -> Result<(), OperationError> {
    match store.find(&segment.log.topic, segment.log.partition)? {
        Some(log) => log.rebuild_index(segment.seq).wait(),
        None => Err(OperationError::NoSuchLog { log: segment.log.clone() }),
    }
}

/// Persists the cursor. A failure is harmless, since it only repeats work after a restart.
fn save_cursor(store: &Store, cursor: &ScrubCursor) {
    if let Err(error) = store.keep_scrub_cursor(cursor.clone()) {
        tracing::warn!(%error, "cannot save scrub progress");
    }
}

/// The local segments that remain in a round, sorted by ID.
fn remaining(store: &Store, at: &ScrubAt) -> Result<Vec<SegmentId>, ScrubSkip> {
    let logs = strandline::pending::block_on(store.list_logs()).map_err(ScrubSkip::Inventory)?;
    let segments = logs.into_iter().flat_map(|log| {
        let scrubbed = log.segments.iter().filter(|segment| {
            matches!(segment.state, SegmentState::Sealed | SegmentState::Active) && !segment.is_remote()
        });
        scrubbed.map(|segment| SegmentId { log: log.id.clone(), seq: segment.seq }).collect::<Vec<_>>()
    });
    let mut remaining: Vec<SegmentId> =
        segments.filter(|segment| !matches!(at, ScrubAt::Behind(read) if segment <= read)).collect();
    outlined::sort(&mut remaining);
    Ok(remaining)
}

/// Decides whether a pass resumes the current round, starts a new one or does nothing.
fn next_cursor(last: Option<ScrubCursor>, now_ms: u64, round_ms: u64, requested: bool) -> ScrubCursor {
    match last {
        Some(cursor) if cursor.at != ScrubAt::End => cursor,
        // A clock that was set back must not postpone rounds indefinitely.
        Some(cursor) if !requested && now_ms.abs_diff(cursor.begun_ms) < round_ms => cursor,
        Some(_) => ScrubCursor { begun_ms: now_ms, at: ScrubAt::Start },
        None if requested => ScrubCursor { begun_ms: now_ms, at: ScrubAt::Start },
        None => ScrubCursor { begun_ms: now_ms, at: ScrubAt::End },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_resumes_until_complete_and_the_next_starts_when_due_or_requested() {
        let at = |begun_ms, at: &ScrubAt| ScrubCursor { begun_ms, at: at.clone() };
        let (start, end) = (ScrubAt::Start, ScrubAt::End);
        assert_eq!(next_cursor(None, 50, 10, false), at(50, &end), "the first comes a round after the first pass");
        assert_eq!(next_cursor(None, 50, 10, true), at(50, &start));
        assert_eq!(next_cursor(Some(at(50, &end)), 59, 10, false), at(50, &end));
        assert_eq!(next_cursor(Some(at(50, &end)), 60, 10, false), at(60, &start));
        assert_eq!(next_cursor(Some(at(50, &end)), 51, 10, true), at(51, &start));
        assert_eq!(next_cursor(Some(at(50, &start)), 500, 10, true), at(50, &start), "one that is under way is enough");
        assert_eq!(next_cursor(Some(at(50, &end)), 40, 10, false), at(40, &start), "the clock was set back");
        assert_eq!(next_cursor(Some(at(50, &end)), 41, 10, false), at(50, &end));
    }
}
