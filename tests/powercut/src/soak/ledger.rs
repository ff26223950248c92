//! Tracks what the logs must contain, from the messages of the store's process. The state lives in the parent, so it
//! survives that process. Does no I/O, and takes the time as an argument.

use super::protocol::{Counted, Message, Removal};
use super::role::{AGES_KEPT_MS, BYTES_KEPT, ROLES, Retention};
use crate::faults::model::{Model, Shutdown};
use crate::history::LogContents;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use strandline_tests::tiers::promise::{Broken, Promise};

/// An upper bound on a batch's size beyond its payload.
const BATCH_OVERHEAD: u64 = 128;

/// Size-based retention may delete one extra segment, and a crash may lose data that was not durable.
const BYTES_SLACK: u64 = (64 + 64) << 10;

/// The tolerated error between two wall clock readings.
const CLOCK_SLACK_MS: u64 = 100;

/// The number of error messages to keep.
const ERRORS_KEPT: usize = 5;

/// When calls are allowed to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorWindow {
    /// Never, because no fault is active.
    No,
    /// Until this time.
    Until(Instant),
    /// Until the store is opened again.
    UntilOpened,
}

/// The expected state of all logs of a store.
#[derive(Debug)]
pub(crate) struct Oracle {
    logs: Vec<TrackedLog>,
    pub error_window: ErrorWindow,
    /// Whether a fault has occurred since the store was opened, so that data that was not durable may be lost.
    had_fault: bool,
    open: bool,
    /// How often the store was opened.
    pub openings: u64,
    /// When the store was last opened.
    pub opened: Instant,
    /// Whether the store was closed since it was last opened.
    pub closed: bool,
    /// The violations found.
    pub broken: Vec<Broken>,
    /// The number of durably acknowledged batches that were checked.
    pub checked: u64,
    /// The number of calls that failed during a fault.
    pub refused: u64,
    /// The first few error messages.
    pub first_errors: Vec<String>,
    /// The current process's counters.
    pub counted: Counted,
    /// When the last message arrived.
    pub last_message: Instant,
}

#[derive(Debug)]
struct TrackedLog {
    model: Model,
    retention: Retention,
    /// Each batch's submission time (wall clock, in ms) and size, by batch number.
    written: BTreeMap<u64, (u64, u64)>,
    /// A truncation or deletion in flight.
    pending: Option<Removal>,
    /// The offset that readers have reached.
    read: u64,
    /// The number of scans since the store was opened.
    scans: u64,
    /// Whether the workload leaves the log alone until the next open, because an operation on it failed.
    halted: bool,
}

impl TrackedLog {
    /// The offset up to which retention may have deleted records by wall time `at_ms`.
    fn may_expire(&self, at_ms: u64) -> u64 {
        let age = AGES_KEPT_MS[0] - CLOCK_SLACK_MS;
        let retained = BYTES_KEPT[0] - BYTES_SLACK;
        let of = |number: &u64| self.written.get(number).copied().unwrap_or_default();
        match self.retention {
            Retention::Manual | Retention::Transient => 0,
            Retention::Age => {
                let old = self.model.positions().filter(|(number, ..)| of(number).0 + age <= at_ms);
                old.map(|(.., end)| end).max().unwrap_or(0)
            }
            Retention::Bytes => {
                let sums = self.model.positions().rev().scan(0, |sum, (number, first, _)| {
                    *sum += of(&number).1 + BATCH_OVERHEAD;
                    Some((*sum, first))
                });
                sums.into_iter().find(|(sum, _)| *sum >= retained).map_or(0, |(_, first)| first)
            }
        }
    }

    /// Checks a scan against the model, and returns the number of durable batches checked.
    fn scan(&mut self, at_ms: u64, found: Option<&LogContents>) -> Result<u64, Broken> {
        self.model.trimmed(self.may_expire(at_ms), false);
        let checked = self.model.durable_count();
        self.model.allows(found)?;
        match found {
            _ if self.scans == 0 => self.model.reset_to(found),
            None => {}
            Some(found) => {
                self.model.observed(found);
                self.model.trimmed(found.start, true);
            }
        }
        self.scans += 1;
        self.model.forget();
        let first = self.model.positions().next().map_or(u64::MAX, |(number, ..)| number);
        self.written = self.written.split_off(&first);
        Ok(checked)
    }

