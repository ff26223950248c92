//! Wraps a store and its logs, and updates each log's model with the result of every call.

use super::job::{Job, JobResult};
use super::model::{Model, Shutdown};
use crate::check::{self, ReadFailure};
use crate::clock::Clock;
use crate::content::{self, LONG};
use crate::history::LogContents;
use crate::shape::Io;
use std::fmt::Display;
use std::sync::Arc;
use strandline::id::Seq;
use strandline::{
    AppendError, Appending, Config, Level, Log, LogId, Merge, Offset, RangeNumber, ReadError, Rewritten, SegmentInfo,
    SegmentState, SharedFilter, Store,
};
use strandline_tests::harness::compact::KeepAll;
use strandline_tests::tiers::promise::{Broken, Promise};

/// The number of error messages to keep.
const ERRORS_KEPT: usize = 6;

/// A store in use.
pub(crate) struct Session<'a> {
    job: &'a Job,
    clock: Option<Clock>,
    store: Option<Store>,
    logs: Vec<Option<Log>>,
    /// Whether any error is a violation.
    pub strict: bool,
    /// The job's result so far.
    pub result: JobResult,
}

/// Appends in flight, with their batch numbers.
pub(crate) type Waiting = Vec<(u64, Appending)>;

/// Buffered configurations keep no spare files, so deleted segments are truncated and unlinked instead of recycled.
fn config(job: &Job) -> Config {
    let config = job.shape.config(&job.root);
    match job.shape.io {
        Io::Direct => config,
        Io::Buffered => Config { spare_bytes_max: 0, ..config },
    }
}

