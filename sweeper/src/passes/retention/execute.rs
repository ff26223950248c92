//! Executes the plans of one pass. It decides nothing, and only stops where a plan no longer holds or a step fails.
//!
//! The store durably records each new start before it deletes any data.

use super::report::{Failure, Report, SegmentOperation};
use crate::defect::Defect;
use crate::passes::decide::{Deletion, LogPlan, Now};
use crate::passes::inputs::approval::Approval;
use crate::passes::inputs::logs::Source;
use crate::passes::inputs::node_link::{Leadership, NodeLink, Purpose};
use crate::passes::inputs::reply::{Refused, Reply};
use crate::passes::runtime::stopping::Stopping;
use futures_util::{StreamExt, stream};
use std::cell::RefCell;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use strandline::id::SegmentId;
use strandline::pending::block_on;
use strandline::{Log, LogId, Offset, OperationError, Store, outlined};

/// Each roll syncs a file, and appends queue behind those.
const ROLLS_AT_ONCE: usize = 16;

/// Other jobs share the capacity of the store's queue.
pub(super) fn logs_at_once(store: &Store) -> usize {
    (store.config().outstanding_max / 4).clamp(1, 256)
}

pub(super) struct Executor<'a> {
    pub source: &'a Source<'a>,
    pub now: Now,
    pub stopping: &'a Stopping,
    pub done: RefCell<Report>,
}

/// A plan with its log.
type Job = (LogPlan, Log);

fn is_consumption(own: &Deletion) -> bool {
    own.reasons.age.is_none() && own.reasons.size.is_none()
}

