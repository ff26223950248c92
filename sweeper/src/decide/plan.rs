//! Plans a retention pass, sharing its per-pass limits ([`Caps`]) fairly between logs.

use super::clock::{Hold, Now};
use super::expired::Reasons;
use super::roll::{Roll, StampAhead, roll_age_ms, rolls_at, stamp_ahead};
use super::segment::{KeptLog, Segment, State};
use super::segment_decision::Rules;
use super::segment_decision::{Fate, fates_under};
use std::fmt;
use strandline::cooperate::yield_every;
use strandline::id::{SegmentId, Seq};
use strandline::outlined;
use strandline::policy::RetentionRules;
use strandline::{LogId, Offset};

/// How much one pass may expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caps {
    /// Maximum segments in total.
    pub segments_per_pass: usize,
    /// Maximum segments per log.
    pub segments_per_log: usize,
}

impl Default for Caps {
    fn default() -> Caps {
        Caps { segments_per_pass: 128, segments_per_log: 16 }
    }
}

/// The round-robin position. The next pass starts after the last log served.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Turn {
    served_last: Option<LogId>,
}

/// A segment selected for expiry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Planned {
    /// The segment.
    pub segment: SegmentId,
    /// Its exclusive end offset. Expiry is refused if this has changed.
    pub end: Offset,
    /// Its logical bytes.
    pub byte_size: u64,
    /// Why it expires.
    pub reasons: Reasons,
}

impl fmt::Display for Planned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.segment, self.reasons)
    }
}

/// A segment that is due but kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// The segment.
    pub segment: SegmentId,
    /// Its logical bytes.
    pub byte_size: u64,
    /// Why it is due.
    pub reasons: Reasons,
    /// Why it is kept.
    pub by: HeldBy,
}

impl fmt::Display for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; due: {}", self.segment, self.by, self.reasons)
    }
}

/// Why a due segment is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeldBy {
    /// An older segment is kept.
    Behind(Seq),
    /// It is pinned.
    Pin {
        /// The pin's holder.
        holder: String,
        /// Bytes of due segments that the pin retains.
        bytes: u128,
        /// The pin's limit.
        bytes_max: u64,
    },
    /// Deferred to the next pass by the per-log limit.
    LogCap(usize),
    /// Deferred to the next pass by the per-pass limit.
    PassCap(usize),
}

impl fmt::Display for HeldBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HeldBy::Behind(seq) => write!(f, "blocked by older segment {seq}"),
            HeldBy::Pin { holder, bytes, bytes_max: u64::MAX } => {
                write!(f, "pinned by {holder}, retaining {bytes} bytes")
            }
            HeldBy::Pin { holder, bytes, bytes_max } => {
                write!(f, "pinned by {holder}, retaining {bytes} of at most {bytes_max} bytes")
            }
            HeldBy::LogCap(cap) => write!(f, "over the cap of {cap} segments per log per pass"),
            HeldBy::PassCap(cap) => write!(f, "over the cap of {cap} segments per pass"),
        }
    }
}

/// The actions of one retention pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Segments to expire, oldest first within a log.
    pub expire: Vec<Planned>,
    /// Segments that are due but kept.
    pub held: Vec<Held>,
    /// The active segments that are rolled by age, after the expiries.
    pub roll: Vec<(SegmentId, Roll)>,
    /// Seal times in the future, which `Sweeper::restamp_seal` can reset.
    pub stamps_ahead: Vec<(SegmentId, StampAhead)>,
    /// Why the clock is untrusted, if it is.
    pub clock_held: Option<Hold>,
    /// The per-pass limits deferred work, so the next pass should run immediately.
    pub budget_spent: bool,
    /// Logical bytes deferred by the per-pass limits.
    pub backlog_bytes: u128,
    /// The round-robin position for the next pass.
    pub turn: Turn,
}

/// One log's due segments, before the per-pass limits.
struct Queue<'a> {
    log: &'a KeptLog,
    due: Vec<(&'a Segment, Reasons)>,
    granted: usize,
}

/// Plans a pass over `logs`, which must be distinct.
///
/// Logs are served round-robin, one segment at a time, so one log's backlog cannot starve another.
#[must_use]
pub fn plan(logs: &[KeptLog], now: &Now, caps: &Caps, turn: Turn) -> Plan {
    plan_under(|_| Rules::default(), logs, now, caps, turn)
}

