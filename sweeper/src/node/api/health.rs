//! The one list of problems behind the log, `doctor`, `/warnings`, `/health` and the dashboard.

use super::Node;
use crate::node::background::Worker;
use crate::node::clock;
use crate::node::drive::Drive;
use crate::node::problem::{Problem, Problems};
use crate::passes::decide::LogExplained;
use crate::passes::schedule::Schedule;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use strandline::LogInfo;

const DAY_MS: u64 = 86_400_000;
const TICK: Duration = Duration::from_secs(1);
/// The problems that need a listing of all segments are logged once per this many ticks.
const LISTING_TICKS: u64 = 300;
/// Within these intervals, checking queues and replicas' policies takes 1% of the time.
const HOLD_CHECK_MIN: Duration = Duration::from_secs(5);
const HOLD_CHECK_MAX: Duration = Duration::from_secs(120);
/// A partition that lacks its role for this long is a problem.
const UNASSIGNED_MAX: Duration = Duration::from_secs(10);
/// A shortage of threads stays a problem for this long, so that monitoring sees a short one.
const THREAD_SHORTAGE_SHOWN: Duration = Duration::from_secs(60);

impl Node {
    /// The [problems](Node::problems) that make appends, reads or background work fail. Does not block.
    #[must_use]
    pub fn failures(&self) -> Vec<Problem> {
        let drives = self.controller.problems(Drive::failures);
        let replication = self.replication().problems();
        let roles = self.role_problems();
        [drives, self.cluster_problems(), replication, roles, self.certificate_problems(), thread_problems()].concat()
    }

    /// The first of the node's own [failures](Node::failures) that is critical. Does not block, and its cost does not depend
    /// on the number of logs.
    #[must_use]
    pub fn critical_failure(&self) -> Option<Problem> {
        self.controller
            .problems(Drive::failures)
            .into_iter()
            .chain(self.certificate_problems())
            .find(Problem::is_critical)
    }

    fn role_problems(&self) -> Vec<Problem> {
        let mut all = Problems::default();
        all.add("roles_missing", self.common.unassigned.lock().iter().map(|names| {
            format!("These partitions have not been given their roles again, so they neither take writes nor replicate: {names}. Call become_leader or become_replica, or check that the node can reach its cluster.")
        }));
        all.0
    }

    /// Sets when the broker's TLS certificate expires, in Unix milliseconds. That is a problem from two weeks before.
    pub fn set_certificate_expiry(&self, at_ms: u64) {
        *self.common.certificate_expiry_ms.lock() = Some(at_ms);
    }

    fn certificate_problems(&self) -> Vec<Problem> {
        let Some(at_ms) = *self.common.certificate_expiry_ms.lock() else { return Vec::new() };
        let (code, what) = match at_ms.saturating_sub(self.store().now().wall_ms).div_ceil(DAY_MS) {
            0 => ("certificate_expired", "has expired, so clients cannot connect".to_owned()),
            days @ 1..=14 => ("certificate_expiring", format!("expires within {}", crate::count::count(days, "day"))),
            _ => return Vec::new(),
        };
        vec![Problem { code, message: format!("The TLS certificate {what}. Renew it, and restart the broker.") }]
    }

    /// The age of the oldest of the drives' last backups, or `None` if no backup was ever attempted.
    #[must_use]
    pub fn backup_age_ms(&self) -> Option<u64> {
        let times = self.on_each_drive(|drive| Ok(crate::passes::inputs::backups::last_ms(&drive.store.config().root)));
        Some(self.store().now().wall_ms.saturating_sub(times.into_iter().flatten().flatten().min()?))
    }

    /// Everything that an operator must act on, the most urgent first. Each stays listed until it is resolved.
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        self.merge_problems(|_| None)
    }

    /// Like [`Node::problems`], reusing the explained logs and the count of quarantined orphans of the `known` drive.
    #[must_use]
    pub fn problems_of(
        &self,
        known: &Drive,
        schedule: &Schedule,
        logs: &[(LogInfo, LogExplained)],
        quarantined: usize,
    ) -> Vec<Problem> {
        let is_usable =
            |drive: &Drive| drive.number == known.number && (drive.sweeper().is_none() || !drive.can_go_offline());
        self.merge_problems(|drive| is_usable(drive).then(|| drive.problems_of(schedule, logs, quarantined)))
    }

    fn merge_problems(&self, known: impl Fn(&Drive) -> Option<Vec<Problem>>) -> Vec<Problem> {
        let list = |drive: &Drive| drive.call(|drive| Ok(drive.problems())).unwrap_or_else(|_| drive.failures());
        let mut all = Problems(self.controller.problems(|drive| known(drive).unwrap_or_else(|| list(drive))));
        all.0.extend(self.cluster_problems());
        all.0.extend(self.replication().problems());
        all.0.extend(self.role_problems());
        all.0.extend(self.certificate_problems());
        all.0.extend(thread_problems());
        all.add("consumers", self.consumer_warnings());
        all.0.extend(self.queue_problems());
        all.0.extend(self.replication().policy_problems());
        all.0.extend(self.declaration_problems());
        all.0.extend(self.controller.warnings());
        all.0
    }
}

