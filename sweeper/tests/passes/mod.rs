//! Passes over a real store, which must delete exactly what their plan selects.

mod caps;
mod cases;
mod common;
mod compaction;
mod explained;
mod hosts;
mod kafka_rules;
mod orphan_pacing;
mod orphans;
mod pins;
mod restarts;
mod scrub;
mod stopping;
mod swaps;
mod timers;

use common::*;
use std::sync::Arc;
use strandline::policy::{Bound, Policy};
use strandline::{Offset, ReadError, Store};
use strandline_sweeper::clock;
use strandline_sweeper::decide::{ClockReading, HeldBy, Mode};
use strandline_sweeper::pass::Limits;
use strandline_sweeper::schedule::Sweeper;

#[test]
fn a_pass_expires_by_size_and_a_second_one_finds_nothing_more() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(root.path())).expect("a store");
    fill(&store, "kept", 3);
    fill(&store, "short", 5);
    keep_bytes(&store, "short", 100_000);
    let before = segments(&store, "kept");
    let mut sweep = sweep();
    let dry = Limits { dry_run: true, ..Limits::default() };
    let would = sweep.pass_in_detail(&store, clock::read(), &dry).expect("a pass");
    assert!(would.expired.len() >= 3, "{would}");
    assert!(segments(&store, "short") >= 6, "a dry run changes nothing");
    assert_eq!(would.per_topic.keys().collect::<Vec<_>>(), [&topic("short")]);
    let report = sweep.pass_in_detail(&store, clock::read(), &Limits::default()).expect("a pass");
    assert_eq!(report.expired, would.expired);
    assert!(report.failures.is_empty(), "{report}");
    let again = sweep.pass_in_detail(&store, clock::read(), &Limits::default()).expect("a pass");
    assert_eq!(again.expired, [], "one pass is a fixpoint");
    assert_eq!(segments(&store, "kept"), before, "a topic without a policy keeps its data");
    let read = log(&store, "short").read(Offset(0), 100).wait();
    assert!(matches!(read, Err(ReadError::OutOfRange { earliest, .. }) if earliest.0 > 0), "{read:?}");
    store.close().expect("a clean close");
    let store = Store::open(config(root.path())).expect("a store");
    assert_eq!(store.report().strays, [""; 0]);
}

#[test]
fn a_topic_with_an_undefined_policy_keeps_its_data_and_is_reported() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(root.path())).expect("a store");
    fill(&store, "orphaned", 3);
    keep_bytes(&store, "orphaned", 0);
    store.policies().delete("small", true, "test").expect("a forced deletion");
    let global = Policy { max_bytes: Bound::Is(0), ..Policy::default() };
    store.policies().set_global(&global, "test").expect("set");
    let report = sweep().pass_in_detail(&store, clock::read(), &Limits::default()).expect("a pass");
    assert_eq!((report.expired.len(), report.unresolved), (0, vec![topic("orphaned")]));
}

#[test]
fn a_clock_that_jumped_expires_nothing_by_age() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(root.path())).expect("a store");
    fill(&store, "aged", 3);
    let policy = Policy { max_age_ms: Bound::Is(60_000), ..Policy::default() };
    store.policies().set_global(&policy, "test").expect("set");
    let mut sweep = sweep();
    let here = clock::read();
    let hour = 3_600_000;
    let jumped = ClockReading { wall_ms: here.wall_ms + hour, ..here };
    let report = sweep.pass_in_detail(&store, jumped, &Limits::default()).expect("a pass");
    assert!(report.clock_held.is_some() && report.expired.is_empty(), "{report}");
    let passed = ClockReading { wall_ms: here.wall_ms + hour, boot_ms: here.boot_ms + hour };
    let report = sweep.pass_in_detail(&store, passed, &Limits::default()).expect("a pass");
    assert!(report.expired.len() >= 3, "{report}");
}

