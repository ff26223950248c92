//! Administrative load beside the appends: statistics, policy changes, scrubbing, verification, pins and orphans.

use super::reader::permanent_logs;
use super::reporter::now_ms;
use super::role::{AGES_KEPT_MS, BYTES_KEPT, ROLES, Retention, policy};
use super::workload::LoadContext;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use strandline::policy::{Bound, Policy};
use strandline::{Level, Log, OperationError, RangeNumber, Record, SegmentState, Time, Topic};
use strandline_sweeper::schedule::Sweeper;
use strandline_testkit::Random;
use strandline_tests::tiers::promise::Promise;

/// The interval between requests.
const EVERY: Duration = Duration::from_millis(150);

const LEAKS_EVERY: Duration = Duration::from_secs(1);

/// The interval between planted orphan directories, and how many may exist at once.
const PLANTS_EVERY: Duration = Duration::from_secs(10);
const PLANTED_MAX: usize = 4;

/// The time allowed for removing a deleted log's directory.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The topic prefix of planted orphans.
const PLANTED: &str = "planted";

/// The thread that makes administrative requests.
pub(crate) struct AdminLoad {
    shared: Arc<LoadContext>,
    sweeper: Arc<Sweeper>,
    random: Random,
    rounds: u64,
}

impl AdminLoad {
    pub(crate) fn new(shared: Arc<LoadContext>, sweeper: Arc<Sweeper>) -> AdminLoad {
        let random = Random::salted(shared.job.shape.seed ^ shared.opening << 8, 55);
        AdminLoad { shared, sweeper, random, rounds: 0 }
    }

    /// Runs until shutdown.
    pub(crate) fn run(mut self) {
        let (mut leaked, mut planted) = (Instant::now(), Instant::now());
        self.change_policies();
        while !self.shared.is_over() {
            self.random_request();
            if let Some(leak) = self.shared.job.leak.filter(|_| leaked.elapsed() > LEAKS_EVERY) {
                leaked = Instant::now();
                self.rounds += 1;
                let round = self.shared.opening << 24 | self.rounds;
                if let Err(error) = leak.leak(&self.shared.job.root, round) {
                    self.shared.reporter.refused("a leak", error);
                }
            }
            if self.shared.job.plants && planted.elapsed() > PLANTS_EVERY {
                planted = Instant::now();
                self.rounds += 1;
                self.plant();
            }
            self.shared.sleep(EVERY);
        }
    }

    fn random_request(&mut self) {
        let shared = self.shared.clone();
        let which = self.random.pick(&permanent_logs().collect::<Vec<_>>());
        let reporter = &shared.reporter;
        match self.random.below_u64(12) {
            0..=1 => self.change_policies(),
            2 => drop(reporter.report_unless_removed("the inventory", shared.store.inventory())),
            3 => self.sweeper.begin_scrub(),
            4 => {
                let health = (self.sweeper.retention().health(), self.sweeper.is_well());
                drop((health, shared.store.capabilities(), shared.store.pressure()));
            }
            5 => {
                if let Err(error) = shared.store.listed_segments() {
                    reporter.refused("the listed segments", error);
                }
            }
            of => {
                let Some(log) = shared.find(which) else { return };
                self.request_on_log(of, &log);
            }
        }
    }

    fn request_on_log(&mut self, of: u64, log: &Log) {
        let reporter = &self.shared.reporter;
        match of {
            6 => drop(reporter.report_unless_removed("statistics", log.stats().wait())),
            7 => {
                if let Some(corruption) = reporter
                    .report_unless_removed("verifying", log.verify(None).wait())
                    .and_then(|verified| verified.corruption.into_iter().next())
                {
                    reporter.send(&super::protocol::Message::Damaged(
                        self.role_index(log),
                        corruption.from.0,
                        format!("verifying: {corruption:?}"),
                    ));
                }
            }
            8 => {
                let pin = reporter.report_unless_removed("a pin", log.pin(log.earliest()));
                self.shared.sleep(Duration::from_millis(200));
                drop(pin);
            }
            9 => match log.offset_at(Time::Store(now_ms().saturating_sub(1_000))).wait() {
                Ok(_) | Err(strandline::ReadError::Deleted { .. } | strandline::ReadError::OutOfRange { .. }) => {}
                Err(error) => reporter.refused("a search by time", error),
            },
            10 => {
                let info = reporter.report_unless_removed("statistics", log.stats().wait());
                let sealed = info.into_iter().flat_map(|info| info.segments);
                let sealed = sealed.rev().find(|segment| segment.state == SegmentState::Sealed);
                if let Some(segment) = sealed {
                    reporter.report_unless_removed("an index", log.rebuild_index(segment.seq).wait());
                }
            }
            _ => match self.sweeper.explain_log(log.id()) {
                Ok(_) => {}
                Err(error) => reporter.refused("an explanation", error),
            },
        }
    }

