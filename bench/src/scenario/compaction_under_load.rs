//! compaction-under-load: one producer appends while sealed segments of another log are written anew.
//!
//! Store: 16 KiB records, each durable before the next. `capped` is a store that sets nothing, `uncapped` has no limit on the rate of compaction.
//! Ceiling: the same producer alone (`idle`), in the same store, in turn.

use super::beside::{append_alone, append_beside};
use super::{Context, Scale, Scenario};
use crate::metrics::{Figures, Metric};
use crate::rounds::{Outcome, Rounds};
use crate::subject::{Subject, config};
use anyhow::Result;
use std::time::{Duration, Instant};

/// Small enough that several are written anew within a window at the rate that is the default: what is not whole is not counted.
const SEGMENT_BYTES: u64 = 4 << 20;

/// A store with its rate of compaction, or with none.
pub struct Case {
    pub name: &'static str,
    capped: bool,
}

pub const CASES: [Case; 2] = [Case { name: "capped", capped: true }, Case { name: "uncapped", capped: false }];

pub fn run(context: &Context<'_>) -> Result<Vec<Outcome>> {
    CASES.iter().map(|case| run_case(context, case)).collect()
}

fn run_case(context: &Context<'_>, case: &Case) -> Result<Outcome> {
    let scenario = Scenario::CompactionUnderLoad;
    context.preparing(scenario, case.name);
    let directory = context.subdirectory(format!("compaction-under-load-{}", case.name))?;
    let mut config = context.config(config(&directory.join("store")));
    if !case.capped {
        config.compaction_bytes_per_second = None;
    }
    let subject = Subject::open(config)?;
    let bytes = if context.plan.scale == Scale::Smoke { 4 << 20 } else { 256 << 20 };
    subject.fill_keyed(("table", Some(SEGMENT_BYTES)), bytes, 1, context.interrupt)?;
    // Unmeasured: the first segment is made, buffers are touched for the first time.
    append_alone(context, &subject, Duration::ZERO)?;
    let mut rounds = Rounds::default();
    for round in 0..context.plan.rounds {
        context.next_round(scenario, case.name, round);
        context.settle()?;
        let alone = append_alone(context, &subject, context.plan.window())?;
        context.settle()?;
        let (begun, until) = (Instant::now(), Instant::now() + context.plan.window());
        let work = || subject.copy_segments("table", Some(until));
        let (beside, copied) = append_beside(context, &subject, work)?;
        let rate = copied as f64 / f64::from(1 << 20) / begun.elapsed().as_secs_f64();
        rounds.store(&beside, Figures::from([(Metric::CompactedMibPerSecond, rate)]));
        rounds.ceiling(&alone, Figures::new());
    }
    context.finish(subject, &directory)?;
    Ok(rounds.outcome(scenario.name(), case.name))
}
