//! A cancelled orphan pass starts no further work, and work in progress ends before the store closes.

use super::common::{config, fill, log, topic};
use super::orphans::{DAY, OrphanFixture, given_up, wait_until};
use std::cell::Cell;
use std::fs;
use std::sync::Arc;
use std::time::Duration;
use strandline::{Evidence, ObservedDirectory, PurgeReport, Removal, RootEntry};
use strandline_sweeper::clock;
use strandline_sweeper::decide::{ClockGuard, Mode, ReviewLimits};
use strandline_sweeper::orphans::{OrphanLimits, OrphanSweep};
use strandline_sweeper::schedule::{Schedule, Sweeper};
use strandline_sweeper::stopping::Stopping;
use strandline_sweeper::worker::{Every, Pass as _};

/// Creates `count` empty orphan directories.
fn make_empty(fixture: &OrphanFixture, count: usize) {
    (0..count).for_each(|number| fs::create_dir(fixture.path(&format!("many-r0-s{number}"))).expect("made"));
}

#[test]
fn a_cancelled_pass_starts_no_work_and_loses_nothing() {
    let mut fixture = OrphanFixture::new();
    make_empty(&fixture, 19);
    fixture.orphan("gone");
    fixture.limits.review.mass_confirmed = true;
    fixture.pass();
    let stopping = Stopping::default();
    fixture.sweep.heed(stopping.clone());
    stopping.stop();
    let report = fixture.pass();
    assert!(report.stopped, "{report}");
    assert_eq!((given_up(&report), fixture.trash()), (vec![], vec![]));
    // A cancelled pass does not empty the trash either.
    fixture.sweep = OrphanSweep::new(ClockGuard::open(clock::read(), None));
    fixture.pass();
    assert_eq!(given_up(&fixture.pass()).len(), 20);
    fixture.later_ms += 2 * DAY;
    fixture.sweep.heed(stopping);
    assert_eq!((fixture.pass().let_go.gone.len(), fixture.trash().len()), (0, 20));
    let stopping = Stopping::default();
    fixture.sweep.heed(stopping.clone());
    assert_eq!((fixture.pass().let_go.gone.len(), fixture.trash().len()), (20, 0));
    assert!(stopping.progress() > 0, "deletions count as progress");
}

#[test]
fn a_stop_takes_effect_between_batches_and_submitted_work_completes() {
    let mut fixture = OrphanFixture::with(|config| config.removal = Removal::Unpaced);
    make_empty(&fixture, 3_000);
    let store = fixture.store();
    let entries = store.survey_root().expect("listed").into_iter();
    let many = entries.filter(|entry| entry.name.to_string_lossy().starts_with("many-"));
    let directories = many.map(|RootEntry { name, ctime_ms, .. }| {
        (name.into_string().expect("text"), ObservedDirectory { evidence: Evidence::Empty, ctime_ms })
    });
    // There is exactly one result per submitted directory.
    let results = store.give_up_directories(directories.take(2_900), 1);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!((results.len(), fixture.trash().len()), (2_900, 2_900));
    // The remover completes submitted deletions even if the caller stops waiting.
    let polls = Cell::new(0);
    let should_continue = || polls.replace(polls.get() + 1) < 1;
    let (purged, ended) = store.remove_held_orphans_while(u64::MAX, |_| true, should_continue);
    ended.expect("a response");
    assert_eq!(purged.kept, []);
    wait_until(|| fixture.trash().is_empty());
    wait_until(|| store.held_orphans().expect("a response").is_empty());
    assert_eq!(store.remove_held_orphans_while(u64::MAX, |_| true, || false), (PurgeReport::default(), Ok(())));
    fixture.reopen();
    fixture.still_works();
}

#[test]
fn a_sweeper_that_is_dropped_ends_a_pass_over_many_orphans_early() {
    let fixture = OrphanFixture::with(|config| config.removal = Removal::Unpaced);
    make_empty(&fixture, 6_000);
    let review = ReviewLimits {
        mode: Mode::Delete,
        sightings: 1,
        removals_per_pass: usize::MAX,
        tracked_max: usize::MAX,
        mass_confirmed: true,
    };
    let limits = OrphanLimits { review, age_min_ms: 0, ..OrphanLimits::default() };
    let schedule = Schedule { orphans: Every { interval: Duration::from_secs(3_600), limits }, ..Schedule::default() };
    let OrphanFixture { root, store, .. } = fixture;
    let sweeper = Sweeper::start(Arc::new(store.expect("it is open")), schedule).expect("threads");
    let trash = root.path().join("store/trash");
    wait_until(|| fs::read_dir(&trash).is_ok_and(|mut entries| entries.next().is_some()));
    let worker = sweeper.orphans().expect("one").clone();
    drop(sweeper);
    let report = worker.health().last_report.expect("a pass");
    assert!(report.stopped && !report.given_up.is_empty(), "{report}");
    assert!(report.given_up.len() < 6_000, "the pass finished before it was stopped");
    assert_eq!(report.failures, []);
    assert_eq!(fs::read_dir(&trash).expect("there").count(), report.given_up.len());
}

#[test]
fn a_store_closes_although_logs_were_replaced_during_their_rewrites() {
    let (sender, closed) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let root = tempfile::tempdir().expect("a directory");
        let slow = strandline::Config {
            segment_bytes: 1 << 20,
            compaction_bytes_per_second: Some(4 << 20),
            ..config(root.path())
        };
        let store = strandline::Store::open(slow).expect("a store");
        for delay_ms in [1, 5, 20, 80] {
            fill(&store, "t", 1);
            log(&store, "t").shorten(strandline::Offset(1)).wait().expect("trimmed");
            std::thread::sleep(std::time::Duration::from_millis(delay_ms));
            store.delete_topic(&topic("t")).expect("deleted");
            fill(&store, &format!("successor{delay_ms}"), 1);
        }
        sender.send(store.close())
    });
    closed.recv_timeout(std::time::Duration::from_secs(60)).expect("it returns").expect("closed");
}
