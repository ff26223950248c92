//! The command line.

use crate::calls;
use crate::engine::Kind;
use crate::loop_drive::FileSystem;
use crate::rounds::Plan;
use crate::smooth_drive::Speed;
use clap::{Parser, Subcommand};
use std::path::PathBuf;
use std::time::Duration;
use strandline_settings::text::count_within;

/// Compares durable appends on Strandline and other embeddable engines, in alternating rounds on the same disk.
///
/// First checks with strace that each engine syncs before it acknowledges. An engine that does not is shown but
/// excluded from the comparison.
#[derive(Debug, Parser)]
#[command(name = "strandline-peers", version, args_conflicts_with_subcommands = true)]
pub struct Options {
    /// Run only this engine (repeatable) [default: all except strandline-posix]
    #[arg(long = "engine", value_name = "NAME", value_enum)]
    engines: Vec<Kind>,
    /// Run only workloads whose name contains TEXT, such as partitions (repeatable)
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub workload: Vec<String>,
    /// Create the temporary directory in DIR [default: target]
    #[arg(long, value_name = "DIR", global = true)]
    pub dir: Option<PathBuf>,
    /// Run on XFS on a write-through loop device in memory, a stand-in for NVMe; needs root and up to 16 GiB
    #[arg(long, conflicts_with = "dir", global = true)]
    pub fast: bool,
    /// Like --fast, but a cgroup limits writes to 200 MiB/s and 20,000 per second, so that the drive is the limit
    #[arg(long, conflicts_with_all = ["dir", "fast"], global = true)]
    pub capped: bool,
    /// Run on XFS on a drive in memory with one queue, even bandwidth and a fixed latency; needs root, FUSE and 13 GiB
    ///
    /// SPEED is MiB/s, requests/s and latency in microseconds. The default, 200,20000,200, is an NVMe drive slowed ten
    /// times. 250,3000,700 is like a cloud volume. A fourth number adds a write cache, whose flush takes that many
    /// microseconds.
    #[arg(long, value_name = "SPEED", num_args = 0..=1, default_missing_value = "200,20000,200")]
    #[arg(conflicts_with_all = ["dir", "fast", "capped"], global = true)]
    pub smooth: Option<Speed>,
    /// Instead of the workloads, compare append p99 of 16 KiB batches with raft-engine's under random arrivals
    ///
    /// LOADS are percentages of Strandline's saturated rate [default: 10,30,50,70]
    #[arg(long, value_name = "LOADS", num_args = 0..=1, value_delimiter = ',', default_missing_value = "10,30,50,70")]
    #[arg(value_parser = count_within::<u32, 1, 100>, conflicts_with_all = ["engines", "workload"])]
    curve: Vec<u32>,
    /// Instead of the workloads, compare the automatic write route with the fixed ones and raft-engine on nine drives
    ///
    /// Takes about 30 minutes, and exits with 1 if the automatic route misses a target. DRIVES selects those whose name
    /// contains one of the texts, such as ext4,disk. The drive named disk is that of --dir; the others need root,
    /// FUSE and 19 GiB of memory.
    #[arg(long, value_name = "DRIVES", num_args = 0..=1, value_delimiter = ',', default_missing_value = "")]
    #[arg(conflicts_with_all = ["engines", "workload", "curve", "fast", "capped", "smooth", "svg"])]
    pub matrix: Vec<String>,
    /// Seconds per engine and round [default: 4; --matrix: 2]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: Option<u64>,
    /// Rounds per workload [default: 5; --matrix: 3; --smoke: 1]
    #[arg(long, value_name = "N", value_parser = count_within::<u32, 1, 1_000>)]
    rounds: Option<u32>,
    /// Extend each round of partitions until N MiB of payload are written; published figures use 768
    #[arg(long, value_name = "N", default_value_t = 0)]
    min_payload_mib: u32,
    /// Run every workload once at a tiny size, as a functional check
    #[arg(long)]
    smoke: bool,
    /// Skip the durability check; the results may not be comparable
    #[arg(long)]
    pub unchecked: bool,
    /// Also write the report as Markdown
    #[arg(long, value_name = "FILE")]
    pub markdown: Option<PathBuf>,
    /// Also write the report as JSON
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Also write a chart as SVG
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
    /// Runs in place of the comparison.
    #[command(subcommand)]
    pub action: Option<Action>,
}

