//! The benchmark scenarios, and the plan that sets their size.

mod append_latency;
mod append_throughput;
pub(crate) mod bandwidth;
mod beside;
mod broker_day;
mod context;
mod create_logs;
mod expire_many;
mod idle;
mod job;
pub(crate) mod load_curve;
mod many_logs;
mod mixed;
mod needs;
mod orphans;
mod part;
mod partitions;
mod produce;
pub(crate) mod quick;
mod read_cold;
mod read_tail;
mod recovery;
pub(crate) mod removal;
mod replay;
mod steady_state;

use clap::ValueEnum;
pub(crate) use context::Context;
pub(crate) use job::Job;
pub(crate) use part::Part;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Each entry has the variant, the name, a description and the baseline.
macro_rules! scenarios {
    ($($variant:ident  $name:literal $about:literal $baseline:literal,)*) => {
        /// A benchmark scenario.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
        pub(crate) enum Scenario { $(#[value(help = $about)] $variant,)* }

        impl Scenario {
            /// All scenarios, in run order.
            pub(crate) const ALL: [Scenario; [$($name),*].len()] = [$(Scenario::$variant),*];

            /// The name in reports, targets and options.
            pub(crate) fn name(self) -> &'static str { [$($name),*][self as usize] }

            /// What it measures and what it is compared with.
            pub(crate) fn about(self) -> &'static str { [$(concat!($about, ". Baseline: ", $baseline, ".")),*][self as usize] }
        }
    };
}

scenarios! {
    BrokerDay "broker-day"
        "The highest rate at which 100 logs hold a p99 target, with consumers, a catch-up reader, retention, compaction and orphans"
        "the same appends alone",
    Removal "removal" "Append latency while expired segments or orphan directories are removed, governed or not"
        "the same appends alone",
    AppendLatency "append-latency" "Latency of durable appends, one at a time"
        "a minimal log with checksums and a writer thread (none if driven); for the POSIX backend, the store on io_uring",
    AppendThroughput "append-throughput"
        "Throughput with many durable single-record appends in flight" "a minimal log with checksums and group commit",
    Bandwidth "bandwidth" "The share of the drive's write bandwidth that becomes payload, with 100 logs and a deep queue"
        "sequential durable writes of 1 MiB to one prewritten file, four at a time",
    LoadCurve "load-curve"
        "Latency of 16 KiB batches that arrive at random at 30, 50 and 70 % of the saturated rate, with 100 logs, a consumer and retention"
        "the same at 10 %",
    ManyLogs "many-logs" "One durable 4 KiB append to every log, repeated" "io_uring with a durable write per file",
    Partitions "partitions" "Durable appends to randomly chosen logs of a new store with default settings"
        "raw io_uring on one file (prewritten, or new for 256 KiB); for 10,000 logs, a store with 100",
    CreateLogs "create-logs" "Creating 1,000 logs with one record each, or 10,000 empty ones"
        "a directory and a synced file for each log (empty ones share one sync)",
    ReadCold "read-cold" "Sequential 1 MiB reads of an uncached log" "io_uring reads with checksums",
    ReadTail "read-tail" "Single-record reads at the tail of a growing log" "reading as much from the page cache",
    Mixed "mixed" "Appends at full rate with a tail reader and a cold scan" "the same appends without readers",
    Recovery "recovery" "Reopening a store with a large unsealed segment after SIGKILL"
        "io_uring reads of the same file, with checksums",
    Replay "replay" "Reopening a store with 1,000 logs and a full journal after SIGKILL"
        "writing as much to a synced file for each log",
    Idle "idle" "CPU and memory use of an idle store with 100 logs" "none",
    ExpireMany "expire-many" "Expiry of 10,000 small segments at once, with one producer"
        "the producer alone",
    SteadyState "steady-state" "Files created and unlinked while retention keeps up with appends"
        "raw io_uring",
    Orphans "orphans" "Removal of 10,000 orphan directories of 1 to 3 files"
        "remove_dir_all and rm -rf; under load, the producer alone",
    Quick "quick" "The default run: rates and percentiles of 100 logs with consumers and retention, alone and beside other work"
        "none",
}

/// The payload per round that is always allowed. The disk space in `needs` includes it.
const ROUND_BYTES_MIN: u64 = 16 << 20;

/// The size of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Scale {
    /// A functional check.
    Smoke,
    /// A normal measurement.
    Normal,
    /// A longer measurement with more data.
    Full,
}

impl Scale {
    fn pick<T: Copy>(self, smoke: T, normal: T, full: T) -> T {
        [smoke, normal, full][self as usize]
    }
}

/// The duration, size and settings of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub scale: Scale,
    /// The measurement time per case, for the store and the baseline together.
    pub time: Duration,
    /// How often the store and the baseline alternate.
    pub rounds: u32,
    /// Whether to run only the suite's cases.
    pub core: bool,
    /// Overrides of the removal settings.
    pub removal: RemovalPlan,
    /// Overrides the number of directories that `orphans` removes.
    pub directories: Option<u64>,
    /// Minimum payload per round of `partitions`.
    pub payload_bytes_min: u64,
    /// The p99 latency target of `broker-day`.
    pub p99: Duration,
    /// Free disk space beyond the job's fixed needs.
    pub spare_bytes: u64,
}

