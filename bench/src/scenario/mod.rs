//! Scenarios: what is measured, and how much of it.

mod append_latency;
mod append_throughput;
mod beside;
mod broker_day;
mod child;
mod compaction;
mod compaction_under_load;
mod create_logs;
mod expire_many;
mod fallback;
mod idle;
mod levels;
mod many_logs;
mod mixed;
mod open_loop;
mod orphans;
mod part;
mod partitions;
mod produce;
mod raft_log;
mod read_cold;
mod read_tail;
mod read_turns;
mod recovery;
mod replay;
mod round_trip;
mod scrub_under_load;
mod segments;
mod shards;
mod steady_state;
mod sweep_under_load;
pub mod ten_thousand;
mod verify;

use crate::ceiling::{APPEND_FILE_BYTES, AppendCeiling};
use crate::progress::Progress;
use crate::rounds::Outcome;
use crate::subject::{Config, Subject, config, with_segments_of};
use anyhow::{Context as _, Result};
use clap::ValueEnum;
pub use part::Part;
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline_measure::Interrupt;

/// The pause before each window, longer than `idle_mark_after`. The wait for background writes follows it.
const SETTLE: Duration = Duration::from_millis(150);

/// The same where nothing is to be learnt from the figures.
const SETTLE_OF_SMOKE: Duration = Duration::from_millis(20);

/// Files that are written whole before a case are small there too.
const SEGMENT_BYTES_OF_SMOKE: u64 = 8 << 20;

