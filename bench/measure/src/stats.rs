//! Summary statistics.

/// The summary of one window, or the medians of several.
#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Stats {
    /// Operations per second of wall time.
    pub records_per_second: f64,
    /// Median latency.
    pub p50_us: f64,
    /// 99th percentile latency.
    pub p99_us: f64,
    /// Maximum latency.
    pub max_us: f64,
    /// CPU time of the process, producers included, per operation.
    pub cpu_us_per_record: f64,
}

impl Stats {
    /// The median of each field, or `None` without rounds.
    pub fn medians(rounds: &[Stats]) -> Option<Stats> {
        let of = |figure: fn(&Stats) -> f64| median(rounds.iter().map(figure));
        Some(Stats {
            records_per_second: of(|round| round.records_per_second)?,
            p50_us: of(|round| round.p50_us)?,
            p99_us: of(|round| round.p99_us)?,
            max_us: of(|round| round.max_us)?,
            cpu_us_per_record: of(|round| round.cpu_us_per_record)?,
        })
    }
}

/// The median, or `None` without values.
pub fn median(figures: impl Iterator<Item = f64>) -> Option<f64> {
    let mut sorted: Vec<f64> = figures.collect();
    sorted.sort_by(f64::total_cmp);
    let (low, high) = (sorted.get(sorted.len().checked_sub(1)? / 2)?, sorted.get(sorted.len() / 2)?);
    Some((low + high) / 2.0)
}

/// Bytes as MiB.
pub fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_field_gets_its_own_median() {
        let figures =
            |rate, p99_us| Stats { records_per_second: rate, p50_us: 1.0, p99_us, max_us: 9.0, cpu_us_per_record: 2.0 };
        let medians = Stats::medians(&[figures(5.0, 30.0), figures(7.0, 10.0), figures(6.0, 90.0)]);
        assert_eq!(medians, Some(figures(6.0, 30.0)));
        assert_eq!(Stats::medians(&[figures(5.0, 30.0), figures(7.0, 10.0)]), Some(figures(6.0, 20.0)));
        assert_eq!(Stats::medians(&[]), None);
    }
}
