//! `Log::pin` keeps records readable through retention, up to `pin_bytes_max`.

use super::common::*;
use std::sync::Barrier;
use strandline::policy::{Bound, Policy, PolicyName};
use strandline::{Config, Log, Offset, OperationError, Store};
use strandline_sweeper::clock::{self, SharedClock};
use strandline_sweeper::compact::CompactLimits;
use strandline_sweeper::decide::{Fate, Schedule};
use strandline_sweeper::pass::Limits;
use strandline_sweeper::pins::PinBoard;
use strandline_sweeper::preview::Preview;

/// Adds `count` sealed segments of one record each to topic `t`.
fn add_segments(store: &Store, count: usize) -> Log {
    let log = log(store, "t");
    for _ in 0..count {
        append(store, "t");
        log.seal().wait().expect("sealed");
    }
    log
}

fn is_readable(log: &Log, offset: Offset) -> bool {
    log.read(offset, 1).wait().is_ok_and(|read| !read.batches.is_empty())
}

#[test]
fn pinned_records_survive_expiry_by_size_and_age_until_the_last_pin_is_dropped() {
    let by_size = Policy { max_bytes: Bound::Is(0), ..Policy::default() };
    let by_age = Policy { max_age_ms: Bound::Is(MINUTE), ..Policy::default() };
    for policy in [by_size, by_age] {
        let root = tempfile::tempdir().expect("a directory");
        let store = Store::open(config(root.path())).expect("a store");
        let log = add_segments(&store, 6);
        set_policy(&store, "t", policy);
        let expire = || pass(&mut sweep(), &store, later(clock::read(), HOUR));
        for (from, pin) in [3, 5].map(|from| (from, log.pin(Offset(from)).expect("pinned"))) {
            let report = expire();
            assert!(is_readable(&log, Offset(from)) && report.failures.is_empty(), "{report}");
            assert_eq!((log.bounds().start.0, report.held_counts().pinned), (from, 6 - from), "{report}");
            drop(pin);
        }
        assert_eq!((expire().expired.len(), log.bounds().start), (1, Offset(6)));
    }
}

#[test]
fn explain_preview_and_dry_run_show_the_pin() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(root.path())).expect("a store");
    let _pin = add_segments(&store, 3).pin(Offset(1)).expect("pinned");
    keep_bytes(&store, "t", 0);
    let limits = Limits { dry_run: true, ..Limits::default() };
    let explained = sweep().explain_log((&store, &log_id("t")), clock::read(), &limits, Schedule::default());
    let segment = &explained.expect("explained").expect("a log").segments[1];
    assert!(matches!(&segment.fate, Fate::Pinned { holder, .. } if holder == "Log::pin"), "{segment}");
    assert_eq!(segment.window.latest_ms, None);
    assert_eq!(sweep().pass_in_detail(&store, clock::read(), &limits).expect("a pass").expired.len(), 1);
    let (clock, policy) = (SharedClock::of(&store), PolicyName::new("small").expect("a name"));
    let preview =
        Preview::in_detail((&store, &clock, &PinBoard::default()), (&topic("t"), &policy), &CompactLimits::default());
    assert_eq!(preview.expect("a preview").deletions.len(), 1);
}

#[test]
fn a_pin_over_the_limit_loses_its_oldest_segments_and_their_files() {
    const LIMIT: u64 = 150 << 10;
    for trim_first in [false, true] {
        let root = tempfile::tempdir().expect("a directory");
        let store = Store::open(Config { pin_bytes_max: LIMIT, ..config(root.path()) }).expect("a store");
        let log = log(&store, "t");
        let _pin = log.pin(Offset(0)).expect("pinned");
        fill(&store, "t", 9);
        if trim_first {
            log.trim(info(&store, "t").segments[0].end).wait().expect("trimmed");
        }
        keep_bytes(&store, "t", 0);
        let report = pass(&mut sweep(), &store, clock::read());
        assert!(report.failures.is_empty(), "{report}");
        let (held, last) = (report.pinned()["Log::pin"].bytes, report.expired.last().expect("some expired"));
        assert!(held <= LIMIT && held + last.byte_size > LIMIT, "{report}");
        assert!(is_readable(&log, last.end));
        until("the expired files are released", || info(&store, "t").segments[0].base == last.end);
    }
}

