//! Tests the sweeper's handling of clock errors and downtime across restarts.

use super::common::*;
use std::sync::Arc;
use strandline::config::Sabotage;
use strandline::id::{SegmentId, Seq};
use strandline::policy::{Bound, Policy};
use strandline::{Config, Offset, OperationError, Store};
use strandline_disk::HostClock;
use strandline_sweeper::decide::Hold;
use strandline_sweeper::pass::Limits;
use strandline_sweeper::report::Report;
use strandline_sweeper::schedule::Sweeper;

const DAY: u64 = 24 * HOUR;

fn open(root: &std::path::Path, clock: &HostClock) -> Arc<Store> {
    Arc::new(Store::open(Config { clock: clock.clone(), ..config(root) }).expect("a store"))
}

fn start(store: &Arc<Store>) -> Sweeper {
    Sweeper::start(store.clone(), hourly(Limits::default())).expect("a thread")
}

fn close(store: Arc<Store>) {
    Arc::into_inner(store).expect("the only reference").close().expect("a clean close");
}

/// Returns the report of a pass that starts after this call.
fn next_report(sweeper: &Sweeper) -> Report {
    let health = sweeper.retention().health();
    // A running pass has read its inputs already.
    let before = health.passes + u64::from(health.under_way_since_ms.is_some());
    sweeper.nudge();
    wait_for_passes(sweeper, before + 1);
    sweeper.retention().health().last_report.expect("a report")
}

fn segment(name: &str, seq: u32) -> SegmentId {
    SegmentId { log: log_id(name), seq: Seq::new(seq).expect("small") }
}

/// Creates a store with current data and a persisted trusted time ten days ahead.
fn store_with_time_ten_days_ahead(root: &std::path::Path) -> HostClock {
    let clock = HostClock::ahead_by(0);
    let store = open(root, &clock);
    append(&store, "old");
    close(store);
    clock.set_ahead(10 * DAY as i64);
    let store = open(root, &clock);
    let sweeper = start(&store);
    assert!(next_report(&sweeper).clock_held.is_some(), "the store was down for ten days");
    assert_eq!(store.clock().sure_ms(), None, "an untrusted time is not persisted");
    sweeper.confirm_time();
    assert_eq!(next_report(&sweeper).clock_held, None);
    drop(sweeper);
    close(store);
    clock
}

#[test]
fn short_downtime_keeps_the_clock_trusted_however_old_the_last_segment_is() {
    let root = tempfile::tempdir().expect("a directory");
    let clock = store_with_time_ten_days_ahead(root.path());
    clock.set_ahead(10 * DAY as i64 + HOUR as i64);
    let store = open(root.path(), &clock);
    assert!(store.clock().sure_ms().is_some(), "the persisted time is loaded");
    let sweeper = start(&store);
    assert_eq!(next_report(&sweeper).clock_held, None);
}

#[test]
fn downtime_over_a_day_makes_the_clock_untrusted_until_confirmed() {
    let root = tempfile::tempdir().expect("a directory");
    let clock = store_with_time_ten_days_ahead(root.path());
    // This also applies backwards, since the persisted time is trusted no more than the clock.
    for ahead in [11 * DAY + HOUR, 8 * DAY] {
        clock.set_ahead(ahead as i64);
        let store = open(root.path(), &clock);
        let kept_ms = store.clock().sure_ms();
        let sweeper = start(&store);
        let held = next_report(&sweeper).clock_held;
        assert!(matches!(held, Some(Hold::Reopened { .. })), "{held:?}");
        assert_eq!(store.clock().sure_ms(), kept_ms, "an untrusted time is not persisted");
        sweeper.confirm_time();
        assert_eq!(next_report(&sweeper).clock_held, None);
        assert!(store.clock().sure_ms().is_some_and(|ms| ms.abs_diff(store.now().wall_ms) < MINUTE));
        drop(sweeper);
        close(store);
    }
}

#[test]
fn a_store_without_a_sweeper_remembers_a_jump_and_its_confirmation_when_it_closes() {
    for jump_ms in [20 * HOUR as i64, -20 * HOUR as i64] {
        let root = tempfile::tempdir().expect("a directory");
        let clock = HostClock::ahead_by(0);
        let store = open(root.path(), &clock);
        clock.set_ahead(jump_ms);
        close(store);
        let store = open(root.path(), &clock);
        assert!(!store.clock().believes(store.now()));
        store.confirm_time();
        close(store);
        let store = open(root.path(), &clock);
        assert!(store.clock().believes(store.now()));
    }
}

/// The manifest also holds timestamps from the wrong clock, which must not make it trusted.
#[test]
fn the_persisted_time_exposes_a_clock_that_is_still_wrong_at_the_next_open() {
    let root = tempfile::tempdir().expect("a directory");
    let clock = HostClock::ahead_by(0);
    let store = open(root.path(), &clock);
    let sweeper = start(&store);
    append(&store, "old");
    assert_eq!(next_report(&sweeper).clock_held, None);
    clock.set_ahead(730 * DAY as i64);
    append(&store, "new");
    log(&store, "new").seal().wait().expect("sealed, in two years");
    assert!(matches!(next_report(&sweeper).clock_held, Some(Hold::Jumped { .. })));
    drop(sweeper);
    close(store);
    let store = open(root.path(), &clock);
    let sweeper = start(&store);
    let held = next_report(&sweeper).clock_held;
    assert!(matches!(held, Some(Hold::Jumped { .. })), "{held:?}");
    clock.set_ahead(0);
    assert_eq!(next_report(&sweeper).clock_held, None, "nor do they prolong the hold");
}

