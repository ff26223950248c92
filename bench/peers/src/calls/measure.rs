//! Runs a load for a while, and reports its rate, its latency and what each operation has cost.

use super::costs::Costs;
use super::part::Setup;
use anyhow::{Result, ensure};
use futures_util::TryStreamExt;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// A warm-up, and then the time that counts. The work may end sooner.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Timing {
    pub warm_up: Duration,
    pub length: Duration,
}

/// The result of one side in one round.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Figures {
    /// Operations per second.
    pub rate: f64,
    /// The latency of a call, which may have many operations.
    pub p50_us: f64,
    pub p99_us: f64,
    /// Per operation.
    pub cpu_us: f64,
    /// Per operation, if known.
    pub flushes: Option<f64>,
    /// What has been read beside the measured calls, if anything.
    pub read_mib_per_second: Option<f64>,
}

/// What one thread or task has done while it counted.
#[derive(Default)]
pub struct Tally {
    operations: u64,
    latencies_us: Vec<f32>,
}

impl Tally {
    pub fn add(&mut self, other: Tally) {
        self.operations += other.operations;
        self.latencies_us.extend(other.latencies_us);
    }

    fn into_figures(mut self, before: &Costs, after: &Costs) -> Result<Figures> {
        ensure!(self.operations > 0, "no operation has ended in time");
        self.latencies_us.sort_unstable_by(f32::total_cmp);
        let last = (self.latencies_us.len() - 1) as f64;
        let quantile = |share: f64| f64::from(self.latencies_us[(last * share).round() as usize]);
        let operations = self.operations as f64;
        Ok(Figures {
            rate: operations / (after.time - before.time).as_secs_f64(),
            p50_us: quantile(0.5),
            p99_us: quantile(0.99),
            cpu_us: after.cpu.saturating_sub(before.cpu).as_secs_f64() * 1e6 / operations,
            flushes: after.flushes_per_operation(before, operations),
            read_mib_per_second: None,
        })
    }
}

/// The phase of a run.
pub struct Window {
    is_counting: AtomicBool,
    is_over: AtomicBool,
}

impl Window {
    /// Once it is over, no further call starts, but those in flight still count.
    pub fn is_over(&self) -> bool {
        self.is_over.load(Relaxed)
    }

    /// Counts one call that began at `since`.
    pub fn note(&self, tally: &mut Tally, operations: usize, since: Instant) {
        if self.is_counting.load(Relaxed) {
            tally.operations += operations as u64;
            tally.latencies_us.push(since.elapsed().as_secs_f32() * 1e6);
        }
    }

    /// Repeats a call that returns its number of operations, until that is 0 or the run is over.
    pub fn repeat(&self, mut call: impl FnMut() -> Result<usize>) -> Result<Tally> {
        let mut tally = Tally::default();
        while !self.is_over() {
            let since = Instant::now();
            match call()? {
                0 => break,
                operations => self.note(&mut tally, operations, since),
            }
        }
        Ok(tally)
    }

    /// The non-blocking form of [`Window::repeat`].
    pub async fn repeat_async(&self, mut call: impl AsyncFnMut() -> Result<usize>) -> Result<Tally> {
        let mut tally = Tally::default();
        while !self.is_over() {
            let since = Instant::now();
            match call().await? {
                0 => break,
                operations => self.note(&mut tally, operations, since),
            }
        }
        Ok(tally)
    }
}

/// Runs `work` on `count` threads, and passes each its number.
pub fn on_threads(count: usize, work: impl Fn(usize) -> Result<Tally> + Sync) -> Result<Tally> {
    thread::scope(|scope| {
        let work = &work;
        let threads = Vec::from_iter((0..count).map(|number| scope.spawn(move || work(number))));
        let mut all = Tally::default();
        for thread in threads {
            all.add(thread.join().expect("a thread of the workload has panicked")?);
        }
        Ok(all)
    })
}

/// Runs the futures concurrently on this thread.
pub async fn together(futures: impl Iterator<Item = impl Future<Output = Result<Tally>>>) -> Result<Tally> {
    let mut running = FuturesUnordered::from_iter(futures);
    let mut all = Tally::default();
    while let Some(tally) = running.try_next().await? {
        all.add(tally);
    }
    Ok(all)
}

/// The runtime of a workload's tasks, which has no threads of its own.
pub fn runtime() -> Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

/// One measurement.
pub struct Run<'a> {
    directory: &'a Path,
    servers: Vec<u32>,
    timing: Timing,
}

impl<'a> Run<'a> {
    pub fn new(setup: &'a Setup) -> Run<'a> {
        Run { directory: &setup.directory, servers: Vec::new(), timing: setup.timing }
    }

    /// Also counts the CPU time of these processes.
    pub fn with_servers(self, servers: Vec<u32>) -> Run<'a> {
        Run { servers, ..self }
    }

    /// For work that cannot be repeated.
    pub fn without_warm_up(mut self) -> Run<'a> {
        self.timing.warm_up = Duration::ZERO;
        self
    }

    /// For one call, which returns its number of operations, and counts however long it takes.
    pub fn once(self, call: impl FnOnce() -> Result<usize>) -> Result<Figures> {
        self.without_warm_up().measure(|window| {
            let mut tally = Tally::default();
            let since = Instant::now();
            let operations = call()?;
            window.note(&mut tally, operations, since);
            Ok(tally)
        })
    }

    pub fn measure(&self, work: impl FnOnce(&Window) -> Result<Tally>) -> Result<Figures> {
        let Timing { warm_up, length } = self.timing;
        let window = &Window { is_counting: warm_up.is_zero().into(), is_over: false.into() };
        // The clock's thread stops waiting when the sender is dropped.
        let (running, ended) = mpsc::channel::<()>();
        let mut before = self.costs();
        thread::scope(|scope| {
            let clock = scope.spawn(move || {
                if !warm_up.is_zero() {
                    _ = ended.recv_timeout(warm_up);
                    before = self.costs();
                    window.is_counting.store(true, Relaxed);
                }
                _ = ended.recv_timeout(length);
                window.is_over.store(true, Relaxed);
                before
            });
            let tally = work(window);
            let after = self.costs();
            drop(running);
            let before = clock.join().expect("the clock's thread has panicked");
            tally?.into_figures(&before?, &after?)
        })
    }

    fn costs(&self) -> Result<Costs> {
        Costs::read(self.directory, &self.servers)
    }
}
