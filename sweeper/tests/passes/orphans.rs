//! Orphan passes over a real store. Unknown directories are quarantined, and known ones are never touched.

use super::common::{MINUTE, config, log, topic};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use strandline::id::{SegmentId, Seq, Uid};
use strandline::{
    Config, Evidence, Log, LogId, ObservedDirectory, OpenError, OrphanError, QuarantineOutcome, RangeNumber, Record,
    Store,
};
use strandline_sweeper::clock;
use strandline_sweeper::decide::{Brake, ClockGuard, ClockReading, Mode, Reported, ReviewLimits, Skipped, WhyHeld};
use strandline_sweeper::orphans::{OrphanLimits, OrphanReport, OrphanSkip, OrphanSweep};
use tempfile::TempDir;

pub(crate) const DAY: u64 = 24 * 60 * MINUTE;

pub(crate) fn append(log: &Log, byte: u8) {
    let mut batch = log.batch();
    batch.push(&Record { value: Some(&[byte; 1_000]), ..Record::default() }).expect("space");
    log.append(batch.build().expect("a batch")).expect("space").wait().expect("durable");
}

/// A store with one live segment, `kept-r0-s0`, and an orphan sweep.
pub(crate) struct OrphanFixture {
    pub root: TempDir,
    pub store: Option<Store>,
    pub sweep: OrphanSweep,
    pub limits: OrphanLimits,
    /// How far the test's clocks are ahead of the system's.
    pub later_ms: u64,
}

impl OrphanFixture {
    pub(crate) fn new() -> OrphanFixture {
        OrphanFixture::with(|_| {})
    }

    pub(crate) fn with(set: impl FnOnce(&mut Config)) -> OrphanFixture {
        let root = tempfile::tempdir().expect("a directory");
        let mut config = config(root.path());
        set(&mut config);
        let store = Store::open(config).expect("a store");
        append(&log(&store, "kept"), 1);
        let review = ReviewLimits { mode: Mode::Delete, ..ReviewLimits::default() };
        let limits = OrphanLimits { review, ..OrphanLimits::default() };
        let sweep = OrphanSweep::new(ClockGuard::open(clock::read(), None));
        OrphanFixture { root, store: Some(store), sweep, limits, later_ms: 20 * MINUTE }
    }

    pub(crate) fn store(&self) -> &Store {
        self.store.as_ref().expect("it is open")
    }

    pub(crate) fn path(&self, below: &str) -> PathBuf {
        self.root.path().join("store").join(below)
    }

    /// Creates an orphan by deleting a log and putting its directory back, as a late repair would.
    pub(super) fn orphan(&self, name: &str) -> String {
        let store = self.store();
        append(&log(store, name), 7);
        let (directory, aside) = (format!("{name}-r0-s0"), self.root.path().join("aside"));
        copy(&self.path(&directory), &aside);
        store.delete_log(&topic(name), RangeNumber::default()).expect("deleted");
        let gone = || !self.path(&directory).exists() && !self.path(&format!("{name}-r0-s1")).exists();
        wait_until(gone);
        // The manifest drops the segment shortly afterwards.
        wait_until(|| store.listed_segments().expect("a response").leaving.is_empty());
        fs::rename(&aside, self.path(&directory)).expect("moved");
        directory
    }

    fn reading(&self) -> ClockReading {
        let ClockReading { wall_ms, boot_ms } = clock::read();
        ClockReading { wall_ms: wall_ms + self.later_ms, boot_ms: boot_ms + self.later_ms }
    }

    pub(crate) fn pass(&mut self) -> OrphanReport {
        self.try_pass().expect("a pass")
    }

    pub(crate) fn try_pass(&mut self) -> Result<OrphanReport, OrphanSkip> {
        let (at, limits) = (self.reading(), self.limits);
        let store = self.store.as_ref().expect("it is open");
        self.sweep.pass(store, at, &limits)
    }

    pub(crate) fn reopen(&mut self) {
        drop(self.store.take());
        self.store = Some(Store::open(config(self.root.path())).expect("a store"));
        self.sweep = OrphanSweep::new(ClockGuard::open(clock::read(), None));
    }

