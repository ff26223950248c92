//! Compares appends and cold reads with and without encryption. `docs/benchmarks.md` has the method.
//!
//! Usage: `cargo run --release -p strandline-bench --example encryption -- [DIRECTORY [ROUNDS]]`.

use anyhow::{Context, Result};
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline::encryption::MasterKey;
use strandline::{Config, Options, RangeNumber, Record, Store, Topic};
use strandline_measure::runner::{Runner, summary};

/// The size of a single-record batch, the number of appends in flight, and the total bytes.
const WORKLOADS: [(usize, usize, usize); 2] = [(1 << 10, 256, 256 << 20), (256 << 10, 16, 1 << 30)];

/// MiB/s of durable appends, and of reading them after a reopen.
fn measure(directory: &Path, (bytes, in_flight, total): (usize, usize, usize), is_encrypted: bool) -> Result<[f64; 2]> {
    let scratch = tempfile::tempdir_in(directory)?;
    let options = Options::new(Config::new(scratch.path().join("store")));
    let options = if is_encrypted { options.encryption(Arc::new(MasterKey::new([1; 32]))) } else { options };
    let open = || {
        let store = Store::open_with(options.clone())?;
        anyhow::Ok((store.log(&Topic::new("events")?, RangeNumber::default())?, store))
    };
    let rate = |started: Instant| (total >> 20) as f64 / started.elapsed().as_secs_f64();

    let ((log, store), value, mut appends) = (open()?, vec![7; bytes], VecDeque::new());
    let started = Instant::now();
    for _ in 0..total / bytes {
        let mut batch = log.batch();
        batch.push(&Record { value: Some(&value), ..Record::default() })?;
        appends.push_back(log.append(batch.build()?)?);
        (appends.len() == in_flight).then(|| appends.pop_front()).flatten().map(|oldest| oldest.wait()).transpose()?;
    }
    appends.into_iter().try_for_each(|append| append.wait().map(drop))?;
    let appended = rate(started);
    store.close()?;

    let (log, _store) = open()?;
    let (started, mut next) = (Instant::now(), log.earliest());
    while next < log.latest() {
        let read = log.read(next, 1 << 20).wait()?;
        read.batches.iter().flat_map(|batch| batch.records()).try_for_each(|record| record.map(drop))?;
        next = read.next;
    }
    Ok([appended, rate(started)])
}

fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let directory = arguments.next().unwrap_or(".".to_owned());
    let rounds = arguments.next().map_or(Ok(5), |rounds| rounds.parse::<u32>()).context("ROUNDS")?.max(1);
    let interrupt = strandline_measure::Interrupt::listen()?;
    let runner = Runner::new(rounds, Duration::ZERO, &interrupt);
    for workload in WORKLOADS {
        let sides = runner.run(2, |side| measure(directory.as_ref(), workload, side == 1))?;
        for (index, name) in ["append", "cold read"].into_iter().enumerate() {
            let [plain, encrypted] = [0, 1].map(|side| sides[side].iter().map(|rates| rates[index]));
            let ratio = summary(encrypted.zip(plain.clone()).map(|(encrypted, plain)| encrypted / plain));
            println!("{name}, {} KiB: {ratio} of {} MiB/s", workload.0 >> 10, summary(plain));
        }
    }
    Ok(())
}
