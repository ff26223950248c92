//! The command line.

pub(crate) mod load_test;

use crate::scenario::{Plan, RemovalPlan, Scale, Scenario};
use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Parser};
use std::path::PathBuf;
use std::time::Duration;
use strandline_settings::text::count_within;

const P99_DEFAULT: Duration = Duration::from_millis(10);

/// Measures Strandline on this disk.
///
/// Without arguments, shows the rates and percentiles of a broker's workload in about 90 seconds. --suite checks the
/// project's targets instead, against baselines from the same run. Data goes to a temporary directory under target/,
/// which is removed afterwards.
#[derive(Debug, Parser)]
#[command(name = "strandline-bench", version, args_conflicts_with_subcommands = true)]
pub(crate) struct Options {
    /// Check the targets of the main scenarios (see --list), in 5 to 10 minutes. Every flag but --dir, --allow-tmpfs,
    /// --no-confine and --html implies it, unless something else is selected; for the default run, add --scenario quick
    #[arg(long, conflicts_with_all = ["scenarios", "smoke", "full"])]
    suite: bool,
    /// Run only this scenario, with all its cases (repeatable)
    #[arg(long = "scenario", value_name = "NAME", value_enum)]
    scenarios: Vec<Scenario>,
    /// List the scenarios and their cases, then exit
    #[arg(long)]
    pub list: bool,
    /// Create the temporary directory in DIR [default: target]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Allow a directory on tmpfs, where writes are not durable
    #[arg(long)]
    pub allow_tmpfs: bool,
    /// Use all cores. By default, if a short trial shows CPU steal that stops on the core that takes the disk's
    /// interrupts, the run is confined to that core
    #[arg(long)]
    no_confine: bool,
    /// Seconds per case, split over all rounds, or per load test trial [default: 3; --scenario: 20; quick: 5; --full: 60]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: Option<u64>,
    /// Alternating rounds of store and baseline [default: 3; --scenario and --full: 5; --smoke: 1]
    #[arg(long, value_name = "N", value_parser = count_within::<u32, 1, 1_000>)]
    rounds: Option<u32>,
    /// Files unlinked per batch [default: the store's default]
    #[arg(long, value_name = "N", value_parser = count_within::<usize, 1, 4_096>)]
    removal_batch: Option<usize>,
    /// Kernel workers that remove files concurrently [default: the store's default]
    #[arg(long, value_name = "N", value_parser = count_within::<u32, 1, 8>)]
    removal_workers: Option<u32>,
    /// Directories to remove in the orphans scenario [default: 10000; --smoke: 200]
    #[arg(long, value_name = "N", value_parser = count_within::<u64, 10, 1_000_000>)]
    directories: Option<u64>,
    /// Extend each round of partitions until N MiB of payload are written; published figures use 768
    #[arg(long, value_name = "N", default_value_t = 0)]
    min_payload_mib: u32,
    /// Run every scenario once at a tiny size, as a functional check
    #[arg(long, conflicts_with = "full")]
    smoke: bool,
    /// Run every scenario, for longer and with more data
    #[arg(long)]
    full: bool,
    /// Print every metric of every case, as --full and any --scenario but quick do
    #[arg(long)]
    pub details: bool,
    /// Exit with status 1 if a target is missed or inconclusive, or a case cannot be measured
    #[arg(long)]
    pub enforce: bool,
    /// Also write the report as JSON
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Also write the results of the removal scenario as an SVG chart
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
    /// Path of the HTML report
    #[arg(long, value_name = "FILE", default_value = "target/strandline-bench/report.html")]
    pub html: PathBuf,
    #[command(flatten)]
    pub load_test: Option<load_test::LoadTest>,
    /// `--p99`, if it was given without a workload.
    #[arg(skip)]
    pub p99: Option<Duration>,
    /// Internal: run as a child process
    #[arg(long, hide = true)]
    pub part: Option<String>,
}

impl Options {
    /// Parses a command line, or exits.
    pub(crate) fn of(arguments: impl IntoIterator<Item = impl Into<std::ffi::OsString> + Clone>) -> Options {
        let matches = Options::command().get_matches_from(arguments);
        let mut options = Options::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        if load_test::WORKLOAD_FLAGS.iter().all(|flag| matches.value_source(flag) != Some(ValueSource::CommandLine)) {
            options.p99 = options.load_test.take().map(|test| test.p99);
        }
        // Scripts that pass any other flag were written for the suite.
        let is_neutral = |flag: &str| {
            ["dir", "allow_tmpfs", "no_confine", "html"].contains(&flag)
                || matches.value_source(flag) != Some(ValueSource::CommandLine)
        };
        if Options::command().get_arguments().all(|argument| is_neutral(argument.get_id().as_str())) {
            options.scenarios = vec![Scenario::Quick];
        }
        options
    }

    /// Whether only `quick` runs, as by default. It then has its own output.
    pub(crate) fn is_quick(&self) -> bool {
        self.scenarios() == [Scenario::Quick]
    }

    /// Whether the run may be confined to one core. A smoke run measures nothing, and so needs no trial.
    pub(crate) fn may_confine(&self) -> bool {
        !self.no_confine && !self.smoke
    }