impl<'a> Session<'a> {
    /// Starts a session with these expected contents. Does not open the store.
    pub(crate) fn new(job: &'a Job, models: &[Model]) -> Session<'a> {
        let result = JobResult { models: models.to_vec(), ..JobResult::default() };
        let logs = models.iter().map(|_| None).collect();
        Session { job, clock: Clock::open(&job.clock).ok(), store: None, logs, strict: false, result }
    }

    /// How often the fault has fired.
    pub(crate) fn times_fired(&self) -> u64 {
        self.clock.as_ref().and_then(|clock| clock.read().ok()).map_or(0, |time| time.events)
    }

    /// Records a violation that no fault excuses.
    pub(crate) fn violated(&mut self, broken: Broken) {
        self.result.violations.push(broken);
    }

    fn add_violation(&mut self, promise: Promise, seen: String) {
        self.violated(Broken::new(promise, seen));
    }

    /// Counts a call, and returns its value or records its error.
    pub(crate) fn record_call<T, E: Display>(&mut self, doing: &str, result: Result<T, E>) -> Option<T> {
        self.result.calls += 1;
        let error = match result {
            Ok(result) => return Some(result),
            Err(error) => format!("{doing}: {error}"),
        };
        self.result.refused += 1;
        if self.strict {
            self.add_violation(Promise::GoesOn, format!("nothing fails any more, and yet: {error}"));
        } else if self.times_fired() == 0 {
            self.add_violation(Promise::GoesOn, format!("nothing has failed so far, and yet: {error}"));
        } else if self.result.refusals.len() < ERRORS_KEPT {
            self.result.refusals.push(error);
        }
        None
    }

    /// The open store.
    pub(crate) fn store(&self) -> Option<&Store> {
        self.store.as_ref()
    }

    /// The log, if it is open.
    pub(crate) fn log(&self, which: usize) -> Option<Log> {
        self.logs[which].clone()
    }

    pub(crate) fn model(&mut self, which: usize) -> &mut Model {
        &mut self.result.models[which]
    }

    /// Opens the store but not its logs. Returns false on failure.
    pub(crate) fn open(&mut self) -> bool {
        let opened = Store::open(self.job.shape.options(config(self.job)));
        self.store = self.record_call("opening", opened);
        // If the disk fails during an open, unreadable data counts as damaged until the next open.
        let fails = !self.strict && self.times_fired() > 0;
        let damaged = self.store.as_ref().map(|store| store.report().damaged.clone());
        for damaged in damaged.unwrap_or_default() {
            let damaged = format!("opening says that something is damaged: {damaged}");
            if fails { self.result.refusals.push(damaged) } else { self.add_violation(Promise::Readable, damaged) }
        }
        self.store.is_some()
    }

    /// Opens or creates a log.
    pub(crate) fn open_log(&mut self, which: usize) {
        let Some(store) = &self.store else { return };
        let opened = store.log(&content::topic(which), RangeNumber::default());
        self.logs[which] = self.record_call("opening a log", opened);
        match self.logs[which] {
            Some(_) => self.model(which).created(),
            None => self.model(which).maybe_created(),
        }
    }

    /// Opens a log if it exists.
    pub(crate) fn find_log(&mut self, which: usize) {
        let Some(store) = &self.store else { return };
        let found = store.find(&content::topic(which), RangeNumber::default());
        self.logs[which] = self.record_call("finding a log", found).flatten();
    }

    /// Closes the store. If that fails, the shutdown counts as `otherwise`.
    pub(crate) fn close(&mut self, otherwise: Shutdown) {
        let Some(store) = self.store.take() else { return };
        self.logs.iter_mut().for_each(|log| *log = None);
        let closed = self.record_call("closing", store.close());
        self.shut_down(if closed.is_some() { Shutdown::Closed } else { otherwise });
    }

    /// Abandons the store without closing it, because the process is about to exit.
    pub(crate) fn leave(&mut self, how: Shutdown) {
        std::mem::forget(self.store.take());
        self.shut_down(how);
    }

    fn shut_down(&mut self, how: Shutdown) {
        self.result.models.iter_mut().for_each(|model| model.shut_down(how));
    }

    /// Submits batches without waiting.
    pub(crate) fn start(&mut self, which: usize, batches: usize, level: Level) -> Waiting {
        let Some(log) = self.log(which) else { return Waiting::new() };
        let mut waiting = Waiting::new();
        for _ in 0..batches {
            let number = self.model(which).append();
            let started = log.append_with(content::batch(&log, LONG + which, number), level);
            match self.record_call("an append", started) {
                Some(appending) => waiting.push((number, appending)),
                None => self.model(which).rejected(number),
            }
        }
        waiting
    }

    /// Waits for submitted batches, and returns how many were acknowledged.
    pub(crate) fn finish(&mut self, which: usize, waiting: Waiting) -> usize {
        let mut acknowledged = 0;
        for (number, appending) in waiting {
            let result = appending.wait();
            let may_be_stored =
                matches!(result, Err(AppendError::Failed { .. } | AppendError::Lost { .. } | AppendError::ShardGone));
            match self.record_call(&format!("append {number} to log {which}"), result) {
                Some(receipt) => {
                    acknowledged += 1;
                    self.model(which).appended(number, receipt.first.0, receipt.level);
                }
                None if may_be_stored => {}
                None => self.model(which).rejected(number),
            }
        }
        acknowledged
    }

    /// Appends batches, and returns how many were acknowledged.
    pub(crate) fn append(&mut self, which: usize, batches: usize, level: Level) -> usize {
        let waiting = self.start(which, batches, level);
        self.finish(which, waiting)
    }

    /// Reads a log and compares it with its model.
    pub(crate) fn read(&mut self, which: usize) -> Option<LogContents> {
        let log = self.log(which)?;
        let read = check::read(&log, LONG + which);
        let wrong = matches!(
            read,
            Err(ReadFailure::Wrong(_)
                | ReadFailure::Refused(_, ReadError::Corrupt { .. } | ReadError::OutOfRange { .. }))
        );
        if let (true, Err(error)) = (wrong, &read) {
            self.violated(error.broken().of(format_args!("log {which}")));
        }
        let found = self.record_call(&format!("reading log {which}"), read)?;
        if let Err(broken) = self.model(which).allows(Some(&found)) {
            self.violated(broken.of(format_args!("log {which}")));
        }
        self.model(which).observed(&found);
        Some(found)
    }

    /// Seals the active segment.
    pub(crate) fn seal(&mut self, which: usize) {
        let Some(log) = self.log(which) else { return };
        let sealed = log.seal().wait();
        self.record_call("a seal", sealed);
    }

    /// Merges a log's sealed segments into one, keeping every record.
    pub(crate) fn merge(&mut self, which: usize) {
        let Some(store) = self.store.take() else { return };
        let log = LogId { topic: content::topic(which), partition: RangeNumber::default() };
        if let Some((compacting, info)) = self.record_call("beginning to compact", store.compacting(&log)) {
            let is_sealed = |segment: &&SegmentInfo| segment.state == SegmentState::Sealed;
            let sealed: Vec<Seq> = info.segments.iter().filter(is_sealed).map(|segment| segment.seq).collect();
            let filter: SharedFilter = Arc::new(antidote::Mutex::new(KeepAll));
            let merged = compacting.rewrite_while(&sealed, &filter, Merge::Always, || true, |_| true);
            let merged = self.record_call("a merge", merged);
            if merged.is_some_and(|merged| !matches!(merged, Rewritten::Done { .. })) && self.times_fired() == 0 {
                self.add_violation(
                    Promise::GoesOn,
                    format!("nothing has failed so far, and yet {sealed:?} do not become one"),
                );
            }
        }
        self.store = Some(store);
    }

    /// Drops the last batches.
    pub(crate) fn truncate(&mut self, which: usize, batches: usize) {
        let (Some(log), ends) = (self.log(which), self.model(which).durable_ends()) else { return };
        let Some(end) = ends.iter().rev().nth(batches).copied() else { return };
        let truncated = log.truncate_to(Offset(end)).wait();
        let truncated = self.record_call("a truncation", truncated);
        if truncated.is_some_and(|truncated| truncated.end.0 != end) {
            self.add_violation(Promise::Right, format!("log {which}: a truncation to {end} says {truncated:?}"));
        }
        self.model(which).truncated(end, truncated.is_some());
    }

    /// Trims the oldest batches.
    pub(crate) fn trim(&mut self, which: usize, batches: usize) {
        let (Some(log), ends) = (self.log(which), self.model(which).durable_ends()) else { return };
        let Some(start) = ends.get(batches).copied() else { return };
        let trimmed = log.trim(Offset(start)).wait();
        let trimmed = self.record_call("a trim", trimmed);
        if trimmed.is_some_and(|at| at.0 != start) {
            self.add_violation(Promise::Right, format!("log {which}: a trim to {start} says {trimmed:?}"));
        }
        self.model(which).trimmed(start, trimmed.is_some());
    }

    /// Deletes the oldest segment, unless it is the only one.
    pub(crate) fn delete_oldest(&mut self, which: usize) {
        let Some(log) = self.log(which) else { return };
        let stats = log.stats().wait();
        let Some(info) = self.record_call("statistics", stats) else { return };
        let [oldest, next, ..] = &info.segments[..] else { return };
        let deleted = log.delete_segment(oldest.seq).wait();
        let deleted = self.record_call("the deletion of a segment", deleted);
        self.model(which).trimmed(next.base.0, deleted.is_some());
    }

    /// Deletes the log.
    pub(crate) fn delete(&mut self, which: usize) {
        let Some(store) = &self.store else { return };
        let deleted = store.delete_log(&content::topic(which), RangeNumber::default());
        let deleted = self.record_call("the deletion of a log", deleted);
        self.logs[which] = None;
        self.model(which).deleted(deleted.is_some());
    }

    /// Verifies the log's data on disk.
    pub(crate) fn verify(&mut self, which: usize) {
        let Some(log) = self.log(which) else { return };
        let verified = log.verify(None).wait();
        let corruption =
            self.record_call("verifying", verified).and_then(|verified| verified.corruption.into_iter().next());
        if let Some(corruption) = corruption {
            self.add_violation(Promise::Readable, format!("log {which}: verifying finds {corruption:?}"));
        }
    }
}
