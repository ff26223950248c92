//! Measures the use of each resource during a trial, and names the one that was nearest to saturation.

use crate::metrics::{Figures, Metric};
use crate::subject::Subject;
use strandline_measure::{Window, mib, process};

/// Cumulative counters. Reads do not count, since a catch-up reader takes whatever bandwidth is left.
pub struct Usage {
    written_bytes: f64,
    shard_seconds: f64,
    throttled_seconds: f64,
    cores: CoreTimes,
}

impl Usage {
    pub fn of(subject: &Subject) -> Usage {
        Usage {
            written_bytes: process::disk_written_bytes(),
            shard_seconds: process::thread_seconds("strandline-0"),
            throttled_seconds: subject.throttled().as_secs_f64(),
            cores: CoreTimes::parse(&std::fs::read_to_string("/proc/stat").unwrap_or_default()),
        }
    }

    /// The use since `before`, per second of `window`.
    pub fn since(&self, before: &Usage, window: &Window) -> Figures {
        let seconds = window.seconds();
        Figures::from([
            (Metric::Traffic, mib((self.written_bytes - before.written_bytes) as u64) / seconds),
            (Metric::Throttled, 100.0 * (self.throttled_seconds - before.throttled_seconds) / seconds),
            (Metric::ShardCpu, 100.0 * (self.shard_seconds - before.shard_seconds) / seconds),
            (Metric::Steal, 100.0 * (self.cores.stolen - before.cores.stolen) / seconds),
            (Metric::HostCpu, 100.0 * (self.cores.busy - before.cores.busy) / seconds),
            (Metric::CpuPercent, 100.0 * window.cpu_seconds() / seconds),
        ])
    }
}

/// The seconds of an average core of the machine.
#[derive(Debug, PartialEq)]
struct CoreTimes {
    busy: f64,
    /// Withheld by a hypervisor.
    stolen: f64,
}

impl CoreTimes {
    /// `cpu user nice system idle iowait irq softirq steal`, in hundredths of a second (proc_stat(5)).
    fn parse(stat: &str) -> CoreTimes {
        let cores = stat.lines().skip(1).take_while(|line| line.starts_with("cpu")).count().max(1) as f64;
        let seconds = |field| {
            let ticks = stat.split_whitespace().nth(field).and_then(|ticks| ticks.parse().ok());
            ticks.unwrap_or(0.0) / 100.0 / cores
        };
        CoreTimes { busy: [1, 2, 3, 6, 7].into_iter().map(seconds).sum(), stolen: seconds(8) }
    }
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
            // The process may have only some of the cores, or share them with others.
            cores: value(Metric::HostCpu)?.max(value(Metric::CpuPercent)? / cores.max(1) as f64),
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
    use super::*;

    #[test]
    fn times_are_per_core() {
        let stat = "cpu  200 400 600 9 9 800 1000 800 9 9\ncpu0 1 2\ncpu1 3 4\nintr 5\n";
        assert_eq!(CoreTimes::parse(stat), CoreTimes { busy: 15.0, stolen: 4.0 });
        assert_eq!(CoreTimes::parse(""), CoreTimes { busy: 0.0, stolen: 0.0 });
    }
}
