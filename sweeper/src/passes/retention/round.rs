//! A round of retention: one listing of all logs, and the capped passes that work off its plans.
//!
//! Within a round, only logs that grow or roll are read again. So a pass costs by its caps, and not by the backlog.

use super::execute::Executor;
use super::report::{Report, RollTimer, SegmentOperation};
use crate::passes::decide::{self, Caps, DueLogs, Findings, History, KeptLog, LogPlan, State};
use crate::passes::inputs::cuts;
use crate::passes::inputs::logs::Skip;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};
use strandline::cooperate::yield_every;
use strandline::id::SegmentId;
use strandline::pending::block_on;
use strandline::{LogId, Topic, outlined};

/// How long a pass waits for seals that the store retries on a full disk.
const SEAL_RETRY_WAIT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Round {
    pub due: DueLogs,
    pub history: History,
    /// The topics that were bound to an undefined policy at the listing.
    unresolved: Vec<Topic>,
    /// The segments that were held, or sealed in the future, at the listing.
    findings: Findings,
    /// The bytes by which logs have grown since they last had nothing due.
    growth: HashMap<LogId, u64>,
    /// The logs that the last pass has rolled, whose seals are no growth.
    rolled: HashSet<LogId>,
    /// The logs whose plans have stopped short, and that have not completed one since.
    failing: HashSet<LogId>,
}

impl Round {
    /// Plans for all logs. Returns those whose roll age in the engine differs from their policy's.
    pub(crate) fn list(&mut self, pass: &Executor<'_>) -> Result<Vec<RollTimer>, Skip> {
        let inputs = pass.source.read(&|_| true)?;
        let policies = &pass.source.policies;
        let bound = policies.bindings.iter().map(|(topic, name)| (topic, name.as_str()));
        self.unresolved = decide::unresolved_policies(bound, &policies.definitions).into_iter().cloned().collect();
        let pressure = pass.source.store.pressure();
        // A snapshot may keep the old files, so rewritten ones must fit beside them.
        let rewrite_bytes = pressure.free - pressure.free.min(pressure.marks.hard) / 2;
        self.due = DueLogs::new(self.due.turn.clone(), rewrite_bytes);
        let mut findings = Findings::default();
        let mut timers = Vec::new();
        for input in inputs.into_iter().inspect(yield_every(256)) {
            self.due.insert(input.plan(&pass.now, &self.history, &mut findings));
            let segment_max_age_ms = decide::roll_timer_ms(&input.effective);
            if input.info.segment_max_age_ms != segment_max_age_ms {
                timers.push(RollTimer { log: input.info.id, segment_max_age_ms });
            }
        }
        self.failing.retain(|log| self.due.get(log).is_some());
        self.findings = findings;
        Ok(timers)
    }

    /// Reports what is held or deferred: all of it right after the listing, and later no more than the cap.
    pub(crate) fn show(&mut self, report: &mut Report, taken: &[LogPlan], caps: &Caps, has_listed: bool) {
        let cap = caps.segments_per_pass;
        report.unresolved.clone_from(&self.unresolved);
        report.stamps_ahead = std::mem::take(&mut self.findings.stamps_ahead);
        report.held = std::mem::take(&mut self.findings.held);
        self.findings.stamps_ahead.extend(report.stamps_ahead.iter().take(cap).cloned());
        self.findings.held.extend(report.held.iter().take(cap).cloned());
        report.held.extend(self.due.deferred(taken, caps, if has_listed { usize::MAX } else { cap }));
    }

    /// Returns the logs, whose plans are now outdated.
    pub(crate) fn note_growth(&mut self, grown: HashMap<LogId, u64>) -> Vec<LogId> {
        for (log, bytes) in grown.iter().filter(|(log, _)| !self.rolled.contains(log)) {
            let sum = self.growth.entry(log.clone()).or_default();
            *sum = sum.saturating_add(*bytes);
        }
        grown.into_keys().collect()
    }

    pub(crate) fn plan_again(&mut self, pass: &Executor<'_>, logs: &[LogId]) -> Result<(), Skip> {
        for input in pass.source.read_logs(logs)? {
            self.due.insert(input.plan(&pass.now, &self.history, &mut Findings::default()));
        }
        Ok(())
    }

