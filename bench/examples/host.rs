//! How the rate grows with drives, and which thread limits it on a host with many cores.
//!
//! `cargo run --release -p strandline-bench --example host -- DIR [DIR...]`
//!
//! With one directory, it gives each thread's CPU time per GiB. With several, each on its own drive, it compares the
//! rate of all with that of the first. `LOGS`, `SEGMENT_MIB` and `SECONDS_EACH` change the load.

use anyhow::{Context, Result};
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use strandline::{Config, Follower, Log, Offset, Policy, Record, Topic};
use strandline_sweeper::node::{NewPolicy, Node};

const BATCH_BYTES: u64 = 64 << 10;
const IN_FLIGHT: usize = 128;
/// Nine batches in ten go to this many logs, so that segments roll and expire within a short run on a small drive.
const HOT_LOGS: usize = 8;
const GIB: f64 = (1 << 30) as f64;

fn setting(name: &str, default: u64) -> Result<u64> {
    Ok(std::env::var(name).map_or(Ok(default), |text| text.parse())?)
}

/// The CPU seconds of each thread, by name and ID.
fn thread_times() -> Result<BTreeMap<(String, PathBuf), f64>> {
    let read = |task: PathBuf| {
        let name = std::fs::read_to_string(task.join("comm")).ok()?.trim().to_owned();
        let ns: f64 = std::fs::read_to_string(task.join("schedstat")).ok()?.split(' ').next()?.parse().ok()?;
        Some(((name, task), ns / 1e9))
    };
    Ok(std::fs::read_dir("/proc/self/task")?.filter_map(|task| read(task.ok()?.path())).collect())
}

/// Appends durably and consumes everything. Returns the GiB appended.
fn load(readers: &mut [Follower], time: Duration) -> Result<f64> {
    let started = Instant::now();
    let mut in_flight = VecDeque::new();
    let mut sent = 0;
    while started.elapsed() < time || !in_flight.is_empty() {
        while in_flight.len() < IN_FLIGHT && started.elapsed() < time {
            let index = if sent % 10 == 0 { sent / 10 } else { (sent - sent / 10) % HOT_LOGS } % readers.len();
            let log: &Log = readers[index].log();
            let mut batch = log.batch();
            for _ in 0..BATCH_BYTES >> 10 {
                batch.push(&Record { value: Some(&[sent as u8; 1 << 10]), ..Record::default() })?;
            }
            in_flight.push_back((index, log.append(batch.build()?)?));
            sent += 1;
        }
        if let Some((index, appending)) = in_flight.pop_front() {
            let end = appending.wait()?.end;
            while readers[index].position() < end {
                readers[index].next_blocking(1 << 20, None)?;
            }
        }
    }
    Ok(sent as f64 * BATCH_BYTES as f64 / GIB)
}

/// Returns GiB/s, and each thread's CPU seconds per GiB.
fn measure(drives: &[PathBuf]) -> Result<(f64, Vec<(String, f64)>)> {
    let directories = drives.iter().map(tempfile::tempdir_in).collect::<Result<Vec<_>, _>>()?;
    let roots = Vec::from_iter(directories.iter().map(|directory| directory.path().join("store")));
    let segment_bytes = setting("SEGMENT_MIB", 64)? << 20;
    let node = Node::open_drives(Config { segment_bytes, ..Config::new(&roots[0]) }.into(), &roots[1..])?;
    let node = node.start(Default::default(), Default::default())?;
    let policy = NewPolicy::Own(Policy::default().with_max_bytes(2 * segment_bytes).into());
    let logs = node.ensure_topic(&Topic::new("events")?, setting("LOGS", 1_000)? as u32, &policy, "benchmark")?;
    let mut readers = Vec::from_iter(logs.iter().map(|log| log.follower(Offset(0))));
    let time = Duration::from_secs(setting("SECONDS_EACH", 15)?);
    load(&mut readers, time / 3)?;
    let before = thread_times()?;
    let started = Instant::now();
    let gib = load(&mut readers, time)?;
    let rate = gib / started.elapsed().as_secs_f64();
    let used = |(thread, seconds): ((String, PathBuf), f64)| {
        (thread.0.clone(), (seconds - before.get(&thread).unwrap_or(&0.0)) / gib)
    };
    let mut threads = Vec::from_iter(thread_times()?.into_iter().map(used));
    threads.sort_by(|one, other| other.1.total_cmp(&one.1));
    node.close()?;
    Ok((rate, threads))
}

fn main() -> Result<()> {
    let drives = Vec::from_iter(std::env::args_os().skip(1).map(PathBuf::from));
    let first = drives.get(..1).context("usage: host DIR [DIR...]")?;
    if drives.len() > 1 {
        for _ in 0..3 {
            let [one, all] = [measure(first)?.0, measure(&drives)?.0].map(|rate| rate * 1_024.0);
            println!("one drive {one:.1} MiB/s, {} drives {all:.1} MiB/s: {:.2}x", drives.len(), all / one);
        }
        return Ok(());
    }
    let (rate, threads) = measure(first)?;
    println!("{rate:.2} GiB/s\n{:<16} {:>12} {:>20}", "thread", "CPU ms/GiB", "saturates at GiB/s");
    for (name, seconds) in threads.iter().filter(|(_, seconds)| *seconds >= 1e-4) {
        println!("{name:<16} {:>12.1} {:>20.1}", seconds * 1e3, 1.0 / seconds);
    }
    let is_background = |name: &str| name.strip_prefix("strandline-").is_some_and(|rest| rest.parse::<u32>().is_err());
    let (name, seconds) = threads.iter().find(|(name, _)| is_background(name)).context("no background thread")?;
    println!("projection: {name} is the busiest thread that is no shard, and saturates at {:.1} GiB/s", 1.0 / seconds);
    Ok(())
}
