//! Measures how other topics slow down creating and deleting a topic, and how other keys slow down compare-and-set.
//!
//! `cargo run --release -p strandline-bench --example topics -- DIR`

use anyhow::{Context, Result, ensure};
use rustix::time::{ClockId, clock_gettime};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use strandline::pending::block_on;
use strandline::{Config, Policy, Topic};
use strandline_sweeper::node::{NewPolicy, Node};

const OTHERS: usize = 8_000;
const ROUNDS: usize = 301;
const ACTOR: &str = "benchmark";

fn create(node: &Node, topic: &Topic) -> Result<()> {
    node.create_topic(topic, 1, &NewPolicy::Own(Policy::default().with_max_bytes(1 << 30).into()), ACTOR)?;
    Ok(())
}

fn open(root: &Path, topics: usize) -> Result<Node> {
    let node = Node::open(Config::new(root).into())?.start(Default::default(), Default::default())?;
    (0..topics).try_for_each(|number| create(&node, &Topic::new(format!("other-{number}"))?))?;
    Ok(node)
}

/// The process's CPU time for a change and for the catalog read that follows it.
fn cpu_time(node: &Node, change: impl FnOnce() -> Result<()>) -> Result<Duration> {
    let before = clock_gettime(ClockId::ProcessCPUTime);
    change()?;
    node.catalog()?;
    Ok((clock_gettime(ClockId::ProcessCPUTime) - before).try_into()?)
}

fn report(what: &str, samples: [Vec<Duration>; 2]) {
    let [baseline, measured] = samples.map(|mut times| *times.select_nth_unstable(ROUNDS / 2).1);
    println!("{what}: {measured:.1?} against {baseline:.1?}, {:.2}x", measured.div_duration_f64(baseline));
}

/// The times of puts and of swaps, while four threads put other keys.
fn writes(node: &Node) -> Result<[Vec<Duration>; 2]> {
    let table = &node.table(&Topic::new("table")?, ACTOR)?;
    let is_over = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        for key in 0..4 {
            scope.spawn(move || while !is_over.load(Relaxed) && block_on(table.set(&[key], Some(b"v"))).is_ok() {});
        }
        strandline_measure::set_after(is_over, || {
            let mut times = [Vec::new(), Vec::new()];
            for _ in 0..ROUNDS {
                let started = Instant::now();
                block_on(table.set(b"key", Some(b"put")))?;
                let put = Instant::now();
                ensure!(block_on(table.compare_and_set(b"key", Some(b"put"), Some(b"swapped")))?);
                times[0].push(put - started);
                times[1].push(put.elapsed());
            }
            Ok(times)
        })
    })
}

fn main() -> Result<()> {
    let directory = tempfile::tempdir_in(std::env::args_os().nth(1).context("usage: topics DIR")?)?;
    let nodes = [open(&directory.path().join("empty"), 0)?, open(&directory.path().join("full"), OTHERS)?];
    let mut creations = [Vec::new(), Vec::new()];
    let mut deletions = creations.clone();
    for round in 0..ROUNDS {
        let topic = Topic::new(format!("new-{round}"))?;
        for (side, node) in nodes.iter().enumerate() {
            creations[side].push(cpu_time(node, || create(node, &topic))?);
            deletions[side].push(cpu_time(node, || Ok(node.delete_topic(&topic, ACTOR).map(drop)?))?);
        }
    }
    report(&format!("CPU time of a creation beside {OTHERS} topics"), creations);
    report(&format!("CPU time of a deletion beside {OTHERS} topics"), deletions);
    report("time of a swap against a put", writes(&nodes[0])?);
    Ok(())
}
