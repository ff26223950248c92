//! A pass does no more than its cap, further passes do the rest, and no topic waits for them.

use super::common::*;
use strandline::policy::Policy;
use strandline::{Offset, Store};
use strandline_sweeper::clock;
use strandline_sweeper::decide::Caps;
use strandline_sweeper::pass::{Limits, Sweep};
use strandline_sweeper::report::Report;
use strandline_sweeper::worker::Pass;

const LOGS: usize = 20;

fn limits() -> Limits {
    Limits { caps: Caps { segments_per_pass: 4, segments_per_log: 4 }, ..Limits::default() }
}

/// A store whose logs have had `prepare` called after one append each.
fn quiet_logs(prepare: impl Fn(strandline::Log)) -> (tempfile::TempDir, Store) {
    let root = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(root.path())).expect("a store");
    for name in (0..LOGS).map(|number| format!("quiet{number}")) {
        append(&store, &name);
        prepare(log(&store, &name));
    }
    (root, store)
}

fn due_logs() -> (tempfile::TempDir, Store) {
    let (root, store) = quiet_logs(|log| _ = log.seal().wait().expect("sealed"));
    store.policies().set_global(Policy::default().with_max_bytes(0), "test").expect("set");
    (root, store)
}

/// Runs passes as a worker does, `later_ms` from now. `meanwhile` follows the first.
fn passes(store: &Store, later_ms: u64, meanwhile: impl FnOnce()) -> Vec<Report> {
    let mut sweep = sweep();
    let at = later(clock::read(), later_ms);
    let mut reports = vec![Pass::pass(&mut sweep, store, at, &limits()).expect("a pass")];
    meanwhile();
    while reports.last().is_some_and(Sweep::is_due_again) {
        assert!(reports.len() <= LOGS, "the passes end");
        reports.push(sweep.resume(store, at, &limits()).expect("a pass"));
    }
    reports
}

#[test]
fn rolls_are_capped_and_further_passes_do_the_rest() {
    let aged = quiet_logs(drop);
    let drained = quiet_logs(|log| _ = log.trim(Offset(1)).wait().expect("trimmed"));
    for (store, later_ms) in [(&aged.1, 8 * 24 * HOUR), (&drained.1, 0)] {
        let rolls = Vec::from_iter(passes(store, later_ms, || ()).iter().map(|report| report.rolled.len()));
        assert_eq!(rolls, [4; LOGS / 4]);
    }
}

#[test]
fn a_further_pass_counts_the_backlog_without_listing_it() {
    let (_root, store) = due_logs();
    let reports = passes(&store, 0, || ());
    assert_eq!(reports[0].held.len(), LOGS - 4);
    for pair in reports.windows(2) {
        assert!(pair[1].held.len() <= 4);
        assert_eq!(pair[0].backlog_bytes - pair[1].backlog_bytes, pair[1].expired_in_all().bytes.into());
    }
    assert_eq!(reports.iter().map(|report| report.expired.len()).sum::<usize>(), LOGS);
}

#[test]
fn a_busy_log_does_not_wait_behind_a_backlog() {
    let (_root, store) = due_logs();
    let reports = passes(&store, 0, || fill(&store, "busy", 2));
    assert_eq!(reports[1].per_topic.get(&topic("busy")).map(|expired| expired.segments), Some(2));
    assert_eq!(reports[1].expired.len(), 4, "the others keep their share");
}

#[test]
fn work_that_has_waited_is_checked_again() {
    let raise = |store: &Store| set_policy(store, "quiet9", Policy::default().with_max_bytes(1 << 20));
    let recreate = |store: &Store| {
        store.delete_topic(&topic("quiet9")).expect("deleted");
        append(store, "quiet9");
    };
    let truncate = |store: &Store| {
        log(store, "quiet9").truncate_to(Offset(0)).wait().expect("truncated");
        append(store, "quiet9");
    };
    for change in [raise, recreate, truncate] {
        let (_root, store) = due_logs();
        let reports = passes(&store, 0, || change(&store));
        assert_eq!(log(&store, "quiet9").earliest(), Offset(0));
        assert_eq!(reports.iter().map(|report| report.expired.len()).sum::<usize>(), LOGS - 1);
    }
}

#[test]
fn a_refusal_stops_only_its_own_log_and_a_deleted_log_stays_deleted() {
    let (_root, store) = due_logs();
    let mut pin = None;
    let reports = passes(&store, 0, || {
        pin = Some(log(&store, "quiet8").pin(Offset(0)).expect("pinned"));
        store.delete_topic(&topic("quiet9")).expect("deleted");
    });
    let mut counts = Default::default();
    for report in &reports {
        Sweep::count(report, &mut counts);
    }
    assert_eq!((counts.expired.len(), counts.failures.values().sum()), (LOGS - 2, 1_u64));
    assert_eq!(store.topics().expect("listed").len(), LOGS - 1);
}

#[test]
fn very_many_topic_changes_do_not_stop_expiry() {
    let (_root, store) = due_logs();
    let reports = passes(&store, 0, || {
        for _ in 0..10_000 {
            store.topic_changes()[0].note(Some(&topic("other")));
        }
    });
    assert_eq!(reports.iter().map(|report| report.expired.len()).sum::<usize>(), LOGS);
}
