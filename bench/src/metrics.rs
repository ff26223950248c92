//! The metrics that a report can contain. External scripts read these names, so do not rename any.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
pub(crate) use strandline_measure::{PAUSED_PERCENT_MAX, is_inconclusive};
use strandline_measure::{Window, median, mib};

macro_rules! metrics {
    ($($variant:ident $name:literal $about:literal,)*) => {
        /// A measured quantity.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(into = "&'static str", try_from = "String")]
        pub enum Metric { $(#[doc = $about] $variant,)* }

        impl Metric {
            /// All metrics, in report order.
            pub const ALL: [Metric; [$($name),*].len()] = [$(Metric::$variant),*];

            /// The name in reports and in `targets.toml`.
            pub fn name(self) -> &'static str { [$($name),*][self as usize] }

            /// The explanation in the HTML report.
            pub fn about(self) -> &'static str { [$($about),*][self as usize] }
        }
    };
}

metrics! {
    P50 "p50_us" "Median latency",
    P99 "p99_us" "99th percentile latency, without the appends in left_out_percent and unserved_percent",
    P99All "p99_all_us" "99th percentile latency of all appends; a rejected one counts as the slowest",
    P999 "p999_us" "99.9th percentile latency",
    Max "max_us" "Maximum latency over all rounds",
    DeliveryP99 "delivery_p99_us" "99th percentile of the time from when a batch was due until a consumer had read it",
    RecordsPerSecond "records_per_second" "Records per second of wall time",
    MibPerSecond "mib_per_second" "Payload throughput",
    BandwidthShare "bandwidth_share_percent" "Payload throughput as a share of the drive's sequential durable write bandwidth",
    CpuPerRecord "cpu_us_per_record" "CPU time of the whole process per record",
    UsPerWrite "us_per_write" "Wall time of one append to every log, divided by the number of logs",
    SyscallsPerCommit "syscalls_per_commit" "io_uring_enter calls on the shard thread per commit",
    RecordsPerCommit "records_per_commit" "Records made durable by one commit",
    PeakRate "peak_records_per_second" "Records per second with 64 appends in flight and no background work",
    PeakP99 "peak_p99_us" "99th percentile latency at that rate",
    SaturatedRate "saturated_records_per_second" "Records per second with 64 batches in flight, a consumer and retention",
    Offered "offered_per_second" "Scheduled records per second",
    Sustained "sustained_records_per_second" "The highest rate tried at which nothing was rejected or expired unread",
    TargetP99 "target_p99_us" "The p99 that a rate has to hold",
    WithinTarget "within_target_records_per_second" "The highest rate tried that was sustained and held that p99",
    DiskP99 "disk_p99_us" "99th percentile latency of raw durable writes at the lowest rate tried",
    DiskP99All "disk_p99_all_us" "The same, including the writes that met a pause of the whole machine",
    DiskPaused "disk_paused_percent" "Share of those writes that met a pause",
    Paused "paused_percent" "Share of appends that met a pause of the whole machine, in the worst round",
    LeftOut "left_out_percent" "Share of appends left out of the latencies because the whole machine paused",
    Traffic "written_mib_per_second" "Bytes written to the disk",
    Throttled "throttled_percent" "Share of the time in which appends were delayed until space was reclaimed",
    ShardCpu "shard_cpu_percent" "CPU use of the shard's thread",
    HostCpu "host_cpu_percent" "CPU use of the whole machine, as a share of all its cores",
    OtherCpu "other_cpu_percent" "CPU use of other processes and the kernel's threads, as a share of all the machine's cores",
    Steal "steal_percent" "Share of the time in which a hypervisor withheld the cores in use",
    Turnovers "turnovers" "How often the appends replaced the data that the size limits retain",
    DiskPeak "disk_peak_factor" "Peak size of the segment files, including spare ones, divided by the size limits",
    ConsumerLag "consumer_lag_ms" "Largest lag of the tail consumers, as time of appends",
    Unserved "unserved_percent" "Share of scheduled records dropped because of back-pressure",
    Unread "unread_percent" "Share of records that expired before the consumers had read them",
    Logs "logs" "Logs that the workload appends to",
    Deleted "deleted_mib" "Payload of the deleted topic",
    RemovedMibPerSecond "removed_mib_per_second" "Removal throughput, from the deletion until the files are gone",
    WriteAmplification "write_amplification" "Bytes written per payload byte",
    Payload "payload_mib" "Payload written per round",
    Backlog "backlog_ms" "Time to finish the background work that is due",
    Passes "passes" "Sweeper passes needed to expire them",
    SegmentsPerSecond "segments_per_second" "Segments expired per second",
    DirectoriesPerSecond "directories_per_second" "Orphan directories removed per second, against remove_dir_all",
    RmDirectoriesPerSecond "rm_directories_per_second" "The same rate, against one rm -rf",
    TrashDirectoriesPerSecond "trash_directories_per_second" "The same rate, not counting the time to quarantine them",
    Unlinks "unlinks_per_1000" "Files unlinked per 1,000 expired segments",
    Rmdirs "rmdirs_per_1000" "Directories removed per 1,000 expired segments",
    Fallocates "fallocates_per_1000" "Files allocated per 1,000 expired segments",
    DiskRead "disk_read_kib" "Data read from the disk during the measurement",
    CpuPercent "cpu_percent" "CPU use of the whole process, as a share of one core",
    Open "open_ms" "Time to open the store after SIGKILL",
    Create "create_ms" "Time to create the logs and append one durable record to each",
    DiskPerLog "disk_kib_per_log" "Additional disk space per log",
    Rss "rss_mib" "Resident memory",
    CatchUp "catch_up_factor" "Read rate of the catch-up reader, divided by the append rate",
    Descriptors "descriptors" "Open file descriptors",
}

/// Values by metric.
pub(crate) type Figures = BTreeMap<Metric, f64>;

/// The metrics that apply to a window, which is one timed measurement of the store or of its baseline.
pub(crate) fn figures(window: &Window) -> Figures {
    let (records, commits, cpu) = (window.records as f64, window.commits as f64, window.cpu_seconds());
    let has_latency = !window.latency().is_empty();
    let paused = window.paused_percent();
    let all = [
        (Metric::P50, has_latency, window.quantile_us(0.5)),
        (Metric::P99, has_latency, window.quantile_us(0.99)),
        (Metric::P99All, has_latency && paused.is_some(), window.p99_all_us()),
        (Metric::Paused, paused.is_some(), paused.unwrap_or(0.0)),
        (Metric::P999, has_latency, window.quantile_us(0.999)),
        (Metric::Max, has_latency, window.quantile_us(1.0)),
        (Metric::RecordsPerSecond, records > 0.0, records / window.seconds()),
        (Metric::MibPerSecond, window.bytes > 0, mib(window.bytes) / window.seconds()),
        (Metric::CpuPerRecord, records > 0.0 && cpu > 0.0, cpu * 1e6 / records),
        // To a tenth: timers, rolls and the benchmark's own trims add up to two calls per hundred commits.
        (
            Metric::SyscallsPerCommit,
            commits > 0.0 && window.enters > 0,
            (10.0 * window.enters as f64 / commits).round() / 10.0,
        ),
        (Metric::RecordsPerCommit, commits > 0.0, records / commits),
    ];
    all.into_iter().filter_map(|(metric, applies, value)| applies.then_some((metric, value))).collect()
}

impl Metric {
    /// Whether this metric omits the appends that overlapped a pause of the whole machine.
    pub fn omits_paused(self) -> bool {
        matches!(self, Metric::P50 | Metric::P99 | Metric::P999 | Metric::Max)
    }

    /// The median over the rounds, or their maximum for a worst-case metric.
    pub fn combine(self, rounds: impl Iterator<Item = f64>) -> Option<f64> {
        use Metric::*;
        match self {
            Max | Paused | Unserved | DiskRead | Backlog | Unlinks | Rmdirs | Fallocates => {
                rounds.max_by(f64::total_cmp)
            }
            _ => median(rounds),
        }
    }
}

impl fmt::Display for Metric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl From<Metric> for &'static str {
    fn from(metric: Metric) -> &'static str {
        metric.name()
    }
}

