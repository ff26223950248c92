//! Selects the logs to compact.

use super::backoff::{BACKOFF_MS, LogBackoff, LogBackoffs};
use super::cleanable::{CleanablePrefix, StopReason};
use super::clock::Now;
use super::effective::{Effective, Setting};
use super::kept_log::KeptLog;
use std::cmp::Reverse;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use strandline::LogId;
use strandline::policy::Ratio;

/// A log selected for compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chosen {
    /// The log.
    pub log: LogId,
    /// Why it is due.
    pub due: Due,
    /// The part to compact.
    pub reach: CleanablePrefix,
}

impl fmt::Display for Chosen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.log, self.due)
    }
}

/// How much of a log is dirty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// Dirty bytes.
    pub dirty_bytes: u64,
    /// All bytes that can be compacted.
    pub bytes: u64,
}

impl Share {
    /// The dirty ratio in thousandths, rounded down; 0 for an empty log.
    #[must_use]
    pub fn thousandths(&self) -> u64 {
        let share = u128::from(self.dirty_bytes).saturating_mul(1_000).checked_div(self.bytes.into());
        share.map_or(0, |share| u64::try_from(share).unwrap_or(u64::MAX))
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} bytes are dirty", self.dirty_bytes, self.bytes)?;
        Ratio::new(self.thousandths()).into_iter().try_for_each(|ratio| write!(f, ", a ratio of {ratio}"))
    }
}

/// Formats a ratio setting with its origin.
fn ratio(Setting { value, origin }: &Setting) -> String {
    let value = value.and_then(Ratio::new).map_or_else(|| "off".to_owned(), |ratio| ratio.to_string());
    format!("{value} ({origin})")
}

/// Why a log is compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Due {
    /// The dirty ratio has reached its threshold.
    Dirty {
        /// The dirty share.
        share: Share,
        /// The threshold, in thousandths.
        min_cleanable_dirty_ratio: Setting,
    },
    /// The log has dirty data and the disk is too full for appends.
    Room {
        /// The dirty share.
        share: Share,
    },
    /// A dirty record has exceeded the maximum lag.
    Old {
        /// Age of the oldest dirty record.
        age_ms: u64,
        /// The maximum lag.
        max_compaction_lag_ms: Setting,
    },
    /// Tombstones have exceeded their retention.
    Tombstones {
        /// Time since compaction stamped the oldest tombstones.
        age_ms: u64,
        /// The tombstone retention.
        delete_retention_ms: Setting,
    },
}

impl fmt::Display for Due {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Due::Dirty { share, min_cleanable_dirty_ratio: min } => {
                write!(f, "{share}, at least min_cleanable_dirty_ratio {}", ratio(min))
            }
            Due::Room { share } => write!(f, "{share}, and the disk is too full for appends"),
            Due::Old { age_ms, max_compaction_lag_ms: max } => {
                write!(f, "its oldest dirty record is {age_ms} ms old, more than max_compaction_lag_ms {max}")
            }
            Due::Tombstones { age_ms, delete_retention_ms: retention } => {
                write!(f, "its oldest tombstones were found {age_ms} ms ago, more than delete_retention_ms {retention}")
            }
        }
    }
}

/// Why a log is not compacted now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotDue {
    /// No eligible segment is dirty.
    Clean {
        /// Why the next segment is not eligible.
        bar: Option<StopReason>,
    },
    /// The dirty ratio is below its threshold.
    HardlyDirty {
        /// The dirty share.
        share: Share,
        /// The threshold, in thousandths.
        min_cleanable_dirty_ratio: Setting,
        /// When the maximum lag, if set, forces compaction, in Unix ms.
        latest_ms: Option<u64>,
    },
    /// Backing off after a failure.
    Failed {
        /// Consecutive failures.
        failures: u32,
        /// Time until the retry.
        again_in_ms: u64,
    },
    /// Backing off because the last compaction freed little.
    Fruitless {
        /// Dirty bytes now.
        dirty_bytes: u64,
        /// Dirty bytes required for another attempt.
        dirty_bytes_min: u64,
    },
    /// The eligibility check panicked.
    Panicked,
}

impl fmt::Display for NotDue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NotDue::Clean { bar: None } => f.write_str("fully compacted"),
            NotDue::Clean { bar: Some(bar) } => write!(f, "compacted as far as possible: {bar}"),
            NotDue::HardlyDirty { share, min_cleanable_dirty_ratio: min, latest_ms } => {
                write!(f, "{share}, less than min_cleanable_dirty_ratio {}", ratio(min))?;
                latest_ms.iter().try_for_each(|ms| write!(f, "; max_compaction_lag_ms forces compaction at {ms}"))
            }
            NotDue::Failed { failures, again_in_ms } => {
                write!(f, "failed {failures} times in a row; retrying in {again_in_ms} ms")
            }
            NotDue::Fruitless { dirty_bytes, dirty_bytes_min } => {
                write!(f, "the last pass freed little; {dirty_bytes} bytes are dirty, waiting for {dirty_bytes_min}")
            }
            NotDue::Panicked => f.write_str("the eligibility check panicked (this is a bug)"),
        }
    }
}

/// The result of [`choose`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Choice {
    /// The logs to compact, in order.
    pub chosen: Vec<Chosen>,
    /// The skipped logs, with the reason.
    pub left: Vec<(LogId, NotDue)>,
}

/// Selects every due log of a compacted topic, dirtiest first, so a busy log cannot starve the others.
#[must_use]
pub fn choose(logs: &[KeptLog], now: &Now, boot_ms: u64, backoffs: &LogBackoffs) -> Choice {
    choose_by(logs, |log| judge(log, now, boot_ms, backoffs.of(&log.id)))
}