    /// Changes a directory's ctime. It sleeps first, because file system timestamps advance in steps of milliseconds.
    fn change(&self, name: &str) {
        std::thread::sleep(Duration::from_millis(30));
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(0o755)).expect("changed");
    }

    pub(crate) fn trash(&self) -> Vec<String> {
        let entries =
            fs::read_dir(self.path("trash")).expect("there").map(|entry| entry.expect("an entry").file_name());
        entries.map(|name| name.into_string().expect("text")).collect()
    }

    /// Asserts that the live log accepts an append and has lost nothing.
    pub(crate) fn still_works(&self) {
        append(&log(self.store(), "kept"), 2);
        let info = log(self.store(), "kept").stats().wait().expect("statistics");
        assert_eq!(info.bounds.start.0, 0, "nothing was deleted");
    }
}

/// The limit only ends a test that hangs. On a disk that discards, removing 3,000 directories can take over ten seconds.
#[track_caller]
pub(crate) fn wait_until(done: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(180);
    while !done() {
        assert!(Instant::now() < deadline, "timed out");
        std::thread::sleep(Duration::from_millis(5));
    }
}

pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).expect("made");
    for entry in fs::read_dir(from).expect("there") {
        let entry = entry.expect("an entry");
        fs::copy(entry.path(), to.join(entry.file_name())).expect("copied");
    }
}

/// The names of the directories that the pass quarantined.
pub(crate) fn given_up(report: &OrphanReport) -> Vec<String> {
    report.given_up.iter().map(|ready| ready.candidate.name.to_string()).collect()
}

fn id(name: &str, seq: u32) -> SegmentId {
    let log = LogId { topic: topic(name), partition: RangeNumber::default() };
    SegmentId { log, seq: Seq::new(seq).expect("small") }
}

#[test]
fn os_01_a_damaged_manifest_copy_skips_the_orphan_pass() {
    let mut fixture = OrphanFixture::new();
    let orphan = fixture.orphan("gone");
    drop(fixture.store.take());
    fs::write(fixture.path("manifest/b"), [0; 100]).expect("damaged");
    fixture.reopen();
    for _ in 0..4 {
        assert_eq!(fixture.try_pass(), Err(OrphanSkip::Skipped(Skipped::AuthorityPartial)));
    }
    assert!(fixture.path(&orphan).exists());
    // The last open repaired the manifest, so both copies now agree.
    fixture.reopen();
    fixture.pass();
    assert_eq!(given_up(&fixture.pass()), [orphan]);
}

#[test]
fn os_02_a_new_log_clears_a_sighting_and_a_change_restarts_the_count() {
    let mut fixture = OrphanFixture::new();
    let (made, changed) = ("made-r0-s0", fixture.orphan("changed"));
    fs::create_dir(fixture.path(made)).expect("made");
    let first = fixture.pass();
    assert_eq!(first.held.len(), 2, "{first}");
    append(&log(fixture.store(), "made"), 3);
    fs::write(fixture.path(&changed).join("torn.1"), "x").expect("written");
    let second = fixture.pass();
    assert_eq!((given_up(&second), second.failures.len()), (vec![], 0), "{second}");
    assert!(matches!(second.held[0].why, WhyHeld::Sightings { seen: 1, needed: 2 }), "{second}");
    assert_eq!(given_up(&fixture.pass()), [changed]);
    append(&log(fixture.store(), "made"), 4);
    fixture.still_works();
}

#[test]
fn os_02_a_segment_being_created_is_not_an_orphan() {
    let mut fixture = OrphanFixture::new();
    let (kept, mut caught) = (log(fixture.store(), "kept"), 0);
    // Creation takes only a few syncs, so roll until enough passes have started during one.
    for round in 0.. {
        assert!(round < 500, "only {caught} passes met a segment being created");
        std::thread::scope(|scope| {
            let rolling = scope.spawn(|| {
                kept.seal().wait().expect("sealed");
                append(&kept, 3);
            });
            while !rolling.is_finished() {
                let making = fixture.store().listed_segments().expect("a response").making;
                if making.iter().any(|id| fixture.path(&id.to_string()).exists()) {
                    let report = fixture.pass();
                    assert!(
                        report.held.is_empty() && report.given_up.is_empty() && report.failures.is_empty(),
                        "{report}"
                    );
                    caught += 1;
                }
            }
        });
        if caught >= 20 {
            break;
        }
    }
    fixture.still_works();
}