    fn role_index(&self, log: &Log) -> usize {
        let topic = log.id().topic.to_string();
        ROLES.iter().position(|role| topic.starts_with(role.topic)).unwrap_or(0)
    }

    /// Redefines each retention policy with one of its two limits.
    fn change_policies(&mut self) {
        for retention in [Retention::Bytes, Retention::Age] {
            let definition = match retention {
                Retention::Bytes => Policy { max_bytes: Bound::Is(self.random.pick(&BYTES_KEPT)), ..Policy::default() },
                _ => Policy { max_age_ms: Bound::Is(self.random.pick(&AGES_KEPT_MS)), ..Policy::default() },
            };
            let Some(name) = policy(retention) else { continue };
            match self.shared.store.policies().define(name, &definition, "soak") {
                Ok(_) => drop(self.shared.reporter.policies.fetch_add(1, Ordering::Relaxed)),
                Err(error) => self.shared.reporter.refused("a policy", error),
            }
        }
    }

    /// Plants an orphan: the directory of a deleted segment, as a repair that finished too late would leave it.
    fn plant(&self) {
        let planted = std::fs::read_dir(&self.shared.job.root).map(|entries| {
            entries.flatten().filter(|entry| entry.file_name().to_string_lossy().starts_with(PLANTED)).count()
        });
        if planted.map_or(true, |planted| planted >= PLANTED_MAX) {
            return;
        }
        if let Err(why) = self.try_to_plant() {
            self.shared.reporter.refused("planting an orphan", why);
        }
    }

    fn try_to_plant(&self) -> Result<(), String> {
        let (store, root) = (&self.shared.store, &self.shared.job.root);
        let name = format!("{PLANTED}-{}", self.shared.opening << 24 | self.rounds);
        let topic = Topic::new(&name).map_err(|error| error.to_string())?;
        let log = store.log(&topic, RangeNumber::default()).map_err(|error| error.to_string())?;
        let mut batch = log.batch();
        batch.push(&Record { value: Some(&[7; 900]), ..Record::default() }).map_err(|error| error.to_string())?;
        let batch = batch.build().map_err(|error| error.to_string())?;
        let appended = log.append_with(batch, Level::Durable).map_err(|error| error.to_string())?;
        appended.wait().map_err(|error| error.to_string())?;
        drop(log);
        let (directory, aside) = (root.join(format!("{name}-r0-s0")), root.with_file_name("aside"));
        let copied = copy(&directory, &aside).map_err(|error| error.to_string());
        store.delete_topic(&topic).map_err(|error| error.to_string())?;
        copied?;
        let until = Instant::now() + REMOVAL_TIMEOUT;
        while self.is_known(&topic, &directory).map_err(|error| error.to_string())? {
            if Instant::now() > until {
                let seen = format!("{} is there {REMOVAL_TIMEOUT:?} after its log was deleted", directory.display());
                self.shared.reporter.add_violation(Promise::Placed, seen);
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        std::fs::rename(&aside, &directory).map_err(|error| error.to_string())
    }

    fn is_known(&self, topic: &Topic, directory: &Path) -> Result<bool, OperationError> {
        let listed = self.shared.store.listed_segments().map_err(|_| OperationError::ShardGone)?;
        let is_of = |id: &strandline::id::SegmentId| id.log.topic == *topic;
        Ok(directory.exists() || listed.leaving.iter().any(is_of))
    }
}

fn copy(from: &PathBuf, to: &PathBuf) -> std::io::Result<()> {
    let _ = std::fs::remove_dir_all(to);
    std::fs::create_dir(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        std::fs::copy(entry.path(), to.join(entry.file_name()))?;
    }
    Ok(())
}
