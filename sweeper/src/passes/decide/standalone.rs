//! Retention for callers without a store: thin wrappers of the plan that passes execute.

use super::clock::Now;
use super::due::DueLogs;
use super::effective::Effective;
use super::expired::Expiry;
use super::log_input::{Basis, LogInput};
use super::log_plan::LogPlan;
use super::plan::{Caps, Deletion, Held, Plan, Planned, Turn};
use super::segment::{KeptLog, Segment};
use super::segment_decision::{Fate, fates_under};
use super::trimmed::History;
use strandline::id::{Epoch, SegmentId};
use strandline::policy::RetentionRules;
use strandline::{Bounds, Cleaned, LogId, LogInfo, Offset, RangeNumber, Stage, outlined};

/// Plans the expiries and the rolls by age of a pass over `logs`, which must be distinct.
///
/// Logs are served round-robin, one segment at a time, so one log's backlog cannot starve another.
#[must_use]
pub fn plan(logs: &[KeptLog], now: &Now, caps: &Caps, turn: Turn) -> Plan {
    let mut plan = Plan { clock_held: now.held, ..Plan::default() };
    let mut due = DueLogs::new(turn, 0);
    for log in logs {
        let input = input_of(log);
        let mut log_plan = input.plan_unchecked(now, &History::default(), &mut plan);
        // In a `Plan`, rolls do not count against the caps.
        if log_plan.roll.take().is_some() {
            plan.roll.extend(input.rolls_by_age(now).map(|(seq, roll)| (SegmentId { log: log.id.clone(), seq }, roll)));
        }
        due.insert(log_plan);
    }
    let next = Vec::from_iter(due.in_turn().take(caps.segments_per_pass).cloned());
    let taken = due.take_turn(&next, caps);
    plan.expire = taken.iter().flat_map(LogPlan::deletions).map(Deletion::planned).collect();
    plan.held.extend(due.deferred(&taken, caps, usize::MAX));
    Plan { budget_spent: !due.is_empty(), backlog_bytes: due.backlog_bytes(), turn: due.turn, ..plan }
}

/// The sealed segments that exceed a retention limit, oldest first.
///
/// The age and size rules are independent, so their order does not matter and a second pass at the same time finds
/// nothing more. Only the size rule applies while the clock is untrusted.
#[must_use]
pub fn expired(segments: &[Segment], now: &Now, effective: &Effective) -> Vec<Expiry> {
    let log = KeptLog {
        id: LogId { topic: crate::internal::topic("unnamed"), range: RangeNumber::default() },
        segments: segments.to_vec(),
        effective: *effective,
        pins: Vec::new(),
        held_from: None,
        cleaned: Cleaned::default(),
        needs_room: false,
    };
    let no_caps = Caps { segments_per_pass: usize::MAX, segments_per_log: usize::MAX };
    let Plan { expire, held, .. } = plan(&[log], now, &no_caps, Turn::default());
    let mut found = Vec::new();
    for Planned { segment, byte_size, reasons, .. } in expire {
        found.push(Expiry { seq: segment.seq, byte_size, reasons });
    }
    for Held { segment, byte_size, reasons, .. } in held {
        found.push(Expiry { seq: segment.seq, byte_size, reasons });
    }
    found
}

/// The decision for each segment of a log, oldest first, before the per-pass limits.
#[must_use]
pub fn fates<'a>(log: &'a KeptLog, now: &Now) -> Vec<(&'a Segment, Fate)> {
    fates_under(input_of(log).rules(), log, now)
}

/// The input for a log under the default rules. Its files and consumers are unknown, so its plan has no trim or
/// rewrite, and rolls only by age.
fn input_of(log: &KeptLog) -> LogInput {
    let mut kept = log.clone();
    outlined::sort_by_key(&mut kept.segments, |segment| segment.seq);
    let end = kept.segments.last().map_or(Offset(0), |last| last.end);
    let info = LogInfo {
        id: log.id.clone(),
        bounds: Bounds { start: Offset(0), end, written_end: end },
        epoch: Epoch::default(),
        fence: None,
        pinned: log.held_from,
        failed: None,
        cleaned: Some(log.cleaned),
        segment_max_age_ms: None,
        segments: Vec::new(),
    };
    LogInput {
        kept,
        info,
        basis: Basis::default(),
        limits: RetentionRules::default(),
        consumed: None,
        cut: None,
        stage: Stage::Calm,
        follows_max_bytes: false,
    }
}
