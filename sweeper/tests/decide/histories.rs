//! Random histories of whole stores. No live segment may be selected as an orphan, and none may expire early.
//!
//! `STRANDLINE_SEEDS` sets the number of histories, and `STRANDLINE_SEED_FIRST` the first seed. `STRANDLINE_SEED` runs
//! a single history.

use super::common::{STORE, deleting};
use super::pass::plan;
use super::world::{World, WorldLog};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use strandline::id::SegmentId;
use strandline::layout::candidate_ids;
use strandline_sweeper::decide::*;

/// Event counts, so that a run that exercises nothing fails.
#[derive(Debug, Default)]
struct Counts {
    expired: u64,
    untrusted_clock: u64,
    orphans_removed: u64,
    orphans_kept: u64,
    skipped: u64,
    breaker_trips: u64,
}

/// A history and the rules that it is checked against.
struct History {
    world: World,
    turn: Turn,
    sightings: Sightings,
    attempts: Attempts,
    /// Whether the application's segment registry, and not the manifest, decides which segments exist.
    is_host: bool,
    tracked_max: usize,
    /// An independent count of the passes in which each directory was unexplained.
    seen: BTreeMap<DirectoryName, (u32, Entry)>,
    counts: Counts,
}

type Checked = Result<(), String>;

macro_rules! ensure {
    ($holds:expr, $($words:tt)+) => {
        if !$holds {
            return Err(format!($($words)+));
        }
    };
}

impl History {
    fn run(seed: u64) -> Result<Counts, String> {
        let mut world = World::new(seed);
        let (is_host, tracked_max) = (world.random.one_in(2), world.random.pick(&[2, 6, 40]));
        let (turn, sightings, attempts) = (Turn::default(), Sightings::default(), Attempts::default());
        let (seen, counts) = (BTreeMap::new(), Counts::default());
        let mut history = History { world, turn, sightings, attempts, is_host, tracked_max, seen, counts };
        for _ in 0..60 {
            history.step()?;
        }
        Ok(history.counts)
    }

    fn step(&mut self) -> Checked {
        match self.world.random.below_u64(24) {
            0..=4 => self.world.append(),
            5..=7 => self.world.seal(None),
            8..=10 => self.world.wait(),
            11..=13 => return self.expire_pass(),
            14..=18 => return self.orphan_pass(),
            19 => self.world.jump(),
            20 if self.world.random.one_in(3) => {
                self.world.restart();
                (self.sightings, self.attempts) = (Sightings::default(), Attempts::default());
                self.seen.clear();
            }
            20 => self.world.confirm(),
            21 => self.world.change_policy(),
            22 => self.world.add_stray(),
            _ if self.world.random.one_in(3) => self.world.add_many_orphans(),
            _ => self.world.add_stray(),
        }
        Ok(())
    }

    /// Returns the time of a pass, and checks that a clock that has drifted from its anchor is untrusted.
    fn now(&mut self) -> Result<Now, String> {
        let reading = self.world.reading();
        let now = self.world.guard.observe(reading);
        let off = self.world.wrong_ms.abs_diff(self.world.anchor_wrong_ms);
        ensure!(now.held.is_some() || off <= CLOCK_TOLERANCE_MS, "a clock {off} ms off was trusted");
        Ok(now)
    }

    fn expire_pass(&mut self) -> Checked {
        let now = self.now()?;
        let kept = self.world.kept();
        let caps = Caps { segments_per_pass: 5, segments_per_log: 3 };
        let plan = plan(&kept, &now, &caps, std::mem::take(&mut self.turn));
        ensure!(plan.expire.len() <= 5, "over the per-pass limit");
        self.counts.untrusted_clock += u64::from(now.held.is_some());
        for planned in &plan.expire {
            let at = kept.iter().position(|log| log.id == planned.segment.log).ok_or("a log that is not there")?;
            self.check_expiry(&kept[at].effective, &self.world.logs[at], planned, &now)?;
            // It must be the oldest, since its predecessors have been removed.
            let log = &mut self.world.logs[at];
            ensure!(log.segments[0].segment.seq == planned.segment.seq, "{} left a gap", planned);
            log.segments.remove(0);
            self.counts.expired += 1;
            // The directory is deleted, unless the process crashes between the steps.
            if !self.world.random.one_in(3) {
                self.world.disk.remove(&DirectoryName::new(planned.segment.to_string()));
            }
        }
        for (id, _) in &plan.roll {
            ensure!(now.held.is_none(), "{id} rolled while the clock was untrusted");
            let at = self.world.logs.iter().position(|log| log.id == id.log);
            self.world.seal(at);
        }
        self.turn = plan.turn;
        Ok(())
    }