    /// Records that a scan begins. It must contain everything that was read before.
    fn begin_scan(&mut self) {
        self.model.read_to(std::mem::take(&mut self.read));
    }

    fn done(&mut self, removal: Removal, done: bool) {
        self.pending = None;
        match removal {
            Removal::Truncate(end) => self.model.truncated(end, done),
            Removal::Trim(to) => self.model.trimmed(to, done),
            Removal::Delete => self.model.deleted(done),
        }
    }

    /// Whether an unacknowledged truncation or deletion may already have cleared the data at `offset`.
    fn may_be_cleared(&self, offset: u64) -> bool {
        let pending = match self.pending {
            Some(Removal::Truncate(end)) => offset >= end,
            Some(Removal::Delete) => true,
            _ => false,
        };
        pending || self.model.may_be_cleared(offset)
    }

    fn shut_down(&mut self, how: Shutdown) {
        if let Some(removal) = self.pending {
            self.done(removal, false);
        }
        self.begin_scan();
        self.model.shut_down(how);
        (self.scans, self.halted) = (0, false);
    }
}

impl Oracle {
    /// Starts with a store that does not exist yet.
    pub(crate) fn new(now: Instant) -> Oracle {
        let tracked = |role: &super::role::Role| TrackedLog {
            model: Model::new(role.of),
            retention: role.retention,
            written: BTreeMap::new(),
            pending: None,
            read: 0,
            scans: 0,
            halted: false,
        };
        Oracle {
            logs: ROLES.iter().map(tracked).collect(),
            error_window: ErrorWindow::No,
            had_fault: false,
            open: false,
            openings: 0,
            opened: now,
            closed: false,
            broken: Vec::new(),
            checked: 0,
            refused: 0,
            first_errors: Vec::new(),
            counted: Counted::default(),
            last_message: now,
        }
    }

    /// Records that a fault is about to start, and for how long it excuses errors.
    pub(crate) fn expect_errors(&mut self, error_window: ErrorWindow) {
        (self.error_window, self.had_fault) = (error_window, true);
    }

    /// The lowest number of scans of any log since the store was opened, ignoring halted logs.
    pub(crate) fn scans(&self) -> u64 {
        self.logs.iter().filter(|tracked| !tracked.halted).map(|tracked| tracked.scans).min().unwrap_or(u64::MAX)
    }

    /// Whether the store is open and every log has been scanned since.
    pub(crate) fn is_ready(&self) -> bool {
        self.open && self.logs.iter().all(|tracked| tracked.scans > 0)
    }

    /// Records that the store was shut down.
    pub(crate) fn shut_down(&mut self, how: Shutdown) {
        let how = if self.had_fault { Shutdown::Lost } else { how };
        self.logs.iter_mut().for_each(|tracked| tracked.shut_down(how));
        (self.error_window, self.had_fault, self.open) = (ErrorWindow::No, false, false);
    }

    /// Takes the counters of a process that has exited.
    pub(crate) fn take_counted(&mut self) -> Counted {
        std::mem::take(&mut self.counted)
    }

    fn add_violation(&mut self, promise: Promise, seen: String) {
        self.broken.push(Broken::new(promise, seen));
    }

    fn refused(&mut self, doing: &str, error: &str, now: Instant) {
        let may = match self.error_window {
            ErrorWindow::No => false,
            ErrorWindow::Until(until) => now <= until,
            ErrorWindow::UntilOpened => true,
        };
        let message = format!("{doing}: {error}");
        if !may {
            return self.add_violation(Promise::GoesOn, format!("nothing fails, and yet: {message}"));
        }
        self.refused += 1;
        if self.first_errors.len() < ERRORS_KEPT && !self.first_errors.contains(&message) {
            self.first_errors.push(message);
        }
    }

