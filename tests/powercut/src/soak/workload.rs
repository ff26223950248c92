//! The soak's workload, run in a child process: opens the store, loads it, and closes or reopens it on request.

use super::admin_load::AdminLoad;
use super::protocol::{Command, Counted, Job, Message};
use super::reader;
use super::reporter::Reporter;
use super::role::{ROLES, Retention, policy};
use super::tables;
use super::writer::SoakWriter;
use crate::error::{RunError, system};
use crate::job::load;
use std::io::BufRead;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use strandline::policy::Policy;
use strandline::{Config, Log, RangeNumber, SmallCommits, Store, Topic};
use strandline_sweeper::compact::CompactLimits;
use strandline_sweeper::decide::{Mode, ReviewLimits};
use strandline_sweeper::orphans::OrphanLimits;
use strandline_sweeper::pass::Limits;
use strandline_sweeper::schedule::{Schedule, Sweeper};
use strandline_sweeper::scrub::ScrubLimits;
use strandline_sweeper::worker::Every;
use strandline_tests::tiers::promise::Promise;

/// How often the counters are reported.
const COUNTS_EVERY: Duration = Duration::from_secs(1);

/// The threads for tailing reads, catch-up reads and compacted logs.
const READERS: [fn(&Arc<LoadContext>); 3] = [reader::follow, reader::catch_up, tables::run];

/// The state that all threads share while the store is open.
#[derive(Debug)]
pub(crate) struct LoadContext {
    pub job: Job,
    pub store: Arc<Store>,
    pub reporter: Arc<Reporter>,
    /// The number of scans that the parent has requested.
    pub scans: AtomicU64,
    /// Set to stop the threads.
    pub over: AtomicBool,
    /// Identifies this open of the store across all processes. It forms the high bits of batch numbers.
    pub opening: u64,
}

impl LoadContext {
    pub(crate) fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    /// Sleeps for this long, or until shutdown.
    pub(crate) fn sleep(&self, duration: Duration) {
        let until = Instant::now() + duration;
        while !self.is_over() {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            std::thread::sleep(left.min(Duration::from_millis(20)));
        }
    }

    /// The log's current topic, if it exists. A transient topic is matched by prefix.
    pub(crate) fn topic(&self, log: usize) -> Option<Topic> {
        let role = &ROLES[log];
        let topics = self.reporter.report_unless_removed("topics", self.store.topics())?;
        let is_match = |topic: &Topic| match role.retention {
            Retention::Transient => topic.to_string().starts_with(role.topic),
            _ => topic.to_string() == role.topic,
        };
        let mut found: Vec<Topic> = topics.into_keys().filter(is_match).collect();
        if found.len() > 1 {
            self.reporter.add_violation(Promise::Right, format!("deleted topics are back: {found:?}"));
        }
        found.pop()
    }

    /// Opens the log if it exists.
    pub(crate) fn find(&self, log: usize) -> Option<Log> {
        let topic = self.topic(log)?;
        self.reporter.report_unless_removed("finding a log", self.store.find(&topic, RangeNumber::default()))?
    }
}

/// Runs the job in `file`.
pub(crate) fn run(file: &Path) -> Result<(), RunError> {
    static REPORTER: OnceLock<Arc<Reporter>> = OnceLock::new();
    let job: Job = load(file).map_err(system("reading a job"))?;
    let reporter = REPORTER.get_or_init(Arc::default).clone();
    std::panic::set_hook(Box::new(|panic| {
        REPORTER.get_or_init(Arc::default).add_violation(Promise::Survives, panic.to_string());
    }));
    let commands = listen();
    let mut before = Counted::default();
    for opening in 0.. {
        let store = match Store::open(job.shape.options(config(&job))) {
            Ok(store) => Arc::new(store),
            Err(error) => {
                reporter.refused("opening", error);
                return Ok(());
            }
        };
        reporter.send(&Message::Opened(store.report().damaged.clone()));
        let (scans, over) = (AtomicU64::new(0), AtomicBool::new(false));
        let opening = job.process_number << 12 | opening;
        let shared =
            Arc::new(LoadContext { job: job.clone(), store, reporter: reporter.clone(), scans, over, opening });
        let again = serve(shared, &commands, &mut before)?;
        if !again {
            break;
        }
    }
    Ok(())
}

/// Reads commands from standard input, and exits the process when that is closed.
fn listen() -> Receiver<Command> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            let Ok(command) = serde_json::from_str(&line) else { continue };
            if sender.send(command).is_err() {
                break;
            }
        }
        std::process::exit(3);
    });
    receiver
}

fn config(job: &Job) -> Config {
    Config {
        tail_cache_bytes: 256 << 10, // Small, so that the cache and its buffers fill up during the warm-up.
        segment_bytes: 64 << 10,
        manifest_bytes: 1 << 20,
        logs_max: 64,
        // Padding would count towards a log's size, so retention would delete records that the model expects.
        small_commits: SmallCommits::Rewrite,
        shards: 2,
        ..job.shape.config(&job.root)
    }
}

