//! Records each run of a tier as a line of JSON, and formats the runs as a table. `strandline-campaign` and
//! `strandline-powercut` share one record file.

use crate::tiers::Tally;
use serde::{Deserialize, Serialize};
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;

/// One run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Run {
    /// When it ended, UTC.
    pub date: String,
    /// Which tier.
    pub tier: String,
    /// The first case, or the first seed if a seed determines many cases.
    pub from: u64,
    /// One past the last.
    pub to: u64,
    /// How many cases were run.
    pub runs: u64,
    /// The tier's total number of cases, if it is finite.
    pub of: Option<u64>,
    /// The crash and fault counts.
    pub tally: Tally,
    /// The host's kernel release.
    pub kernel: String,
    /// The file system under test, or "simulated" for the simulated disk.
    pub file_system: String,
    /// The commit under test.
    pub commit: String,
    /// How long it took.
    pub seconds: f64,
    /// Cases that violated an invariant.
    pub violations: u64,
}

/// The environment of a run.
#[derive(Debug)]
pub struct Host {
    /// Its kernel.
    pub kernel: String,
    /// The file system under test.
    pub file_system: String,
    /// The commit under test: `STRANDLINE_COMMIT`, or else the sources' Git commit.
    pub commit: String,
}

impl Host {
    /// Probes the host. The test files are on `file_system`.
    #[must_use]
    pub fn probe(file_system: impl Into<String>) -> Host {
        Host {
            kernel: rustix::system::uname().release().to_string_lossy().into_owned(),
            file_system: file_system.into(),
            commit: std::env::var("STRANDLINE_COMMIT").unwrap_or_else(|_| strandline_measure::host::commit(true)),
        }
    }
}

/// The file system name that is recorded for the simulated disk.
pub const SIMULATED: &str = "simulated";

/// The file system of the temporary directory.
#[must_use]
pub fn temp_file_system() -> String {
    strandline_measure::Host::probe(&std::env::temp_dir()).mount.filesystem
}

/// Reads a record's runs. A missing file has none.
///
/// # Panics
/// If a line does not parse.
#[must_use]
pub fn read(path: &Path) -> Vec<Run> {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let lines = text.lines().filter(|line| !line.is_empty());
    lines.map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{}: {error}", path.display()))).collect()
}

/// Adds a run.
///
/// # Panics
/// When it cannot be written.
pub fn add(path: &Path, run: &Run) {
    let line = serde_json::to_string(run).expect("plain data") + "\n";
    let file = std::fs::OpenOptions::new().create(true).append(true).open(path);
    // One write, so that the lines of concurrent runs do not mix.
    let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
    written.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
}

impl Run {
    /// A run that ends now, of cases `from..to`.
    #[must_use]
    pub fn ended(tier: &str, (from, to): (u64, u64), host: Host) -> Run {
        Run {
            date: format!("{:.0}", jiff::Timestamp::now()),
            tier: tier.to_owned(),
            from,
            to,
            runs: 0,
            of: None,
            tally: Tally::default(),
            kernel: host.kernel,
            file_system: host.file_system,
            commit: host.commit,
            seconds: 0.0,
            violations: 0,
        }
    }
}

/// The case at which a tier resumes on this file system: the end of the contiguous passing runs from case 0.
#[must_use]
pub fn next(runs: &[Run], tier: &str, file_system: &str) -> u64 {
    let is_wanted = |run: &&Run| run.tier == tier && run.file_system == file_system && run.violations == 0;
    let of_tier = runs.iter().filter(is_wanted);
    let mut pieces: Vec<(u64, u64)> = of_tier.map(|run| (run.from, run.to)).collect();
    pieces.sort_unstable();
    pieces.into_iter().fold(0, |end, (from, to)| if from <= end { end.max(to) } else { end })
}

/// A table of all runs, and the sums of each tier.
#[must_use]
pub fn table(runs: &[Run]) -> String {
    let mut text = String::from(
        "| date | tier | cases | runs | crashes | dropped changes | faults | kernel | file system | commit | seconds | violations |\n\
         |---|---|---|---|---|---|---|---|---|---|---|---|\n",
    );
    for run in runs {
        let Tally { crashes, dropped, faults } = run.tally;
        let of = run.of.map_or(String::new(), |of| format!(" of {of}"));
        let _ = writeln!(
            text,
            "| {} | {} | {}..{}{of} | {} | {crashes} | {dropped} | {faults} | {} | {} | {} | {:.0} | {} |",
            run.date,
            run.tier,
            run.from,
            run.to,
            run.runs,
            run.kernel,
            run.file_system,
            run.commit,
            run.seconds,
            run.violations
        );
    }
    let mut tiers: Vec<(&str, &str)> = runs.iter().map(|run| (&*run.tier, &*run.file_system)).collect();
    tiers.sort_unstable();
    tiers.dedup();
    for (tier, file_system) in tiers {
        let of_tier = runs.iter().filter(|run| run.tier == tier && run.file_system == file_system);
        let (mut sum, mut count, mut violations, mut seconds) = (Tally::default(), 0, 0, 0.0);
        for run in of_tier {
            sum += run.tally;
            count += run.runs;
            violations += run.violations;
            seconds += run.seconds;
        }
        let Tally { crashes, dropped, faults } = sum;
        let _ = writeln!(
            text,
            "{tier}, {file_system}: {count} runs, {crashes} crashes, {dropped} dropped changes, {faults} faults, {seconds:.0} s, {violations} \
             violations in all"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(tier: &str, file_system: &str, cases: (u64, u64), violations: u64) -> Run {
        Run { violations, ..Run::ended(tier, cases, Host::probe(file_system)) }
    }

    #[test]
    fn a_tier_resumes_after_its_contiguous_passing_runs_on_that_file_system() {
        let runs = [
            run("t3", "ext4", (0, 8), 0),
            run("t3", "xfs", (0, 3), 0),
            run("t3", "ext4", (8, 12), 0),
            run("t3", "ext4", (20, 30), 0),
            run("t3", "ext4", (12, 19), 1),
        ];
        assert_eq!((next(&runs, "t3", "ext4"), next(&runs, "t3", "xfs"), next(&runs, "t1", SIMULATED)), (12, 3, 0));
    }

    #[test]
    fn a_record_holds_what_was_added_and_the_table_has_a_sum_for_each_tier_and_file_system() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("record");
        assert!(read(&path).is_empty());
        for file_system in ["ext4", "xfs", "ext4"] {
            let tally = Tally { crashes: 40, dropped: 1_000, faults: 0 };
            add(&path, &Run { runs: 40, tally, ..run("t3", file_system, (0, 1), 0) });
        }
        let table = table(&read(&path));
        assert_eq!(table.lines().filter(|line| line.contains("| t3 | 0..1 | 40 |")).count(), 3);
        assert!(table.contains("t3, ext4: 80 runs, 80 crashes, 2000 dropped changes"), "{table}");
        assert!(table.contains("t3, xfs: 40 runs"), "{table}");
    }
}