#[test]
fn os_02_an_orphan_is_compared_with_its_scan_before_removal() {
    let fixture = OrphanFixture::new();
    let store = fixture.store();
    let orphan = fixture.orphan("gone");
    let evidence = store.evidence_in(orphan.as_ref()).expect("there");
    let entry = |name: &str| {
        let entries = store.survey_root().expect("listed");
        entries.into_iter().find(|entry| entry.name == name).expect("there").ctime_ms
    };
    let seen = ObservedDirectory { evidence: evidence.clone(), ctime_ms: entry(&orphan) };
    let refuse = |name: &str, seen: ObservedDirectory| store.give_up_directory(name, seen, 1).expect_err("refused");
    let later = ObservedDirectory { ctime_ms: seen.ctime_ms + 1, ..seen.clone() };
    assert!(matches!(refuse(&orphan, later), OrphanError::Changed { .. }));
    let empty = ObservedDirectory { evidence: Evidence::Empty, ..seen.clone() };
    assert!(matches!(refuse(&orphan, empty), OrphanError::Changed { .. }));
    let live = ObservedDirectory { evidence, ctime_ms: entry("kept-r0-s0") };
    let known = OrphanError::Known { name: "kept-r0-s0".to_owned(), segment: id("kept", 0) };
    assert_eq!(refuse("kept-r0-s0", live), known);
    assert!(matches!(refuse("trash", seen.clone()), OrphanError::Foreign { .. }));
    assert!(matches!(refuse("t-r0-s01", seen.clone()), OrphanError::Foreign { .. }));
    // Copy a live segment to an unknown name.
    copy(&fixture.path("kept-r0-s0"), &fixture.path("kept-r7-s0"));
    let copied = store.evidence_in("kept-r7-s0".as_ref()).expect("there");
    let copied = ObservedDirectory { evidence: copied, ctime_ms: entry("kept-r7-s0") };
    assert!(matches!(refuse("kept-r7-s0", copied), OrphanError::Foreign { .. }));
    assert_eq!(fixture.trash(), [""; 0]);
    assert!(matches!(store.give_up_directory(&orphan, seen, 1), Ok(QuarantineOutcome::Held(_))));
}

#[test]
fn os_04_data_without_a_valid_header_is_reported_and_never_removed() {
    let mut fixture = OrphanFixture::new();
    fs::create_dir(fixture.path("odd-r0-s0")).expect("made");
    fs::write(fixture.path("odd-r0-s0/data.0"), [9; 5_000]).expect("written");
    let corrupt = fixture.orphan("rotten");
    let mut bytes = fs::read(fixture.path(&corrupt).join("data.0")).expect("read");
    bytes[100] ^= 1;
    fs::write(fixture.path(&corrupt).join("data.0"), bytes).expect("written");
    for _ in 0..4 {
        let report = fixture.pass();
        assert_eq!(given_up(&report), [""; 0]);
        let reported: Vec<_> = report.reported.iter().map(|(name, why)| (name.to_string(), why.clone())).collect();
        let no_header = |name: &str| (name.to_owned(), Reported::NoHeader);
        assert_eq!(reported, [no_header("odd-r0-s0"), no_header(&corrupt)]);
    }
    assert!(fixture.path("odd-r0-s0/data.0").exists() && fixture.path(&corrupt).exists());
}