fn schedule() -> Schedule {
    let review = ReviewLimits { mode: Mode::Delete, mass_confirmed: true, ..ReviewLimits::default() };
    let orphans = OrphanLimits { review, age_min_ms: 1_000, hold_ms: 1_000, ..OrphanLimits::default() };
    let every = |interval| Duration::from_millis(interval);
    Schedule {
        retention: Every { interval: every(1_000), limits: Limits::default() },
        orphans: Every { interval: every(2_000), limits: orphans },
        scrub: Some(Every { interval: every(5_000), limits: ScrubLimits { round: every(10_000) } }),
        compaction: Some(Every { interval: every(1_000), limits: CompactLimits::default() }),
    }
}

/// Loads an open store until the parent asks to close it. Returns whether to reopen it.
fn serve(shared: Arc<LoadContext>, commands: &Receiver<Command>, before: &mut Counted) -> Result<bool, RunError> {
    let mut threads = start_threads(&shared);
    let sweeper = Sweeper::start(shared.store.clone(), schedule()).map_err(system("starting the sweeper"))?;
    let sweeper = Arc::new(sweeper);
    let admin_load = AdminLoad::new(shared.clone(), sweeper.clone());
    threads.push(std::thread::spawn(move || admin_load.run()));
    let again = loop {
        match commands.recv_timeout(COUNTS_EVERY) {
            Ok(Command::Scan) => drop(shared.scans.fetch_add(1, Ordering::Relaxed)),
            Ok(Command::Reopen) => break true,
            Ok(Command::Close) | Err(RecvTimeoutError::Disconnected) => break false,
            Err(RecvTimeoutError::Timeout) => {}
        }
        let counted = counted(&shared, &sweeper);
        shared.reporter.send(&Message::Counted(counted + *before + shared.reporter.counted()));
    };
    shared.over.store(true, Ordering::Relaxed);
    for thread in threads {
        // The panic hook has already reported any panic.
        let _ = thread.join();
    }
    *before += counted(&shared, &sweeper);
    shared.reporter.send(&Message::Counted(*before + shared.reporter.counted()));
    drop(sweeper);
    let reporter = shared.reporter.clone();
    let closed = into_sole_owner(shared).map(|store| store.close().map_err(|error| reporter.refused("closing", error)));
    if closed.is_none() {
        reporter.add_violation(Promise::Survives, "somebody still holds the store 5 s after all threads have ended");
    }
    reporter.send(&Message::Closed(closed == Some(Ok(()))));
    Ok(again)
}

fn start_threads(shared: &Arc<LoadContext>) -> Vec<JoinHandle<()>> {
    define_policies(shared);
    let writers = (0..ROLES.len()).map(|log| {
        let shared = shared.clone();
        std::thread::spawn(move || SoakWriter::new(shared, log).run())
    });
    let readers = READERS.into_iter().map(|read| {
        let shared = shared.clone();
        std::thread::spawn(move || read(&shared))
    });
    writers.chain(readers).collect()
}

/// Defines empty policies, so that topics can be bound. The first policy change sets their limits.
fn define_policies(shared: &Arc<LoadContext>) {
    let names = ROLES.iter().filter_map(|role| policy(role.retention));
    let known = shared.store.policies().list().map(|policies| policies.definitions.clone()).unwrap_or_default();
    for name in names.filter(|name| !known.keys().any(|known| known.to_string() == *name)) {
        if let Err(error) = shared.store.policies().define(name, Policy::default(), "soak") {
            shared.reporter.refused("a policy", error);
        }
    }
}

fn counted(shared: &LoadContext, sweeper: &Sweeper) -> Counted {
    let counters = shared.store.counters();
    let expired = sweeper.retention().metrics().counts.expired;
    let compacted = sweeper.compaction().map(|worker| worker.metrics().counts).unwrap_or_default();
    Counted {
        records: counters.records,
        bytes: counters.bytes,
        commits: counters.commits,
        rolls: counters.rolls,
        reused: counters.reused,
        removed: counters.removal.files,
        expired: expired.values().map(|expired| expired.segments).sum(),
        orphans: sweeper.orphans().map_or(0, |worker| worker.metrics().counts.given_up),
        scrubbed: counters.scrub.segments,
        superseded: compacted.superseded,
        uncompacted: compacted.failures,
        ..Counted::default()
    }
}

/// Waits for sole ownership of the store. Callbacks release their references shortly after they have run.
fn into_sole_owner(shared: Arc<LoadContext>) -> Option<Store> {
    let until = Instant::now() + Duration::from_secs(5);
    let mut store = shared.store.clone();
    drop(shared);
    loop {
        store = match Arc::try_unwrap(store) {
            Ok(store) => return Some(store),
            Err(_) if Instant::now() > until => return None,
            Err(store) => store,
        };
        std::thread::sleep(Duration::from_millis(2));
    }
}