#[test]
fn a_pin_taken_after_planning_stops_expiry_but_not_an_explicit_delete() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(root.path())).expect("a store");
    let log = add_segments(&store, 2);
    let planned = info(&store, "t").segments.remove(0);
    let _pin = log.pin(Offset(0)).expect("pinned");
    let refused = log.expire_segment(planned.seq, planned.end).wait().expect_err("it is pinned");
    assert!(refused.to_string().contains("pinned from offset 0") && is_readable(&log, Offset(0)), "{refused}");
    log.delete_segment(planned.seq).wait().expect("deleted");
    assert!(!is_readable(&log, Offset(0)));
    assert_eq!(log.expire_segment(planned.seq, planned.end).wait(), Ok(()), "it is already deleted");
    assert_eq!(info(&store, "t").segments[0].seq, planned.seq, "the pin keeps the file");
}

#[test]
fn a_pin_that_races_a_pass_either_fails_or_keeps_its_records() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(root.path())).expect("a store");
    add_segments(&store, 1);
    keep_bytes(&store, "t", 0);
    for round in 1..=20 {
        let (log, from, start) = (add_segments(&store, 1), Offset(round), Barrier::new(2));
        let pin = std::thread::scope(|scope| {
            scope.spawn(|| {
                start.wait();
                pass(&mut sweep(), &store, clock::read())
            });
            start.wait();
            // Round trips to the shard vary where in the pass the pin arrives.
            (0..round % 5).for_each(|_| drop(info(&store, "t")));
            log.pin(from)
        });
        match pin {
            Ok(_pin) => assert!(is_readable(&log, from), "round {round}"),
            Err(error) => assert!(matches!(error, OperationError::OutOfRange { .. }), "{error}"),
        }
    }
}

#[test]
fn a_pin_holds_when_the_disk_is_full() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(root.path())).expect("a store");
    add_segments(&store, 3);
    keep_bytes(&store, "t", 0);
    store.close().expect("a clean close");
    let (free_soft_bytes, free_hard_bytes) = (Some(1 << 50), Some(1 << 50));
    let store = Store::open(Config { free_soft_bytes, free_hard_bytes, ..config(root.path()) }).expect("a store");
    until("hard disk pressure", || store.pressure().stage == strandline::Stage::Hard);
    let log = log(&store, "t");
    let _pin = log.pin(Offset(1)).expect("pinned");
    let report = pass(&mut sweep(), &store, clock::read());
    assert!(report.expired.len() == 1 && is_readable(&log, Offset(1)), "{report}");
}

#[test]
fn resumed_passes_serve_the_deferred_logs_in_turn_and_respect_a_new_pin() {
    use strandline_sweeper::worker::Pass;
    let root = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(root.path())).expect("a store");
    let names = ["a", "b", "c", "d", "e"];
    for name in names {
        append(&store, name);
        log(&store, name).seal().wait().expect("a seal");
        append(&store, name);
        keep_bytes(&store, name, 0);
    }
    let mut limits = strandline_sweeper::pass::Limits::default();
    limits.caps.segments_per_pass = 2;
    let mut sweep = sweep();
    let now = strandline_sweeper::clock::read();
    let mut report = sweep.pass_in_detail(&store, now, &limits).expect("a pass");
    let _pin = log(&store, "c").pin(Offset(0));
    while report.budget_spent {
        report = sweep.resume(&store, now, &limits).expect("a pass");
        assert!((1..=2).contains(&report.expired.len()) && report.held_counts().pinned == 1, "{report}");
    }
    assert_eq!(names.map(|name| log(&store, name).earliest().0), [1, 1, 0, 1, 1]);
}

#[test]
fn a_resumed_pass_counts_segments_sealed_in_other_logs_since_the_listing() {
    use strandline_sweeper::worker::Pass;
    let root = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(root.path())).expect("a store");
    let add_due_segment = |name| {
        append(&store, name);
        log(&store, name).seal().wait().expect("a seal");
        keep_bytes(&store, name, 0);
    };
    ["a", "b", "c"].into_iter().for_each(add_due_segment);
    let mut limits = strandline_sweeper::pass::Limits::default();
    limits.caps.segments_per_pass = 1;
    let mut sweep = sweep();
    assert_eq!(sweep.pass_in_detail(&store, clock::read(), &limits).expect("a pass").held.len(), 2);
    add_due_segment("d");
    std::thread::sleep(sweep.pause());
    let report = sweep.resume(&store, clock::read(), &limits).expect("a pass");
    assert_eq!((report.expired.len(), report.held.len()), (1, 2), "{report}");
}
