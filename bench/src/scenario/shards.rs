//! shards: the same load on stores of one and of two shards, over logs that both have a part of.
//!
//! Store: one producer with 64 appends in flight, log after log. Baseline: the reference log. Raw I/O: a bare ring that writes as many bytes at once as the store's
//! commits had, with as many writes in flight as there are shards.

use super::append_throughput::{self, BUSY, compare};
use super::{Context, Scenario};
use crate::rounds::Outcome;
use crate::subject::{Subject, config_of_shards};
use anyhow::Result;

/// So many shards.
pub struct Case {
    pub name: &'static str,
    pub shards: usize,
}

pub const CASES: [Case; 2] = [Case { name: "1 shard", shards: 1 }, Case { name: "2 shards", shards: 2 }];

const LOGS: usize = 16;

pub fn run(context: &Context<'_>) -> Result<Vec<Outcome>> {
    CASES.iter().map(|case| run_case(context, case)).collect()
}

fn run_case(context: &Context<'_>, case: &Case) -> Result<Outcome> {
    let scenario = Scenario::Shards;
    context.preparing(scenario, case.name);
    let directory = context.subdirectory(format!("shards-{}", case.shards))?;
    let ceiling = context.append_ceiling(&directory, BUSY.record_bytes)?;
    let subject = Subject::open_many(context.config(config_of_shards(&directory.join("store"), case.shards)), LOGS)?;
    let load = append_throughput::Case { name: case.name, ceiling_depth: case.shards, ..BUSY };
    let outcome = compare(context, scenario, &load, &subject, ceiling)?;
    context.finish(subject, &directory)?;
    Ok(outcome)
}