#[test]
fn os_05_a_quarantined_orphan_can_be_restored_and_is_deleted_when_its_hold_expires() {
    let mut fixture = OrphanFixture::new();
    let orphan = fixture.orphan("gone");
    let bytes = fs::read(fixture.path(&orphan).join("data.0")).expect("read");
    assert_eq!(given_up(&fixture.pass()), [""; 0], "one sighting is not enough");
    assert_eq!(given_up(&fixture.pass()), [orphan.as_str()]);
    let held = fixture.store().held_orphans().expect("a response");
    let [waiting] = &held[..] else { panic!("{held:?}") };
    assert_eq!((waiting.name.as_str(), waiting.bytes), (orphan.as_str(), Some(bytes.len() as u64)));
    assert!(waiting.since_ms > 0 && waiting.until_ms >= fixture.reading().wall_ms + DAY - MINUTE);
    assert!(!fixture.path(&orphan).exists());

    // The name can be reused. Restoring then fails, and the orphan stays in the trash.
    fs::create_dir(fixture.path(&orphan)).expect("made");
    let taken = OrphanError::Taken { uid: waiting.uid, name: orphan.clone() };
    assert_eq!(fixture.store().restore_orphan(waiting.uid), Err(taken));
    fs::remove_dir(fixture.path(&orphan)).expect("removed");
    assert_eq!(fixture.store().restore_orphan(waiting.uid), Ok(orphan.clone()));
    assert!(fs::read(fixture.path(&orphan).join("data.0")).expect("read") == bytes);
    assert_eq!(fixture.store().restore_orphan(waiting.uid), Err(OrphanError::NotHeld { uid: waiting.uid }));
    assert_eq!(fixture.store().held_orphans(), Ok(vec![]));

    fixture.pass();
    assert_eq!(given_up(&fixture.pass()), [orphan]);
    fixture.later_ms += DAY - 2 * MINUTE;
    assert_eq!(fixture.pass().let_go.gone, [], "its quarantine is not over");
    fixture.reopen();
    fixture.sweep = OrphanSweep::new(ClockGuard::open(clock::read(), None));
    assert_eq!(fixture.trash().len(), 1, "opening ends no quarantine");
    fixture.later_ms += 4 * MINUTE;
    assert_eq!(fixture.pass().let_go.gone, [waiting.uid]);
    assert_eq!(fixture.trash(), [""; 0]);
    assert_eq!(fixture.store().held_orphans(), Ok(vec![]));
    fixture.still_works();
}

#[test]
fn os_06_an_empty_list_beside_directories_stops_the_sweep() {
    let mut fixture = OrphanFixture::new();
    let orphan = fixture.orphan("gone");
    fixture.store().delete_log(&topic("kept"), RangeNumber::default()).expect("deleted");
    wait_until(|| !fixture.path("kept-r0-s0").exists() && !fixture.path("kept-r0-s1").exists());
    fixture.later_ms = 0;
    assert_eq!(fixture.pass().young, 1, "a young directory may be the first segment of a new store");
    fixture.later_ms = 20 * MINUTE;
    for _ in 0..3 {
        let skip = OrphanSkip::Skipped(Skipped::AuthorityEmpty { directories: 1 });
        assert_eq!(fixture.try_pass(), Err(skip));
    }
    assert!(fixture.path(&orphan).exists());
}

