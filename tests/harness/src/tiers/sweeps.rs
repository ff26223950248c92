//! Runs the sweeper over the damaged stores of [`super::corruption`]. The sweeper needs a real store, so the files are
//! written to a directory. Neither retention nor an orphan sweep in delete mode may remove a live segment.

use super::corruption::{DamagedStore, Stores};
use super::tally::Tally;
use crate::harness::violation::{Checked, broken, ensure};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use strandline::policy::{Bound, Policy};
use strandline::{Config, Store, Topic, layout};
use strandline_sweeper::clock;
use strandline_sweeper::decide::{ClockGuard, ClockReading, Mode, ReviewLimits, Skipped};
use strandline_sweeper::orphans::{OrphanLimits, OrphanSkip, OrphanSweep};
use strandline_sweeper::pass::{Limits, Sweep};
use tempfile::TempDir;

/// The guarantee that no live segment is removed.
pub const KEPT: &str = "no live segment is swept because of damage";

/// A skipped pass removes nothing, so it proves nothing.
const PASSES_RUN: &str = "the sweeper makes its passes over a damaged store";

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;
/// Segments older than this expire.
const AGE_MAX_MS: u64 = HOUR_MS;
/// Spreads this tier's first cases over all files.
const STRIDE: u64 = 1_000_003;
const PASSES: usize = 2;

/// The damaged stores, and the scenario to sweep them in.
#[derive(Debug)]
pub struct Sweeps {
    stores: Stores,
    when: When,
}

/// The scenario. All but [`When::NothingIsDue`] are negative controls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum When {
    /// No segment has expired.
    NothingIsDue,
    /// Sealed segments have expired.
    TooLate,
    /// Sealed segments expire and their files are then restored, which makes them orphans.
    BroughtBack,
}

impl Sweeps {
    /// Sweeps before any segment has expired.
    ///
    /// # Errors
    /// If building the stores violates a guarantee.
    pub fn new() -> Checked<Sweeps> {
        Ok(Sweeps { stores: Stores::new(None)?, when: When::NothingIsDue })
    }

    /// Sweeps after sealed segments have expired. The check must detect their removal.
    ///
    /// # Errors
    /// If building the stores violates a guarantee.
    pub fn too_late() -> Checked<Sweeps> {
        Ok(Sweeps { when: When::TooLate, ..Sweeps::new()? })
    }

    /// As `too_late`, but restores the expired files, so that the orphan sweep removes them.
    ///
    /// # Errors
    /// If building the stores violates a guarantee.
    pub fn brought_back() -> Checked<Sweeps> {
        Ok(Sweeps { when: When::BroughtBack, ..Sweeps::new()? })
    }

    /// The number of cases, which is that of the corruption tier.
    #[must_use]
    pub fn cases(&self) -> u64 {
        self.stores.cases()
    }

    /// Runs a case.
    ///
    /// # Errors
    /// The first violation, with the damage.
    ///
    /// # Panics
    /// If a directory or file cannot be created.
    pub fn run(&self, number: u64) -> Checked<Tally> {
        let image = self.stores.image(number.wrapping_mul(STRIDE) % self.cases());
        self.sweep(&image).map_err(|violation| {
            let seen = format!("{} ({:?})", violation.seen, image.case);
            crate::harness::Violation { seen, ..violation }
        })?;
        Ok(Tally { faults: 1, ..Tally::default() })
    }

    fn sweep(&self, image: &DamagedStore) -> Checked {
        let dir = temp_dir();
        write_files(dir.path(), image);
        let config = Config { root: dir.path().to_owned(), lock_wait: Duration::from_secs(10), ..image.config.clone() };
        let store = match Store::open(config) {
            Ok(store) => store,
            Err(_) if image.may_be_refused => return Ok(()),
            Err(error) => return broken("a damaged store opens", error.to_string()),
        };
        let expired = self.run_retention(&store, image.changed_ms)?;
        if self.when == When::BroughtBack {
            restore_expired(&store, dir.path(), image);
        } else {
            ensure(expired.is_empty(), KEPT, || format!("retention takes {expired:?}"))?;
        }
        let quarantined = sweep_orphans(&store, image)?;
        let live: Vec<&String> = quarantined.iter().filter(|name| image.live.contains(name)).collect();
        ensure(live.is_empty(), KEPT, || format!("{live:?} are given up as orphans"))?;
        let listed = store.listed_segments().or_else(|error| broken(KEPT, error.to_string()))?;
        let listed = listed.segments.iter().map(|(segment, _)| layout::directory_name(segment).as_str().to_owned());
        let listed: BTreeSet<String> = listed.collect();
        for directory in &image.live {
            let there = dir.path().join(directory).is_dir();
            ensure(there && listed.contains(directory), KEPT, || format!("{directory} is gone"))?;
        }
        store.close().or_else(|error| broken("a damaged store closes", error.to_string()))
    }