/// Each entry has the variant, the module, the name, a description and the baseline.
macro_rules! scenarios {
    ($($variant:ident $module:ident $name:literal $about:literal $baseline:literal,)*) => {
        /// A benchmark scenario.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
        pub enum Scenario { $(#[value(help = $about)] $variant,)* }

        impl Scenario {
            /// All scenarios, in run order.
            pub const ALL: [Scenario; [$($name),*].len()] = [$(Scenario::$variant),*];

            /// The name in reports, targets and options.
            pub fn name(self) -> &'static str { [$($name),*][self as usize] }

            /// What it measures and what it is compared with.
            pub fn about(self) -> &'static str { [$(concat!($about, ". Baseline: ", $baseline, ".")),*][self as usize] }

            /// Measures its cases.
            pub fn run(self, context: &Context<'_>) -> Result<Vec<Outcome>> {
                match self { $(Scenario::$variant => $module::run(context),)* }
            }
        }
    };
}

scenarios! {
    BrokerDay broker_day "broker-day"
        "The rate that 100 logs sustain with consumers, a catch-up reader, retention, compaction and orphans"
        "the same appends alone",
    AppendLatency append_latency "append-latency" "Latency of durable appends, one at a time"
        "a minimal log with checksums and a writer thread (none if driven); for the POSIX backend, the store on io_uring",
    AppendThroughput append_throughput "append-throughput"
        "Throughput with many durable single-record appends in flight" "a minimal log with checksums and group commit",
    OpenLoop open_loop "open-loop" "Appends at a fixed share of the peak rate, timed from their scheduled start"
        "direct durable writes on the same schedule",
    Levels levels "levels" "100,000 appends per second at each acknowledgement level"
        "a round trip between two threads (accepted); direct durable writes on the same schedule (durable)",
    ManyLogs many_logs "many-logs" "One durable 4 KiB append to every log, repeated" "io_uring with a durable write per file",
    Partitions partitions "partitions" "Durable appends to randomly chosen logs of a new store with default settings"
        "raw io_uring on one file (prewritten, or new for 256 KiB); for 10,000 logs, a store with 100",
    CreateLogs create_logs "create-logs" "Creating 1,000 logs with one record each, or 10,000 empty ones" "none",
    Shards shards "shards" "64 durable appends in flight over 16 logs, on one and two shards"
        "one minimal log with checksums and group commit",
    ReadCold read_cold "read-cold" "Sequential 1 MiB reads of an uncached log" "io_uring reads with checksums",
    ReadTurns read_turns "read-turns" "One reader that takes turns over 200 uncached logs, 256 KiB from each"
        "the same reads, one log after another",
    ReadTail read_tail "read-tail" "Single-record reads at the tail of a growing log" "none",
    Mixed mixed "mixed" "Appends at full rate with a tail reader and a cold scan" "the same appends without readers",
    Recovery recovery "recovery" "Reopening a store with a large unsealed segment after SIGKILL"
        "io_uring reads of the same file, with checksums",
    Replay replay "replay" "Reopening a store with 1,000 logs and a full journal after SIGKILL" "none",
    Idle idle "idle" "CPU and memory use of an idle store with 100 logs" "none",
    SweepUnderLoad sweep_under_load "sweep-under-load" "Append latency while segments are deleted" "the producer alone",
    ExpireMany expire_many "expire-many" "Expiry of 10,000 small segments at once, with one producer"
        "the producer alone",
    SteadyState steady_state "steady-state" "Files created and unlinked while retention keeps up with appends"
        "raw io_uring",
    Orphans orphans "orphans" "Removal of 10,000 orphan directories of 1 to 3 files"
        "remove_dir_all and rm -rf; under load, the producer alone",
    Fallback fallback "fallback" "Append latency without recycled segment files" "a store with recycled files",
    ScrubUnderLoad scrub_under_load "scrub-under-load" "Append latency during a scrub" "the producer alone",
    Compaction compaction "compaction" "Unthrottled segment rewrites and log compaction" "a raw io_uring copy",
    CompactionUnderLoad compaction_under_load "compaction-under-load" "Append latency during compaction"
        "the producer alone",
    TenThousand ten_thousand "ten-thousand"
        "Opening, using and closing stores of 1 to 10,000 logs with ten segments each" "the store with one log",
    Segments segments "segments" "Opening stores of up to 500,000 segments, and append latency during background work"
        "an empty store that only appends",
    RaftLog raft_log "raft-log" "Raft groups that share one log, with one entry in flight each"
        "plain appends at the same concurrency",
    Verify verify "verify" "Verification of all segments of a closed, uncached store" "io_uring reads with checksums",
}

/// How large.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scale {
    /// To see that it works.
    Smoke,
    /// To measure.
    Normal,
    /// To measure long.
    Full,
}

/// How much of everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// How large.
    pub scale: Scale,
    /// Time of measuring per case, store and ceiling together.
    pub time: Duration,
    /// How often store and ceiling take turns.
    pub rounds: u32,
    /// Whether only the core set is wanted.
    pub core: bool,
    /// How files are removed, where that is not as by default.
    pub removal: RemovalPlan,
    /// How many directories `orphans` has emptied, where that is not as by default.
    pub directories: Option<u64>,
    /// Minimum payload per round of `partitions`.
    pub payload_bytes_min: u64,
}

/// How files are removed; what is not set is as by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RemovalPlan {
    /// So many files are unlinked at once.
    pub batch: Option<usize>,
    /// So many kernel threads may work at it.
    pub workers: Option<u32>,
}

impl Plan {
    /// How many files a store is to have ready before it is measured.
    pub fn spare_segments(self) -> u64 {
        if self.scale == Scale::Smoke { 3 } else { 8 }
    }

    /// Rounds of a scenario that builds a large store for each.
    fn setup_rounds(self) -> u32 {
        if self.core { 1 } else { self.rounds }
    }

    /// How long one side is measured at a stretch.
    fn window(&self) -> Duration {
        self.time / (2 * self.rounds)
    }
}

/// What a scenario runs with.
pub struct Context<'a> {
    /// The directory of the run.
    pub directory: &'a Path,
    /// How much of everything.
    pub plan: Plan,
    /// Where it says how far it has come.
    pub progress: &'a Progress,
    /// Whether the user has asked to stop.
    pub interrupt: &'a Interrupt,
}