#[test]
fn a_cap_leaves_the_rest_for_the_next_pass_which_is_due_at_once() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Arc::new(Store::open(config(root.path())).expect("a store"));
    fill(&store, "capped", 7);
    keep_bytes(&store, "capped", 0);
    let mut limits = Limits::default();
    limits.caps.segments_per_log = 2;
    let report = sweep().pass_in_detail(&store, clock::read(), &limits).expect("a pass");
    assert_eq!(report.expired.len(), 2);
    assert!(report.budget_spent && report.backlog_bytes > 0, "{report}");
    assert!(report.held.iter().any(|held| matches!(held.by, HeldBy::LogCap(2))), "{report}");
    // A worker continues without waiting for its interval.
    let sweeper = Sweeper::start(store.clone(), hourly(limits)).expect("a thread");
    wait_for_passes(&sweeper, 3);
    // Files are deleted asynchronously, until only the active segment is left.
    until("one segment", || segments(&store, "capped") <= 1);
}

#[test]
fn an_operator_overrides_the_circuit_breaker_while_the_sweeper_runs() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Arc::new(Store::open(config(root.path())).expect("a store"));
    append(&store, "known");
    let make = |number: u32| root.path().join("store").join(format!("lost-r0-s{number}"));
    (0..60).for_each(|number| std::fs::create_dir(make(number)).expect("an orphan"));
    let mut schedule = hourly(Limits::default());
    let limits = &mut schedule.orphans.limits;
    (limits.age_min_ms, limits.review.sightings, limits.review.mode) = (0, 1, Mode::Delete);
    let sweeper = Sweeper::start(store.clone(), schedule).expect("a thread");
    let report = || sweeper.orphans().expect("a worker").health().last_report;
    until("a pass", || report().is_some());
    let tripped = report().expect("a report");
    assert!(tripped.brake.is_some() && tripped.given_up.is_empty(), "{tripped}");
    assert_eq!(tripped.braked().count(), 60);
    sweeper.confirm_orphans(tripped.braked());
    until("a pass up to the cap", || report().expect("a report").budget_spent);
    assert_eq!(store.held_orphans().expect("a response").len(), 50, "confirmation does not lift the cap");
    schedule.orphans.interval = std::time::Duration::from_millis(10);
    sweeper.reschedule(schedule);
    until("they wait in the trash", || store.held_orphans().expect("a response").len() == 60);
    assert!(sweeper.is_well());
}

#[test]
fn os_09_the_sweeps_run_automatically_and_report_their_last_pass() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Arc::new(Store::open(config(root.path())).expect("a store"));
    append(&store, "known"); // An empty list beside a directory would stop the orphan sweep.
    std::fs::create_dir(root.path().join("store").join("lost-r0-s0")).expect("an orphan");
    let schedule = hourly(Limits::default());
    let sweeper = Sweeper::start(store.clone(), schedule).expect("a thread");
    let orphans = || sweeper.orphans().expect("a worker").health();
    wait_for_passes(&sweeper, 1);
    until("a pass of the orphan sweep", || orphans().passes >= 1);
    let health = sweeper.retention().health();
    assert!(health.is_well() && sweeper.is_well() && health.last_pass_at_ms.is_some(), "{health:?}");
    let counts = sweeper.orphans().expect("a worker").metrics().counts;
    assert!(counts.left["young"] >= 1 && counts.given_up == 0, "{:?}", orphans());
    // Trigger a pass manually, as for a change that the store cannot detect.
    sweeper.nudge();
    wait_for_passes(&sweeper, 2);
    until("another pass of the orphan sweep", || orphans().passes >= 2);
    drop(sweeper);
    let mut off = schedule;
    off.orphans.limits.review.mode = Mode::Off;
    let sweeper = Sweeper::start(store, off).expect("a thread");
    wait_for_passes(&sweeper, 1);
    assert!(sweeper.orphans().is_none() && sweeper.is_well(), "a disabled sweep is not unhealthy");
}