    /// Checks an expiry with an independent implementation of the rules, using the model's true times.
    fn check_expiry(&self, effective: &Effective, log: &WorldLog, planned: &Planned, now: &Now) -> Checked {
        let at = log.segments.iter().position(|one| one.segment.seq == planned.segment.seq);
        let at = at.ok_or_else(|| format!("{planned} is not there"))?;
        let one = &log.segments[at];
        ensure!(one.segment.state == State::Sealed, "{planned} is {}", one.segment.state);
        let undefined = log.policy.is_some_and(|name| !self.world.policies.contains_key(name));
        ensure!(!undefined || self.world.backstop.is_some(), "{planned} expired under an undefined policy");

        let sealed = log.segments[at..].iter().filter(|one| one.segment.state == State::Sealed);
        let bytes: u64 = sealed.map(|one| one.segment.byte_size).sum();
        let by_size = !undefined && effective.max_bytes.value.is_some_and(|max| max == 0 || bytes > max);
        let (reading, stamp) = (self.world.reading(), one.segment.sealed_at_ms);
        let by_age = now.held.is_none()
            && effective.max_age_ms.value.zip(stamp).is_some_and(|(max, at)| reading.wall_ms.saturating_sub(at) > max);
        ensure!(by_size || by_age, "{planned} was not due");

        let is_clock_right = self.world.wrong_ms.unsigned_abs() <= CLOCK_TOLERANCE_MS && one.is_stamp_right;
        if let (false, true, Some(max)) = (by_size, is_clock_right, effective.max_age_ms.value) {
            let true_age = self.world.true_ms - one.sealed_true_ms;
            ensure!(true_age + 2 * CLOCK_TOLERANCE_MS > max, "{planned} is {true_age} ms old in truth");
        }
        Ok(())
    }

    fn orphan_pass(&mut self) -> Checked {
        let live: HashSet<SegmentId> = self.world.live().collect();
        let is_list_lost = self.world.random.one_in(12);
        let listed = if is_list_lost { HashSet::new() } else { live.clone() };
        let complete = !self.world.random.one_in(12);
        let (segments, half) = (listed.len() as u64, listed.len() / 2);
        // An incomplete list omits live segments.
        let listed = if complete { listed } else { self.world.live().take(half).collect() };
        let set = LiveSet { complete, segments };
        let now = self.now()?;
        let entries: Vec<Entry> = self.world.disk.values().cloned().collect();
        match self.explain_pass(&entries, &now, &listed, set) {
            Err(skipped) => {
                ensure!(!skipped.to_string().is_empty(), "pass skipped without a reason");
                self.counts.skipped += 1;
                Ok(())
            }
            Ok(explained) => self.review_pass(&explained, &live),
        }
    }

    fn explain_pass(
        &mut self,
        entries: &[Entry],
        now: &Now,
        listed: &HashSet<SegmentId>,
        set: LiveSet,
    ) -> Result<Explained, Skipped> {
        let authority = if self.is_host { Authority::Host } else { Authority::Own { known: listed } };
        let (live_uids, tracked_max) = (HashMap::new(), self.tracked_max);
        let context =
            ScanContext { store: STORE, live_uids: &live_uids, authority, age_min_ms: AGE_MIN_MS, tracked_max };
        let candidates = candidates(entries, now, &context, &self.attempts)?;
        check_authority(set, candidates.directories)?;
        let request = LookupRequest::new(&candidates);
        // Appends continue during the lookup.
        self.world.append();
        let mut responses = LookupResponses::default();
        for page in request.pages(3) {
            responses.take(self.respond(page, listed));
        }
        Ok(explain(request, &responses)?)
    }

    /// Simulates an authority that may fail, omit IDs or be uncertain, but never reports a listed segment as unknown.
    fn respond(
        &mut self,
        page: &[SegmentId],
        listed: &HashSet<SegmentId>,
    ) -> Result<Vec<(SegmentId, Standing)>, AuthorityError> {
        let random = &mut self.world.random;
        if random.one_in(20) {
            return Err(AuthorityError { reason: "timed out".to_owned() });
        }
        let mut responses = Vec::new();
        for id in page {
            let unsure = [Standing::Unroutable, Standing::Migrating, Standing::Misplaced];
            let standing = match (random.one_in(15), listed.contains(id)) {
                (true, _) => random.pick(&unsure),
                (false, true) => Standing::Known,
                (false, false) => Standing::Unknown,
            };
            if !random.one_in(40) {
                responses.push((id.clone(), standing));
            }
        }
        Ok(responses)
    }