impl Scenario {
    /// Whether it is part of the default run.
    pub fn is_core(self) -> bool {
        use Scenario::*;
        matches!(self, AppendLatency | AppendThroughput | ManyLogs | Partitions | ReadCold | ReadTail | Recovery | Idle)
            || matches!(self, BrokerDay | CreateLogs | Replay)
    }

    /// Its cases; with `core`, those of the core set.
    pub fn cases(self, core: bool) -> Vec<&'static str> {
        match self {
            Scenario::AppendLatency => {
                let cases = append_latency::CASES.iter().map(|case| case.name);
                cases.chain([append_latency::CASE_WITHOUT_RING]).collect()
            }
            Scenario::AppendThroughput => append_throughput::CASES.iter().map(|case| case.name).collect(),
            Scenario::OpenLoop => open_loop::CASES.iter().map(|case| case.name).collect(),
            Scenario::Levels => levels::CASES.iter().map(|case| case.name).collect(),
            Scenario::Shards => shards::CASES.iter().map(|case| case.name).collect(),
            Scenario::ManyLogs => {
                many_logs::CASES.iter().filter(|case| case.core || !core).map(|case| case.name).collect()
            }
            Scenario::Partitions => partitions::cases(core).map(|(name, _)| name).collect(),
            Scenario::ReadCold => read_cold::CASES.iter().map(|case| case.name).collect(),
            Scenario::ReadTurns => vec![read_turns::CASE],
            Scenario::ReadTail => vec![read_tail::CASE],
            Scenario::Mixed => mixed::CASES.to_vec(),
            Scenario::Recovery => vec![recovery::CASE],
            Scenario::Replay => vec![replay::CASE],
            Scenario::CreateLogs => create_logs::CASES.map(|(name, _)| name).to_vec(),
            Scenario::Idle => vec![idle::CASE],
            Scenario::SweepUnderLoad => sweep_under_load::CASES.iter().map(|case| case.name).collect(),
            Scenario::ExpireMany => vec![expire_many::CASE],
            Scenario::SteadyState => steady_state::CASES.iter().map(|case| case.name).collect(),
            Scenario::Orphans => vec![orphans::CASE, orphans::CASE_UNDER_LOAD],
            Scenario::Fallback => fallback::CASES.iter().map(|case| case.name).collect(),
            Scenario::ScrubUnderLoad => vec![scrub_under_load::CASE],
            Scenario::Compaction => vec![compaction::COPY, compaction::HALF],
            Scenario::CompactionUnderLoad => compaction_under_load::CASES.iter().map(|case| case.name).collect(),
            Scenario::TenThousand => ten_thousand::CASES.iter().map(|case| case.name).collect(),
            Scenario::RaftLog => raft_log::CASES.iter().map(|case| case.name).collect(),
            Scenario::BrokerDay => vec![broker_day::CASE],
            Scenario::Segments => segments::SIZES.iter().flat_map(|(_, cases)| *cases).collect(),
            Scenario::Verify => vec![verify::CASE],
        }
    }

    /// How many steps of progress it takes: one per case and round, and one per case to prepare it.
    pub fn steps(self, plan: Plan) -> u64 {
        // The cases of `mixed` are measured together.
        let cases = if self == Scenario::Mixed { 1 } else { self.cases(plan.core).len() as u64 };
        let rounds = match self {
            Scenario::BrokerDay => 1,
            Scenario::ExpireMany => expire_many::rounds(plan),
            Scenario::TenThousand => ten_thousand::rounds(plan),
            Scenario::CreateLogs | Scenario::Replay => plan.setup_rounds(),
            _ => plan.rounds,
        };
        cases * (u64::from(rounds) + 1)
    }
}

/// Does what a scenario asked its own child for.
pub fn run_part(part: &Part) -> Result<()> {
    match part {
        Part::ManyFiller(store) => ten_thousand::fill(store),
        Part::ManyUser(store) => ten_thousand::put_to_use(store),
        Part::ManySoiler(store) => ten_thousand::soil(store),
        Part::ManyOpener(store) => ten_thousand::open_again(store),
        Part::ReplayWriter(store) => replay::write(store),
        Part::ReplayOpener(store) => replay::reopen(store),
        Part::SegmentsOpener { root } => segments::open(root),
        part => recovery::run_part(part),
    }
}

