//! Names what keeps a log's data past its retention limits. No I/O.

use crate::passes::decide::{Fate, LogExplained, State, Stay};
use crate::passes::inputs::logs::{LEADER_PIN, SUCCESSOR_PIN};
use strandline::LogInfo;

/// Data that is overdue by less than this is not reported.
const GRACE_MS: u64 = 3_600_000;

/// Why the log's oldest segment stays, if waiting will not help.
pub(super) fn cause(info: &LogInfo, log: &LogExplained, now_ms: u64) -> Option<String> {
    let oldest = log.segments.iter().find(|segment| !matches!(segment.fate, Fate::Expire(_)))?;
    let seq = oldest.segment.seq;
    let max_age_ms = log.effective.max_age_ms.value.filter(|_| log.effective.cleanup.value.deletes());
    let sealed_at_ms = info.segments.iter().find(|segment| segment.seq == seq)?.sealed_at_ms;
    let is_older_than = |age_ms: u64| sealed_at_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) > age_ms);
    let holds_others = log.segments.iter().any(|segment| matches!(segment.fate, Fate::HeldBehind { .. }));
    let horizon_ms = max_age_ms.map(|age_ms| age_ms.saturating_add(GRACE_MS));
    match &oldest.fate {
        Fate::Stays(Stay::NotSealed(State::Damaged)) if holds_others => {
            Some(format!("segment {seq} is damaged: run `strandline repair`"))
        }
        Fate::Stays(Stay::NotSealed(State::Fenced)) if holds_others => {
            Some(format!("segment {seq} could not be sealed: check the log"))
        }
        Fate::Stays(Stay::SealTimeUnknown) if max_age_ms.is_some_and(is_older_than) => {
            Some(format!("the timestamps of segment {seq} cannot be read: run `strandline verify`"))
        }
        Fate::Stays(Stay::WithinBounds)
            if horizon_ms.is_some_and(|ms| {
                (holds_others || is_older_than(ms)) && oldest.window.latest_ms > Some(now_ms.saturating_add(ms))
            }) =>
        {
            Some(format!("segment {seq} has a timestamp in the future: set a size limit, or run `strandline trim`"))
        }
        Fate::Pinned { holder, .. } if holder == SUCCESSOR_PIN => {
            Some("it has no role yet, or an in-sync replica is silent: see `strandline replication list`".to_owned())
        }
        Fate::Pinned { holder, .. } if holder != LEADER_PIN && is_older_than(horizon_ms.unwrap_or(GRACE_MS)) => {
            Some(format!("segment {seq} is pinned by {holder}"))
        }
        _ => None,
    }
}