/// Catches a panic in `judge`, so that one log cannot block the others.
fn choose_by(logs: &[KeptLog], judge: impl Fn(&KeptLog) -> Result<(Due, CleanablePrefix), NotDue>) -> Choice {
    let mut choice = Choice::default();
    for log in logs.iter().filter(|log| log.effective.cleanup.value.compacts()) {
        let id = log.id.clone();
        match catch_unwind(AssertUnwindSafe(|| judge(log))).unwrap_or(Err(NotDue::Panicked)) {
            Ok((due, reach)) => choice.chosen.push(Chosen { log: id, due, reach }),
            Err(not_due) => choice.left.push((id, not_due)),
        }
    }
    choice.chosen.sort_by_cached_key(|chosen| (Reverse(share(&chosen.reach).thousandths()), chosen.log.clone()));
    choice
}

/// Decides whether a log is due for compaction.
///
/// # Errors
/// The reason if it is not due.
pub fn judge(
    log: &KeptLog,
    now: &Now,
    boot_ms: u64,
    backoff: Option<&LogBackoff>,
) -> Result<(Due, CleanablePrefix), NotDue> {
    if let Some(LogBackoff::Failed { failures, at_ms, until_ms }) = backoff {
        // Retry sooner on a full disk. Space may have been freed since the failure, and appends are blocked meanwhile.
        let until_ms = if log.needs_room() { at_ms.saturating_add(BACKOFF_MS).min(*until_ms) } else { *until_ms };
        if until_ms > boot_ms {
            return Err(NotDue::Failed { failures: *failures, again_in_ms: until_ms.saturating_sub(boot_ms) });
        }
    }
    let reach = CleanablePrefix::of(log, log.effective.min_compaction_lag_ms.value.unwrap_or_default(), now);
    let due = due_by_lag(&log.effective, &reach, now)
        .or_else(|| due_by_tombstones(log, now, boot_ms, backoff))
        .map_or_else(|| due_by_ratio(log, &reach, backoff), Ok)?;
    Ok((due, reach))
}

fn share(reach: &CleanablePrefix) -> Share {
    Share { dirty_bytes: reach.dirty_bytes, bytes: reach.bytes() }
}

fn due_by_lag(effective: &Effective, reach: &CleanablePrefix, now: &Now) -> Option<Due> {
    let age_ms = now.age_ms(reach.dirty_since_ms?)?;
    let max_compaction_lag_ms = effective.max_compaction_lag_ms;
    (age_ms > max_compaction_lag_ms.value?).then_some(Due::Old { age_ms, max_compaction_lag_ms })
}

/// Checks for expired tombstones. After a low-yield compaction they are batched for one retention period. Otherwise
/// each hour's tombstones would cost a separate pass a day later.
fn due_by_tombstones(log: &KeptLog, now: &Now, boot_ms: u64, backoff: Option<&LogBackoff>) -> Option<Due> {
    let delete_retention_ms = log.effective.delete_retention_ms;
    let (since_ms, retention_ms) = (log.cleaned.tombstones_ms, delete_retention_ms.value?);
    let age_ms = if since_ms == 0 { None } else { now.age_ms(since_ms) }?;
    let waits = match backoff {
        Some(LogBackoff::Fruitless { at_ms, .. }) => boot_ms.saturating_sub(*at_ms) <= retention_ms,
        _ => false,
    };
    (age_ms > retention_ms && !waits).then_some(Due::Tombstones { age_ms, delete_retention_ms })
}

fn due_by_ratio(log: &KeptLog, reach: &CleanablePrefix, backoff: Option<&LogBackoff>) -> Result<Due, NotDue> {
    let (share, min_cleanable_dirty_ratio) = (share(reach), log.effective.min_cleanable_dirty_ratio);
    if share.dirty_bytes == 0 {
        return Err(NotDue::Clean { bar: reach.bar.clone() });
    }
    // Appends are blocked, so the log cannot get dirtier. Compaction leaves it clean, so this does not repeat.
    if log.needs_room() {
        return Ok(Due::Room { share });
    }
    if min_cleanable_dirty_ratio.value.is_none_or(|min| share.thousandths() < min) {
        // The age must exceed the limit, hence the extra millisecond.
        let old = reach.dirty_since_ms.zip(log.effective.max_compaction_lag_ms.value);
        let latest_ms = old.map(|(since_ms, lag_ms)| since_ms.saturating_add(lag_ms).saturating_add(1));
        return Err(NotDue::HardlyDirty { share, min_cleanable_dirty_ratio, latest_ms });
    }
    match backoff {
        Some(LogBackoff::Fruitless { dirty_bytes_min, .. }) if share.dirty_bytes < *dirty_bytes_min => {
            Err(NotDue::Fruitless { dirty_bytes: share.dirty_bytes, dirty_bytes_min: *dirty_bytes_min })
        }
        _ => Ok(Due::Dirty { share, min_cleanable_dirty_ratio }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::passes::decide::kept_log::empty_info;
    use crate::passes::decide::{Global, Policies, effective};
    use strandline::policy::Cleanup;

    #[test]
    fn cp_01_a_panicking_eligibility_check_does_not_block_other_logs() {
        let global = Global { cleanup: Cleanup::Compact, ..Global::default() };
        let log = |name| KeptLog::new(empty_info(name), effective(None, &Policies::new(), &global, None));
        let logs = [log("bad"), log("good")];
        let Choice { chosen, left } = choose_by(&logs, |log| {
            assert_ne!(log.id, logs[0].id, "a deliberate panic");
            judge(log, &Now::trusted(0), 0, None)
        });
        assert_eq!((chosen.len(), left.len()), (0, 2));
        assert_eq!(left[0], (logs[0].id.clone(), NotDue::Panicked));
        assert!(matches!(left[1].1, NotDue::Clean { .. }), "{left:?}");
    }
}