pub(crate) fn plan_under(
    rules: impl Fn(&LogId) -> Rules,
    logs: &[KeptLog],
    now: &Now,
    caps: &Caps,
    turn: Turn,
) -> Plan {
    let mut plan = Plan { clock_held: now.held, turn, ..Plan::default() };
    let mut queues: Vec<Queue<'_>> = Vec::new();
    let mut pause = yield_every(1024);
    for log in logs {
        log.segments.iter().for_each(|_| pause(&()));
        let due = judge(rules(&log.id), log, now, &mut plan);
        if !due.is_empty() {
            queues.push(Queue { log, due, granted: 0 });
        }
    }
    outlined::sort_by(&mut queues, |one, other| one.log.id.cmp(&other.log.id));
    let next = queues.iter().position(|queue| Some(&queue.log.id) > plan.turn.served_last.as_ref());
    queues.rotate_left(next.unwrap_or_default());
    let last = grant(&mut queues, caps);
    for queue in &queues {
        apply_grants(queue, caps, &mut plan);
    }
    if plan.held.iter().any(|held| matches!(held.by, HeldBy::PassCap(_))) {
        plan.turn.served_last = last.or(plan.turn.served_last);
    }
    plan
}

/// Returns a log's due segments before the per-pass limits. Adds its blocked and pinned segments, rolls and future seal
/// times to `plan`.
fn judge<'a>(rules: Rules, log: &'a KeptLog, now: &Now, plan: &mut Plan) -> Vec<(&'a Segment, Reasons)> {
    let id = |segment: &Segment| SegmentId { log: log.id.clone(), seq: segment.seq };
    let mut due = Vec::new();
    for (segment, fate) in fates_under(rules, log, now) {
        let mut hold = |reasons, by| {
            plan.held.push(Held { segment: id(segment), byte_size: segment.byte_size, reasons, by });
        };
        match fate {
            Fate::Expire(reasons) => due.push((segment, reasons)),
            Fate::HeldBehind { by, reasons } => hold(reasons, HeldBy::Behind(by)),
            Fate::Pinned { holder, bytes, bytes_max, reasons } => {
                hold(reasons, HeldBy::Pin { holder, bytes, bytes_max });
            }
            Fate::Stays(_) => {}
        }
        if segment.state == State::Sealed
            && rules.limits != RetentionRules::Kafka
            && let Some(ahead) = segment.known_sealed_at_ms().and_then(|ms| stamp_ahead(ms, now))
        {
            plan.stamps_ahead.push((id(segment), ahead));
        }
        let roll = rolls_at(roll_age_ms(&log.effective), segment, now, &log.effective);
        if matches!(roll, Roll::Due { .. }) {
            plan.roll.push((id(segment), roll));
        }
    }
    due
}

/// Grants expiries to the logs round-robin, and returns the last log served.
fn grant(queues: &mut [Queue<'_>], caps: &Caps) -> Option<LogId> {
    let (mut left, mut last) = (caps.segments_per_pass, None);
    loop {
        let before = left;
        for queue in &mut *queues {
            if left > 0 && queue.granted < queue.due.len().min(caps.segments_per_log) {
                queue.granted = queue.granted.saturating_add(1);
                left = left.saturating_sub(1);
                last = Some(queue.log.id.clone());
            }
        }
        if left == before {
            return last;
        }
    }
}

fn apply_grants(queue: &Queue<'_>, caps: &Caps, plan: &mut Plan) {
    for (at, (segment, reasons)) in queue.due.iter().enumerate() {
        let (id, byte_size) = (SegmentId { log: queue.log.id.clone(), seq: segment.seq }, segment.byte_size);
        if at < queue.granted {
            plan.expire.push(Planned { segment: id, end: segment.end, byte_size, reasons: *reasons });
            continue;
        }
        let by = match at < caps.segments_per_log {
            true => HeldBy::PassCap(caps.segments_per_pass),
            false => HeldBy::LogCap(caps.segments_per_log),
        };
        plan.held.push(Held { segment: id, byte_size, reasons: *reasons, by });
        plan.backlog_bytes = plan.backlog_bytes.saturating_add(byte_size.into());
        plan.budget_spent = true;
    }
}
