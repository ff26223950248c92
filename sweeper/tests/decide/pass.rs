//! Puts the decisions together as a retention pass does, for logs without a store.

use super::common::{NO_CAPS, kept};
use strandline::id::{SegmentId, Seq};
use strandline_sweeper::decide::*;

/// The actions of one pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    pub expire: Vec<Planned>,
    pub held: Vec<Held>,
    pub roll: Vec<(SegmentId, Roll)>,
    pub stamps_ahead: Vec<(SegmentId, StampAhead)>,
    pub clock_held: Option<Hold>,
    pub budget_spent: bool,
    pub backlog_bytes: u128,
    pub turn: Turn,
}

/// Plans the expiries and the rolls by age of `logs`, which must be distinct. Rolls do not count against the caps.
pub(crate) fn plan(logs: &[KeptLog], now: &Now, caps: &Caps, turn: Turn) -> Plan {
    let mut findings = Findings::default();
    let mut roll = Vec::new();
    let mut due = DueLogs::new(turn, 0);
    for log in logs {
        let mut log = log.clone();
        log.segments.sort_by_key(|segment| segment.seq);
        let mut plan = log.plan_unchecked(now, &History::default(), &mut findings);
        if plan.roll.take().is_some() {
            roll.extend(log.rolls_by_age(now).map(|(seq, roll)| (SegmentId { log: log.id.clone(), seq }, roll)));
        }
        due.insert(plan);
    }
    let next = Vec::from_iter(due.in_turn().take(caps.segments_per_pass).cloned());
    let taken = due.take_turn(&next, caps);
    findings.held.extend(due.deferred(&taken, caps, usize::MAX));
    Plan {
        expire: taken.iter().flat_map(LogPlan::deletions).map(Deletion::planned).collect(),
        held: findings.held,
        roll,
        stamps_ahead: findings.stamps_ahead,
        clock_held: now.held,
        budget_spent: !due.is_empty(),
        backlog_bytes: due.backlog_bytes(),
        turn: due.turn,
    }
}

/// A segment that exceeds a limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Expiry {
    pub seq: Seq,
    pub byte_size: u64,
    pub reasons: Reasons,
}

/// The segments that exceed a limit, whether or not an older one blocks them.
pub(crate) fn expired(segments: &[Segment], now: &Now, effective: &Effective) -> Vec<Expiry> {
    let Plan { expire, held, .. } = plan(&[kept(segments.to_vec(), *effective)], now, &NO_CAPS, Turn::default());
    let mut found = Vec::new();
    for Planned { segment, byte_size, reasons, .. } in expire {
        found.push(Expiry { seq: segment.seq, byte_size, reasons });
    }
    for Held { segment, byte_size, reasons, .. } in held {
        found.push(Expiry { seq: segment.seq, byte_size, reasons });
    }
    found
}

pub(crate) fn explain_segment(log: &KeptLog, seq: Seq, now: &Now, schedule: &Schedule) -> Option<SegmentExplained> {
    explain_log(log, now, schedule, None).segments.into_iter().find(|segment| segment.segment.seq == seq)
}