/// The times are loaded with the manifest, so a failed inventory cannot bypass the clock check.
#[test]
fn the_clock_check_applies_even_if_the_inventory_cannot_be_read() {
    let root = tempfile::tempdir().expect("a directory");
    let clock = HostClock::ahead_by(0);
    let store = open(root.path(), &clock);
    append(&store, "old");
    close(store);
    clock.set_ahead(2 * DAY as i64);
    let sabotage = Some(Sabotage::PanicOnRead);
    let store =
        Arc::new(Store::open(Config { clock: clock.clone(), sabotage, ..config(root.path()) }).expect("a store"));
    log(&store, "old").read(Offset(0), 100).wait().expect_err("its shard is gone");
    store.inventory().expect_err("the shard is dead");
    let sweeper = start(&store);
    wait_for_passes(&sweeper, 1);
    assert!(!store.clock().believes(store.now()));
    let guard = strandline_sweeper::clock::SharedClock::of(&store);
    let held = guard.look(strandline_sweeper::clock::read_of(&store)).held;
    assert!(held.is_some_and(|held| held.to_string().contains("operator")), "{held:?}");
}

#[test]
fn the_trusted_time_is_persisted_every_ten_minutes_and_at_shutdown() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(root.path())).expect("a store");
    append(&store, "t");
    let (mut sweep, here) = (sweep(), strandline_sweeper::clock::read());
    let mut kept = |ms: u64| {
        pass(&mut sweep, &store, later(here, ms));
        store.clock().sure_ms()
    };
    assert_eq!(kept(0), Some(here.wall_ms));
    assert_eq!(kept(10 * MINUTE), Some(here.wall_ms), "the time is not persisted on every pass");
    assert_eq!(kept(10 * MINUTE + 1), Some(here.wall_ms + 10 * MINUTE + 1));
    let store = Arc::new(store);
    let sweeper = start(&store);
    next_report(&sweeper);
    let before = store.clock().sure_ms();
    std::thread::sleep(std::time::Duration::from_millis(5));
    drop(sweeper);
    assert!(store.clock().sure_ms() != before, "{before:?}");
}

fn aged(max_age_ms: u64) -> Policy {
    Policy { max_age_ms: Bound::Is(max_age_ms), ..Policy::default() }
}

/// Creates a topic whose first segment was sealed while the clock was a year ahead.
fn seal_in_the_future(store: &Store, clock: &HostClock) {
    append(store, "t");
    set_policy(store, "t", aged(HOUR));
    clock.set_ahead(365 * DAY as i64);
    log(store, "t").seal().wait().expect("sealed");
    clock.set_ahead(0);
    append(store, "t");
}

#[test]
fn data_with_a_future_seal_time_expires_after_restamping() {
    let root = tempfile::tempdir().expect("a directory");
    let clock = HostClock::ahead_by(0);
    let store = open(root.path(), &clock);
    seal_in_the_future(&store, &clock);
    let sweeper = start(&store);
    let earliest = |sweeper: &Sweeper| {
        let explained = sweeper.explain_segment(&segment("t", 0)).expect("explained");
        explained.expect("it is there").window.earliest_ms
    };
    assert!(earliest(&sweeper) > Some(store.now().wall_ms + 300 * DAY));
    let report = next_report(&sweeper);
    assert!(report.expired.is_empty() && report.clock_held.is_none(), "{report}");
    assert_eq!(report.stamps_ahead.len(), 1, "{report}");
    clock.set_ahead(6 * MINUTE as i64);
    let held = sweeper.restamp_seal(&segment("t", 0), "ops").expect_err("the clock is untrusted");
    assert!(matches!(held, OperationError::ClockHeld { .. }), "{held}");
    clock.set_ahead(0);
    let restamped = sweeper.restamp_seal(&segment("t", 0), "ops").expect("restamped");
    assert!(restamped.unaudited.is_none() && restamped.sealed_at_ms.abs_diff(store.now().wall_ms) < MINUTE);
    assert_eq!(earliest(&sweeper), Some(restamped.sealed_at_ms + HOUR + 1), "explain uses the new seal time at once");
    assert_eq!(next_report(&sweeper).stamps_ahead, []);
    store.policies().define("t", aged(0), "test").expect("defined");
    until("it is gone", || segments(&store, "t") == 1);
    let gone = sweeper.restamp_seal(&segment("t", 0), "ops").expect_err("it is gone");
    assert!(matches!(gone, OperationError::NoSuchSegment { .. }), "{gone}");
    let lines: Vec<String> = (0..4)
        .flat_map(|number| std::fs::read_to_string(root.path().join(format!("store/audit/{number}.jsonl"))))
        .flat_map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>())
        .filter(|line| line.contains("seal_restamped"))
        .collect();
    let is_logged = |words: &[&str]| lines.iter().any(|line| words.iter().all(|word| line.contains(word)));
    assert!(is_logged(&["\"ops\"", "refused", "clock_held", "t-r0-s0"]), "{lines:?}");
    assert!(is_logged(&["\"ops\"", "done", &restamped.before_ms.to_string(), "t-r0-s0"]), "{lines:?}");
    assert!(is_logged(&["\"ops\"", "refused", "no_such_segment"]), "{lines:?}");
}

#[test]
fn the_engine_rolls_by_age_again_when_the_time_is_confirmed_to_the_sweeper() {
    let root = tempfile::tempdir().expect("a directory");
    let clock = HostClock::ahead_by(0);
    let store = open(root.path(), &clock);
    let sweeper = start(&store);
    next_report(&sweeper);
    clock.set_ahead(DAY as i64);
    assert!(!store.clock().believes(store.now()));
    sweeper.confirm_time();
    assert!(store.clock().believes(store.now()));
    // A later sweeper starts from the confirmed time.
    drop(sweeper);
    assert_eq!(next_report(&start(&store)).clock_held, None);
}
