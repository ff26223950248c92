//! Scrub passes over a real store. They locate corruption, rebuild corrupt indexes and resume interrupted rounds.

use super::common::*;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use strandline::id::{SegmentId, Seq};
use strandline::{OperationError, ScrubAt, Store};
use strandline_sweeper::clock;
use strandline_sweeper::decide::ClockReading;
use strandline_sweeper::pass::Limits;
use strandline_sweeper::schedule::{Schedule, Sweeper};
use strandline_sweeper::scrub::{ScrubLimits, ScrubReport, ScrubSweep};
use strandline_sweeper::stopping::Stopping;
use strandline_sweeper::worker::{Every, Pass as _};

const ROUND: Duration = Duration::from_secs(3_600);

fn segment(name: &str, seq: u32) -> SegmentId {
    let log = strandline::LogId { topic: topic(name), partition: strandline::RangeNumber::default() };
    SegmentId { log, seq: Seq::new(seq).expect("small") }
}

/// Flips a bit of a segment's file.
pub(crate) fn flip(root: &Path, name: &str, seq: u32, byte: impl FnOnce(u64) -> u64) {
    let path = root.join("store").join(format!("{name}-r0-s{seq}")).join("data.0");
    let file = fs::OpenOptions::new().read(true).write(true).open(&path).expect("the file");
    let at = byte(file.metadata().expect("its length").len());
    let mut bytes = [0];
    file.read_exact_at(&mut bytes, at).expect("read");
    file.write_all_at(&[bytes[0] ^ 1], at).expect("written");
    file.sync_all().expect("synced");
}

/// Requests a scrub round and runs it.
fn round(store: &Store, sweep: &mut ScrubSweep) -> ScrubReport {
    sweep.asked().ask();
    sweep.pass(store, clock::read(), &ScrubLimits { round: ROUND }).expect("a pass")
}

#[test]
fn a_round_reports_corruption_rebuilds_indexes_and_removes_nothing() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(root.path())).expect("a store");
    fill(&store, "a", 3);
    fill(&store, "b", 3);
    let all: usize = ["a", "b"].iter().map(|name| segments(&store, name)).sum();
    let mut sweep = ScrubSweep::default();
    let whole = round(&store, &mut sweep);
    assert_eq!((whole.segments, whole.ended), (all, true), "{whole}");
    assert_eq!((whole.corruption.len(), whole.rebuilt.len(), whole.failures.len()), (0, 0, 0), "{whole}");
    store.close().expect("a clean close");
    flip(root.path(), "a", 1, |_| 4_096 + 100);
    flip(root.path(), "b", 0, |length| length - 4_096);
    let store = Store::open(config(root.path())).expect("a store");
    let report = round(&store, &mut sweep);
    assert_eq!(report.corruption.len(), 1, "{report}");
    assert_eq!((&report.corruption[0].segment, report.corruption[0].position.0), (&segment("a", 1), 4_096), "{report}");
    assert_eq!(report.rebuilt, [segment("b", 0)], "{report}");
    assert!(report.to_string().contains("a-r0-s1 is damaged at byte 4096"), "{report}");
    let scrubbed = store.counters().scrub;
    assert_eq!((scrubbed.segments, scrubbed.damaged, scrubbed.indexes), (all as u64, 1, 1));
    // The rebuilt index is intact. The corrupt data remains, and is reported again.
    let again = round(&store, &mut sweep);
    assert_eq!((again.corruption, again.rebuilt), (report.corruption, vec![]));
    assert_eq!(["a", "b"].iter().map(|name| segments(&store, name)).sum::<usize>(), all);
    let refused = store.scrub(&segment("nobody", 0));
    assert!(matches!(refused, Err(OperationError::NoSuchLog { .. })), "{refused:?}");
}

#[test]
fn a_stopped_round_resumes_after_a_restart_and_the_next_keeps_its_schedule() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Store::open(config(root.path())).expect("a store");
    fill(&store, "t", 5);
    let (here, limits) = (clock::read(), ScrubLimits { round: ROUND });
    let later = |ms| ClockReading { wall_ms: here.wall_ms + ms, boot_ms: here.boot_ms + ms };
    let mut sweep = ScrubSweep::default();
    let first = sweep.pass(&store, here, &limits).expect("a pass");
    assert_eq!((first.round_begun_ms, first.segments), (None, 0), "a new store is not due for a scrub: {first}");
    let hour_ms = ROUND.as_millis() as u64;
    assert_eq!(sweep.pass(&store, later(hour_ms - 1), &limits).expect("a pass").round_begun_ms, None);
    // Stop the pass after it has read some data.
    let stopping = Stopping::default();
    sweep.heed(stopping.clone());
    let all = segments(&store, "t");
    let stopped = std::thread::scope(|scope| {
        scope.spawn(|| {
            until("a segment was read", || store.counters().scrub.bytes > 0);
            stopping.stop();
        });
        sweep.pass(&store, later(hour_ms), &limits).expect("a pass")
    });
    assert!(stopped.stopped && !stopped.ended, "{stopped}");
    assert!(stopped.segments < all, "{stopped}");
    store.close().expect("a clean close");
    let store = Store::open(config(root.path())).expect("a store");
    let mut sweep = ScrubSweep::default();
    let rest = sweep.pass(&store, later(hour_ms + 5), &limits).expect("a pass");
    assert_eq!((rest.round_begun_ms, rest.segments), (Some(later(hour_ms).wall_ms), all - stopped.segments), "{rest}");
    assert!(rest.ended && store.scrub_cursor().is_some_and(|cursor| cursor.at == ScrubAt::End));
    assert_eq!(sweep.pass(&store, later(2 * hour_ms - 1), &limits).expect("a pass").round_begun_ms, None);
    assert_eq!(sweep.pass(&store, later(2 * hour_ms), &limits).expect("a pass").segments, all);
}

#[test]
fn a_sweeper_scrubs_by_itself_and_counts_what_it_finds() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Arc::new(Store::open(config(root.path())).expect("a store"));
    fill(&store, "t", 3);
    let every = Every { interval: ROUND, limits: ScrubLimits::default() };
    let schedule = Schedule { scrub: Some(every), ..hourly(Limits::default()) };
    let sweeper = Sweeper::start(store.clone(), schedule).expect("threads");
    sweeper.begin_scrub();
    let worker = sweeper.scrub().expect("a worker");
    until("a round", || worker.metrics().counts.rounds == 1);
    let counts = worker.metrics().counts;
    assert_eq!((counts.segments, counts.damaged, counts.failed), (segments(&store, "t") as u64, 0, 0));
    assert!(counts.bytes > 0 && counts.next_round_ms > clock::read().wall_ms && sweeper.is_well());
}
