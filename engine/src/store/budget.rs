//! Reports how background work fares against its latency budget.

use super::Store;
use crate::outlined;
use crate::scheduler::Class;
use serde::Serialize;
use std::collections::BTreeMap;

/// Whether background work keeps within [`removal_budget`](crate::Config::removal_budget).
///
/// The kinds of work are `reads`, `removal`, `orphans`, `compaction`, `scrub`, `uploads` and `checkpoints`.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct BudgetStatus {
    /// The latency of appends that meet no background work, or 0 before the first.
    pub usual_latency_us: u64,
    /// The share of the time for which each kind of work may use the disk beyond its need. Above 1, requests overlap.
    pub surplus: f64,
    /// The kind of work that contributed most, if the budget was exceeded in the last second.
    pub exceeded_by: Option<&'static str>,
    /// For how many seconds each kind of work has exceeded the budget since the store was opened.
    pub exceeded_seconds: BTreeMap<&'static str, u64>,
}

impl Store {
    /// Whether background work delays appends by more than the budget allows, and which work.
    #[must_use]
    pub fn budget_status(&self) -> BudgetStatus {
        let now_ns = self.now().boot_ns;
        self.scheduler().budget(|budget| BudgetStatus {
            usual_latency_us: budget.usual_ns() / 1_000,
            surplus: budget.surplus(),
            exceeded_by: budget.exceeded_by(now_ns).map(Class::name),
            exceeded_seconds: outlined::collect(Class::ALL.map(Class::name).into_iter().zip(budget.exceeded_seconds())),
        })
    }
}
