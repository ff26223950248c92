//! The writer thread of one log. Apart from retention, only this thread modifies the log, so a scan with no appends in
//! flight sees its complete contents.

use super::protocol::{Message, Removal};
use super::reporter::now_ms;
use super::role::{ROLES, Retention, Role, policy};
use super::workload::LoadContext;
use crate::check::{self, ReadFailure};
use crate::content;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline::{AppendError, Appending, Level, Log, Offset, PolicyError, RangeNumber, ReadError, Topic};
use strandline_testkit::Random;
use strandline_tests::tiers::promise::Promise;

const IN_FLIGHT_MAX: usize = 12;

/// The number of batch end offsets kept as truncation targets.
const ENDS_KEPT: usize = 32;

/// A log without retention is trimmed by `1 / TRIMMED_PART` when it exceeds this many records. Trims are small, because
/// large swings would hide a leak.
const RECORDS_MAX: u64 = 1_000;
const TRIMMED_PART: u64 = 16;

/// The backoff after an error.
const ERROR_BACKOFF: Duration = Duration::from_millis(50);

/// The number of attempts at a scan, which restarts when retention overtakes it.
const SCAN_ATTEMPTS: usize = 100;

pub(crate) struct SoakWriter {
    shared: Arc<LoadContext>,
    which: usize,
    role: &'static Role,
    log: Option<Log>,
    random: Random,
    number: u64,
    in_flight: VecDeque<(u64, Appending)>,
    /// The end offsets of the latest durable batches since the last failure.
    ends: VecDeque<u64>,
    scans_seen: u64,
    halted: bool,
}

impl SoakWriter {
    pub(crate) fn new(shared: Arc<LoadContext>, which: usize) -> SoakWriter {
        let random = Random::salted(shared.job.shape.seed ^ shared.opening << 8, which as u64);
        SoakWriter {
            number: shared.opening << 24,
            shared,
            which,
            role: &ROLES[which],
            log: None,
            random,
            in_flight: VecDeque::new(),
            ends: VecDeque::new(),
            scans_seen: 0,
            halted: false,
        }
    }

    fn send(&self, message: Message) {
        self.shared.reporter.send(&message);
    }

    /// Loads the log until shutdown.
    pub(crate) fn run(mut self) {
        self.log = self.shared.find(self.which);
        self.scan();
        while !self.shared.is_over() {
            let scans = self.shared.scans.load(Ordering::Relaxed);
            if std::mem::replace(&mut self.scans_seen, scans) != scans && !self.halted {
                self.drain();
                self.scan();
            }
            match self.log.clone() {
                _ if self.halted => self.shared.sleep(ERROR_BACKOFF),
                Some(log) => self.step(&log),
                None => self.create_log(),
            }
        }
        self.drain();
    }

    fn step(&mut self, log: &Log) {
        let bounds = log.bounds();
        match (self.role.retention, self.random.below_u64(100)) {
            (Retention::Manual | Retention::Transient, _) if bounds.end.0 - bounds.start.0 > RECORDS_MAX => {
                self.trim(log)
            }
            (_, 0..=1) => self.seal(log),
            (Retention::Manual, 2..=4) => self.trim(log),
            (Retention::Manual, 5..=7) => self.truncate(log),
            (Retention::Manual, 8..=9) => self.delete_oldest(log),
            (Retention::Transient, 2) => self.delete(),
            (_, 10) => {
                self.drain();
                self.scan();
            }
            (_, 11..=40) => {
                let rest = self.random.below_u64(1 + self.role.rest.as_micros() as u64);
                // The checker goes by the time of a rejection's report, so collect results before a long pause.
                let drains = self.random.one_in(2) || self.role.rest >= Duration::from_secs(1);
                let left = if drains { 0 } else { IN_FLIGHT_MAX };
                self.wait_for_acks(left);
                self.shared.sleep(self.role.rest / 2 + Duration::from_micros(rest / 2));
            }
            _ => {
                for _ in 0..1 + self.random.below_u64(4) {
                    self.append(log);
                }
                self.shared.sleep(Duration::from_millis(2));
            }
        }
    }

    /// Reports an error and backs off.
    fn refused(&self, doing: &str, error: impl std::fmt::Display) {
        self.shared.reporter.refused(&format!("{}: {doing}", self.role.topic), error);
        self.shared.sleep(ERROR_BACKOFF);
    }

    fn create_log(&mut self) {
        let name = match self.role.retention {
            Retention::Transient => format!("{}-{}", self.role.topic, self.number),
            _ => self.role.topic.to_owned(),
        };
        let topic = Topic::new(&name).expect("short names are topics");
        self.send(Message::Creating(self.which));
        match self.shared.store.log(&topic, RangeNumber::default()) {
            Ok(log) => {
                self.log = Some(log);
                self.send(Message::Created(self.which));
                self.shared.reporter.topics.fetch_add(1, Ordering::Relaxed);
                self.bind(&topic);
            }
            Err(error) => self.refused("making the log", error),
        }
    }

    fn bind(&self, topic: &Topic) {
        let Some(policy) = policy(self.role.retention) else { return };
        match self.shared.store.policies().bind(topic, policy, "soak") {
            Ok(_) | Err(PolicyError::NoSuchTopic { .. }) => {}
            Err(error) => self.refused("binding it to a policy", error),
        }
    }