    fn review_pass(&mut self, explained: &Explained, live: &HashSet<SegmentId>) -> Checked {
        self.count_sightings(explained);
        let limits = ReviewLimits { mass_confirmed: false, tracked_max: self.tracked_max, ..deleting(2, 3) };
        let reviewed = review(&explained.unexplained, &self.sightings, &self.attempts, &limits);
        ensure!(reviewed.ready.len() <= 3, "over the per-pass limit");
        self.counts.breaker_trips += u64::from(reviewed.brake.is_some());
        self.counts.orphans_kept += reviewed.held.len() as u64;
        for ready in &reviewed.ready {
            let name = &ready.candidate.name;
            let readings = candidate_ids(name.as_bytes());
            ensure!(!readings.is_empty(), "{ready} is not a segment directory");
            ensure!(!readings.iter().any(|id| live.contains(id)), "{ready} is live");
            let entry = self.world.disk.get(name).ok_or_else(|| format!("{ready} is not there"))?;
            ensure!(entry.kind == Kind::Directory, "{ready} is no directory");
            ensure!(entry.evidence != Evidence::NoHeader, "{ready} has no valid header");
            let seen = self.seen.get(name).map_or(0, |(passes, _)| *passes);
            ensure!(seen >= 2, "{ready} was unexplained in {seen} passes");
            self.remove(name);
        }
        self.sightings = reviewed.sightings;
        Ok(())
    }

    fn count_sightings(&mut self, explained: &Explained) {
        let former = std::mem::take(&mut self.seen);
        for name in explained.unexplained.names() {
            let Some(entry) = self.world.disk.get(name) else { continue };
            let passes = former.get(name).filter(|(_, then)| then == entry).map_or(0, |(passes, _)| *passes);
            self.seen.insert(name.clone(), (passes + 1, entry.clone()));
        }
    }

    fn remove(&mut self, name: &DirectoryName) {
        let wall_ms = self.world.reading().wall_ms;
        match self.world.random.below_u64(4) {
            0 => self.attempts.failed(name),
            1 => {
                // The removal is partial. The directory remains until a later pass.
                if let Some(entry) = self.world.disk.get_mut(name) {
                    (entry.evidence, entry.ctime_ms) = (Evidence::Empty, wall_ms);
                }
            }
            _ => {
                self.world.disk.remove(name);
                self.counts.orphans_removed += 1;
            }
        }
    }
}

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} = {text} is no number")))
}

/// The seeds that the environment selects, or else the first `count`.
pub(crate) fn seeds(count: u64) -> Range<u64> {
    match number("STRANDLINE_SEED") {
        Some(seed) => seed..seed + 1,
        None => {
            let first = number("STRANDLINE_SEED_FIRST").unwrap_or(0);
            first..first + number("STRANDLINE_SEEDS").unwrap_or(count)
        }
    }
}

fn run_histories(count: u64) {
    let seeds = seeds(count);
    let (started, is_long) = (std::time::Instant::now(), seeds.end - seeds.start > 100);
    let mut all = Counts::default();
    for seed in seeds.clone() {
        let outcome = catch_unwind(AssertUnwindSafe(|| History::run(seed)));
        let outcome = outcome.unwrap_or_else(|_| Err("nothing panics".to_owned()));
        let counts = outcome.unwrap_or_else(|broken| panic!("STRANDLINE_SEED={seed}: {broken}"));
        all.expired += counts.expired;
        all.untrusted_clock += counts.untrusted_clock;
        all.orphans_removed += counts.orphans_removed;
        all.orphans_kept += counts.orphans_kept;
        all.skipped += counts.skipped;
        all.breaker_trips += counts.breaker_trips;
    }
    eprintln!("seeds {seeds:?} in {:?}: {all:?}", started.elapsed());
    if is_long {
        let counts =
            [all.expired, all.untrusted_clock, all.orphans_removed, all.orphans_kept, all.skipped, all.breaker_trips];
        assert!(counts.iter().all(|count| *count > 0), "something never happened: {all:?}");
    }
}

#[test]
fn no_history_ever_selects_what_is_live() {
    run_histories(4_000);
}

/// `cargo test --release -p strandline-sweeper --test sweeper -- --ignored campaign_of_histories`. To run it in parts,
/// set `STRANDLINE_SEED_FIRST` and `STRANDLINE_SEEDS`.
#[test]
#[ignore = "a campaign of a million histories: minutes in release"]
fn campaign_of_histories() {
    run_histories(1_000_000);
}
