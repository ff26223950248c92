//! The retention pass, which executes a [`decide::plan`].
//!
//! The store durably records each expiry before it deletes any data.

use super::deferred::{Deferred, is_capped};
use super::listed::Listed;
use super::queues::{self, DrainedRolls};
use super::report::{Failure, Report, RetentionCounts, RollTimer, SegmentOperation};
use super::shorten;
use crate::decide::{self, Caps, Planned, Reading, State, Turn};
use crate::inputs::approval::Approval;
use crate::inputs::clock::SharedClock;
use crate::inputs::consumers::ConsumerLink;
pub use crate::inputs::logs::Skip;
use crate::inputs::logs::{Snapshot, Source};
use crate::inputs::pins::{PIN_BYTES_MAX, PinBoard};
use crate::inputs::reply::{Refused, Reply};
use crate::runtime::worker::Pass;
use futures_util::{StreamExt, stream};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use strandline::id::SegmentId;
use strandline::pending::block_on;
use strandline::scheduler::backlog::Work;
use strandline::{Log, LogId, OperationError, Store};

/// How long a pass waits for seals that the store retries on a full disk.
const SEAL_RETRY_WAIT: Duration = Duration::from_secs(5);

/// While the per-pass limits defer work, all logs are listed at least this often.
const LISTING_INTERVAL: Duration = Duration::from_secs(1);
/// Appends trigger the next listing only after this multiple of the last one's duration.
const LISTING_PAUSE_FACTOR: u32 = 8;

/// Settings of a retention pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Limits on the segments expired per pass.
    pub caps: Caps,
    /// Age limit for topics bound to an undefined policy. The default, `None`, keeps their data.
    pub backstop_max_age_ms: Option<u64>,
    /// Maximum bytes of due segments that a [`PinBoard`] pin retains per log. Default 16 GiB. [`Log::pin`] has the
    /// store's own limit.
    pub pin_bytes_max: u64,
    /// Total timeout for a pass's requests to the application's segment registry. Default 15 s.
    pub deadline: Duration,
    /// Report what would happen, without doing it.
    pub dry_run: bool,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            caps: Caps::default(),
            backstop_max_age_ms: None,
            pin_bytes_max: PIN_BYTES_MAX,
            deadline: Duration::from_secs(15),
            dry_run: false,
        }
    }
}

impl Limits {
    pub(crate) fn source<'a>(&self, store: &'a Store, pins: &'a PinBoard) -> Source<'a> {
        Source {
            store,
            pins,
            pin_bytes_max: self.pin_bytes_max,
            backstop_max_age_ms: self.backstop_max_age_ms,
            pass_ms: 0,
        }
    }
}

/// Runs retention passes over one store.
///
/// ```
/// use strandline_sweeper::clock::{SharedClock, read_of};
/// use strandline_sweeper::pass::{Limits, Sweep};
///
/// # let directory = tempfile::tempdir()?;
/// # let config = strandline::Config { segment_bytes: 4 << 20, ..strandline::Config::new(directory.path().join("store")) };
/// # let store = strandline::Store::open(config)?;
/// let mut sweep = Sweep::new(SharedClock::of(&store));
/// let report = sweep.pass(&store, read_of(&store), &Limits { dry_run: true, ..Limits::default() })?;
/// assert!(report.expired.is_empty()); // Otherwise each entry has the reason.
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Sweep {
    pub(crate) clock: SharedClock,
    pub(crate) pins: PinBoard,
    turn: Turn,
    /// The logs that failed in the last pass.
    failing: BTreeSet<LogId>,
    drained: DrainedRolls,
    rewrites: queues::Rewrites,
    deferred: Option<Deferred>,
    /// The last listing of all logs, if they were more than a pass can serve.
    listing: Option<Listing>,
}

#[derive(Clone, Copy, Debug)]
struct Listing {
    /// The store's boot time.
    started_ns: u64,
    finished: Instant,
    took: Duration,
}

