//! Explains why a segment is kept and when it will expire, using the same rules as a pass.

use super::backoff::LogBackoff;
use super::clock::Now;
use super::compaction::{Due, NotDue, judge};
use super::effective::Effective;
use super::kept_log::KeptLog;
use super::roll::{Roll, roll_age_ms, rolls_at};
use super::segment::{Segment, State};
use super::segment_decision::{Fate, fates};
use super::warning::{Warning, WriteRate, warnings};
use std::fmt;
use strandline::LogId;
use strandline::cooperate::yield_every;
use strandline::id::SegmentId;

/// How often the sweep runs and how long a seal takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The interval between two passes, in milliseconds.
    pub sweep_interval_ms: u64,
    /// The longest that a seal takes, in milliseconds.
    pub seal_ms: u64,
}

impl Default for Schedule {
    fn default() -> Schedule {
        Schedule { sweep_interval_ms: 60_000, seal_ms: 1_000 }
    }
}

/// When a segment can expire, in Unix ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// The earliest time, or `None` if no rule currently expires it.
    pub earliest_ms: Option<u64>,
    /// The latest time, barring per-pass limits and failures, or `None` if there is no deadline.
    pub latest_ms: Option<u64>,
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.earliest_ms {
            Some(earliest_ms) => write!(f, "earliest expiry at {earliest_ms}")?,
            None => f.write_str("does not currently expire")?,
        }
        match self.latest_ms {
            Some(latest_ms) => write!(f, ", latest at {latest_ms}"),
            None => f.write_str(", no deadline"),
        }
    }
}

/// The retention status of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentExplained {
    /// The segment.
    pub segment: SegmentId,
    /// The current decision.
    pub fate: Fate,
    /// Whether it rolls by age.
    pub roll: Roll,
    /// When it can expire.
    pub window: Window,
    /// Holder and byte limit of each pin that covers it. Under retention by consumption, the consumer that it waits
    /// for is listed too, with a limit of 0, since that holds nothing against the age and size limits.
    pub pins: Vec<(String, u64)>,
}

/// Whether one of [`SegmentExplained::pins`] stands for a consumer.
#[must_use]
pub fn is_consumer_hold(holder: &str, bytes_max: u64) -> bool {
    bytes_max == 0 && holder.starts_with("consumer ")
}

impl fmt::Display for SegmentExplained {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; {}", self.segment, self.fate, self.window)?;
        if !matches!(self.roll, Roll::NotActive(_)) {
            write!(f, "; {}", self.roll)?;
        }
        for (holder, bytes_max) in &self.pins {
            if is_consumer_hold(holder, *bytes_max) {
                write!(f, "; it waits for {holder}")?;
            } else if *bytes_max == u64::MAX {
                write!(f, "; {holder} pins it")?;
            } else {
                write!(f, "; {holder} pins up to {bytes_max} bytes of expired segments")?;
            }
        }
        Ok(())
    }
}

/// The retention and compaction status of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogExplained {
    /// The log.
    pub log: LogId,
    /// Its effective policy.
    pub effective: Effective,
    /// How often the sweep runs.
    pub schedule: Schedule,
    /// Maximum record lifetime, or `None` if unbounded.
    pub record_lives_at_most_ms: Option<u64>,
    /// Its segments, oldest first.
    pub segments: Vec<SegmentExplained>,
    /// Why compaction is or is not due. `None` if the topic is not compacted.
    pub compaction: Option<Result<Due, NotDue>>,
    /// Likely configuration mistakes.
    pub warnings: Vec<Warning>,
}

impl fmt::Display for LogExplained {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n{}", self.log, self.effective)?;
        let Schedule { sweep_interval_ms, seal_ms } = self.schedule;
        let formula =
            format!("segment_max_age + max_age + 2 sweep intervals of {sweep_interval_ms} ms + seal time {seal_ms} ms");
        match self.record_lives_at_most_ms {
            Some(ms) => writeln!(f, "maximum record lifetime: {formula} = {ms} ms")?,
            None => writeln!(f, "record lifetime is unbounded ({formula})")?,
        }
        for segment in &self.segments {
            writeln!(f, "{segment}")?;
        }
        match &self.compaction {
            None => {}
            Some(Ok(due)) => writeln!(f, "compaction is due: {due}")?,
            Some(Err(not_due)) => writeln!(f, "compaction is not due: {not_due}")?,
        }
        for warning in &self.warnings {
            writeln!(f, "warning: {warning}")?;
        }
        Ok(())
    }
}

/// Maximum record lifetime, or `None` if expiry or rolling by age is off.
///
/// Includes two sweep intervals, for the roll and the expiry. Pins, per-pass limits and an untrusted clock can extend
/// it.
#[must_use]
pub fn record_lives_at_most_ms(effective: &Effective, schedule: &Schedule) -> Option<u64> {
    let (roll, age) = (roll_age_ms(effective)?, effective.max_age_ms.value?);
    if !effective.cleanup.value.deletes() {
        return None;
    }
    let sweeps = schedule.sweep_interval_ms.saturating_mul(2);
    Some(roll.saturating_add(age).saturating_add(sweeps).saturating_add(schedule.seal_ms))
}