    /// Takes one pass's plans. The logs that have grown most get up to half of it, and the others take turns.
    pub(crate) fn take(&mut self, pass: &Executor<'_>, caps: &Caps) -> Result<Vec<LogPlan>, Skip> {
        let cap = caps.segments_per_pass;
        let mut grown = Vec::from_iter(self.growth.drain().filter(|(log, _)| self.due.get(log).is_some()));
        outlined::sort_by_key(&mut grown, |(_, bytes)| Reverse(*bytes));
        let busy = Vec::from_iter(grown.iter().take((cap / 2).div_ceil(4)).map(|(log, _)| log.clone()));
        self.complete(pass, &busy)?;
        let mut plans = self.due.take(&busy, &Caps { segments_per_pass: cap / 2, ..*caps });

        let left = cap - plans.iter().map(|plan| plan.expire.len().max(1)).sum::<usize>();
        let next = Vec::from_iter(self.due.in_turn().filter(|log| !busy.contains(log)).take(left).cloned());
        self.complete(pass, &next)?;
        plans.extend(self.due.take_turn(&next, &Caps { segments_per_pass: left, ..*caps }));
        self.growth.extend(grown.into_iter().filter(|(log, _)| self.due.get(log).is_some()).take(cap));
        Ok(plans)
    }

    /// Completes the plans that depend on I/O: the roll of a segment that exceeds a limit, or the search for a cut.
    fn complete(&mut self, pass: &Executor<'_>, logs: &[LogId]) -> Result<(), Skip> {
        let is_incomplete = |log: &&LogId| self.due.get(log).is_some_and(|own| own.needs_cut || own.rolls_for_limit());
        let logs = Vec::from_iter(logs.iter().filter(is_incomplete).cloned());
        pass.roll(logs.iter().filter_map(|log| self.due.remove(log)).filter(LogPlan::rolls_for_limit).collect());
        let mut inputs = read_sealed(pass, &logs)?;
        for input in &mut inputs {
            if pass.is_dry_run() && input.exceeds_limit(&pass.now) {
                input.assume_rolled(&pass.now);
            }
        }
        for (segment, error) in cuts::search(pass.source.store, &mut inputs) {
            pass.fail(segment, SegmentOperation::Expire, error);
        }
        for input in inputs {
            let mut plan = input.plan(&pass.now, &self.history, &mut Findings::default());
            // What has failed waits for the next round.
            plan.needs_cut = false;
            if plan.rolls_for_limit() || input.segments.last().is_some_and(|last| last.state == State::Sealed) {
                plan.roll = None;
            }
            self.due.insert(plan);
        }
        Ok(())
    }

    /// Follows up on an executed pass. `ends` has the start that it was to give each log.
    pub(crate) fn conclude(&mut self, pass: &Executor<'_>, mut ends: HashMap<LogId, strandline::Offset>) {
        let done = pass.done.borrow();
        for deletion in &done.deletions {
            if ends.get(&deletion.segment.log) == Some(&deletion.offsets.end) {
                ends.remove(&deletion.segment.log);
                self.failing.remove(&deletion.segment.log);
            }
        }
        self.rolled = done.rolled.iter().map(|segment| segment.log.clone()).collect();
        // A sealed segment counts against the size limit, and can be rewritten.
        let sealed = self.rolled.iter().filter(|log| !done.rewritten.contains(log));
        if let Err(error) = self.plan_again(pass, &Vec::from_iter(sealed.cloned())) {
            tracing::debug!(%error, "the logs that have rolled wait for the next round");
        }
        // The rest of a plan that has stopped would leave a hole.
        for log in ends.into_keys() {
            self.due.remove(&log);
            self.failing.insert(log);
        }
    }

    /// The bytes that wait to expire, except in failing logs, which slower appends would not help.
    pub(crate) fn backlog_bytes(&self) -> u64 {
        let failing: u128 = self.failing.iter().filter_map(|log| self.due.get(log)).map(LogPlan::expiring_bytes).sum();
        (self.due.backlog_bytes() - failing).try_into().unwrap_or(u64::MAX)
    }
}

/// Reads logs after their rolls.
///
/// On a full disk, a seal fails for lack of space for its footer. Listing all logs makes the store retry it without one,
/// in the background, which this waits for.
fn read_sealed(pass: &Executor<'_>, logs: &[LogId]) -> Result<Vec<KeptLog>, Skip> {
    let deadline = Instant::now() + SEAL_RETRY_WAIT;
    loop {
        let inputs = pass.source.read_logs(logs)?;
        let state = |id: &SegmentId| {
            let input = inputs.iter().find(|input| input.id == id.log)?;
            input.segments.iter().rfind(|segment| segment.seq == id.seq).map(|segment| segment.state)
        };
        let report = &mut *pass.done.borrow_mut();
        let sealed = report.failures.extract_if(.., |failure| state(&failure.segment) == Some(State::Sealed));
        report.rolled.extend(sealed.map(|failure| failure.segment));
        let is_retrying = report.failures.iter().any(|failure| state(&failure.segment) == Some(State::Fenced));
        if !is_retrying || Instant::now() >= deadline || pass.stopping.is_asked() {
            return Ok(inputs);
        }
        block_on(pass.source.store.list_logs())?;
        std::thread::sleep(SEAL_RETRY_WAIT / 100);
    }
}