/// Subcommands.
#[derive(Debug, Subcommand)]
pub enum Action {
    /// Time everything that users call against the fastest peer with the same durability, and print the worst first
    ///
    /// The peers are fjall, redb, raft-engine, plain files, Redis, NATS and Kafka's cleaner. The last three need
    /// redis-server, nats-server 2.10 or later, and java 25 on PATH. A row whose peer is missing is listed as not
    /// measured. All rows take about 45 minutes, and need 10 GiB in --dir. Exits with 1 if a side fails.
    Calls(calls::Options),
    /// Internal: run one side or server of calls as a child process
    #[command(hide = true)]
    CallsPart {
        /// The request, as JSON
        request: String,
    },
    /// Run only the durability check
    Syncs {
        /// Appends per engine
        #[arg(long, value_name = "N", default_value_t = 200, value_parser = count_within::<u64, 1, 100_000>)]
        appends: u64,
        /// Negative control: disable syncing where possible, and expect each of those engines to fail the check
        #[arg(long)]
        unsynced: bool,
    },
    /// Internal: run one engine as a child process
    #[command(hide = true)]
    Part {
        /// The part, as JSON
        part: String,
    },
    /// Internal: serve the drive of --smooth as a child process
    #[command(hide = true)]
    SmoothDrive {
        /// As for --smooth
        speed: Speed,
        /// The file system to create
        file_system: FileSystem,
        /// The size
        gib: usize,
    },
}

impl Options {
    /// The selected engines, deduplicated and in run order.
    pub fn engines(&self) -> Vec<Kind> {
        match self.engines.as_slice() {
            [] => Kind::MEASURED.to_vec(),
            named => {
                let all = Kind::MEASURED.into_iter().chain([Kind::StrandlinePosix]);
                all.filter(|kind| named.contains(kind)).collect()
            }
        }
    }

    /// The loads of `--curve` in ascending order, or none without it.
    pub fn loads(&self) -> Vec<u32> {
        let mut loads = self.curve.clone();
        loads.sort_unstable();
        loads.dedup();
        loads
    }

    /// The duration and size of the run.
    pub fn plan(&self) -> Plan {
        let (window, rounds) = match self.smoke {
            true => (Duration::from_millis(200), 1),
            false if self.matrix.is_empty() => (Duration::from_secs(4), 5),
            false => (Duration::from_secs(2), 3),
        };
        let window = self.seconds.map_or(window, Duration::from_secs);
        Plan {
            window,
            rounds: self.rounds.unwrap_or(rounds),
            small: self.smoke,
            turnovers: if self.matrix.is_empty() { 2 } else { 1 },
            payload_bytes_min: u64::from(self.min_payload_mib) << 20,
        }
    }

    /// Appends per engine in the durability check that precedes a run.
    pub fn appends(&self) -> u64 {
        if self.smoke { 20 } else { 200 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Options, clap::Error> {
        Options::try_parse_from(line.split_whitespace())
    }

    #[test]
    fn no_argument_means_everything() {
        let options = parsed("peers").expect("no argument");
        assert_eq!((options.engines(), options.appends()), (Kind::MEASURED.to_vec(), 200));
        assert_eq!((options.plan().rounds, options.plan().window), (5, Duration::from_secs(4)));
        assert!(!options.plan().small && !options.unchecked);
    }

    #[test]
    fn engines_are_named_and_repeated() {
        let options = parsed("peers --engine naive --engine strandline --smoke --rounds 2").expect("options");
        assert_eq!(options.engines(), [Kind::Strandline, Kind::Naive]);
        assert_eq!((options.plan().rounds, options.plan().small), (2, true));
    }

    #[test]
    fn the_curve_and_the_smooth_drive_have_defaults() {
        let options = parsed("peers --curve --smooth").expect("options");
        assert_eq!((options.loads(), options.smooth), (vec![10, 30, 50, 70], "200,20000,200".parse().ok()));
        assert_eq!(parsed("peers --curve 90,5,90").expect("options").loads(), [5, 90]);
        assert!(parsed("peers").expect("options").loads().is_empty());
        for line in ["peers --curve 0", "peers --curve --engine naive", "peers --smooth --fast", "peers --smooth 1"] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for line in ["peers --engine nothing", "peers --seconds 0", "peers --rounds 0", "peers syncs --appends 0"] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }

    #[test]
    fn every_engine_is_called_the_same_everywhere() {
        use clap::ValueEnum;
        for kind in Kind::value_variants() {
            assert_eq!(kind.to_possible_value().expect("none is hidden").get_name(), kind.name());
        }
    }
}