    /// Applies a message from the store's process.
    pub(crate) fn apply(&mut self, message: Message, now: Instant) {
        self.last_message = now;
        match message {
            Message::Opened(damaged) => {
                (self.open, self.closed) = (true, false);
                (self.openings, self.opened) = (self.openings + 1, now);
                damaged
                    .into_iter()
                    .for_each(|what| self.add_violation(Promise::Readable, format!("opening says: {what}")));
            }
            Message::Scanned { log, at_ms, found } => match self.logs[log].scan(at_ms, found.as_ref()) {
                Ok(checked) => self.checked += checked,
                Err(broken) => self.broken.push(broken.of(format_args!("log {}", ROLES[log].topic))),
            },
            Message::Halted(log) => self.logs[log].halted = true,
            Message::Creating(log) => self.logs[log].model.maybe_created(),
            Message::Created(log) => self.logs[log].model.created(),
            Message::Begin { log, number, at_ms, bytes } => {
                self.logs[log].model.append_as(number);
                self.logs[log].written.insert(number, (at_ms, bytes));
            }
            Message::Acknowledged { log, number, first, level } => match self.had_fault {
                true => self.logs[log].model.appended_during_fault(number, first, level.into()),
                false => self.logs[log].model.appended(number, first, level.into()),
            },
            Message::Rejected { log, number } => self.logs[log].model.rejected(number),
            Message::Removing(log, Removal::Trim(to)) => self.logs[log].model.trimmed(to, false),
            Message::Removing(log, removal) => self.logs[log].pending = Some(removal),
            Message::Removed(log, removal, done) => self.logs[log].done(removal, done),
            Message::Scanning(log) => self.logs[log].begin_scan(),
            // A scan in progress may have begun before this read, so only the next scan must cover it.
            Message::Read(log, end) => self.logs[log].read = end,
            Message::Damaged(log, from, error) if self.logs[log].may_be_cleared(from) => {
                self.refused(ROLES[log].topic, &error, now);
            }
            Message::Damaged(log, _, error) => {
                self.add_violation(Promise::Readable, format!("log {}: {error}", ROLES[log].topic))
            }
            Message::Refused(doing, error) => self.refused(&doing, &error, now),
            Message::Violation(broken) => self.broken.push(broken),
            Message::Counted(counted) => self.counted = counted,
            Message::Closed(done) => {
                self.closed = true;
                self.shut_down(if done { Shutdown::Closed } else { Shutdown::Lost });
            }
        }
    }

    /// The time since the last message.
    pub(crate) fn silent(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.last_message)
    }
}

#[cfg(test)]
mod tests {
    use super::super::protocol::AckLevel;
    use super::*;
    use crate::content;
    use crate::history::Held;

    const LOG_OF_BYTES: usize = 0;
    const LOG_OF_AGES: usize = 2;

    /// Models a log with `batches` durable batches of 8 KiB, a second apart. Also returns the log's contents.
    fn of(log: usize, batches: u64) -> (Oracle, LogContents, Instant) {
        let now = Instant::now();
        let (mut oracle, mut found) = (Oracle::new(now), LogContents { start: 0, end: 0, batches: Vec::new() });
        for log in 0..ROLES.len() {
            oracle.apply(Message::Scanned { log, at_ms: 0, found: None }, now);
        }
        oracle.apply(Message::Created(log), now);
        for number in 0..batches {
            let held = Held { first: found.end, end: found.end + content::records(ROLES[log].of, number), number };
            oracle.apply(Message::Begin { log, number, at_ms: number * 1_000, bytes: 8 << 10 }, now);
            oracle.apply(Message::Acknowledged { log, number, first: held.first, level: AckLevel::Durable }, now);
            found.end = held.end;
            found.batches.push(held);
        }
        (oracle, found, now)
    }

    fn from(found: &LogContents, batch: usize) -> Option<LogContents> {
        let batches = found.batches[batch..].to_vec();
        Some(LogContents { start: batches.first().map_or(found.end, |held| held.first), end: found.end, batches })
    }

    fn is_allowed(log: usize, batches: u64, gone: usize, at_ms: u64) -> bool {
        let (mut oracle, found, now) = of(log, batches);
        oracle.apply(Message::Scanned { log, at_ms, found: from(&found, gone) }, now);
        assert!(oracle.broken.len() < 2, "{:?}", oracle.broken);
        oracle.broken.is_empty()
    }

