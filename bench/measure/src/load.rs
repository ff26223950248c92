//! Measures background load, which is the CPU time that other processes use during a run.

use std::time::Instant;

/// Ticks per second in `/proc` (USER_HZ), on every architecture that Rust's Linux targets run on.
const TICKS_PER_SECOND: f64 = 100.0;

/// A running measurement of background load.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    started: Instant,
    others: u64,
}

impl Load {
    /// Starts measuring.
    pub fn watch() -> Load {
        Load { started: Instant::now(), others: others() }
    }

    /// The average number of cores that other processes have used since the start. Steal time is not theirs.
    pub fn cores_of_others(self) -> f64 {
        let ticks = others().saturating_sub(self.others) as f64;
        ticks / TICKS_PER_SECOND / self.started.elapsed().as_secs_f64().max(1.0)
    }
}

/// CPU ticks spent outside this process and its reaped children.
fn others() -> u64 {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    busy(&read("/proc/stat")).saturating_sub(own(&read("/proc/self/stat")))
}

/// Sums `cpu user nice system idle iowait irq softirq steal ..` (proc_stat(5)), except idle, iowait and steal. Guest
/// time is included in user.
fn busy(stat: &str) -> u64 {
    let fields = stat.lines().next().unwrap_or_default().split_whitespace().skip(1).take(7);
    let counted = fields.enumerate().filter(|(at, _)| !matches!(at, 3 | 4));
    counted.filter_map(|(_, ticks)| ticks.parse::<u64>().ok()).sum()
}

/// `pid (name) state ..`: fields 14 to 17 are the time of the process and of its children (proc_pid_stat(5)).
fn own(stat: &str) -> u64 {
    let behind_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    behind_name.split_whitespace().skip(11).take(4).filter_map(|ticks| ticks.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_taken_from_the_right_fields() {
        assert_eq!(busy("cpu  1 20 300 4000 50000 600000 7000000 80000000 9 9\ncpu0 5 5 5"), 7_600_321);
        assert_eq!(own("7 (a b) c) S 1 1 1 0 -1 4194304 1 2 3 4 10 200 3000 40000 20 0"), 43_210);
        assert_eq!((busy(""), own("")), (0, 0));
    }

    #[test]
    fn the_measured_load_is_plausible() {
        let load = Load::watch();
        std::thread::sleep(std::time::Duration::from_millis(50));
        let cores = std::thread::available_parallelism().map_or(1, usize::from) as f64;
        assert!((0.0..=4.0 * cores + 4.0).contains(&load.cores_of_others()));
    }
}
