//! Measures append p99 against load on Strandline and raft-engine.
//!
//! Loads are shares of Strandline's saturated rate. In a round, both engines get the same batches at the same times.

mod report;

use crate::engine::{Arrivals, Kind, Route};
use crate::part::{Latencies, Request, Volume};
use crate::ratios::{Outcome, Ratios};
use crate::rounds::{Plan, measure, receive, start};
use crate::verdict::Figure;
use crate::workload::{Layout, Mode, WORKLOADS};
use anyhow::Result;
pub use report::Report;
use serde::Serialize;
use std::path::Path;
use strandline_measure::{Interrupt, Stats, is_inconclusive};

/// The order of every array of two in a [`Curve`].
pub const ENGINES: [Kind; 2] = [Kind::Strandline, Kind::RaftEngine];

#[derive(Debug, Serialize)]
pub struct Curve {
    engines: [&'static str; 2],
    saturated_records_per_second: [f64; 2],
    points: Vec<Point>,
}

/// The results at one load.
#[derive(Debug, Serialize)]
struct Point {
    load_percent: u32,
    offered_per_second: f64,
    rounds: [Vec<Latencies>; 2],
    /// The share of appends that met a pause of the host, in the worst window.
    paused_percent: f64,
    p99_ratios: Ratios,
}

impl Point {
    fn new(load_percent: u32, offered_per_second: f64, rounds: [Vec<Latencies>; 2]) -> Point {
        let ratios = rounds[0].iter().zip(&rounds[1]).map(|(ours, peer)| ours.p99_us / peer.p99_us);
        let mut p99_ratios = Ratios::new(Figure::P99, ratios.collect());
        let paused_percent = rounds.iter().flatten().map(|round| round.paused_percent).fold(0.0, f64::max);
        if is_inconclusive(paused_percent) {
            p99_ratios.outcome = Outcome::Inconclusive;
        }
        Point { load_percent, offered_per_second, rounds, paused_percent, p99_ratios }
    }
}

/// `loads` are in percent.
pub fn run(loads: &[u32], plan: Plan, scratch: &Path, interrupt: &Interrupt) -> Result<Curve> {
    let workload = WORKLOADS.iter().find(|workload| workload.mode == Mode::Service(16)).expect("a listed workload");
    let Layout::Partitions(case) = workload.layout else { unreachable!("a service has partitions") };
    let directory = tempfile::tempdir_in(scratch)?;
    let scratch = directory.path();
    let mut children = Vec::new();
    for kind in ENGINES {
        eprintln!("curve: opening {}", kind.name());
        children.push(start(kind, Route::Auto, workload, plan, scratch)?);
    }
    let mut saturated = [0.0; 2];
    for (engine, child) in children.iter_mut().enumerate() {
        eprintln!("curve: filling and saturating {}", ENGINES[engine].name());
        let stats: Stats = measure(child, Request::ClosedLoop(case.producers), scratch, interrupt)?;
        saturated[engine] = stats.records_per_second;
    }

    let offered = |percent: u32| saturated[0] * f64::from(percent) / 100.0;
    let mut measured = vec![[Vec::new(), Vec::new()]; loads.len()];
    let mut order = [0, 1];
    let mut seed = 0;
    // Each round covers all loads, so that a drift of the host does not bend the curve.
    for round in 1..=plan.rounds {
        for (percent, rounds) in loads.iter().zip(&mut measured) {
            seed += 1;
            let request = Request::OpenLoop(Arrivals::steady(offered(*percent), seed));
            for engine in order {
                eprintln!("curve: round {round}, {percent} % on {}", ENGINES[engine].name());
                rounds[engine].push(measure(&mut children[engine], request, scratch, interrupt)?);
            }
        }
        order.reverse();
    }
    for mut child in children {
        child.process().stdin = None;
        receive::<Volume>(&mut child)?;
    }
    let points = loads.iter().zip(measured).map(|(percent, rounds)| Point::new(*percent, offered(*percent), rounds));
    Ok(Curve { engines: ENGINES.map(Kind::name), saturated_records_per_second: saturated, points: points.collect() })
}
