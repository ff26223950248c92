//! Measures the use of each resource during a trial, and names the one that was nearest to saturation.

use crate::cores;
use crate::metrics::{Figures, Metric};
use crate::subject::Subject;
use strandline_measure::{Window, mib, process};

/// From this share of the machine on, other processes are blamed for a lack of CPU time.
pub(crate) const OTHER_CPU_PERCENT_MIN: f64 = 25.0;

/// Cumulative counters. Reads do not count, since a catch-up reader takes whatever bandwidth is left.
pub(crate) struct Usage {
    written_bytes: f64,
    shard_seconds: f64,
    throttled_seconds: f64,
    cores: CoreTimes,
}

impl Usage {
    pub(crate) fn of(subject: &Subject) -> Usage {
        Usage {
            written_bytes: process::disk_written_bytes(),
            shard_seconds: process::thread_seconds("strandline-0"),
            throttled_seconds: subject.throttled().as_secs_f64(),
            cores: CoreTimes::read(),
        }
    }

    /// The use since `before`, per second of `window`.
    pub(crate) fn since(&self, before: &Usage, window: &Window) -> Figures {
        let seconds = window.seconds();
        let busy = self.cores.busy - before.cores.busy;
        let own = window.cpu_seconds() / self.cores.count.max(1) as f64;
        Figures::from([
            (Metric::Traffic, mib((self.written_bytes - before.written_bytes) as u64) / seconds),
            (Metric::Throttled, 100.0 * (self.throttled_seconds - before.throttled_seconds) / seconds),
            (Metric::ShardCpu, 100.0 * (self.shard_seconds - before.shard_seconds) / seconds),
            (Metric::Steal, 100.0 * (self.cores.stolen - before.cores.stolen) / seconds),
            (Metric::HostCpu, 100.0 * busy / seconds),
            (Metric::OtherCpu, 100.0 * (busy - own).max(0.0) / seconds),
            (Metric::CpuPercent, 100.0 * window.cpu_seconds() / seconds),
        ])
    }
}

/// Whether a hypervisor has withheld a core since boot.
pub(crate) fn has_ever_stolen() -> bool {
    CoreTimes::read().stolen > 0.0
}

/// The seconds of an average core.
#[derive(Debug, Default, PartialEq)]
struct CoreTimes {
    /// The number of the machine's cores.
    count: usize,
    /// Of all those cores. It excludes steal time.
    busy: f64,
    /// Withheld by a hypervisor, of the cores that this thread may use.
    stolen: f64,
}

impl CoreTimes {
    fn read() -> CoreTimes {
        CoreTimes::parse(&std::fs::read_to_string("/proc/stat").unwrap_or_default(), &cores::allowed())
    }

    /// `cpuN user nice system idle iowait irq softirq steal`, in hundredths of a second (proc_stat(5)).
    fn parse(stat: &str, allowed: &[usize]) -> CoreTimes {
        let mut all = Vec::new();
        for line in stat.lines().skip(1).map_while(|line| line.strip_prefix("cpu")) {
            let fields = Vec::from_iter(line.split_whitespace().map(|field| field.parse::<u64>().unwrap_or(0)));
            if let [core, user, nice, system, _, _, irq, softirq, steal, ..] = fields[..] {
                all.push((allowed.contains(&(core as usize)), user + nice + system + irq + softirq, steal));
            }
        }
        // A container may number its cores anew in this file.
        let has_allowed = all.iter().any(|(is_allowed, ..)| *is_allowed);
        let used = all.iter().filter(|(is_allowed, ..)| *is_allowed || !has_allowed);
        let mean = |ticks: Vec<u64>| ticks.iter().sum::<u64>() as f64 / 100.0 / ticks.len().max(1) as f64;
        CoreTimes {
            count: all.len(),
            busy: mean(all.iter().map(|(_, busy, _)| *busy).collect()),
            stolen: mean(used.map(|(.., steal)| *steal).collect()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bottleneck {
    Steal,
    Others,
    Removal,
    Shard,
    Cores,
    Bandwidth,
    Flushes,
}

/// How busy each resource was, in percent.
pub(crate) struct Utilization {
    pub steal: f64,
    pub others: f64,
    pub throttled: f64,
    pub shard: f64,
    pub cores: f64,
    pub bandwidth: f64,
}

impl Utilization {
    /// `value` looks up the figures of [`Usage::since`].
    pub(crate) fn of(
        value: impl Fn(Metric) -> Option<f64>,
        cores: usize,
        drive_mib_per_second: f64,
    ) -> Option<Utilization> {
        Some(Utilization {
            steal: value(Metric::Steal)?,
            others: value(Metric::OtherCpu).unwrap_or(0.0),
            throttled: value(Metric::Throttled)?,
            shard: value(Metric::ShardCpu)?,
            // The process may have only some of the cores, or share them with others.
            cores: value(Metric::HostCpu)?.max(value(Metric::CpuPercent)? / cores.max(1) as f64),
            bandwidth: 100.0 * value(Metric::Traffic)? / drive_mib_per_second,
        })
    }

    /// Group commit always keeps a flush in flight, so flushes are the limit if nothing else is.
    pub(crate) fn bottleneck(&self) -> Bottleneck {
        let candidates = [
            // It comes in pauses of many milliseconds, so a few percent decide the p99.
            (30.0 * self.steal, Bottleneck::Steal),
            (10.0 * self.throttled, Bottleneck::Removal),
            (self.shard, Bottleneck::Shard),
            (self.cores, Bottleneck::Cores),
            (self.bandwidth, Bottleneck::Bandwidth),
            (70.0, Bottleneck::Flushes),
        ];
        let busiest = candidates.into_iter().max_by(|one, other| one.0.total_cmp(&other.0));
        match busiest.expect("there are candidates").1 {
            // Other processes use up a hypervisor's quota too, and so cause steal time.
            Bottleneck::Steal | Bottleneck::Cores if self.others >= OTHER_CPU_PERCENT_MIN => Bottleneck::Others,
            bottleneck => bottleneck,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steal_is_the_steal_column_of_the_cores_in_use() {
        let stat =
            "cpu  9 9 9 9 9 9 9 9 9 9\ncpu0 100 200 300 9 9 400 500 800 9 9\ncpu1 500 0 0 9 9 0 0 0 9 9\nintr 5\n";
        assert_eq!(CoreTimes::parse(stat, &[0, 1]), CoreTimes { count: 2, busy: 10.0, stolen: 4.0 });
        assert_eq!(CoreTimes::parse(stat, &[1]), CoreTimes { count: 2, busy: 10.0, stolen: 0.0 });
        assert_eq!(CoreTimes::parse(stat, &[6, 7]).stolen, 4.0);
        assert_eq!(CoreTimes::parse("", &[0]), CoreTimes::default());
    }

    #[test]
    fn the_load_of_other_processes_is_not_reported_as_steal() {
        let limit = |steal, others, cores| {
            Utilization { steal, others, throttled: 0.0, shard: 30.0, cores, bandwidth: 30.0 }.bottleneck()
        };
        assert_eq!(limit(5.0, 3.0, 60.0), Bottleneck::Steal);
        assert_eq!(limit(5.0, 50.0, 100.0), Bottleneck::Others);
        assert_eq!(limit(0.0, 50.0, 100.0), Bottleneck::Others);
        assert_eq!(limit(0.0, 30.0, 50.0), Bottleneck::Flushes);
    }
}