    /// The scenarios to run, deduplicated and in run order.
    pub(crate) fn scenarios(&self) -> Vec<Scenario> {
        let core = self.is_core();
        let wanted = |scenario: &Scenario| match self.scenarios.as_slice() {
            [] if self.p99.is_some() => *scenario == Scenario::BrokerDay,
            [] => scenario.is_core() || !core,
            named => named.contains(scenario),
        };
        Scenario::ALL.into_iter().filter(wanted).collect()
    }

    /// The duration and size of the run.
    pub(crate) fn plan(&self) -> Plan {
        let core = self.is_core();
        let (scale, time, rounds) = match (self.smoke, self.full, core) {
            (true, ..) => (Scale::Smoke, Duration::from_millis(200), 1),
            (_, true, _) => (Scale::Full, Duration::from_secs(60), 5),
            (.., true) => (Scale::Normal, Duration::from_secs(3), 3),
            _ if self.is_quick() => (Scale::Normal, Duration::from_secs(5), 1),
            _ => (Scale::Normal, Duration::from_secs(20), 5),
        };
        Plan {
            scale,
            time: self.seconds.map_or(time, Duration::from_secs),
            rounds: self.rounds.unwrap_or(rounds),
            core,
            removal: RemovalPlan { batch: self.removal_batch, workers: self.removal_workers },
            directories: self.directories,
            payload_bytes_min: u64::from(self.min_payload_mib) << 20,
            p99: self.p99.unwrap_or(P99_DEFAULT),
            spare_bytes: u64::MAX,
        }
    }

    /// Whether to print the detailed tables too. The HTML report always has them.
    pub(crate) fn shows_details(&self) -> bool {
        self.details || self.full || !self.scenarios.is_empty()
    }

    /// Whether the suite runs.
    fn is_core(&self) -> bool {
        self.suite || (self.scenarios.is_empty() && !self.full && !self.smoke)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Options, clap::Error> {
        Options::try_parse_from(line.split_whitespace())
    }

    #[test]
    fn only_a_line_without_flags_of_the_suite_selects_the_quick_run() {
        let of = |flags: &str| Options::of(["bench"].into_iter().chain(flags.split_whitespace()));
        for flags in ["", "--no-confine", "--dir x --allow-tmpfs --html y", "--scenario quick --json x"] {
            assert!(of(flags).is_quick() && of(flags).load_test.is_none(), "{flags}");
        }
        let suite = Vec::from_iter(Scenario::ALL.into_iter().filter(|scenario| scenario.is_core()));
        for flags in ["--suite", "--enforce", "--json x", "--svg x", "--details", "--seconds 1", "--rounds 1"] {
            assert_eq!(of(flags).scenarios(), suite, "{flags}");
        }
    }

    #[test]
    fn the_suite_has_three_rounds_of_the_main_cases() {
        let options = parsed("bench --suite").expect("a flag");
        assert!(options.scenarios().into_iter().all(Scenario::is_core) && !options.scenarios().is_empty());
        let plan = Plan {
            scale: Scale::Normal,
            time: Duration::from_secs(3),
            rounds: 3,
            core: true,
            removal: RemovalPlan::default(),
            payload_bytes_min: 0,
            p99: P99_DEFAULT,
            spare_bytes: u64::MAX,
            directories: None,
        };
        assert_eq!(options.plan(), plan);
        assert_eq!(options.html, PathBuf::from("target/strandline-bench/report.html"));
    }

    #[test]
    fn p99_selects_broker_day_unless_a_workload_is_given() {
        let alone = Options::of(["bench", "--dir", "x", "--p99", "5ms"]);
        assert_eq!((alone.scenarios(), alone.plan().p99), (vec![Scenario::BrokerDay], Duration::from_millis(5)));
        assert!(alone.load_test.is_none());
        assert!(Options::of(["bench", "--logs", "100", "--p99", "5ms"]).load_test.is_some());
    }

    #[test]
    fn smoke_and_full_mean_everything() {
        for line in ["bench --smoke", "bench --full"] {
            let options = parsed(line).expect(line);
            assert_eq!(options.scenarios(), Scenario::ALL);
            assert!(!options.plan().core);
        }
    }

    #[test]
    fn the_scenario_flag_is_repeatable() {
        let options =
            parsed("bench --scenario recovery --scenario append-latency --smoke --rounds 2").expect("options");
        assert_eq!(options.scenarios(), [Scenario::AppendLatency, Scenario::Recovery]);
        let time = Duration::from_millis(200);
        assert_eq!(
            options.plan(),
            Plan {
                scale: Scale::Smoke,
                time,
                rounds: 2,
                core: false,
                removal: RemovalPlan::default(),
                payload_bytes_min: 0,
                p99: P99_DEFAULT,
                spare_bytes: u64::MAX,
                directories: None
            }
        );
    }

    #[test]
    fn how_files_are_removed_can_be_set() {
        let options =
            parsed("bench --scenario orphans --removal-batch 8 --removal-workers 2 --directories 2k").expect("options");
        let plan = options.plan();
        assert_eq!(plan.removal, RemovalPlan { batch: Some(8), workers: Some(2) });
        assert_eq!(plan.directories, Some(2_000));
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for line in [
            "bench --scenario nothing",
            "bench --seconds 0",
            "bench --smoke --full",
            "bench --suite --scenario idle",
            "bench --suite --logs 5",
            "bench --rounds 0",
            "bench --removal-batch 0",
            "bench --removal-workers 9",
        ] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }
}
