//! The load test's flags, all checked before anything runs.

use anyhow::{Context, Result, anyhow, ensure};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline::{Bound, Policy};
use strandline_settings::settings::Settings;
use strandline_settings::text::{count_within, time_with_units};

/// An upper bound on the framing bytes of one record in a batch.
const RECORD_OVERHEAD_BYTES: u64 = 32;
/// The minimum number of batches per trial for a meaningful p99.
pub(crate) const BATCHES_MIN: f64 = 100.0;

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Load test (any of these runs your own workload instead of the scenarios)")]
#[group(conflicts_with_all = ["suite", "scenarios", "list", "smoke", "full", "rounds", "directories", "min_payload_mib", "removal_batch", "removal_workers"])]
pub(crate) struct LoadTest {
    /// The store's TOML configuration; STRANDLINE_* variables apply too
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Number of logs; each batch goes to a random one
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = count_within::<u32, 1, { u64::MAX }>)]
    pub logs: u32,
    /// Size of a record
    #[arg(long, value_name = "SIZE", default_value = "1KiB", value_parser = size)]
    pub record_bytes: u64,
    /// Records per batch
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = count_within::<u32, 1, { u64::MAX }>)]
    pub batch_records: u32,
    /// Records per second that must hold the target; otherwise the exit status is 1
    #[arg(long, value_name = "N", value_parser = count_within::<u32, 1, 100_000_000>)]
    pub rate: Option<u32>,
    /// Tail consumers, each of which reads every log
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = count_within::<u8, 0, 64>)]
    pub consumers: u8,
    /// Retention per log, as an age (30s) or a size (256MiB). Only sealed segments expire
    #[arg(long, value_name = "LIMIT", value_parser = retention)]
    pub retention: Option<Policy>,
    /// Target for the p99 of durable appends, counted from their scheduled time. On its own, this runs the
    /// broker-day scenario with that target. If no rate holds it or that scenario is inconclusive, the exit status is 1
    #[arg(long, value_name = "TIME", default_value = "10ms", value_parser = target)]
    pub p99: Duration,
    /// Repeat the test for 2 to 4 values of one store setting, such as shards=1,2
    #[arg(long, value_name = "SETTING=A,B")]
    compare: Option<String>,
}

/// The flags that describe a workload, which is all of them but `--p99`.
pub(crate) const WORKLOAD_FLAGS: [&str; 8] =
    ["config", "logs", "record_bytes", "batch_records", "rate", "consumers", "retention", "compare"];

fn size(text: &str) -> Result<u64> {
    parse_size::parse_size(text).ok().filter(|bytes| *bytes > 0).context("expected a size such as 512 or 16KiB")
}

fn target(text: &str) -> Result<Duration> {
    let target = time_with_units(text).context("expected a time such as 10ms")?;
    ensure!(!target.is_zero(), "it must be more than 0");
    Ok(target)
}

fn retention(text: &str) -> Result<Policy> {
    if text.ends_with(['B', 'b']) {
        return Ok(Policy { max_bytes: Bound::Is(size(text)?), ..Policy::default() });
    }
    let age = time_with_units(text).context("expected an age such as 30s, or a size such as 256MiB")?;
    Ok(Policy { max_age_ms: Bound::Is(age.as_millis().try_into()?), ..Policy::default() })
}

impl LoadTest {
    pub(crate) fn batch_bytes(&self) -> u64 {
        self.record_bytes.saturating_add(RECORD_OVERHEAD_BYTES).saturating_mul(self.batch_records.into())
    }

    /// The name and settings of each store to test, for trials of length `time`.
    pub(crate) fn variants(
        &self,
        root: &Path,
        time: Duration,
        environment: &[(OsString, OsString)],
    ) -> Result<Vec<(String, Settings)>> {
        let batches =
            self.rate.map_or(BATCHES_MIN, |rate| f64::from(rate) / f64::from(self.batch_records) * time.as_secs_f64());
        ensure!(
            batches >= BATCHES_MIN,
            "--rate gives {batches:.0} batches per trial, but a p99 needs {BATCHES_MIN}: raise --rate or --seconds"
        );
        let Some(compare) = &self.compare else {
            return Ok(vec![("store".to_owned(), self.settings(root, environment, None)?)]);
        };
        let (name, values) = compare.split_once('=').unwrap_or_default();
        let values: Vec<_> = values.split(',').map(str::trim).collect();
        ensure!(
            (2..=4).contains(&values.len()) && !values.contains(&""),
            "--compare {compare:?}: expected a setting and 2 to 4 values, such as shards=1,2"
        );
        values
            .iter()
            .map(|value| {
                Ok((
                    format!("{name}={value}"),
                    self.settings(root, environment, Some((name, value))).context("--compare")?,
                ))
            })
            .collect()
    }

    fn settings(
        &self,
        root: &Path,
        environment: &[(OsString, OsString)],
        change: Option<(&str, &str)>,
    ) -> Result<Settings> {
        let mut settings = Settings::load(root, self.config.as_deref(), environment.iter().cloned())
            .map_err(|error| anyhow!("{error}"))?;
        if let Some((name, value)) = change {
            settings = settings.with(name, value).map_err(|error| anyhow!("{error}"))?;
        }
        let config = &settings.config;
        for (flags, needed, setting, limit) in [
            ("--logs", self.logs.into(), "logs_max", config.logs_max as u64),
            ("--batch-records", self.batch_records.into(), "batch_records_max", config.batch_records_max.into()),
            (
                "--record-bytes times --batch-records",
                self.batch_bytes(),
                "batch_bytes_max",
                config.batch_bytes_max.into(),
            ),
        ] {
            ensure!(
                needed <= limit,
                "{flags} needs {setting} = {needed}, but it is {limit}: raise it in --config, or lower the load"
            );
        }
        Ok(settings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    fn variants(flags: &str) -> Result<Vec<(String, Settings)>> {
        let options = crate::options::Options::try_parse_from(["bench"].into_iter().chain(flags.split_whitespace()))?;
        options.load_test.context("no load test")?.variants(Path::new("store"), Duration::from_secs(1), &[])
    }

    #[test]
    fn a_bad_combination_names_its_cause() {
        for (flags, cause) in [
            ("--smoke", "no load test"),
            ("--logs 5 --smoke", "cannot be used with"),
            ("--logs 20000", "logs_max"),
            ("--record-bytes 64KiB --batch-records 16", "batch_bytes_max"),
            ("--rate 500 --batch-records 10", "a p99 needs"),
            ("--retention 5", "an age"),
            ("--p99 0s", "--p99"),
            ("--compare shards", "2 to 4 values"),
            ("--compare shard=1,2", "did you mean `shards`"),
            ("--compare shards=1,0", "out of range"),
            ("--compare logs_max=500,5", "logs_max"),
        ] {
            let error = format!("{:#}", variants(flags).expect_err(flags));
            assert!(error.contains(cause), "{flags}: {error}");
        }
    }

    #[test]
    fn each_compared_value_gets_a_store() {
        let variants = variants("--compare shards=1,3").expect("valid");
        assert_eq!(
            Vec::from_iter(variants.iter().map(|(name, settings)| (&**name, settings.config.shards))),
            [("shards=1", 1), ("shards=3", 3)]
        );
    }
}