/// Explains each segment of a log and checks its policy for likely mistakes.
#[must_use]
pub fn explain_log(log: &KeptLog, now: &Now, schedule: &Schedule, write_rate: Option<WriteRate>) -> LogExplained {
    let mut before = Window { earliest_ms: Some(0), latest_ms: Some(0) };
    let mut segments = Vec::with_capacity(log.segments.len());
    for (segment, fate) in fates(log, now).into_iter().inspect(yield_every(512)) {
        let pinning = log.pins.iter().filter(|pin| segment.end > pin.from);
        let pins: Vec<_> = pinning.map(|pin| (pin.holder.clone(), pin.bytes_max)).collect();
        let mut own = own_window(segment, &fate, log, now, schedule);
        if !pins.is_empty() {
            own.latest_ms = None;
        }
        // A segment cannot expire before an older one.
        let window = Window {
            earliest_ms: before.earliest_ms.zip(own.earliest_ms).map(|(one, other)| one.max(other)),
            latest_ms: before.latest_ms.zip(own.latest_ms).map(|(one, other)| one.max(other)),
        };
        before = window;
        let id = SegmentId { log: log.id.clone(), seq: segment.seq };
        let roll = rolls_at(roll_age_ms(&log.effective), segment, now, &log.effective);
        segments.push(SegmentExplained { segment: id, fate, roll, window, pins });
    }
    LogExplained {
        log: log.id.clone(),
        effective: log.effective,
        schedule: *schedule,
        record_lives_at_most_ms: record_lives_at_most_ms(&log.effective, schedule),
        segments,
        compaction: explain_compaction(log, now, 0, None),
        warnings: warnings(&log.effective, write_rate),
    }
}

/// Explains why compaction is or is not due. Returns `None` if the topic is not compacted.
#[must_use]
pub fn explain_compaction(
    log: &KeptLog,
    now: &Now,
    boot_ms: u64,
    backoff: Option<LogBackoff>,
) -> Option<Result<Due, NotDue>> {
    let judged = || judge(log, now, boot_ms, backoff.as_ref()).map(|(due, _)| due);
    log.effective.cleanup.value.compacts().then(judged)
}

/// When a segment could expire, ignoring older segments.
fn own_window(segment: &Segment, fate: &Fate, log: &KeptLog, now: &Now, schedule: &Schedule) -> Window {
    let effective = &log.effective;
    if !effective.cleanup.value.deletes() {
        return Window { earliest_ms: None, latest_ms: None };
    }
    let next_pass_ms = now.ms.saturating_add(schedule.sweep_interval_ms);
    let is_due = !matches!(fate, Fate::Stays(_));
    if is_due {
        return Window { earliest_ms: Some(now.ms), latest_ms: Some(next_pass_ms) };
    }
    let (age_from_ms, latest_ms) = by_age(segment, effective, now, schedule);
    // The size limit can expire it as soon as enough later data is sealed, which may be immediately.
    let earliest_ms = if effective.max_bytes.value.is_some() { Some(now.ms) } else { age_from_ms };
    Window { earliest_ms, latest_ms: latest_ms.filter(|_| now.held.is_none()) }
}

/// The earliest and latest time at which a segment that is not yet due expires by age.
fn by_age(segment: &Segment, effective: &Effective, now: &Now, schedule: &Schedule) -> (Option<u64>, Option<u64>) {
    let Some(max_age_ms) = effective.max_age_ms.value else { return (None, None) };
    let Schedule { sweep_interval_ms, seal_ms } = *schedule;
    // The age must exceed the limit, hence the extra millisecond. The next pass follows within one interval.
    let from = |sealed_at_ms: u64| sealed_at_ms.saturating_add(max_age_ms).saturating_add(1);
    let until =
        |sealed_at_ms: u64| sealed_at_ms.saturating_add(max_age_ms).max(now.ms).saturating_add(sweep_interval_ms);
    match segment.state {
        State::Sealed => {
            let sealed_at_ms = segment.known_sealed_at_ms();
            (sealed_at_ms.map(from), sealed_at_ms.map(until))
        }
        // It may fill up and be sealed immediately, or stay idle until it rolls by age.
        State::Active if segment.holds_data() => {
            let rolled = roll_age_ms(effective).zip(segment.known_opened_at_ms());
            let sealed_at_ms = rolled.map(|(roll_ms, opened_at_ms)| {
                let rolled_at_ms = opened_at_ms.saturating_add(roll_ms).max(now.ms);
                rolled_at_ms.saturating_add(sweep_interval_ms).saturating_add(seal_ms)
            });
            (Some(from(now.ms)), sealed_at_ms.map(until))
        }
        State::Active | State::Fenced | State::Damaged | State::Prepared => (Some(from(now.ms)), None),
    }
}