    #[test]
    fn records_within_the_age_limit_must_not_expire() {
        assert!(is_allowed(LOG_OF_AGES, 10, 0, 9_000));
        assert!(is_allowed(LOG_OF_AGES, 10, 7, 9_000), "those are 3 s old");
        assert!(!is_allowed(LOG_OF_AGES, 10, 8, 9_000), "the eighth is 2 s old");
    }

    #[test]
    fn records_within_the_size_limit_must_not_expire() {
        // At least 128 KiB must remain, which takes 16 batches with their overhead.
        assert!(is_allowed(LOG_OF_BYTES, 100, 84, 0));
        assert!(!is_allowed(LOG_OF_BYTES, 100, 86, 0));
        assert!(!is_allowed(LOG_OF_BYTES, 10, 1, 0), "it never had that many");
    }

    #[test]
    fn what_expired_does_not_come_back() {
        let (mut oracle, found, now) = of(LOG_OF_AGES, 10);
        for gone in [5, 4] {
            oracle.apply(Message::Scanned { log: LOG_OF_AGES, at_ms: 9_000, found: from(&found, gone) }, now);
            // The first scan after opening ran while the log was still absent.
            assert_eq!(oracle.broken.is_empty(), gone == 5);
        }
    }

    #[test]
    fn a_lost_batch_is_detected_after_a_restart() {
        for how in [Shutdown::Closed, Shutdown::Killed, Shutdown::Lost] {
            let (mut oracle, mut found, now) = of(0, 3);
            oracle.shut_down(how);
            assert!(!oracle.is_ready());
            found.end = found.batches.pop().map_or(0, |held| held.first);
            oracle.apply(Message::Scanned { log: 0, at_ms: 0, found: Some(found) }, now);
            assert_eq!(oracle.broken.first().map(|broken| broken.promise), Some(Promise::Kept), "{how:?}");
        }
    }

    #[test]
    fn a_scan_must_contain_records_read_before_it_began() {
        let (mut oracle, found, now) = of(0, 3);
        let read = Message::Read(0, found.end + 1);
        oracle.apply(Message::Scanning(0), now);
        oracle.apply(read, now);
        oracle.apply(Message::Scanned { log: 0, at_ms: 0, found: Some(found.clone()) }, now);
        assert!(oracle.broken.is_empty(), "it was read during the scan");
        oracle.apply(Message::Scanning(0), now);
        oracle.apply(Message::Scanned { log: 0, at_ms: 0, found: Some(found) }, now);
        assert_eq!(oracle.broken.first().map(|broken| broken.promise), Some(Promise::Kept));
    }

    #[test]
    fn errors_are_allowed_only_during_faults() {
        let (mut oracle, _, now) = of(0, 1);
        let refuse = |oracle: &mut Oracle, at: Instant| {
            oracle.apply(Message::Refused("a seal".to_owned(), "no".to_owned()), at);
            oracle.broken.len()
        };
        oracle.expect_errors(ErrorWindow::Until(now + Duration::from_secs(1)));
        assert_eq!(refuse(&mut oracle, now), 0);
        assert_eq!(refuse(&mut oracle, now + Duration::from_secs(2)), 1);
        oracle.expect_errors(ErrorWindow::UntilOpened);
        assert_eq!(refuse(&mut oracle, now), 1);
        oracle.shut_down(Shutdown::Closed);
        assert_eq!(refuse(&mut oracle, now), 2);
        assert_eq!(oracle.refused, 2);
    }

    #[test]
    fn damage_is_allowed_only_past_an_unacknowledged_truncation() {
        let (mut oracle, found, now) = of(4, 4);
        let end = found.batches[2].first;
        let scan = |oracle: &mut Oracle, from: u64| {
            oracle.apply(Message::Damaged(4, from, "damaged".to_owned()), now);
            oracle.broken.len()
        };
        oracle.expect_errors(ErrorWindow::UntilOpened);
        oracle.apply(Message::Removing(4, Removal::Truncate(end)), now);
        assert_eq!(scan(&mut oracle, end), 0);
        assert_eq!(scan(&mut oracle, end - 1), 1);
        oracle.apply(Message::Removed(4, Removal::Truncate(end), true), now);
        assert_eq!(scan(&mut oracle, end), 2, "the truncation was acknowledged");
    }
}
