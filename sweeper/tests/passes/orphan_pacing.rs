//! Extra passes do not speed up orphan removal. Both the sightings that a directory needs before it is removed and the
//! limit on removals are counted per interval.

use super::common::*;
use super::orphans::OrphanFixture;
use std::sync::Arc;
use std::time::Duration;
use strandline::Store;
use strandline_sweeper::decide::{Mode, WhyHeld};
use strandline_sweeper::orphans::OrphanReport;
use strandline_sweeper::pass::Limits;
use strandline_sweeper::schedule::{Schedule, Sweeper};
use strandline_sweeper::worker::Pass as _;
use tempfile::TempDir;

/// A store with three orphans, and a schedule that removes one per hour.
fn three_orphans(sightings: u32) -> (TempDir, Arc<Store>, Schedule) {
    let root = tempfile::tempdir().expect("a directory");
    let store = Arc::new(Store::open(config(root.path())).expect("a store"));
    append(&store, "known");
    for seq in 0..3 {
        std::fs::create_dir(root.path().join(format!("store/lost-r0-s{seq}"))).expect("an orphan");
    }
    let mut schedule = hourly(Limits::default());
    schedule.orphans.limits.age_min_ms = 0;
    let review = &mut schedule.orphans.limits.review;
    (review.mode, review.sightings, review.removals_per_pass) = (Mode::Delete, sightings, 1);
    (root, store, schedule)
}

/// Triggers an extra pass in every possible way and returns the last report.
fn trigger_passes(sweeper: &Sweeper) -> OrphanReport {
    let health = || sweeper.orphans().expect("a worker").health();
    until("the first pass", || health().passes > 0);
    let triggers: [fn(&Sweeper); 4] = [
        Sweeper::nudge,
        Sweeper::confirm_time,
        |sweeper| sweeper.reschedule(sweeper.schedule()),
        |sweeper| sweeper.confirm_orphans([]),
    ];
    for trigger in triggers {
        let before = health().passes;
        trigger(sweeper);
        until("an extra pass", || health().passes > before);
    }
    health().last_report.expect("a report")
}

fn quarantined(store: &Store) -> usize {
    store.held_orphans().expect("a list").len()
}

#[test]
fn extra_passes_and_restarts_do_not_raise_the_removal_cap() {
    let (root, store, schedule) = three_orphans(1);
    drop(store);
    for _ in 0..2 {
        let store = Arc::new(Store::open(config(root.path())).expect("a store"));
        let report = trigger_passes(&Sweeper::start(store.clone(), schedule).expect("a thread"));
        assert_eq!(quarantined(&store), 1, "{report}");
        assert_eq!(report.held.iter().map(|held| held.why).collect::<Vec<_>>(), [WhyHeld::PassCap(1); 2]);
    }
}

#[test]
fn extra_passes_add_no_sightings_and_a_reloaded_interval_applies() {
    let (_root, store, mut schedule) = three_orphans(2);
    let sweeper = Sweeper::start(store.clone(), schedule).expect("a thread");
    let report = trigger_passes(&sweeper);
    let held: Vec<_> = report.held.iter().map(|held| held.why).collect();
    assert_eq!(held, [WhyHeld::Sightings { seen: 1, needed: 2 }; 3], "{report}");
    schedule.orphans.interval = Duration::from_millis(10);
    sweeper.reschedule(schedule);
    until("all are quarantined", || quarantined(&store) == 3);
}

#[test]
fn sightings_count_per_directory_and_removals_in_a_sliding_window() {
    let mut fixture = OrphanFixture::new();
    fixture.sweep.set_interval(Duration::from_millis(HOUR));
    fixture.limits.review.removals_per_pass = 2;
    // Minute, orphans created before the pass, orphans that it removes.
    let steps = [(0, 1, 0), (50, 4, 0), (62, 0, 1), (100, 0, 0), (112, 0, 1), (115, 0, 0), (124, 0, 1), (900, 0, 2)];
    for (minute, created, removed) in steps {
        for seq in 0..created {
            std::fs::create_dir(fixture.path(&format!("lost-r{minute}-s{seq}"))).expect("an orphan");
        }
        fixture.later_ms = (20 + minute) * MINUTE;
        let report = fixture.pass();
        assert_eq!(report.given_up.len(), removed, "minute {minute}: {report}");
    }
}