impl Listing {
    fn pause(self) -> Duration {
        (self.took * LISTING_PAUSE_FACTOR).min(LISTING_INTERVAL).saturating_sub(self.finished.elapsed())
    }

    /// Back-pressure counts only listed segments, so a seal outdates the listing as soon as its pause ends.
    fn is_current(self, store: &Store) -> bool {
        let is_outdated = self.pause().is_zero() && store.scheduler().sweeps.has_sealed_since(self.started_ns);
        !is_outdated && self.finished.elapsed() < LISTING_INTERVAL
    }
}

impl Sweep {
    /// Creates a sweep without named pins. Pass the store's clock guard, [`SharedClock::of`].
    pub fn new(clock: impl Into<SharedClock>) -> Sweep {
        Sweep {
            clock: clock.into(),
            pins: PinBoard::default(),
            turn: Turn::default(),
            failing: BTreeSet::new(),
            deferred: None,
            drained: DrainedRolls::default(),
            rewrites: queues::Rewrites::default(),
            listing: None,
        }
    }

    /// Sets the named pins to respect, in addition to [`Log::pin`].
    #[must_use]
    pub fn with_pins(self, pins: PinBoard) -> Sweep {
        Sweep { pins, ..self }
    }

    /// The clock guard, for confirming the time.
    #[must_use]
    pub fn clock(&self) -> &SharedClock {
        &self.clock
    }

    /// Runs one pass at time `at`.
    ///
    /// # Errors
    /// [`Skip`] if the policies or logs cannot be read. Nothing was changed.
    pub fn pass(&mut self, store: &Store, at: Reading, limits: &Limits) -> Result<Report, Skip> {
        let report = self.run(store, at, limits, None);
        self.conclude(store, limits, report)
    }

    fn conclude(&mut self, store: &Store, limits: &Limits, report: Result<Report, Skip>) -> Result<Report, Skip> {
        let unfinished = report.as_ref().ok().filter(|report| Sweep::is_due_again(report));
        // Only work that the next pass resumes immediately may throttle appends.
        if !limits.dry_run && unfinished.is_none() {
            store.scheduler().backlog(Work::Expiry, |backlog| backlog.cancel(u64::MAX));
        }
        self.deferred =
            unfinished.filter(|report| self.listing.is_some() && report.failures.is_empty()).map(Deferred::of);
        report
    }

