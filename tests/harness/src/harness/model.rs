//! A deliberately simple model of what the store must hold.

use super::change::{Change, PendingChange, possible};
use super::checker;
use super::violation::{Checked, Violation};
use std::collections::VecDeque;
use std::rc::Rc;
use strandline::batch::StoredBatch;
use strandline::{Level, LogId, Offset, RangeNumber, Receipt, Topic};

/// A batch that was submitted to the store.
#[derive(Clone, Debug)]
pub struct Sent {
    /// Its number among all batches of the run.
    pub serial: u64,
    /// Its payload.
    pub payload: Rc<[u8]>,
    /// How many records it has.
    pub records: u64,
    /// The level at which it was acknowledged.
    pub responded: Option<Level>,
    /// Its write failed, so it may or may not exist. Of several failed batches, a prefix exists.
    pub failed: bool,
}

/// A batch that the log must retain.
#[derive(Clone, Debug)]
pub struct Held {
    /// What was sent.
    pub sent: Sent,
    /// Its first offset.
    pub first: Offset,
    /// Its store time, or 0 if unknown.
    pub store_time_ms: u64,
    /// Whether it was acknowledged. Otherwise it was only found readable after a recovery.
    pub acknowledged: bool,
}

impl Held {
    /// One past its last offset.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.first.plus(self.sent.records)
    }
}

/// What one log must hold.
#[derive(Clone, Debug)]
pub struct LogModel {
    /// The log's ID.
    pub id: LogId,
    /// Whether the store acknowledged that it exists.
    pub made: bool,
    /// What was acknowledged or could be read, in order.
    pub held: Vec<Held>,
    /// Batches that are neither known to be durable nor rejected, in order. A power failure may keep any prefix of
    /// them. A process crash keeps those that were acknowledged as written.
    pub waiting: VecDeque<Sent>,
    /// How many of `waiting` must survive a process crash.
    pub kept_by_kill: usize,
    /// An append failed in this incarnation, so no later one may be acknowledged.
    pub failed: bool,
    /// How many batches recoveries have dropped.
    pub dropped: usize,
    /// The log start offset.
    pub start: Offset,
    /// How often it was truncated.
    pub epoch: u64,
    /// If fenced, the log accepts only repairs, up to this offset.
    pub fence: Option<Offset>,
    /// It was durably deleted, and has not been requested again.
    pub gone: bool,
    /// Requested changes whose outcome is not known yet, in order.
    pub changes: Vec<PendingChange>,
    /// Incremented whenever readable data is removed, or its removal is requested.
    pub version: u64,
}

/// A log's observed state after a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    /// Its first offset.
    pub start: Offset,
    /// One past its last offset.
    pub end: Offset,
    /// How often it was truncated.
    pub epoch: u64,
    /// How far it may be repaired, when it is fenced.
    pub fence: Option<Offset>,
}