#[test]
fn os_07_a_root_whose_data_the_manifest_does_not_know_is_refused_and_nothing_of_another_store_is_removed() {
    let other = OrphanFixture::new();
    let fixture = OrphanFixture::with(|_| {});
    let OrphanFixture { root, store, .. } = fixture;
    drop(store);
    let inside = root.path().join("store");
    drop(other.store);
    fs::remove_dir_all(&inside).expect("removed");
    let fresh = Store::open(config(root.path())).expect("a new store");
    fresh.close().expect("closed");
    copy(&other.root.path().join("store/kept-r0-s0"), &inside.join("kept-r0-s0"));
    let error = Store::open(config(root.path())).expect_err("the manifest knows none of it");
    let OpenError::UnknownData { directory, of, store, .. } = &error else { panic!("{error}") };
    assert_eq!(directory, "kept-r0-s0");
    assert_ne!(of, store);
    assert!(error.to_string().contains("adopt_unknown"), "{error}");

    let mut adopting = config(root.path());
    adopting.adopt_unknown = true;
    let store = Store::open(adopting).expect("adopt_unknown is set");
    assert_eq!(store.report().strays, ["kept-r0-s0"]);
    append(&log(&store, "ours"), 1);
    let mut sweep = OrphanSweep::new(ClockGuard::open(clock::read(), None));
    let review = ReviewLimits { mode: Mode::Delete, ..ReviewLimits::default() };
    let limits = OrphanLimits { review, ..OrphanLimits::default() };
    for _ in 0..3 {
        let ClockReading { wall_ms, boot_ms } = clock::read();
        let at = ClockReading { wall_ms: wall_ms + 20 * MINUTE, boot_ms: boot_ms + 20 * MINUTE };
        let report = sweep.pass(&store, at, &limits).expect("a pass");
        assert!(matches!(report.reported[..], [(_, Reported::AnotherStore(_))]), "{report}");
    }
    assert!(inside.join("kept-r0-s0/data.0").exists());
    drop(store);
    // The manifest now lists a segment, so the override is no longer needed.
    Store::open(config(root.path())).expect("it knows some of what is there");
    // Copy in another store's identity file.
    let identity = fs::read(other.root.path().join("store/strandline.id")).expect("read");
    fs::write(inside.join("strandline.id"), identity).expect("written");
    let error = Store::open(config(root.path())).expect_err("another identity");
    assert!(matches!(error, OpenError::Identity { .. }), "{error}");
}

#[test]
fn os_10_crash_leftovers_are_removed_and_other_entries_are_kept() {
    let mut fixture = OrphanFixture::new();
    let live = fixture.orphan("live");
    for empty in ["empty-r0-s0", "zero-r0-s3"] {
        fs::create_dir(fixture.path(empty)).expect("made");
    }
    fs::write(fixture.path("zero-r0-s3/data.0"), vec![0; 64 << 10]).expect("written");
    let stay = ["backup", "lost+found", "t-r0-s01", "-r0-s1"];
    for name in stay {
        fs::create_dir(fixture.path(name)).expect("made");
    }
    fs::write(fixture.path("file-r0-s0"), "x").expect("written");
    std::os::unix::fs::symlink("/", fixture.path("link-r0-s0")).expect("linked");
    fs::create_dir(fixture.path("nested-r0-s0")).expect("made");
    fs::create_dir(fixture.path("nested-r0-s0/data.0")).expect("made");
    fixture.pass();
    let report = fixture.pass();
    assert_eq!(given_up(&report), ["empty-r0-s0", &live, "zero-r0-s3"], "{report}");
    assert_eq!(report.counts()["given_up"], 3);
    for name in stay.into_iter().chain(["file-r0-s0", "link-r0-s0", "nested-r0-s0"]) {
        assert!(fs::symlink_metadata(fixture.path(name)).is_ok(), "{name}");
    }
    fixture.later_ms += 2 * DAY;
    assert_eq!(fixture.pass().let_go.gone.len(), 3);
    fixture.still_works();
}

#[test]
fn os_11_quarantining_an_absent_directory_is_not_an_error() {
    let fixture = OrphanFixture::new();
    let seen = ObservedDirectory { evidence: Evidence::Empty, ctime_ms: 1 };
    assert_eq!(fixture.store().give_up_directory("gone-r0-s0", seen, 1), Ok(QuarantineOutcome::Absent));
    assert_eq!(fixture.store().held_orphans(), Ok(vec![]));
}

#[test]
fn os_13_report_and_off_remove_nothing() {
    let mut fixture = OrphanFixture::new();
    let orphan = fixture.orphan("gone");
    fixture.limits.review.mode = Mode::Report;
    for _ in 0..3 {
        assert_eq!(given_up(&fixture.pass()), [""; 0]);
    }
    let report = fixture.pass();
    assert_eq!(report.held[0].why, WhyHeld::ReportOnly);
    fixture.limits.review.mode = Mode::Off;
    assert_eq!(fixture.try_pass(), Err(OrphanSkip::Skipped(Skipped::Off)));
    assert!(fixture.path(&orphan).exists());
}