    fn run(
        &mut self,
        store: &Store,
        at: Reading,
        limits: &Limits,
        mut deferred: Option<Deferred>,
    ) -> Result<Report, Skip> {
        let now = self.clock.observe(at);
        self.clock.keep(store, &now);
        let source = Source { pass_ms: if limits.dry_run { 0 } else { now.ms }, ..limits.source(store, &self.pins) };
        let (started, started_ns) = (Instant::now(), store.now().boot_ns);
        let cap = limits.caps.segments_per_pass;
        let listed = Listed::now(store);
        let guard = ConsumerLink::of(store).begin_pass();
        let mut kept = match &mut deferred {
            Some(deferred) => source.read_logs(deferred.take_logs(cap))?,
            None => source.read().inspect(|all| {
                let listing = Listing { started_ns, finished: Instant::now(), took: started.elapsed() };
                self.listing = (all.logs.len() > cap).then_some(listing);
            })?,
        };
        let (mut rolled, mut failures) = (kept.mark_oversized(store), Vec::new());
        if !limits.dry_run && !rolled.is_empty() {
            deferred = None; // All logs are read again.
            (kept, failures) = seal_for_space(&source, &rolled)?;
            rolled.retain(|segment| failures.iter().all(|failure| failure.segment != *segment));
        }
        let cuts = if limits.dry_run { Vec::new() } else { shorten::choose(listed, &mut kept) };
        let mut timers = changed_timers(&kept);
        let mut plan = kept.plan(&now, &limits.caps, self.turn.clone());
        let (expire, roll) = (std::mem::take(&mut plan.expire), std::mem::take(&mut plan.roll));
        let mut report = Report {
            unresolved: std::mem::take(&mut kept.unresolved),
            dry_run: limits.dry_run,
            rolled,
            failures,
            ..Report::new(now, &plan)
        };
        deferred.unwrap_or_default().add_to(&mut report);
        let deadline = Instant::now() + limits.deadline;
        let due: Vec<SegmentId> = expire.iter().map(|planned| planned.segment.clone()).collect();
        let approval = Approval::request(store, &due, deadline);
        let expire = approved_prefix(expire, |segment| approval.check(segment), &mut report);
        if limits.dry_run {
            expire.into_iter().for_each(|planned| report.note_expired(planned));
            report.rolled.extend(roll.into_iter().map(|(segment, _)| segment));
            (report.timers, report.removal) = (timers, store.counters().removal);
            return Ok(report);
        }
        self.turn = plan.turn;
        let deregistration = approval.deregister(store, &expire, deadline);
        let expire = approved_prefix(expire, |segment| deregistration.check(segment), &mut report);
        self.expire(listed, expire, &mut report);
        queues::trim_consumed(listed, &mut kept, &mut report);
        drop(guard);
        self.drained.roll(listed, &kept.infos, cap, &mut report);
        self.rewrites.start(listed, &kept.infos, cap, &mut report);
        shorten::apply(store, &cuts, deadline);
        let changed = listed.changed_topics();
        let rolls = roll.into_iter().map(|(segment, _)| segment).filter(|due| !changed.contains(&due.log.topic));
        roll_all(store, rolls, &mut report);
        timers.retain(|timer| !changed.contains(&timer.log.topic));
        set_timers(store, timers, &mut report);
        report.removal = store.counters().removal;
        Ok(report)
    }

    /// Expires segments, and reports the backlog to the scheduler.
    fn expire(&mut self, listed: Listed<'_>, expire: Vec<Planned>, report: &mut Report) {
        let store = listed.store;
        let scheduler = store.scheduler();
        let due_bytes = total_bytes(&expire) + deferred_bytes(report, &self.failing);
        scheduler.backlog(Work::Expiry, |backlog| backlog.set(due_bytes, store.now().boot_ns));
        carry_out_expiries(listed, expire, report);
        scheduler.backlog(Work::Expiry, |backlog| backlog.complete(total_bytes(&report.expired), store.now().boot_ns));
        self.failing = failing_logs(report);
    }
}

fn failing_logs(report: &Report) -> BTreeSet<LogId> {
    report.failures.iter().map(|failure| failure.segment.log.clone()).collect()
}

/// Bytes that the per-pass limits deferred to the next pass, excluding failing logs.
fn deferred_bytes(report: &Report, failing: &BTreeSet<LogId>) -> u64 {
    let capped = report.held.iter().filter(|held| is_capped(held));
    capped.filter(|held| !failing.contains(&held.segment.log)).map(|held| held.byte_size).sum()
}

impl Pass for Sweep {
    const NAME: &'static str = "retention";
    type Limits = Limits;
    type Report = Report;
    type Skip = Skip;
    type Counts = RetentionCounts;

    fn pass(&mut self, store: &Store, at: Reading, limits: &Limits) -> Result<Report, Skip> {
        let started_ns = store.now().boot_ns;
        store.scheduler().sweeps.begin_retention_pass();
        let report = Sweep::pass(self, store, at, limits);
        store.scheduler().sweeps.note_retention_pass(started_ns, store.now().boot_ns);
        report
    }

    fn resume(&mut self, store: &Store, at: Reading, limits: &Limits) -> Result<Report, Skip> {
        let is_current = self.listing.is_some_and(|listing| listing.is_current(store));
        let Some(deferred) = self.deferred.take().filter(|_| is_current) else {
            return Pass::pass(self, store, at, limits);
        };
        match self.run(store, at, limits, Some(deferred)) {
            // These logs were deleted or pinned meanwhile, or fail. Others may still have work.
            Ok(report) if report.expired.is_empty() => Pass::pass(self, store, at, limits),
            report => self.conclude(store, limits, report),
        }
    }

