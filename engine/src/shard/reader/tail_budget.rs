//! Limits the total size of a shard's tail caches, evicting the oldest commit first.

use crate::shard::protocol::LogNumber;
use std::collections::VecDeque;

/// Stale entries tolerated before `order` is compacted.
const STALE_MAX: usize = 1_024;

/// The approximate memory overhead of one log.
const LOG_BYTES: usize = 4 << 10;

/// The budget after subtracting per-log overhead, but at least a quarter of `most`.
fn limit_beside(logs: usize, most: usize) -> usize {
    most.saturating_sub(logs.saturating_mul(LOG_BYTES)).max(most / 4)
}

#[derive(Debug)]
pub struct TailBudget {
    /// The configured budget; `limit` is the effective one.
    most: usize,
    limit: usize,
    bytes: usize,
    /// The log of each cached commit, oldest first, including stale entries.
    order: VecDeque<LogNumber>,
    /// Per log, how many of its oldest entries in `order` are stale.
    stale: Vec<usize>,
    stale_count: usize,
}

impl TailBudget {
    pub fn new(most: usize) -> TailBudget {
        TailBudget { most, limit: most, bytes: 0, order: VecDeque::new(), stale: Vec::new(), stale_count: 0 }
    }

    pub fn note_logs(&mut self, logs: usize) {
        self.limit = limit_beside(logs, self.most);
    }

    pub fn is_off(&self) -> bool {
        self.limit == 0
    }

    /// Accounts for a cached commit that displaced `pushed_out` bytes from its log's ring.
    pub fn note(&mut self, log: LogNumber, bytes: usize, pushed_out: usize) {
        self.order.push_back(log);
        self.bytes = (self.bytes + bytes).saturating_sub(pushed_out);
        if pushed_out > 0 {
            self.gone(log, 1);
        }
    }

    /// The log to evict from while over budget. Report the result to [`TailBudget::freed`].
    pub fn next_to_go(&mut self) -> Option<LogNumber> {
        while self.bytes > self.limit {
            let log = self.order.pop_front()?;
            match self.stale.get_mut(log.0) {
                Some(stale) if *stale > 0 => {
                    *stale -= 1;
                    self.stale_count -= 1;
                }
                _ => return Some(log),
            }
        }
        None
    }

    pub fn freed(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// Accounts for a log's cache being cleared.
    pub fn forget(&mut self, log: LogNumber, bytes: usize, commits: usize) {
        self.freed(bytes);
        self.gone(log, commits);
    }

    /// Marks a log's oldest `commits` entries as stale.
    fn gone(&mut self, log: LogNumber, commits: usize) {
        if self.stale.len() <= log.0 {
            self.stale.resize(log.0 + 1, 0);
        }
        self.stale[log.0] += commits;
        self.stale_count += commits;
        if self.stale_count > STALE_MAX && self.stale_count * 4 > self.order.len() {
            let stale = &mut self.stale;
            self.order.retain(|log| match stale.get_mut(log.0) {
                Some(stale) if *stale > 0 => {
                    *stale -= 1;
                    false
                }
                _ => true,
            });
            self.stale_count = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_more_logs_there_are_the_less_is_kept_of_them_down_to_a_quarter() {
        let most = 32 << 20;
        assert_eq!([0, 1_000, 10_000, 1 << 20].map(|logs| limit_beside(logs, most) >> 20), [32, 28, 8, 8]);
        assert_eq!(limit_beside(5, 0), 0, "off is off");
        let mut budget = TailBudget::new(100 * LOG_BYTES);
        budget.note_logs(1);
        budget.note(LogNumber(0), 99 * LOG_BYTES, 0);
        assert_eq!(budget.next_to_go(), None);
        budget.note_logs(2);
        assert_eq!(budget.next_to_go(), Some(LogNumber(0)));
    }

    #[test]
    fn the_oldest_commit_of_all_logs_goes_first() {
        let mut budget = TailBudget::new(100);
        budget.note(LogNumber(0), 60, 0);
        budget.note(LogNumber(3), 40, 0);
        assert_eq!(budget.next_to_go(), None);
        budget.note(LogNumber(3), 40, 0);
        assert_eq!(budget.next_to_go(), Some(LogNumber(0)));
        budget.freed(60);
        assert_eq!(budget.next_to_go(), None);
    }

    #[test]
    fn what_went_for_want_of_a_slot_is_counted_once_and_leaves_nothing_behind() {
        let mut budget = TailBudget::new(1_000);
        budget.note(LogNumber(1), 10, 0);
        for _ in 0..100_000 {
            budget.note(LogNumber(0), 10, 0);
            budget.note(LogNumber(0), 10, 10);
            budget.freed(10);
        }
        assert!(budget.order.len() < 140_000, "{}", budget.order.len());
        assert_eq!(budget.bytes, 10);
        budget.note(LogNumber(0), 2_000, 0);
        assert_eq!(budget.next_to_go(), Some(LogNumber(1)), "it is the oldest that is left");
    }
}