#[test]
fn os_17_after_a_restart_every_directory_is_live_spare_waiting_or_a_stray() {
    let mut fixture = OrphanFixture::new();
    let orphan = fixture.orphan("gone");
    fixture.pass();
    fixture.pass();
    let stray = fixture.orphan("stray");
    fixture.reopen();
    assert_eq!(fixture.store().report().strays, [stray]);
    let held = fixture.store().held_orphans().expect("a response");
    assert_eq!(held.iter().map(|held| held.name.clone()).collect::<Vec<_>>(), [orphan]);
    assert_eq!(fixture.trash(), [held[0].uid.to_string()]);
    // An entry that an operator put in the trash is reported and kept.
    fs::create_dir(fixture.path("trash/notes")).expect("made");
    fixture.reopen();
    assert!(fixture.store().report().strays.contains(&"trash/notes".to_owned()));
    fixture.later_ms += 2 * DAY;
    fixture.pass();
    assert_eq!(fixture.trash(), ["notes"]);
}

#[test]
fn an_older_file_beside_one_that_is_in_use_keeps_its_directory() {
    let mut fixture = OrphanFixture::new();
    let store = fixture.store();
    let orphan = fixture.orphan("mixed");
    // Put a live segment's file beside the orphan's own, newer file, which identifies the directory.
    let mine = fixture.path(&orphan).join("data.0");
    let mut header = strandline::format::segment::SegmentHeader::decode(&fs::read(&mine).expect("read")).expect("good");
    header.generation = strandline::id::Generation(1);
    fs::write(fixture.path(&orphan).join("data.1"), header.encode()).expect("written");
    fs::copy(fixture.path("kept-r0-s0/data.0"), &mine).expect("copied");
    let entries = store.survey_root().expect("listed");
    let ctime_ms = entries.into_iter().find(|entry| entry.name == *orphan).expect("there").ctime_ms;
    let seen = ObservedDirectory { evidence: store.evidence_in(orphan.as_ref()).expect("there"), ctime_ms };
    let error = store.give_up_directory(&orphan, seen, 1).expect_err("it holds a live file");
    assert!(matches!(&error, OrphanError::LiveUid { segment, .. } if *segment == id("kept", 0)), "{error}");
    fixture.pass();
    let report = fixture.pass();
    assert!(matches!(report.failures[..], [_]) && fixture.path(&orphan).exists(), "{report}");
    // The failing directory does not starve others.
    fs::create_dir(fixture.path("next-r0-s0")).expect("made");
    fixture.pass();
    assert_eq!(given_up(&fixture.pass()), ["next-r0-s0"]);
}

#[test]
fn many_orphans_trip_the_circuit_breaker_until_an_operator_confirms() {
    let mut fixture = OrphanFixture::new();
    for number in 0..12 {
        fs::create_dir(fixture.path(&format!("t-r0-s{number}"))).expect("made");
    }
    fixture.pass();
    let tripped = fixture.pass();
    assert!(matches!(tripped.brake, Some(Brake::Share { ready: 12, .. })), "{tripped}");
    assert_eq!((given_up(&tripped).len(), tripped.counts()["held_brake"]), (0, 12));
    fixture.limits.review.mass_confirmed = true;
    fixture.limits.review.removals_per_pass = 5;
    let report = fixture.pass();
    assert_eq!((given_up(&report).len(), report.budget_spent), (5, true));
    assert_eq!(given_up(&fixture.pass()).len(), 5);
    let last = fixture.pass();
    assert_eq!((given_up(&last).len(), last.budget_spent), (2, false));
    assert_eq!(fixture.trash().len(), 12);
}

/// Confirming from an old report does not cover a directory that has changed since.
#[test]
fn an_old_report_does_not_confirm_a_changed_directory() {
    let mut fixture = OrphanFixture::new();
    let make = |fixture: &OrphanFixture, numbers: std::ops::Range<u32>| {
        numbers.for_each(|number| fs::create_dir(fixture.path(&format!("t-r0-s{number}"))).expect("made"));
    };
    make(&fixture, 0..12);
    fixture.pass();
    let read = fixture.pass();
    assert_eq!(read.braked().count(), 12, "{read}");
    fixture.change("t-r0-s3");
    make(&fixture, 100..112);
    (0..3).for_each(|_| assert!(fixture.pass().brake.is_some()));
    fixture.sweep.confirmed().add(read.braked());
    let report = fixture.pass();
    assert_eq!(given_up(&report).len(), 11, "{report}");
    assert!(fixture.path("t-r0-s3").exists());
}