    fn pause(&self) -> Duration {
        self.listing.map_or(Duration::ZERO, Listing::pause)
    }

    fn found_work(report: &Report) -> bool {
        !report.dry_run && (!report.expired.is_empty() || !report.per_topic.is_empty())
    }

    /// True if the per-pass limits deferred work, unless all of it is in logs that failed.
    fn is_due_again(report: &Report) -> bool {
        let can_continue = report.failures.is_empty() || deferred_bytes(report, &failing_logs(report)) > 0;
        report.budget_spent && Sweep::found_work(report) && can_continue
    }

    fn cause(skip: &Skip) -> &'static str {
        skip.cause()
    }

    fn count(report: &Report, counts: &mut RetentionCounts) {
        counts.note(report);
    }
}

/// Cuts each log's expiries at the first refusal.
fn approved_prefix(
    planned: Vec<Planned>,
    check: impl Fn(&SegmentId) -> Result<(), Refused>,
    report: &mut Report,
) -> Vec<Planned> {
    let (mut approved, mut stopped) = (Vec::new(), None::<LogId>);
    for planned in planned {
        if stopped.as_ref() == Some(&planned.segment.log) {
            continue;
        }
        match check(&planned.segment) {
            Ok(()) => approved.push(planned),
            Err(error) => {
                stopped = Some(planned.segment.log.clone());
                report.note_kept(planned.segment, error);
            }
        }
    }
    approved
}

fn total_bytes(segments: &[Planned]) -> u64 {
    segments.iter().map(|planned| planned.byte_size).sum()
}

/// Expires a plan's segments, which are grouped by log.
fn carry_out_expiries(listed: Listed<'_>, expire: Vec<Planned>, report: &mut Report) {
    let logs = Vec::from_iter(expire.chunk_by(|one, next| one.segment.log == next.segment.log));
    // Concurrent expiries share manifest commits.
    let expiries = stream::iter(&logs).map(|segments| expire_log(listed, segments)).buffered(listed.logs_at_once());
    for (segments, result) in logs.iter().zip(block_on(expiries.collect::<Vec<_>>())) {
        let expired = result.as_ref().err().map_or(segments.len(), |(index, _)| *index);
        segments[..expired].iter().for_each(|planned| report.note_expired(planned.clone()));
        if let Err((index, error)) = result {
            report.note_kept(segments[index].segment.clone(), error);
        }
    }
}

/// Expires one log's segments oldest first. Stops at the first failure to avoid a hole, and returns its index.
async fn expire_log(listed: Listed<'_>, segments: &[Planned]) -> Result<(), (usize, Refused)> {
    let LogId { topic, range } = &segments[0].segment.log;
    let log: Result<Option<Log>, _> = listed.store.find_async(topic, *range).await;
    if matches!(&log, Ok(Some(log)) if !listed.has(log)) {
        let reason = "its topic has changed during the pass".to_owned();
        return Err((0, OperationError::Host { segment: segments[0].segment.clone(), reason }.into()));
    }
    for (index, planned) in segments.iter().enumerate() {
        let result = match &log {
            Ok(Some(log)) => log.expire_segment(planned.segment.seq, planned.end).await,
            Ok(None) => Ok(()), // The log was deleted.
            Err(error) => Err(error.clone()),
        };
        match result.map_err(Refused::from) {
            Err(error) if !Reply::of(Err(&error)).is_expired() => return Err((index, error)),
            _ => {}
        }
    }
    Ok(())
}

