//! The plans that wait for a pass. Taking a pass's share costs by its caps, however many wait.

use super::log_plan::LogPlan;
use super::plan::{Caps, Held, HeldBy, Planned, Turn};
use super::roll::RollReason;
use super::trimmed::Rewrite;
use std::collections::{BTreeMap, HashMap};
use std::ops::Bound::{Excluded, Unbounded};
use strandline::LogId;

/// The logs that have work, each with its plan.
#[derive(Debug, Default)]
pub struct DueLogs {
    plans: BTreeMap<LogId, LogPlan>,
    /// Where the next pass starts.
    pub turn: Turn,
    backlog_bytes: u128,
    /// The free space that rewrites for a full disk may still take.
    rewrite_bytes: u64,
}

impl DueLogs {
    /// Rewrites for a full disk may take `rewrite_bytes` of its free space.
    pub fn new(turn: Turn, rewrite_bytes: u64) -> DueLogs {
        DueLogs { turn, rewrite_bytes, ..DueLogs::default() }
    }

    /// Whether no log has work.
    pub fn is_empty(&self) -> bool {
        self.plans.is_empty()
    }

    /// The logical bytes of the segments that wait to expire.
    pub fn backlog_bytes(&self) -> u128 {
        self.backlog_bytes
    }

    pub(crate) fn get(&self, log: &LogId) -> Option<&LogPlan> {
        self.plans.get(log)
    }

    /// Replaces a log's plan.
    pub fn insert(&mut self, plan: LogPlan) {
        self.remove(&plan.log);
        if !plan.is_empty() {
            self.backlog_bytes = self.backlog_bytes.saturating_add(plan.expiring_bytes());
            self.plans.insert(plan.log.clone(), plan);
        }
    }

    pub(crate) fn remove(&mut self, log: &LogId) -> Option<LogPlan> {
        let plan = self.plans.remove(log)?;
        self.backlog_bytes = self.backlog_bytes.saturating_sub(plan.expiring_bytes());
        Some(plan)
    }

    /// All logs, starting with the one whose turn it is.
    pub fn in_turn(&self) -> impl Iterator<Item = &LogId> {
        let last = self.turn.served_last.as_ref();
        let later = self.plans.range((last.map_or(Unbounded, Excluded), Unbounded));
        later.map(|(log, _)| log).chain(self.plans.keys().take_while(move |log| Some(*log) <= last))
    }

    /// Takes the work of the next `logs`, and moves the turn on.
    pub fn take_turn(&mut self, logs: &[LogId], caps: &Caps) -> Vec<LogPlan> {
        let (counts, last) = self.grant(logs, caps);
        let are_all = logs.iter().filter(|log| self.plans.contains_key(log)).count() == self.plans.len();
        if let Some(last) = if are_all { last } else { logs.last() } {
            self.turn.served_last = Some(last.clone());
        }
        logs.iter().zip(counts).filter_map(|(log, count)| self.split(log, count)).collect()
    }

    /// Takes the work of `logs` out of turn.
    pub fn take(&mut self, logs: &[LogId], caps: &Caps) -> Vec<LogPlan> {
        let turn = self.turn.clone();
        let plans = self.take_turn(logs, caps);
        self.turn = turn;
        plans
    }

    /// Grants expiries round-robin. Also returns the last log served, if the cap per pass has stopped the next.
    fn grant<'a>(&self, logs: &'a [LogId], caps: &Caps) -> (Vec<usize>, Option<&'a LogId>) {
        let due = |log| self.get(log).map_or(0, |plan| plan.expire.len().min(caps.segments_per_log));
        let wanted = Vec::from_iter(logs.iter().map(due));
        let mut counts = vec![0; logs.len()];
        let mut left = caps.segments_per_pass;
        let mut last = None;
        for round in 1..=wanted.iter().copied().max().unwrap_or(0) {
            for ((log, count), _) in logs.iter().zip(&mut counts).zip(&wanted).filter(|(_, own)| **own >= round) {
                if left == 0 {
                    return (counts, last);
                }
                *count = round;
                left = left.saturating_sub(1);
                last = Some(log);
            }
        }
        (counts, None)
    }

    /// Takes a log's next `count` expiries. The rest of its plan comes with the last of them.
    fn split(&mut self, log: &LogId, count: usize) -> Option<LogPlan> {
        let plan = self.plans.get_mut(log)?;
        if count < plan.expire.len() {
            let mut first = LogPlan::new(log.clone(), plan.basis, plan.expire.drain(..count).collect());
            first.roll = plan.roll.take_if(|(_, reason)| *reason == RollReason::Age);
            self.backlog_bytes = self.backlog_bytes.saturating_sub(first.expiring_bytes());
            return Some(first);
        }
        let mut plan = self.remove(log)?;
        if let Some(Rewrite::Space { new_bytes, .. }) = plan.rewrite {
            match self.rewrite_bytes.checked_sub(new_bytes) {
                Some(left) => self.rewrite_bytes = left,
                None => plan.rewrite = None,
            }
        }
        Some(plan)
    }

    /// Lists up to `limit` segments that still wait, after a pass has `taken` its share.
    pub fn deferred(&self, taken: &[LogPlan], caps: &Caps, limit: usize) -> Vec<Held> {
        let counts = HashMap::<_, _>::from_iter(taken.iter().map(|plan| (&plan.log, plan.expire.len())));
        let mut held = Vec::new();
        for plan in self.plans.values().take(limit) {
            for (index, deletion) in (counts.get(&plan.log).copied().unwrap_or(0)..).zip(&plan.expire) {
                if held.len() == limit {
                    return held;
                }
                let by = match index < caps.segments_per_log {
                    true => HeldBy::PassCap(caps.segments_per_pass),
                    false => HeldBy::LogCap(caps.segments_per_log),
                };
                let Planned { segment, byte_size, reasons, .. } = deletion.planned();
                held.push(Held { segment, byte_size, reasons, by });
            }
        }
        held
    }
}