    fn append(&mut self, log: &Log) {
        self.wait_for_acks(IN_FLIGHT_MAX - 1);
        let (which, number) = (self.which, self.number);
        self.number += 1;
        let batch = content::batch(log, self.role.of, number);
        let level = self.random.pick(&[Level::Durable, Level::Durable, Level::Written, Level::Accepted]);
        let (at_ms, bytes) = (now_ms(), batch.payload().len() as u64);
        self.send(Message::Begin { log: which, number, at_ms, bytes });
        match log.append_with(batch, level) {
            Ok(appending) => self.in_flight.push_back((number, appending)),
            Err(error) => {
                self.send(Message::Rejected { log: which, number });
                self.refused("an append", error);
            }
        }
    }

    /// Waits until at most `left` appends are in flight. A log acknowledges in order.
    fn wait_for_acks(&mut self, left: usize) {
        while self.in_flight.len() > left
            && let Some((number, appending)) = self.in_flight.pop_front()
        {
            let log = self.which;
            match appending.wait() {
                Ok(receipt) => {
                    let (first, level) = (receipt.first.0, receipt.level.into());
                    self.send(Message::Acknowledged { log, number, first, level });
                    // A fault may still lose a batch that is not durable, so its end is not a safe truncation target.
                    if receipt.level == Level::Durable {
                        self.ends.push_back(first + content::records(self.role.of, number));
                    }
                    if self.ends.len() > ENDS_KEPT {
                        self.ends.pop_front();
                    }
                }
                Err(error) => {
                    let may_be_stored =
                        matches!(error, AppendError::Failed { .. } | AppendError::Lost { .. } | AppendError::ShardGone);
                    if !may_be_stored {
                        self.send(Message::Rejected { log, number });
                    }
                    self.ends.clear();
                    self.refused("an append", error);
                }
            }
        }
    }

    fn drain(&mut self) {
        self.wait_for_acks(0);
    }

    /// Scans the whole log and reports its contents.
    fn scan(&mut self) {
        let log = self.which;
        let Some(open) = self.log.clone() else {
            return self.send(Message::Scanned { log, at_ms: now_ms(), found: None });
        };
        for _ in 0..SCAN_ATTEMPTS {
            self.send(Message::Scanning(log));
            match check::read(&open, self.role.of) {
                Ok(found) => return self.send(Message::Scanned { log, at_ms: now_ms(), found: Some(found) }),
                // Retention overtook the scan.
                Err(ReadFailure::Refused(_, ReadError::OutOfRange { .. })) => {}
                Err(ReadFailure::Refused(_, ReadError::Corrupt { from, .. })) => {
                    return self.send(Message::Damaged(log, from.0, "a look finds damage".to_owned()));
                }
                Err(ReadFailure::Refused(_, error)) => {
                    self.refused("a look", error);
                    if self.shared.is_over() {
                        return;
                    }
                }
                Err(error @ ReadFailure::Wrong(_)) => {
                    return self.shared.reporter.add_violation(Promise::Right, format!("{}: {error}", self.role.topic));
                }
            }
        }
    }

    /// Runs an operation that removes records. No appends may be in flight. A failed operation may still take effect,
    /// so it halts this writer.
    fn remove_records<T, E: std::fmt::Display>(
        &mut self,
        removal: Removal,
        request: impl FnOnce() -> Result<T, E>,
    ) -> Option<T> {
        self.send(Message::Removing(self.which, removal));
        let result = request();
        self.send(Message::Removed(self.which, removal, result.is_ok()));
        match result {
            Ok(result) => Some(result),
            Err(error) => {
                self.halted = true;
                self.send(Message::Halted(self.which));
                self.refused(&format!("{removal:?}"), error);
                None
            }
        }
    }

    fn seal(&mut self, log: &Log) {
        if let Err(error) = log.seal().wait() {
            self.refused("a seal", error);
        }
    }

    fn trim(&mut self, log: &Log) {
        self.drain();
        let bounds = log.bounds();
        let to = bounds.start.0 + (bounds.end.0 - bounds.start.0) / TRIMMED_PART;
        if let Some(at) = self.remove_records(Removal::Trim(to), || log.trim(Offset(to)).wait())
            && at.0 != to
        {
            self.shared
                .reporter
                .add_violation(Promise::Right, format!("{}: a trim to {to} says {at}", self.role.topic));
        }
    }

    fn truncate(&mut self, log: &Log) {
        self.drain();
        let start = log.bounds().start.0;
        let back = 1 + self.random.below_u64(ENDS_KEPT as u64 / 2) as usize;
        let Some(end) = self.ends.iter().rev().nth(back).copied().filter(|end| *end > start) else { return };
        let truncated = self.remove_records(Removal::Truncate(end), || log.truncate_to(Offset(end)).wait());
        if let Some(truncated) = truncated.filter(|truncated| truncated.end.0 != end) {
            let seen = format!("{}: a truncation to {end} says {truncated:?}", self.role.topic);
            self.shared.reporter.add_violation(Promise::Right, seen);
        }
        self.ends.retain(|kept| *kept <= end);
    }

    fn delete_oldest(&mut self, log: &Log) {
        self.drain();
        let info = match log.stats().wait() {
            Ok(info) => info,
            Err(error) => return self.refused("statistics", error),
        };
        let [oldest, next, ..] = &info.segments[..] else { return };
        self.remove_records(Removal::Trim(next.base.0), || log.delete_segment(oldest.seq).wait());
    }

    fn delete(&mut self) {
        self.drain();
        let Some(topic) = self.log.take().map(|log| log.id().topic.clone()) else { return };
        let shared = self.shared.clone();
        self.remove_records(Removal::Delete, || shared.store.delete_topic(&topic));
        self.ends.clear();
    }
}
