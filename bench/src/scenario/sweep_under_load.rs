//! The `sweep-under-load` scenario runs one durable append at a time while another topic's segments are removed.
//!
//! A window lasts from the deletion until the last byte is freed, and for at least 1,000 appends. The baseline is the
//! same producer in the same round, in a store that removes nothing: `idle` for stores without a pool, and
//! `idle with pool` for the other. The removal rate is reported too.

use super::beside::{append_alone, append_beside};
use super::{Context, Plan};
use crate::metrics::{Figures, Metric};
use crate::rounds::Outcome;
use crate::subject::{Config, Removal, Subject, Victim, config};
use anyhow::Result;
use std::time::Duration;
use strandline_measure::{Window, mib};

/// A removal configuration.
pub struct Case {
    pub name: &'static str,
    strategy: Strategy,
    /// Whether the store has a pool of spare files.
    pool: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Strategy {
    /// Nothing is removed.
    Idle,
    /// Removal at full speed, with this many files per batch or else the default.
    Unpaced(Option<usize>),
    /// Removal with default settings, which throttle it to protect append latency.
    Governed,
}

/// Each case comes after its baseline.
pub const CASES: [Case; 6] = [
    Case { name: "idle", strategy: Strategy::Idle, pool: false },
    Case { name: "naive", strategy: Strategy::Unpaced(Some(1)), pool: false },
    Case { name: "batched", strategy: Strategy::Unpaced(None), pool: false },
    Case { name: "governed", strategy: Strategy::Governed, pool: false },
    Case { name: "idle with pool", strategy: Strategy::Idle, pool: true },
    Case { name: "recycled", strategy: Strategy::Governed, pool: true },
];

/// The longest wait for a removal. That is enough to measure its rate.
const TIMEOUT: Duration = Duration::from_secs(120);

pub fn run(context: &Context<'_>) -> Result<Vec<Outcome>> {
    context.joint_rounds(CASES.map(|case| case.name), |measured| {
        let (mut idle, mut unpaced) = (Window::new(), Figures::new());
        for (case, rounds) in CASES.iter().zip(measured) {
            let (window, figures) = run_case(context, case)?;
            if case.strategy == Strategy::Unpaced(None) {
                unpaced = figures.clone();
            }
            rounds.store(&window, figures);
            match case.strategy {
                Strategy::Idle => idle = window,
                _ => rounds.baseline(&idle, unpaced.clone()),
            }
        }
        Ok(())
    })
}

/// Uses a new store, so that cases do not affect each other.
fn run_case(context: &Context<'_>, case: &Case) -> Result<(Window, Figures)> {
    let directory = context.new_directory()?;
    let config = context.config(config(&directory.join("store")));
    let subject = Subject::open(config_of(context.plan, case, config))?;
    let victim = match case.strategy {
        Strategy::Idle => None,
        _ => Some(Victim::write(&subject, victim_bytes(context.plan), context.interrupt)?),
    };
    if case.pool {
        subject.warm(context.plan.spare_segments(), context.interrupt)?;
    }
    // Warm up: create the first segment and fault in the buffers.
    append_alone(context, &subject, Duration::ZERO)?;
    context.wait_for_quiet_disk()?;
    let (window, figures) = match victim {
        None => (append_alone(context, &subject, context.plan.window())?, Figures::new()),
        Some(victim) => {
            let (window, removed) = append_beside(context, &subject, || victim.remove(TIMEOUT))?;
            let rate = mib(removed.bytes) / removed.time.as_secs_f64();
            (window, Figures::from([(Metric::RemovedMibPerSecond, rate)]))
        }
    };
    subject.close()?;
    Ok((window, figures))
}

fn config_of(plan: Plan, case: &Case, mut config: Config) -> Config {
    config.spare_bytes_max = match case {
        Case { pool: false, .. } => 0,
        Case { strategy: Strategy::Idle, .. } => config.spare_bytes_max,
        // The pool must hold every removed file, or this case would mostly repeat `governed`.
        _ => config.spare_bytes_max.max(2 * victim_bytes(plan)),
    };
    if let Strategy::Unpaced(batch) = case.strategy {
        config.removal = Removal::Unpaced;
        config.removal_batch = batch.unwrap_or(config.removal_batch);
    }
    config
}

fn victim_bytes(plan: Plan) -> u64 {
    plan.scale.pick(32 << 20, 2 << 30, 8 << 30)
}