/// Seals active segments so that they can expire, and reads the logs again.
///
/// On a full disk, a seal fails for lack of space for its footer. Listing the logs makes the store retry it without
/// one, in the background, which this waits for.
fn seal_for_space(source: &Source<'_>, segments: &[SegmentId]) -> Result<(Snapshot, Vec<Failure>), Skip> {
    let failure = |segment: &SegmentId| {
        let error = roll_one(source.store, segment).err()?.into();
        Some(Failure { segment: segment.clone(), doing: SegmentOperation::Roll, error })
    };
    let mut failures: Vec<Failure> = segments.iter().filter_map(failure).collect();
    let deadline = Instant::now() + SEAL_RETRY_WAIT;
    loop {
        let kept = source.read()?;
        failures.retain(|failure| kept.state(&failure.segment) != Some(State::Sealed));
        let is_retrying = |failure: &Failure| kept.state(&failure.segment) == Some(State::Fenced);
        if !failures.iter().any(is_retrying) || Instant::now() >= deadline {
            return Ok((kept, failures));
        }
        std::thread::sleep(SEAL_RETRY_WAIT / 100);
    }
}

/// Seals the active segment, without recreating a deleted log.
fn roll_one(store: &Store, segment: &SegmentId) -> Result<(), OperationError> {
    match store.find(&segment.log.topic, segment.log.range)? {
        Some(log) => log.seal().wait().map(drop),
        None => Err(OperationError::NoSuchLog { log: segment.log.clone() }),
    }
}

/// The logs whose roll age in the engine differs from their policy's.
fn changed_timers(snapshot: &Snapshot) -> Vec<RollTimer> {
    let timers = snapshot.logs.iter().zip(&snapshot.infos).filter_map(|(log, info)| {
        let segment_max_age_ms = decide::roll_timer_ms(&log.effective);
        (info.segment_max_age_ms != segment_max_age_ms).then(|| RollTimer { log: log.id.clone(), segment_max_age_ms })
    });
    timers.collect()
}

fn roll_all(store: &Store, segments: impl Iterator<Item = SegmentId>, report: &mut Report) {
    for segment in segments {
        match roll_one(store, &segment) {
            Ok(()) => report.rolled.push(segment),
            Err(error) => report.failures.push(Failure { segment, doing: SegmentOperation::Roll, error: error.into() }),
        }
    }
}