impl TryFrom<String> for Metric {
    type Error = String;

    fn try_from(name: String) -> Result<Metric, String> {
        let known = || Metric::ALL.map(Metric::name).join(", ");
        Metric::ALL
            .into_iter()
            .find(|m| m.name() == name)
            .ok_or_else(|| format!("unknown metric {name:?}; expected one of {}", known()))
    }
}

/// One measured value and its baseline.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Measurement {
    /// The metric.
    pub metric: Metric,
    /// The store's value.
    pub value: f64,
    /// The baseline's value in the same run, if it has this metric.
    pub baseline: Option<f64>,
    /// The value for raw I/O, in cases where the baseline does more than raw I/O.
    pub raw: Option<f64>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    #[test]
    fn metric_names_round_trip() {
        for metric in Metric::ALL {
            assert_eq!(Metric::try_from(metric.name().to_owned()), Ok(metric));
        }
        assert!(Metric::try_from("p98_us".to_owned()).expect_err("unknown").contains("p99_us"));
    }

    #[test]
    fn rounds_combine_by_median_and_worst_cases_by_maximum() {
        let of = |metric: Metric, rounds: &[f64]| metric.combine(rounds.iter().copied());
        assert_eq!(of(Metric::P99, &[9.0, 1.0, 5.0]), Some(5.0));
        assert_eq!(of(Metric::P99, &[9.0, 1.0, 5.0, 6.0]), Some(5.5));
        assert_eq!(of(Metric::P99, &[7.0]), Some(7.0));
        assert_eq!(of(Metric::Max, &[9.0, 1.0, 5.0]), Some(9.0));
        assert_eq!(of(Metric::Paused, &[0.0, 36.0, 0.0]), Some(36.0));
        assert_eq!(of(Metric::P99, &[]), None);
    }

    #[test]
    fn percentiles_have_three_significant_digits() {
        let mut window = Window::new();
        for micros in 1..=1000 {
            window.took(Duration::from_micros(micros));
        }
        let figures = figures(&window);
        for (metric, expected) in [(Metric::P50, 500.0), (Metric::P99, 990.0), (Metric::Max, 1000.0)] {
            assert!((figures[&metric] / expected - 1.0).abs() < 0.001, "{metric}: {}", figures[&metric]);
        }
        assert!(!figures.contains_key(&Metric::SyscallsPerCommit), "nothing was committed");
    }

    #[test]
    fn timed_sections_and_threads_add_up() {
        let mut window = Window::new();
        let mut helper = Window::new();
        helper.took(Duration::from_micros(7));
        (helper.records, helper.bytes) = (1, 1 << 20);
        let started = Instant::now();
        for _ in 0..2 {
            let slept = window.timed(|window| {
                std::thread::sleep(Duration::from_millis(5));
                window.absorb(&helper);
                Ok::<(), std::convert::Infallible>(())
            });
            slept.expect("cannot fail");
        }
        let figures = figures(&window);
        assert_eq!(window.records, 2);
        let rate_min = 2.0 / started.elapsed().as_secs_f64();
        assert!(figures[&Metric::MibPerSecond] <= 2.0 / 0.01 && figures[&Metric::MibPerSecond] >= rate_min);
    }
}
