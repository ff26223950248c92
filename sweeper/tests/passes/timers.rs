//! Passes set the engine's roll timers from each topic's effective policy.

use super::common::*;
use std::sync::Arc;
use std::time::Duration;
use strandline::policy::{Bound, Policy};
use strandline::{LogOptions, RangeNumber, Store};
use strandline_sweeper::clock;
use strandline_sweeper::pass::{Limits, Sweep};
use strandline_sweeper::report::RollTimer;
use strandline_sweeper::schedule::{Schedule, Sweeper};
use strandline_sweeper::scrub::ScrubLimits;
use strandline_sweeper::worker::Every;

fn rolling(segment_max_age_ms: Bound) -> Policy {
    Policy { segment_max_age_ms, ..Policy::default() }
}

/// Runs a pass, and returns the timers that it set, by topic.
fn set_by_a_pass(sweep: &mut Sweep, store: &Store) -> Vec<(String, Option<u64>)> {
    let report = pass(sweep, store, clock::read());
    assert!(report.timers_failed.is_empty(), "{report}");
    let timers = report.timers.into_iter();
    timers.map(|RollTimer { log, segment_max_age_ms }| (log.topic.to_string(), segment_max_age_ms)).collect()
}

#[test]
fn rt_09_a_pass_sets_only_the_roll_timers_that_differ_from_the_policy() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(root.path())).expect("a store");
    ["lost", "none", "off", "short"].iter().for_each(|name| append(&store, name));
    set_policy(&store, "lost", rolling(Bound::Is(2 * MINUTE)));
    store.policies().delete("lost", true, "test").expect("a forced deletion");
    set_policy(&store, "off", rolling(Bound::Off));
    set_policy(&store, "short", rolling(Bound::Is(MINUTE)));
    let week = store.segment_max_age_ms();
    let timer = |name: &str| info(&store, name).segment_max_age_ms;
    let mut sweep = sweep();
    let dry = Limits { dry_run: true, ..Limits::default() };
    let would = sweep.pass_in_detail(&store, clock::read(), &dry).expect("a pass");
    assert_eq!((would.timers.len(), timer("short")), (3, week), "a dry run sets none");
    let name = |name: &str| name.to_owned();
    let set = set_by_a_pass(&mut sweep, &store);
    assert_eq!(set, [(name("lost"), None), (name("off"), None), (name("short"), Some(MINUTE))]);
    assert_eq!([timer("lost"), timer("none"), timer("off"), timer("short")], [None, week, None, Some(MINUTE)]);
    assert_eq!(set_by_a_pass(&mut sweep, &store), [], "they are set already");
    // Redefine a policy, set a global value, and open a log with its own value.
    store.policies().define("lost", rolling(Bound::Is(3 * MINUTE)), "test").expect("defined");
    store.policies().set_global(rolling(Bound::Is(u64::MAX)), "test").expect("set");
    let options = LogOptions { segment_max_age: Some(Some(Duration::from_secs(90))), ..LogOptions::default() };
    store.log_with(&topic("short"), RangeNumber::default(), options).expect("a log");
    let set = set_by_a_pass(&mut sweep, &store);
    assert_eq!(set, [(name("lost"), Some(3 * MINUTE)), (name("none"), Some(u64::MAX)), (name("short"), Some(MINUTE))]);
    store.close().expect("a clean close");
    // The timers are not persisted, so the first pass after a restart sets them again.
    let store = Store::open(config(root.path())).expect("a store");
    assert_eq!(info(&store, "short").segment_max_age_ms, week);
    assert_eq!(set_by_a_pass(&mut sweep, &store).len(), 4);
}

#[test]
fn a_schedule_can_be_replaced_while_the_workers_run() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Arc::new(Store::open(config(root.path())).expect("a store"));
    fill(&store, "t", 2);
    keep_bytes(&store, "t", 0);
    let dry_run = hourly(Limits { dry_run: true, ..Limits::default() });
    let sweeper = Sweeper::start(store.clone(), dry_run).expect("threads");
    wait_for_passes(&sweeper, 1);
    assert!(segments(&store, "t") > 2, "nothing was deleted");
    let real_run = hourly(Limits::default());
    sweeper.reschedule(real_run);
    until("the segments expire without waiting for the interval", || segments(&store, "t") == 1);
    assert_eq!(sweeper.schedule(), real_run);
    let scrub = Some(Every { interval: Duration::from_secs(9), limits: ScrubLimits::default() });
    sweeper.reschedule(Schedule { scrub, ..real_run });
    assert!(sweeper.schedule().scrub.is_none() && sweeper.scrub().is_none(), "rescheduling starts no worker");
}