impl Executor<'_> {
    /// `timeout` applies to the application's registry. A dry run reports the same steps, and takes none.
    pub(crate) fn run(&self, plans: Vec<LogPlan>, timeout: Duration) {
        let store = self.source.store;
        // A commit that adds a hold is either seen by the check, or waits for this guard before it returns.
        let link = NodeLink::of(store);
        let guard = link.begin_pass();
        let mut jobs = self.open(plans);
        self.check_holds(&mut jobs);
        self.ask_registry(&mut jobs, Instant::now() + timeout);
        let turn = link.deleting.lock();
        // Concurrent deletions share manifest commits.
        let deleting = stream::iter(&mut jobs).map(|(plan, log)| self.delete(plan, log)).buffered(logs_at_once(store));
        for deletion in block_on(deleting.concat()) {
            self.done.borrow_mut().note_deleted(deletion);
        }
        drop((turn, guard));
        // These need disk space, so they come last.
        self.rewrite_and_roll(&jobs);
    }

    /// Takes only the rolls of these plans.
    pub(crate) fn roll(&self, mut plans: Vec<LogPlan>) {
        for plan in &mut plans {
            plan.rewrite = None;
        }
        self.rewrite_and_roll(&self.open(plans));
    }

    pub(crate) fn is_dry_run(&self) -> bool {
        self.done.borrow().dry_run
    }

    pub(crate) fn fail(&self, segment: SegmentId, doing: SegmentOperation, error: impl Into<Refused>) {
        self.done.borrow_mut().failures.push(Failure { segment, doing, error: error.into() });
    }

    /// Opens the logs whose plans are still valid. It never creates one.
    fn open(&self, plans: Vec<LogPlan>) -> Vec<Job> {
        let store = self.source.store;
        let opening = stream::iter(plans).map(async |plan| {
            let log = match store.find_for_reading(&plan.log.topic, plan.log.partition).await {
                Ok(log) => log?,
                Err(error) => {
                    self.fail(plan.deletions().next()?.segment.clone(), SegmentOperation::Expire, error);
                    return None;
                }
            };
            self.is_valid(&plan, &log).await.then_some((plan, log))
        });
        block_on(opening.buffered(logs_at_once(store)).filter_map(std::future::ready).collect())
    }

    /// Whether this is still the log that was planned for, with the same records and the same policy.
    async fn is_valid(&self, plan: &LogPlan, log: &Log) -> bool {
        let Source { store, policies, policy_changes, .. } = self.source;
        let current = match store.policies().changes() == *policy_changes {
            true => Ok(policies.clone()),
            false => store.policies().list_async().await,
        };
        let [_, epoch] = log.history();
        log.changes_when_added() <= plan.basis.log_changes
            && epoch == plan.basis.epoch.0
            && current.is_ok_and(|policies| self.source.policy_of(&policies, &plan.log.topic).1 == plan.basis.policy)
    }

    /// Stops each plan at a hold that has arrived since it was made. The engine checks its own as it moves the start.
    fn check_holds(&self, jobs: &mut [Job]) {
        let store = self.source.store;
        let link = NodeLink::of(store);
        let queues = jobs.iter().filter(|(plan, _)| plan.deletions().any(is_consumption));
        let mut ids = Vec::from_iter(queues.map(|(plan, _)| &plan.log));
        outlined::sort(&mut ids);
        let ends = link.consumed(store, &ids, Purpose::Report).into_iter().map(|consumed| consumed.end);
        let consumed = HashMap::<LogId, Offset>::from_iter(ids.into_iter().cloned().zip(ends));
        for (plan, log) in jobs {
            let leads = log.stored_role().is_none()
                || link.leadership(store, &plan.log) == Leadership::Leads
                || Defect::ExpireWithoutLeading.is_injected();
            let pinned = self.source.pins.lowest_since(&plan.log, plan.basis.pin_changes);
            let is_allowed = |Deletion { offsets, reasons, .. }: &Deletion| {
                let is_wanted = reasons.size.is_some()
                    || (reasons.age.is_some() && self.now.held.is_none())
                    || consumed.get(&plan.log).is_some_and(|end| offsets.end <= *end);
                is_wanted && leads && pinned.is_none_or(|from| offsets.end <= from)
            };
            let first_held = plan.deletions().position(|deletion| !is_allowed(deletion));
            if let Some(index) = first_held {
                plan.stop_at(index);
            }
        }
    }

    /// Has the registry approve the segments that expire or are shortened, and then forget those that expire.
    fn ask_registry(&self, jobs: &mut [Job], deadline: Instant) {
        let needs_approval = |deletion: &Deletion| !deletion.is_trim() || deletion.reasons.size.is_some();
        let asked = jobs.iter().flat_map(|(plan, _)| plan.deletions()).filter(|deletion| needs_approval(deletion));
        let asked = Vec::from_iter(asked.map(|deletion| deletion.segment.clone()));
        let approval = Approval::request(self.source.store, &asked, deadline);
        self.stop_at_refusal(jobs, &|own| if needs_approval(own) { approval.check(&own.segment) } else { Ok(()) });
        if self.is_dry_run() {
            return;
        }
        let expiring = jobs.iter().flat_map(|(plan, _)| &plan.expire).map(|deletion| deletion.segment.clone());
        let deregistration = approval.deregister(self.source.store, &Vec::from_iter(expiring), deadline);
        self.stop_at_refusal(jobs, &|deletion| deregistration.check(&deletion.segment));
    }

    fn stop_at_refusal(&self, jobs: &mut [Job], check: &dyn Fn(&Deletion) -> Result<(), Refused>) {
        for (plan, _) in jobs {
            let refusal = plan.deletions().enumerate().find_map(|(index, own)| Some((index, own, check(own).err()?)));
            if let Some((index, deletion, error)) = refusal {
                self.fail(deletion.segment.clone(), SegmentOperation::Expire, error);
                plan.stop_at(index);
            }
        }
    }

    /// Moves a log's start step by step, and returns the steps taken. The first that fails ends the plan.
    async fn delete(&self, plan: &mut LogPlan, log: &Log) -> Vec<Deletion> {
        let start = log.earliest();
        let mut deleted = Vec::new();
        for deletion in plan.deletions() {
            match self.move_start(plan, log, deletion).await.map_err(Refused::from) {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) if Reply::of(Err(&error)).is_expired() => {}
                Err(error) => {
                    self.fail(deletion.segment.clone(), SegmentOperation::Expire, error);
                    break;
                }
            }
            deleted.push(deletion.clone());
        }
        if deleted.len() < plan.deletions().count() {
            plan.stop_at(deleted.len());
        }
        // A commit may have deleted and counted some of them since the plan was made.
        deleted.retain_mut(|deletion| {
            if !is_consumption(deletion) || start <= deletion.offsets.start {
                return true;
            }
            let each_bytes = deletion.bytes / deletion.records().max(1);
            deletion.offsets.start = start.min(deletion.offsets.end);
            deletion.bytes = each_bytes * deletion.records();
            deletion.records() > 0
        });
        deleted
    }

    /// Returns false if the step no longer applies.
    async fn move_start(&self, plan: &LogPlan, log: &Log, deletion: &Deletion) -> Result<bool, OperationError> {
        if self.is_dry_run() {
            return Ok(true);
        }
        let Deletion { segment, offsets, .. } = deletion;
        assert_eq!(segment.log, *log.id(), "a plan deletes only from its own log");
        assert!(
            matches!(self.source.purpose, Purpose::Pass(_)),
            "the inputs of a report are too lenient for {segment}"
        );
        if !self.is_valid(plan, log).await {
            return Ok(false);
        }
        if !deletion.is_trim() {
            return log.expire_segment(segment.seq, offsets.end).await.map(|()| true);
        }
        Ok(log.earliest() >= offsets.start && log.expire_records(offsets.end, plan.basis.epoch).await? >= offsets.end)
    }

    fn rewrite_and_roll(&self, jobs: &[Job]) {
        let steps = stream::iter(jobs).map(async |(plan, log)| {
            if self.stopping.is_asked() {
                return None;
            }
            if plan.rewrite.is_some() {
                // Offset 0 trims nothing more.
                match if self.is_dry_run() { Ok(()) } else { log.shorten(Offset(0)).await.map(drop) } {
                    Ok(()) => self.done.borrow_mut().rewritten.push(plan.log.clone()),
                    Err(error) => tracing::warn!(log = %plan.log, %error, "cannot rewrite a trimmed segment"),
                }
            }
            let (seq, reason) = plan.roll?;
            let result = if self.is_dry_run() { Ok(()) } else { log.seal().await.map(drop) };
            Some((SegmentId { log: plan.log.clone(), seq }, reason, result))
        });
        let rolls = block_on(steps.buffered(logs_at_once(self.source.store).min(ROLLS_AT_ONCE)).collect::<Vec<_>>());
        for (segment, reason, result) in rolls.into_iter().flatten() {
            match result {
                Ok(()) => self.done.borrow_mut().note_rolled(segment, reason),
                Err(OperationError::NoSuchLog { .. }) => {}
                Err(error) => self.fail(segment, SegmentOperation::Roll, error),
            }
        }
    }
}