fn thread_problems() -> Vec<Problem> {
    let mut all = Problems::default();
    if let Some(ago) = strandline::since_thread_shortage().filter(|ago| *ago < THREAD_SHORTAGE_SHOWN) {
        all.add("threads", [format!(
            "A thread could not be started {} s ago. At that limit, the checks of drives and changes to topics pause, and I/O is slower. Raise the limit on threads (TasksMax=, pids.max or ulimit -u).",
            ago.as_secs()
        )]);
    }
    all.0
}

/// Logs problems, adopts the groups of queues, uploads the drive layout and erases retired drives in the bucket.
pub(super) struct Monitor {
    node: Node,
    ticks: u64,
    /// The codes of the problems that have been logged and persist.
    failures: BTreeSet<&'static str>,
    others: BTreeSet<&'static str>,
    /// The problems of queues and of replicas' policies, and when they are checked again.
    held: Vec<Problem>,
    next_check: Instant,
    /// Since when every check has found a partition without its role.
    unassigned_since: Option<Instant>,
    /// The node's version when its policies were last compared with those of the leaders.
    compared_version: u64,
}

impl Monitor {
    pub(crate) fn new(node: Node) -> Monitor {
        Monitor {
            node,
            ticks: 0,
            failures: BTreeSet::new(),
            others: BTreeSet::new(),
            held: Vec::new(),
            next_check: clock::now(),
            unassigned_since: None,
            compared_version: 0,
        }
    }

    fn check_leaders_policies(&mut self) {
        let version = self.node.version();
        if std::mem::replace(&mut self.compared_version, version) != version {
            self.node.replication().compare_policies();
        }
        self.node.controller.save_leaders_policies();
    }

    fn check_roles(&mut self, now: Instant) {
        let mut names = self.node.unassigned_partitions();
        if names.is_none() {
            self.unassigned_since = None;
        } else if now - *self.unassigned_since.get_or_insert(now) < UNASSIGNED_MAX {
            names = None;
        }
        *self.node.common.unassigned.lock() = names;
    }
}

impl Worker for Monitor {
    const NAME: &'static str = "strandline-node";
    const FIRST_PAUSE: Duration = TICK;

    fn step(&mut self, now: Instant) -> Option<Duration> {
        if now >= self.next_check || self.unassigned_since.is_some() {
            self.check_roles(now);
        }
        self.check_leaders_policies();
        let node = &self.node;
        self.ticks += 1;
        if now >= self.next_check {
            node.adopt_all_groups();
            self.held = [node.queue_problems(), node.replication().policy_problems()].concat();
            self.next_check = now + (clock::since(now) * 100).clamp(HOLD_CHECK_MIN, HOLD_CHECK_MAX);
        }
        node.replication().expire_holds();
        node.replication().withdraw_damaged();
        node.replication().save_confirmed();
        node.controller.check_saved_layout();
        log_changes(&mut self.failures, [node.failures(), node.controller.warnings(), self.held.clone()].concat());
        if self.ticks.is_multiple_of(LISTING_TICKS) {
            let mut others = node.problems();
            others.retain(|problem| !self.failures.contains(problem.code));
            log_changes(&mut self.others, others);
        }
        node.controller.upload_layout();
        node.controller.erase_retired();
        Some(TICK)
    }

    fn finish(&mut self) {
        self.check_leaders_policies();
    }
}

fn log_changes(logged: &mut BTreeSet<&'static str>, problems: Vec<Problem>) {
    let mut current = BTreeSet::new();
    for Problem { code, message } in problems {
        if current.insert(code) && !logged.remove(code) {
            tracing::warn!(problem = code, "{message}");
        }
    }
    std::mem::replace(logged, current).into_iter().for_each(|code| tracing::info!(problem = code, "resolved"));
}