    /// Runs retention passes on the store's simulated clock. Returns the expired segments.
    fn run_retention(&self, store: &Store, changed_ms: u64) -> Checked<Vec<String>> {
        let policy = Policy { max_age_ms: Bound::Is(AGE_MAX_MS), max_bytes: Bound::Is(1 << 30), ..Policy::default() };
        let policy_error = |error: String| broken("a damaged store takes policies", error);
        store
            .policies()
            .define("an-hour", &policy, "test")
            .map(drop)
            .or_else(|error| policy_error(error.to_string()))?;
        for name in ["t0", "t1"] {
            let topic = Topic::new(name).expect("a plain name");
            store
                .policies()
                .bind(&topic, "an-hour", "test")
                .map(drop)
                .or_else(|error| policy_error(error.to_string()))?;
        }
        let at = |ms| ClockReading { wall_ms: changed_ms + ms, boot_ms: HOUR_MS + ms };
        let mut sweep = Sweep::new(ClockGuard::open(at(0), None));
        let mut expired = Vec::new();
        for _ in 0..PASSES {
            let later_ms = if self.when == When::NothingIsDue { 20 * MINUTE_MS } else { 2 * AGE_MAX_MS };
            let report = sweep.pass_in_detail(store, at(later_ms), &Limits::default());
            let report = report.or_else(|skip| broken(PASSES_RUN, format!("retention: {skip}")))?;
            expired.extend(report.expired.iter().map(|expired| format!("{expired:?}")));
        }
        Ok(expired)
    }
}

/// Runs orphan passes on the host's clock, with every safeguard off. Returns the quarantined directories.
fn sweep_orphans(store: &Store, image: &DamagedStore) -> Checked<Vec<String>> {
    let now = clock::read();
    let at = |ms| ClockReading { wall_ms: now.wall_ms + ms, boot_ms: now.boot_ms + ms };
    let review = ReviewLimits { mode: Mode::Delete, sightings: 1, mass_confirmed: true, ..ReviewLimits::default() };
    let limits = OrphanLimits { review, hold_ms: 0, ..OrphanLimits::default() };
    let mut sweep = OrphanSweep::new(ClockGuard::open(at(0), None));
    let mut quarantined = Vec::new();
    for pass in 0..PASSES {
        let report = sweep.pass(store, at((pass as u64 + 1) * DAY_MS), &limits);
        let report = match report {
            Ok(report) => report,
            // With a damaged manifest copy, the segment list counts as incomplete, so the pass is skipped.
            Err(OrphanSkip::Skipped(Skipped::AuthorityPartial)) if image.case.path.starts_with("manifest/") => continue,
            Err(skip) => return broken(PASSES_RUN, format!("orphans: {skip}")),
        };
        quarantined.extend(report.given_up.iter().map(|ready| ready.candidate.name.to_string()));
    }
    Ok(quarantined)
}

/// Waits until the expired segments are removed, and then restores their files.
fn restore_expired(store: &Store, root: &Path, image: &DamagedStore) {
    let is_removal_done = || store.listed_segments().is_ok_and(|listed| listed.leaving.is_empty());
    let is_gone = |directory: &String| !root.join(directory).exists();
    crate::real::eventually("what was expired is gone", || is_removal_done() && image.live.iter().any(is_gone));
    let gone: Vec<&String> = image.live.iter().filter(|directory| is_gone(directory)).collect();
    for (path, bytes) in image.files.iter().filter(|(path, _)| gone.iter().any(|name| path.starts_with(name.as_str())))
    {
        let path = root.join(path);
        std::fs::create_dir_all(path.parent().expect("below the root")).expect("made");
        std::fs::write(path, bytes).expect("written");
    }
}

fn temp_dir() -> TempDir {
    let in_memory = tempfile::tempdir_in("/dev/shm");
    in_memory.or_else(|_| tempfile::tempdir()).expect("a temporary directory")
}

fn write_files(root: &Path, image: &DamagedStore) {
    for directory in &image.directories {
        std::fs::create_dir_all(root.join(directory)).expect("made");
    }
    for (path, bytes) in &image.files {
        let path = root.join(path);
        std::fs::create_dir_all(path.parent().expect("below the root")).expect("made");
        std::fs::write(path, bytes).expect("written");
    }
}