/// Removal settings. `None` keeps the store's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RemovalPlan {
    /// Files unlinked per batch.
    pub batch: Option<usize>,
    /// The maximum number of kernel workers.
    pub workers: Option<u32>,
}

impl Plan {
    /// The number of spare files that the warm-up prepares.
    pub(crate) fn spare_segments(self) -> u64 {
        if self.scale == Scale::Smoke { 3 } else { 8 }
    }

    /// Caps the payload of one round, so that a fast but small disk does not fill up. All rounds, a warm-up and the
    /// baseline's files take up to two thirds of the spare space.
    fn round_bytes_max(&self, wanted: u64) -> u64 {
        wanted.min((self.spare_bytes / (3 * (u64::from(self.rounds) + 1))).max(ROUND_BYTES_MIN))
    }

    /// How long the store, or the baseline, is measured in each round.
    fn window(&self) -> Duration {
        self.time / (2 * self.rounds)
    }
}

impl Scenario {
    /// Whether it is part of the suite.
    pub(crate) fn is_core(self) -> bool {
        use Scenario::*;
        matches!(self, AppendLatency | AppendThroughput | ManyLogs | Partitions | ReadCold | ReadTail | Recovery | Idle)
            || matches!(self, BrokerDay | Removal | Bandwidth | LoadCurve | CreateLogs | Replay)
    }

    /// The number of rounds. Scenarios that build a large store or warm up for each round have fewer.
    fn rounds(self, plan: Plan) -> u32 {
        match self {
            Scenario::BrokerDay | Scenario::Quick => 1,
            Scenario::Bandwidth | Scenario::LoadCurve | Scenario::CreateLogs | Scenario::Replay if plan.core => 1,
            Scenario::ExpireMany => plan.rounds.min(3),
            _ => plan.rounds,
        }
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
    fn store_and_baseline_share_the_time_of_a_case() {
        let plan = <crate::Options as clap::Parser>::parse_from(["bench", "--scenario", "idle"]).plan();
        assert_eq!(plan.window(), Duration::from_secs(2));
        let steps = |scenario: Scenario, plan| scenario.jobs(plan).iter().map(|job| job.steps(plan)).sum::<u64>();
        assert_eq!(steps(Scenario::AppendLatency, plan), 30);
        assert_eq!(steps(Scenario::ManyLogs, plan), 20);
        assert_eq!(steps(Scenario::ManyLogs, Plan { core: true, ..plan }), 5);
    }
}
