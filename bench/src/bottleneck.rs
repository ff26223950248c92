//! Measures the use of each resource during a trial, and names the one that was nearest to saturation.

use crate::metrics::{Figures, Metric};
use crate::subject::Subject;
use strandline_measure::{Window, mib, process};

/// Cumulative counters. Reads do not count, since a catch-up reader takes whatever bandwidth is left.
pub struct Usage {
    written_bytes: f64,
    shard_seconds: f64,
    throttled_seconds: f64,
    stolen_seconds: f64,
}

impl Usage {
    pub fn of(subject: &Subject) -> Usage {
        Usage {
            written_bytes: process::disk_written_bytes(),
            shard_seconds: process::thread_seconds("strandline-0"),
            throttled_seconds: subject.throttled().as_secs_f64(),
            stolen_seconds: stolen_seconds(&std::fs::read_to_string("/proc/stat").unwrap_or_default()),
        }
    }

    /// The use since `before`, per second of `window`.
    pub fn since(&self, before: &Usage, window: &Window) -> Figures {
        let seconds = window.seconds();
        Figures::from([
            (Metric::Traffic, mib((self.written_bytes - before.written_bytes) as u64) / seconds),
            (Metric::Throttled, 100.0 * (self.throttled_seconds - before.throttled_seconds) / seconds),
            (Metric::ShardCpu, 100.0 * (self.shard_seconds - before.shard_seconds) / seconds),
            (Metric::Steal, 100.0 * (self.stolen_seconds - before.stolen_seconds) / seconds),
            (Metric::CpuPercent, 100.0 * window.cpu_seconds() / seconds),
        ])
    }
}

/// The time for which a hypervisor has withheld an average core. See proc_stat(5).
fn stolen_seconds(stat: &str) -> f64 {
    let ticks = stat.split_whitespace().nth(8).and_then(|ticks| ticks.parse().ok()).unwrap_or(0.0);
    let cores = stat.lines().skip(1).take_while(|line| line.starts_with("cpu")).count();
    ticks / 100.0 / cores.max(1) as f64
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bottleneck {
    Steal,
    Removal,
    Shard,
    Cores,
    Bandwidth,
    Flushes,
}

/// How busy each resource was, in percent.
pub struct Utilization {
    pub steal: f64,
    pub throttled: f64,
    pub shard: f64,
    pub cores: f64,
    pub bandwidth: f64,
}

impl Utilization {
    /// `value` looks up the figures of [`Usage::since`].
    pub fn of(value: impl Fn(Metric) -> Option<f64>, cores: usize, drive_mib_per_second: f64) -> Option<Utilization> {
        Some(Utilization {
            steal: value(Metric::Steal)?,
            throttled: value(Metric::Throttled)?,
            shard: value(Metric::ShardCpu)?,
            cores: value(Metric::CpuPercent)? / cores.max(1) as f64,
            bandwidth: 100.0 * value(Metric::Traffic)? / drive_mib_per_second,
        })
    }

    /// Group commit always keeps a flush in flight, so flushes are the limit if nothing else is.
    pub fn bottleneck(&self) -> Bottleneck {
        let candidates = [
            // It comes in pauses of many milliseconds, so a few percent decide the p99.
            (30.0 * self.steal, Bottleneck::Steal),
            (10.0 * self.throttled, Bottleneck::Removal),
            (self.shard, Bottleneck::Shard),
            (self.cores, Bottleneck::Cores),
            (self.bandwidth, Bottleneck::Bandwidth),
            (70.0, Bottleneck::Flushes),
        ];
        candidates.into_iter().max_by(|one, other| one.0.total_cmp(&other.0)).expect("there are candidates").1
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn stolen_time_is_per_core() {
        let stat = "cpu  1 2 3 4 5 6 7 800 9 10\ncpu0 1 2 3 4 5 6 7 500 0 0\ncpu1 0 0 0 0 0 0 0 300 0 0\nintr 5\n";
        assert_eq!([stat, ""].map(super::stolen_seconds), [4.0, 0.0]);
    }
}