/// Updates the engine's roll timers, ignoring deleted logs.
fn set_timers(store: &Store, timers: Vec<RollTimer>, report: &mut Report) {
    for timer in timers {
        let age = timer.segment_max_age_ms.map(Duration::from_millis);
        match store.set_segment_max_age(&timer.log, age).wait() {
            Ok(()) => report.timers.push(timer),
            Err(OperationError::NoSuchLog { .. }) => {}
            Err(error) => report.timers_failed.push((timer.log, error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decide::{Now, Plan, Reasons};
    use strandline::id::Seq;
    use strandline::{Config, Offset, RangeNumber, Record, Topic};

    fn store() -> (tempfile::TempDir, Store) {
        let root = tempfile::tempdir().expect("a directory");
        let store = Store::open(Config::new(root.path().join("store"))).expect("a store");
        (root, store)
    }

    fn id(name: &str) -> LogId {
        LogId { topic: Topic::new(name).expect("a name"), range: RangeNumber::default() }
    }

    /// Creates a log of `segments` segments with one record each. The last is active.
    fn fill(store: &Store, log: &LogId, segments: u32) {
        let of = store.log(&log.topic, log.range).expect("a log");
        for number in 0..segments {
            let mut batch = of.batch();
            batch.push(&Record { value: Some(b"one"), ..Record::default() }).expect("space");
            of.append(batch.build().expect("a batch")).expect("space").wait().expect("durable");
            if number + 1 < segments {
                of.seal().wait().expect("sealed");
            }
        }
    }

    fn planned(log: &LogId, seq: u32) -> Planned {
        let segment = SegmentId { log: log.clone(), seq: Seq::new(seq).expect("small") };
        Planned { segment, end: Offset(u64::from(seq) + 1), byte_size: 7, reasons: Reasons { age: None, size: None } }
    }

    #[test]
    fn very_many_topic_changes_during_a_pass_stop_only_the_expiry_of_a_successor() {
        let (_root, store) = store();
        let kept = id("kept");
        let recreated = id("recreated");
        fill(&store, &kept, 2);
        fill(&store, &recreated, 2);
        let listed = Listed::now(&store);
        store.delete_topic(&recreated.topic).expect("deleted");
        fill(&store, &recreated, 2);
        for _ in 0..10_000 {
            store.topic_changes()[0].note(Some(&id("other").topic));
        }
        let plan = [planned(&kept, 0), planned(&recreated, 0)];
        let mut report = Report::new(Now::trusted(1), &Plan::default());
        carry_out_expiries(listed, plan.to_vec(), &mut report);
        assert!(report.expired.iter().map(|planned| &planned.segment).eq([&plan[0].segment]), "{report}");
    }

    /// A plan can be stale. A segment counts as expired only if the store reports it gone, and a failure stops the
    /// remaining expiries of its log.
    #[test]
    fn a_failed_expiry_is_counted_by_reply_and_blocks_only_its_own_log() {
        let (_root, store) = store();
        let (gone, active, middle, whole) = (id("gone"), id("active"), id("middle"), id("whole"));
        fill(&store, &active, 2);
        fill(&store, &middle, 4);
        fill(&store, &whole, 3);
        let plan = [
            planned(&gone, 0),
            planned(&active, 0),
            planned(&active, 1),
            planned(&middle, 1),
            planned(&middle, 0),
            planned(&whole, 0),
            planned(&whole, 1),
        ];
        let mut report = Report::new(Now::trusted(1), &Plan::default());
        carry_out_expiries(Listed::now(&store), plan.to_vec(), &mut report);
        let expired: Vec<_> = report.expired.iter().map(|planned| &planned.segment).collect();
        assert_eq!(expired, [&plan[0].segment, &plan[1].segment, &plan[5].segment, &plan[6].segment], "{report}");
        let failures: Vec<_> = report.failures.iter().map(|one| (&one.segment, one.reply().label())).collect();
        assert_eq!(failures, [(&plan[2].segment, "segment_active"), (&plan[3].segment, "other")]);
        let by_reply: Vec<_> = report.failures_by_reply().into_iter().collect();
        assert_eq!(by_reply, [(Reply::SegmentActive, 1), (Reply::Other, 1)]);
        let mut counts = RetentionCounts::default();
        counts.note(&report);
        assert_eq!(counts.failures.into_iter().collect::<Vec<_>>(), by_reply);
        assert_eq!(counts.expired[&whole.topic].segments, 2);
        assert_eq!(counts.expired[&whole.topic].bytes, 14);
        for (of, expected) in [(&plan[6], true), (&plan[3], false)] {
            let held = decide::Held {
                segment: of.segment.clone(),
                byte_size: 7,
                reasons: of.reasons,
                by: decide::HeldBy::PassCap(1),
            };
            assert_eq!(
                Sweep::is_due_again(&Report { budget_spent: true, held: vec![held], ..report.clone() }),
                expected
            );
        }
        assert!(!Sweep::is_due_again(&Report { budget_spent: true, ..report }), "failures are not retried immediately");
        assert!(store.find(&gone.topic, gone.range).expect("a response").is_none(), "no log was recreated");
    }

    #[test]
    fn a_roll_or_timer_does_not_recreate_a_deleted_log() {
        let (_root, store) = store();
        let log = id("t");
        drop(store.log(&log.topic, log.range).expect("a log"));
        store.delete_topic(&log.topic).expect("deleted");
        let rolled = roll_one(&store, &SegmentId { log: log.clone(), seq: Seq::default() });
        assert_eq!(rolled, Err(OperationError::NoSuchLog { log: log.clone() }));
        let mut report = Report::new(Now::trusted(1), &Plan::default());
        set_timers(&store, vec![RollTimer { log, segment_max_age_ms: None }], &mut report);
        assert!(report.timers.is_empty() && report.timers_failed.is_empty(), "{report}");
        assert!(store.topics().expect("a response").is_empty());
    }
}