impl LogModel {
    /// The offset after the last batch that the log must retain.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.held.last().map_or(self.start, Held::end)
    }

    /// The offset after the last batch that was sent, assuming that none is dropped.
    #[must_use]
    pub fn sent_end(&self) -> Offset {
        self.waiting.iter().fold(self.end(), |end, sent| end.plus(sent.records))
    }

    /// Whether a request to delete it is outstanding.
    #[must_use]
    pub fn is_being_deleted(&self) -> bool {
        self.changes.iter().any(|request| request.change == Change::Delete && !request.failed)
    }

    /// Records that the log still exists, so neither a pending deletion nor any later change was applied.
    pub fn was_not_deleted(&mut self) {
        let is_deletion = |request: &PendingChange| request.change == Change::Delete;
        let first = self.changes.iter().position(|request| is_deletion(request) && !request.failed);
        self.changes.truncate(first.unwrap_or(self.changes.len()));
        self.changes.retain(|request| !is_deletion(request));
    }

    /// Its start, end and version.
    #[must_use]
    pub fn readable(&self) -> (Offset, Offset, u64) {
        (self.start, self.end(), self.version)
    }

    /// Marks every batch sent before `serial` as durable.
    pub fn hold_before(&mut self, serial: u64) {
        let before = self.waiting.iter().take_while(|sent| sent.serial < serial);
        let end = before.fold(self.end(), |end, sent| end.plus(sent.records));
        self.hold_through(end, 0);
    }

    /// A copy of the log with exactly the selected pending changes applied.
    #[must_use]
    pub fn with_changes(&self, made: &[bool]) -> LogModel {
        let mut log = self.clone();
        for (change, made) in std::mem::take(&mut log.changes).iter().zip(made) {
            if *made {
                log.make(change);
            }
        }
        log
    }

    fn bounds(&self) -> (Offset, u64, Option<Offset>) {
        (self.start, self.epoch, self.fence)
    }

    fn check_recovered(&self, read: &[StoredBatch], seen: &Seen) -> Checked {
        checker::bounds_are_old_or_new(self, read, seen)?;
        checker::acknowledged_is_readable(self, read)?;
        checker::what_was_read_stays_readable(self, read)?;
        checker::exact_prefix_in_staged_order(self, read)?;
        checker::what_was_written_outlives_the_process(self, read)
    }

    /// The offset of a waiting batch, assuming that no earlier one is dropped.
    #[must_use]
    pub fn offset_of(&self, serial: u64) -> Option<Offset> {
        let index = self.waiting.iter().position(|sent| sent.serial == serial)?;
        Some(self.waiting.iter().take(index).fold(self.end(), |end, sent| end.plus(sent.records)))
    }

    /// Drops failed batches before `serial`, newest first, until the rest end at `end`, where the log resumed.
    pub fn resolve_failed_before(&mut self, serial: u64, end: Offset) {
        let end_before = |log: &LogModel| {
            let before = log.waiting.iter().take_while(|sent| sent.serial < serial);
            before.fold(log.end(), |end, sent| end.plus(sent.records))
        };
        while end_before(self) > end && self.forget_failed_before(serial) {}
    }

    /// Drops the last failed batch before `serial`. Returns false if there is none.
    fn forget_failed_before(&mut self, serial: u64) -> bool {
        let last = self.waiting.iter().rposition(|sent| sent.failed && sent.serial < serial);
        let forgotten = last.and_then(|last| self.waiting.remove(last)).is_some();
        self.dropped += usize::from(forgotten);
        forgotten
    }

    fn forget_accepted_before(&mut self, serial: u64) -> bool {
        let index = self.waiting.iter().position(|sent| sent.serial == serial).unwrap_or_default();
        let accepted = self.waiting.iter().take(index).rposition(|sent| sent.responded == Some(Level::Accepted));
        accepted.and_then(|accepted| self.waiting.remove(accepted)).is_some()
    }

    /// Marks the batches that start below `offset` as durable.
    pub(super) fn hold_below(&mut self, offset: Offset) {
        while let Some(next) = self.waiting.front().filter(|_| self.end() < offset) {
            self.hold_through(self.end().plus(next.records), 0);
        }
    }

    /// Marks the batches that end at or before `end` as durable, by moving them from `waiting` to `held`.
    fn hold_through(&mut self, end: Offset, store_time_ms: u64) {
        while let Some(sent) = self.waiting.front().filter(|sent| self.end().plus(sent.records) <= end).cloned() {
            self.waiting.pop_front();
            let first = self.end();
            self.held.push(Held { sent, first, store_time_ms, acknowledged: true });
            self.kept_by_kill = self.kept_by_kill.saturating_sub(1);
        }
    }

    fn take_waiting(&mut self, serial: u64) -> Option<Sent> {
        let index = self.waiting.iter().position(|sent| sent.serial == serial)?;
        self.waiting.remove(index)
    }
}

/// What a store must hold.
#[derive(Clone, Debug, Default)]
pub struct Model {
    /// Its logs.
    pub logs: Vec<LogModel>,
    /// A failed sync may drop batches that were only written, so they need not survive a kill.
    pub may_lose_written: bool,
}

impl Model {
    /// The log with this number, which is added if it is new.
    ///
    /// # Panics
    /// Never in practice, since the generated log IDs are valid.
    pub fn log(&mut self, number: usize) -> &mut LogModel {
        while self.logs.len() <= number {
            let topic = Topic::new(format!("t{}", self.logs.len())).expect("a plain topic");
            let id = LogId { topic, partition: RangeNumber::new(0).expect("a small number") };
            self.logs.push(LogModel {
                id,
                made: false,
                held: Vec::new(),
                waiting: VecDeque::new(),
                kept_by_kill: 0,
                failed: false,
                dropped: 0,
                start: Offset(0),
                epoch: 0,
                fence: None,
                gone: false,
                changes: Vec::new(),
                version: 0,
            });
        }
        &mut self.logs[number]
    }

    /// Records an acknowledgement. A durable batch makes all earlier ones durable.
    ///
    /// # Errors
    /// If the acknowledgement violates a guarantee.
    pub fn acknowledge(&mut self, log: usize, serial: u64, receipt: &Receipt, faults_injected: bool) -> Checked {
        let log = self.log(log);
        if faults_injected {
            // A failure silently drops batches that were only accepted, and their offsets are reused.
            // Whether a failed batch survived becomes known when the log resumes.
            while log.offset_of(serial).is_some_and(|first| first > receipt.first)
                && (log.forget_failed_before(serial) || log.forget_accepted_before(serial))
            {}
        }
        checker::acknowledged_in_order(log, serial, receipt)?;
        if receipt.level == Level::Durable {
            log.hold_through(receipt.end, receipt.store_time_ms);
        } else if let Some(sent) = log.waiting.iter_mut().find(|sent| sent.serial == serial) {
            sent.responded = sent.responded.max(Some(receipt.level));
        }
        Ok(())
    }