impl Context<'_> {
    /// Makes a directory for a case.
    fn subdirectory(&self, name: String) -> Result<PathBuf> {
        let path = self.directory.join(name);
        std::fs::create_dir(&path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(path)
    }

    /// A ceiling of durable appends in the directory of a case.
    fn append_ceiling(&self, directory: &Path, record_bytes: usize) -> Result<AppendCeiling> {
        let length = if self.plan.scale == Scale::Smoke { SEGMENT_BYTES_OF_SMOKE } else { APPEND_FILE_BYTES };
        AppendCeiling::create(&directory.join("ceiling"), length, record_bytes)
            .context("cannot set up the raw io_uring baseline")
    }

    /// The store that a case asks for, removing as the user wants it; with small segments where only the way is tried.
    fn config(&self, mut config: Config) -> Config {
        let RemovalPlan { batch, workers } = self.plan.removal;
        config.removal_batch = batch.unwrap_or(config.removal_batch);
        config.removal_workers = workers.unwrap_or(config.removal_workers);
        match self.plan.scale {
            Scale::Smoke => with_segments_of(config, SEGMENT_BYTES_OF_SMOKE),
            _ => config,
        }
    }

    /// Removes the directory of a case that is done: what comes next needs the room.
    fn clear(&self, directory: &Path) -> Result<()> {
        std::fs::remove_dir_all(directory).with_context(|| format!("cannot remove {}", directory.display()))
    }

    /// Opens a store with one log in the directory of a case.
    fn open(&self, directory: &Path) -> Result<Subject> {
        Subject::open(self.config(config(&directory.join("store"))))
    }

    /// Closes the store of a finished case and removes its directory.
    fn finish(&self, subject: Subject, directory: &Path) -> Result<()> {
        subject.close()?;
        self.progress.step();
        self.clear(directory)
    }

    /// Waits until background writes, such as a new journal's fill, cannot slow down the next window.
    fn settle(&self) -> Result<()> {
        if self.plan.scale == Scale::Smoke {
            return self.interrupt.sleep(SETTLE_OF_SMOKE);
        }
        self.interrupt.sleep(SETTLE)?;
        strandline_measure::partitions::wait_for_writes(self.interrupt)
    }

    /// Says that a case is being prepared.
    fn preparing(&self, scenario: Scenario, case: &str) {
        self.progress.say(format!("{}, {case}: preparing", scenario.name()));
    }

    /// A step is done; says which round comes next.
    fn next_round(&self, scenario: Scenario, case: &str, round: u32) {
        self.progress.step();
        let next = (round + 1).min(self.plan.rounds);
        self.progress.say(format!("{}, {case}: round {next} of {}", scenario.name(), self.plan.rounds));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_has_one_name_everywhere() {
        for scenario in Scenario::ALL {
            let option = scenario.to_possible_value().expect("no scenario is hidden");
            assert_eq!(option.get_name(), scenario.name());
            assert!(!scenario.cases(true).is_empty() && !scenario.about().is_empty());
            assert!(scenario.cases(true).iter().all(|case| scenario.cases(false).contains(case)));
        }
    }

    #[test]
    fn store_and_ceiling_share_the_time_of_a_case() {
        let plan = Plan {
            scale: Scale::Normal,
            time: Duration::from_secs(20),
            rounds: 5,
            core: false,
            removal: RemovalPlan::default(),
            payload_bytes_min: 0,
            directories: None,
        };
        assert_eq!(plan.window(), Duration::from_secs(2));
        assert_eq!(Scenario::AppendLatency.steps(plan), 36);
        assert_eq!(Scenario::ManyLogs.steps(plan), 24);
        assert_eq!(Scenario::ManyLogs.steps(Plan { core: true, ..plan }), 6);
    }
}