/// A confirmation covers only the directories that the operator saw.
#[test]
fn confirmed_orphans_are_quarantined_and_new_or_changed_ones_trip_the_breaker_again() {
    let mut fixture = OrphanFixture::new();
    let make = |fixture: &OrphanFixture, numbers: std::ops::Range<u32>| {
        numbers.for_each(|number| fs::create_dir(fixture.path(&format!("t-r0-s{number}"))).expect("made"));
    };
    make(&fixture, 100..112);
    fixture.pass();
    let tripped = fixture.pass();
    assert_eq!(tripped.braked().count(), 12, "{tripped}");
    fixture.sweep.confirmed().add(tripped.braked());
    fixture.change("t-r0-s100");
    make(&fixture, 200..212);
    let report = fixture.pass();
    assert_eq!(given_up(&report).len(), 11, "{report}");
    assert!(!given_up(&report).contains(&"t-r0-s100".to_owned()), "{report}");
    for _ in 0..3 {
        let tripped = fixture.pass();
        assert!(matches!(tripped.brake, Some(Brake::Share { ready: 13, .. })), "{tripped}");
        assert!(given_up(&tripped).is_empty(), "{tripped}");
    }
    assert_eq!(fixture.trash().len(), 11);
}

#[test]
fn a_clock_that_jumped_skips_the_pass_and_deletes_nothing_from_the_trash() {
    let mut fixture = OrphanFixture::new();
    fixture.orphan("gone");
    fixture.pass();
    fixture.pass();
    let ClockReading { wall_ms, boot_ms } = fixture.reading();
    let jumped = ClockReading { wall_ms: wall_ms + 3 * DAY, boot_ms };
    let limits = fixture.limits;
    let skip = fixture.sweep.pass(fixture.store.as_ref().expect("open"), jumped, &limits).expect_err("held");
    assert!(matches!(skip, OrphanSkip::Skipped(Skipped::ClockHeld(_))), "{skip}");
    assert_eq!(fixture.trash().len(), 1);
}

#[test]
fn a_second_directory_with_a_quarantined_uid_is_a_copy_and_is_kept() {
    let fixture = OrphanFixture::new();
    let store = fixture.store();
    let orphan = fixture.orphan("gone");
    copy(&fixture.path(&orphan), &fixture.root.path().join("copy"));
    let seen = |name: &str| {
        let entries = store.survey_root().expect("listed");
        let ctime_ms = entries.into_iter().find(|entry| entry.name == name).expect("there").ctime_ms;
        ObservedDirectory { evidence: store.evidence_in(name.as_ref()).expect("there"), ctime_ms }
    };
    let held = store.give_up_directory(&orphan, seen(&orphan), 5).expect("quarantined");
    let QuarantineOutcome::Held(uid) = held else { panic!("{held:?}") };
    fs::rename(fixture.root.path().join("copy"), fixture.path(&orphan)).expect("moved");
    let copy = OrphanError::Copy { name: orphan.clone(), uid };
    assert_eq!(store.give_up_directory(&orphan, seen(&orphan), 5), Err(copy));
    assert_eq!(store.restore_orphan(uid), Err(OrphanError::Taken { uid, name: orphan }));
    assert_ne!(uid, Uid(0));
}

#[test]
fn the_journal_directory_is_neither_reported_nor_quarantined() {
    let mut fixture = OrphanFixture::new();
    fixture.reopen();
    assert!(fixture.store().report().strays.is_empty(), "{:?}", fixture.store().report());
    for _ in 0..3 {
        fixture.later_ms += DAY;
        let report = format!("{:?}", fixture.pass());
        assert!(!report.contains("journal"), "{report}");
    }
    assert_eq!(fs::read_dir(fixture.path("journal")).expect("a directory").count(), 1);
}