    /// Marks every batch that ends at or before `end` as durable.
    pub fn durable_through(&mut self, log: usize, end: Offset) {
        self.log(log).hold_through(end, 0);
    }

    /// Records a process crash, which every written batch and all earlier ones must survive.
    pub fn process_died(&mut self) {
        for log in &mut self.logs {
            let written = log.waiting.iter().rposition(|sent| sent.responded >= Some(Level::Written));
            log.kept_by_kill = written.filter(|_| !self.may_lose_written).map_or(0, |last| last + 1);
        }
    }

    /// Records a power failure, which only durable batches must survive.
    pub fn power_failed(&mut self) {
        self.logs.iter_mut().for_each(|log| log.kept_by_kill = 0);
    }

    /// Records a clean close, which makes every acknowledged batch durable.
    pub fn closed(&mut self) {
        for log in &mut self.logs {
            if let Some(last) = log.waiting.iter().rposition(|sent| sent.responded.is_some()) {
                let end = log.waiting.iter().take(last + 1).fold(log.end(), |end, sent| end.plus(sent.records));
                log.hold_through(end, 0);
            }
        }
    }

    /// Records that a batch was rejected without any I/O. It must never appear.
    pub fn refuse(&mut self, log: usize, serial: u64) {
        self.log(log).take_waiting(serial);
    }

    /// Records a failed write, whose batch may or may not survive. Unless the log `heals`, later appends must fail.
    pub fn fail(&mut self, log: usize, serial: u64, heals: bool) {
        let log = self.log(log);
        log.failed |= !heals;
        log.waiting.iter_mut().filter(|sent| sent.serial == serial).for_each(|sent| sent.failed = true);
    }

    /// Updates the model to a log's recovered state. Waiting batches that are missing were dropped, and must never
    /// reappear. A prefix of the pending changes was applied, each atomically.
    ///
    /// # Errors
    /// When the log does not hold what it must.
    pub fn recovered(&mut self, log: usize, read: &[StoredBatch], seen: &Seen) -> Checked {
        let log = self.log(log);
        checker::store_times_never_go_backwards(read)?;
        let mut wrong: Option<Violation> = None;
        let mut right = None;
        // A log that resumed may have cleared its last failed batches, and then appended others.
        let mut left = Some(log.clone());
        while let (Some(mut before), None) = (left.take(), &right) {
            for made in possible(&before.changes) {
                let changed = before.with_changes(&made);
                match changed.check_recovered(read, seen) {
                    Ok(()) => {
                        right = Some(changed);
                        break;
                    }
                    // The candidate with matching bounds gives the most useful error.
                    Err(why) if wrong.is_none() || changed.bounds() == (seen.start, seen.epoch, seen.fence) => {
                        wrong = Some(why);
                    }
                    Err(_) => {}
                }
            }
            left = before.forget_failed_before(u64::MAX).then_some(before);
        }
        match (right, wrong) {
            (Some(right), _) => *log = right,
            (None, wrong) => return wrong.map_or(Ok(()), Err),
        }
        for batch in read.iter().skip(log.held.len()) {
            let sent = log.waiting.pop_front().expect("the checker saw that it is what was sent next");
            let (first, store_time_ms) = (batch.first(), batch.store_time_ms());
            log.held.push(Held { sent, first, store_time_ms, acknowledged: false });
        }
        log.dropped += log.waiting.len();
        log.waiting.clear();
        log.kept_by_kill = 0;
        log.failed = false;
        Ok(())
    }

    /// Records that a log does not exist after a recovery.
    ///
    /// # Errors
    /// If it must exist.
    pub fn missing(&mut self, log: usize) -> Checked {
        let log = self.log(log);
        let deleted = possible(&log.changes).iter().map(|made| log.with_changes(made)).find(|log| log.gone);
        checker::created_log_exists(log, deleted.is_some())?;
        if let Some(deleted) = deleted {
            *log = deleted;
        }
        log.waiting.clear();
        log.changes.clear();
        Ok(())
    }

    /// A summary that changes with every request and response that matters after a crash.
    pub(crate) fn progress(&self) -> Vec<([usize; 4], u64, bool)> {
        let of_log = |log: &LogModel| {
            let responded = log.waiting.iter().filter(|sent| sent.responded.is_some()).count();
            ([log.held.len(), log.waiting.len(), responded, log.changes.len()], log.start.0, log.made)
        };
        self.logs.iter().map(of_log).collect()
    }

    /// How many batches all logs together must retain.
    #[must_use]
    pub fn held(&self) -> usize {
        self.logs.iter().map(|log| log.held.len()).sum()
    }
}
