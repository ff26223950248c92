//! Compaction passes over a real store. Tests of known failure cases start with the case ID.

use super::common::*;
use super::scrub::flip;
use antidote::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline::format::batch::BatchHeader;
use strandline::policy::{Bound, Policy, PolicyName};
use strandline::{
    Cleanup, CompactionFilter, Config, Merge, Offset, OperationError, Record, Rewritten, SegmentState, SharedFilter,
    Store, StoredRecord,
};
use strandline_sweeper::cleaning::Ended;
use strandline_sweeper::clock;
use strandline_sweeper::compact::{CompactLimits, CompactReport, CompactSweep, LogCompacted};
use strandline_sweeper::decide::{ClockGuard, ClockReading};
use strandline_sweeper::pass::Limits;
use strandline_sweeper::schedule::{Schedule, Sweeper};
use strandline_sweeper::stopping::Stopping;
use strandline_sweeper::worker::{Every, Pass as _};

const DAY: u64 = 24 * HOUR;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// Appends one batch with a record for each key. It has a unique value if its flag is set, and is otherwise a
/// tombstone.
pub(crate) fn put(store: &Store, name: &str, keys: &[(u32, bool)]) {
    let log = log(store, name);
    let (mut batch, next) = (log.batch(), log.bounds().end.0);
    for (index, (key, has_value)) in keys.iter().enumerate() {
        let value = [&(next + index as u64).to_le_bytes()[..], &[7; 300]].concat();
        let record = Record { key: Some(&key.to_le_bytes()), value: has_value.then_some(&value), ..Record::default() };
        batch.push(&record).expect("space");
    }
    log.append(batch.build().expect("a batch")).expect("space").wait().expect("durable");
}

/// Seals the active segment and waits for its footer.
pub(crate) fn seal(store: &Store, name: &str) {
    log(store, name).seal().wait().expect("sealed");
}

/// Writes `rounds` sealed segments, each with a new value for each of `keys` keys.
pub(crate) fn rounds(store: &Store, name: &str, rounds: u32, keys: u32) {
    for _ in 0..rounds {
        (0..keys).for_each(|key| put(store, name, &[(key, true)]));
        seal(store, name);
    }
}

pub(crate) fn rows(store: &Store, name: &str) -> Rows {
    let mut rows = Rows::new();
    log(store, name).table().catch_up(&mut rows).expect("a table");
    rows
}

/// Counts the readable records from an offset.
fn records(store: &Store, name: &str, from: u64) -> usize {
    let (log, mut from, mut count) = (log(store, name), Offset(from), 0);
    while from < log.bounds().end {
        let read = log.read(from, 1 << 20).wait().expect("read");
        let Some(last) = read.batches.last() else { break };
        count += read
            .batches
            .iter()
            .flat_map(|batch| batch.records())
            .filter(|one| one.as_ref().expect("whole").offset >= from)
            .count();
        from = last.header().end;
    }
    count
}

/// Gives a topic this cleanup policy, under which any dirty data is compacted.
pub(crate) fn compacted(store: &Store, name: &str, cleanup: Cleanup) {
    let min_cleanable_dirty_ratio = Bound::Is(0);
    set_policy(store, name, Policy { cleanup: Some(cleanup), min_cleanable_dirty_ratio, ..Policy::default() });
}

fn sweep() -> CompactSweep {
    CompactSweep::new(ClockGuard::open(clock::read(), None))
}

fn pass(sweep: &mut CompactSweep, store: &Store, at: ClockReading) -> CompactReport {
    sweep.pass(store, at, &CompactLimits::default()).expect("a pass")
}

/// The report's entry for this topic.
pub(crate) fn of<'a>(report: &'a CompactReport, name: &str) -> &'a LogCompacted {
    report.logs.iter().find(|log| log.log == log_id(name)).unwrap_or_else(|| panic!("{name} is not in {report}"))
}

fn open(root: &tempfile::TempDir) -> Store {
    // Disable the tail cache, which would serve recent records uncompacted.
    let config = Config { compaction_bytes_per_second: None, tail_cache_bytes: 0, ..config(root.path()) };
    Store::open(config).expect("a store")
}

/// A compaction filter that keeps every record.
struct KeepAll;

impl CompactionFilter for KeepAll {
    fn begin(&mut self, _: &BatchHeader, _: bool) {}

    fn keeps(&mut self, _: &StoredRecord<'_>) -> bool {
        true
    }
}

struct Panics;

impl CompactionFilter for Panics {
    fn begin(&mut self, _: &BatchHeader, _: bool) {}

    fn keeps(&mut self, _: &StoredRecord<'_>) -> bool {
        panic!("a deliberate panic");
    }
}

#[test]
fn a_compacted_topic_keeps_the_newest_value_of_each_key_and_a_second_pass_finds_nothing() {
    let root = tempfile::tempdir().expect("a directory");
    let store = open(&root);
    rounds(&store, "table", 4, 5);
    rounds(&store, "kept", 4, 5);
    compacted(&store, "table", Cleanup::Compact);
    let before = (rows(&store, "table"), log(&store, "table").bounds());
    let sealed_at_ms = info(&store, "table").segments[3].sealed_at_ms;
    let mut sweep = sweep();
    let dry = sweep.pass(&store, clock::read(), &CompactLimits { dry_run: true, ..CompactLimits::default() });
    let dry = dry.expect("a pass");
    assert_eq!((of(&dry, "table").outcome.tally.superseded, records(&store, "table", 0)), (15, 20), "{dry}");
    let report = pass(&mut sweep, &store, clock::read());
    let outcome = &of(&report, "table").outcome;
    assert_eq!((outcome.tally.superseded, outcome.merged), (15, 3), "{report}");
    assert_eq!(outcome.tally.bytes_gone, of(&dry, "table").outcome.tally.bytes_gone, "it matches the dry run");
    assert_eq!((records(&store, "table", 0), records(&store, "kept", 0)), (5, 20), "{report}");
    assert_eq!((rows(&store, "table"), log(&store, "table").bounds()), before);
    assert_eq!(info(&store, "table").segments[0].sealed_at_ms, sealed_at_ms, "it has the newest input's seal time");
    let again = pass(&mut sweep, &store, clock::read());
    assert!(again.logs.is_empty() && again.left.len() == 1, "{again}");
    store.close().expect("a clean close");
    let store = open(&root);
    assert_eq!((rows(&store, "table"), records(&store, "table", 0)), (before.0, 5));
    assert_eq!(store.report().strays, [""; 0]);
}

#[test]
fn a_tombstone_is_removed_a_day_after_its_first_compaction() {
    let root = tempfile::tempdir().expect("a directory");
    let store = open(&root);
    rounds(&store, "t", 1, 3);
    put(&store, "t", &[(1, false)]);
    seal(&store, "t");
    compacted(&store, "t", Cleanup::Compact);
    let (mut sweep, now) = (sweep(), clock::read());
    pass(&mut sweep, &store, now);
    assert_eq!((records(&store, "t", 0), rows(&store, "t").len()), (3, 2), "two values and a tombstone");
    assert!(pass(&mut sweep, &store, later(now, DAY - MINUTE)).logs.is_empty());
    let report = pass(&mut sweep, &store, later(now, DAY + MINUTE));
    assert_eq!(of(&report, "t").outcome.tally.tombstones, 1, "{report}");
    assert_eq!((records(&store, "t", 0), rows(&store, "t").len()), (2, 2));
    assert!(pass(&mut sweep, &store, later(now, 30 * DAY)).logs.is_empty());
}

#[test]
fn a_log_can_be_truncated_to_an_offset_that_compaction_removed() {
    let root = tempfile::tempdir().expect("a directory");
    let store = open(&root);
    rounds(&store, "t", 4, 5);
    compacted(&store, "t", Cleanup::Compact);
    pass(&mut sweep(), &store, clock::read());
    assert_eq!(records(&store, "t", 0), 5, "those from offset 15 on");
    for end in [16, 12, 7] {
        let cut = log(&store, "t").truncate_to(Offset(end)).wait().expect("truncated");
        assert_eq!((cut.end, log(&store, "t").bounds().end), (Offset(end), Offset(end)));
    }
    store.close().expect("a clean close");
    let store = open(&root);
    assert_eq!((log(&store, "t").bounds().end, records(&store, "t", 0)), (Offset(7), 0));
    put(&store, "t", &[(1, true)]);
    assert_eq!((log(&store, "t").bounds().end, records(&store, "t", 0)), (Offset(8), 1));
    assert!(log(&store, "t").verify(None).wait().expect("verified").corruption.is_empty());
}

#[test]
fn pinned_records_supersede_nothing_even_if_pinned_during_the_pass() {
    let root = tempfile::tempdir().expect("a directory");
    let store = open(&root);
    rounds(&store, "t", 4, 5);
    compacted(&store, "t", Cleanup::Compact);
    // A follower has the first two segments. The others may still be truncated.
    let pin = log(&store, "t").pin(Offset(10)).expect("pinned");
    let report = pass(&mut sweep(), &store, clock::read());
    assert_eq!((of(&report, "t").outcome.tally.superseded, records(&store, "t", 0)), (5, 15), "{report}");
    log(&store, "t").truncate_to(Offset(10)).wait().expect("truncated");
    assert_eq!(rows(&store, "t").len(), 5, "each key has the value that the follower has");
    drop(pin);
    rounds(&store, "t", 2, 5);
    // Pin the log after the compaction has selected all its segments.
    let (compacting, info) = store.compacting(&log_id("t")).expect("a log");
    let seqs: Vec<_> = info.segments.iter().filter(|one| one.sealed_at_ms.is_some()).map(|one| one.seq).collect();
    let filter: SharedFilter = Arc::new(Mutex::new(KeepAll));
    let rewrite = || compacting.rewrite_while(&seqs[..1], &filter, Merge::Always, || true, |_| true).expect("no error");
    let pin = log(&store, "t").pin(info.bounds.end.plus(0)).expect("pinned");
    assert!(matches!(rewrite(), Rewritten::Done { .. }), "the pin is after all segments");
    drop(pin);
    let _pin = log(&store, "t").pin(Offset(12)).expect("pinned");
    assert_eq!(rewrite(), Rewritten::Changed);
}

#[test]
fn a_panicking_compaction_filter_changes_nothing_and_removal_continues() {
    let root = tempfile::tempdir().expect("a directory");
    let store = open(&root);
    rounds(&store, "t", 4, 5);
    let (compacting, info) = store.compacting(&log_id("t")).expect("a log");
    let seqs: Vec<_> = info.segments.iter().take(2).map(|one| one.seq).collect();
    let rewrite = |filter: SharedFilter| compacting.rewrite_while(&seqs, &filter, Merge::Always, || true, |_| true);
    let panicked = rewrite(Arc::new(Mutex::new(Panics)));
    assert!(matches!(panicked, Err(OperationError::FilterPanicked { offset: Offset(0), .. })), "{panicked:?}");
    assert!(matches!(rewrite(Arc::new(Mutex::new(KeepAll))), Ok(Rewritten::Done { .. })));
    assert_eq!(records(&store, "t", 0), 20);
}

#[test]
fn cp_01_a_failing_log_is_counted_and_does_not_block_others() {
    let root = tempfile::tempdir().expect("a directory");
    let store = open(&root);
    for name in ["bad", "good"] {
        rounds(&store, name, 3, 3);
        compacted(&store, name, Cleanup::Compact);
    }
    store.close().expect("a clean close");
    // The log that is compacted first has lost a file.
    std::fs::remove_file(root.path().join("store/bad-r0-s1/data.0")).expect("removed");
    let store = Arc::new(open(&root));
    let every = Every { interval: Duration::from_secs(3_600), limits: CompactLimits::default() };
    let schedule = Schedule { compaction: Some(every), ..hourly(Limits::default()) };
    let sweeper = Sweeper::start(store.clone(), schedule).expect("threads");
    let worker = sweeper.compaction().expect("a worker");
    until("a pass", || worker.health().passes > 0);
    let report = worker.health().last_report.expect("a report");
    assert!(of(&report, "bad").has_failed() && !of(&report, "good").has_failed(), "{report}");
    assert_eq!((worker.metrics().counts.failed_logs, records(&store, "good", 0)), (1, 3));
    // The retry is delayed by the backoff. A policy change resets that, and triggers a pass.
    worker.nudge();
    until("another pass", || worker.health().passes > 1);
    assert!(worker.health().last_report.expect("a report").logs.is_empty());
    let explained = sweeper.explain_log(&log_id("bad")).expect("a response").expect("a log").to_string();
    assert!(explained.contains("compaction is not due: failed 1 times in a row"), "{explained}");
    store.policies().define("other", Policy::default(), "test").expect("defined");
    until("another try", || worker.metrics().counts.failures == 2);
    assert!(sweeper.is_well(), "the worker lives");
}

#[test]
fn cp_03_a_small_key_map_only_costs_extra_passes() {
    let root = tempfile::tempdir().expect("a directory");
    let store = open(&root);
    rounds(&store, "t", 3, 10);
    compacted(&store, "t", Cleanup::Compact);
    let (before, mut sweep, mut passes) = (rows(&store, "t"), sweep(), 0);
    let limits = CompactLimits { map_bytes: 150, ..CompactLimits::default() };
    loop {
        let report = sweep.pass(&store, clock::read(), &limits).expect("a pass");
        let Some(log) = report.logs.first() else { break };
        assert!(matches!(log.outcome.ended, Ended::Through(_)), "{report}");
        assert_eq!(rows(&store, "t"), before);
        assert_eq!(log.outcome.was_full, CompactSweep::is_due_again(&report), "{report}");
        passes += 1;
    }
    assert!(passes > 2, "{passes} passes");
    assert!(records(&store, "t", 0) < 20, "{} records", records(&store, "t", 0));
}

#[test]
fn cp_13_a_cancelled_pass_stops_early_and_the_next_one_resumes() {
    let root = tempfile::tempdir().expect("a directory");
    let slow = Config { compaction_bytes_per_second: Some(512 << 10), tail_cache_bytes: 0, ..config(root.path()) };
    let store = Store::open(slow).expect("a store");
    for _ in 0..60 {
        (0..12).for_each(|key| put(&store, "t", &[(key, true); 16]));
    }
    seal(&store, "t");
    compacted(&store, "t", Cleanup::Compact);
    let (before, mut sweep, stopping) = (rows(&store, "t"), sweep(), Stopping::default());
    sweep.heed(stopping.clone());
    let report = std::thread::scope(|scope| {
        let under_way = scope.spawn(|| pass(&mut sweep, &store, clock::read()));
        until("the pass makes progress", || stopping.progress() > 0);
        assert!(!under_way.is_finished(), "it was over before it was stopped");
        stopping.stop();
        under_way.join().expect("no panic")
    });
    assert!(report.stopped && of(&report, "t").outcome.ended == Ended::Stopped, "{report}");
    assert_eq!((report.failed_logs, rows(&store, "t") == before), (0, true), "{report}");
    let report = pass(&mut sweep, &store, clock::read());
    assert!(report.stopped && report.logs.is_empty(), "a stopped worker starts no work: {report}");
    store.close().expect("a clean close");
    let (store, mut sweep) = (open(&root), self::sweep());
    let report = pass(&mut sweep, &store, clock::read());
    assert!(matches!(of(&report, "t").outcome.ended, Ended::Through(_)) && rows(&store, "t") == before, "{report}");
}

#[test]
fn cp_13_compaction_continues_after_a_trim() {
    let root = tempfile::tempdir().expect("a directory");
    let store = open(&root);
    rounds(&store, "t", 3, 3);
    compacted(&store, "t", Cleanup::Compact);
    let mut sweep = sweep();
    let log = log(&store, "t");
    log.trim(log.bounds().end).wait().expect("trimmed");
    let report = pass(&mut sweep, &store, clock::read());
    assert_eq!(report.failed_logs, 0, "{report}");
    rounds(&store, "t", 2, 3);
    pass(&mut sweep, &store, clock::read());
    assert_eq!(rows(&store, "t").len(), 3);
}

#[test]
fn a_damaged_segment_is_unchanged_and_keeps_later_tombstones() {
    let root = tempfile::tempdir().expect("a directory");
    let store = open(&root);
    rounds(&store, "t", 1, 3);
    put(&store, "t", &[(1, false)]);
    seal(&store, "t");
    rounds(&store, "t", 1, 1);
    compacted(&store, "t", Cleanup::Compact);
    let before = rows(&store, "t");
    store.close().expect("a clean close");
    flip(root.path(), "t", 0, |_| 4_096 + 200);
    let store = open(&root);
    // Each pass uses a new sweep, so that no backoff applies.
    let now = clock::read();
    let report = pass(&mut sweep(), &store, now);
    assert_eq!(of(&report, "t").outcome.damaged.len(), 1, "{report}");
    assert!(report.to_string().contains("t-r0-s0 is damaged, so it and all later tombstones are kept"), "{report}");
    rounds(&store, "t", 3, 1);
    let report = pass(&mut sweep(), &store, later(now, 3 * DAY));
    assert_eq!((of(&report, "t").outcome.tally.tombstones, report.failed_logs), (0, 0), "{report}");
    store.close().expect("a clean close");
    // Repair the segment. Its old value of the deleted key must not reappear.
    flip(root.path(), "t", 0, |_| 4_096 + 200);
    let store = open(&root);
    let keys = |rows: &Rows| rows.keys().cloned().collect::<Vec<_>>();
    assert_eq!(keys(&rows(&store, "t")), keys(&before));
    for days in [4, 6, 8] {
        rounds(&store, "t", 5, 1);
        pass(&mut sweep(), &store, later(now, days * DAY));
        assert_eq!(keys(&rows(&store, "t")), keys(&before));
    }
    assert_eq!(records(&store, "t", 0), 2, "the tombstone and the deleted value are gone");
}

#[test]
fn rt_15_a_topic_switches_between_delete_and_compact_with_a_preview() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Arc::new(open(&root));
    rounds(&store, "t", 4, 3);
    let sweeper = Sweeper::start(store.clone(), hourly(Limits::default())).expect("threads");
    assert!(sweeper.compaction().is_none());
    // With `compact` alone, nothing expires by age or size.
    let bounds = Policy { max_bytes: Bound::Is(0), max_age_ms: Bound::Is(0), ..Policy::default() };
    let both = Policy { cleanup: Some(Cleanup::CompactDelete), ..bounds.clone() };
    let by = [
        ("table", Policy { cleanup: Some(Cleanup::Compact), ..bounds.clone() }),
        ("short", bounds.clone()),
        ("both", both),
    ];
    by.iter().for_each(|(name, policy)| drop(store.policies().define(name, policy, "test").expect("defined")));
    let preview = |topic_name, policy: &str| {
        let seen = sweeper.preview(&topic(topic_name), &PolicyName::new(policy).expect("a name")).expect("a response");
        (seen.deletions.len(), seen.compacted.iter().map(|log| log.outcome.tally.superseded).sum::<u64>())
    };
    assert_eq!(
        ["table", "short", "both", "nobody"].map(|policy| preview("t", policy)),
        [(0, 9), (4, 0), (4, 9), (0, 0)]
    );
    assert_eq!((preview("nobody", "both"), records(&store, "t", 0)), ((0, 0), 12), "a preview deletes nothing");
    drop(sweeper); // Its own passes would race with the ones below.
    set_policy(&store, "t", Policy { cleanup: Some(Cleanup::Compact), ..bounds.clone() });
    let now = later(clock::read(), HOUR);
    pass(&mut sweep(), &store, now);
    let expired = super::common::pass(&mut super::common::sweep(), &store, now).expired;
    assert_eq!((expired.len(), records(&store, "t", 0)), (0, 3));
    set_policy(&store, "t", Policy { cleanup: Some(Cleanup::CompactDelete), ..bounds.clone() });
    let sealed = super::common::pass(&mut super::common::sweep(), &store, now).expired.len();
    assert!(sealed > 0, "what was compacted expires as well");
    // Back under `delete`, every record stays until it expires.
    rounds(&store, "t", 2, 3);
    set_policy(&store, "t", Policy { max_bytes: Bound::Off, max_age_ms: Bound::Off, ..bounds.clone() });
    assert!(pass(&mut sweep(), &store, now).logs.is_empty(), "nothing is compacted any more");
    assert_eq!(records(&store, "t", log(&store, "t").bounds().start.0), 6);
    set_policy(&store, "t", bounds);
    assert_eq!(super::common::pass(&mut super::common::sweep(), &store, now).expired.len(), 2);
}

#[test]
fn rt_19_retention_never_waits_for_a_compaction() {
    let root = tempfile::tempdir().expect("a directory");
    // Reading 3.7 MB at this rate takes longer than `until` waits.
    let slow = Config { compaction_bytes_per_second: Some(64 << 10), ..config(root.path()) };
    let store = Arc::new(Store::open(slow).expect("a store"));
    for _ in 0..120 {
        (0..12).for_each(|key| put(&store, "large", &[(key, true); 8]));
    }
    seal(&store, "large");
    compacted(&store, "large", Cleanup::Compact);
    fill(&store, "short", 0);
    // Bound now, since a policy change restarts a compaction pass that is still choosing its logs.
    keep_bytes(&store, "short", 0);
    let every = Every { interval: Duration::from_secs(3_600), limits: CompactLimits::default() };
    let schedule = Schedule { compaction: Some(every), ..hourly(Limits::default()) };
    let sweeper = Sweeper::start(store.clone(), schedule).expect("threads");
    let compaction = sweeper.compaction().expect("a worker").clone();
    until("a compaction under way", || compaction.health().under_way_since_ms.is_some());
    wait_for_passes(&sweeper, 1);
    fill(&store, "short", 3);
    sweeper.retention().nudge();
    until("only the active segment", || segments(&store, "short") <= 1);
    assert!(compaction.health().under_way_since_ms.is_some(), "the compaction ended before retention ran");
    drop(sweeper);
    assert!(compaction.health().last_report.expect("a report").stopped);
}

#[test]
fn a_damaged_unsealed_segment_does_not_block_later_ones() {
    let root = tempfile::tempdir().expect("a directory");
    // Force recovery to scan every log at open.
    let sabotage = Some(strandline::config::Sabotage::NeverClean);
    let open = || Store::open(Config { sabotage, tail_cache_bytes: 0, ..config(root.path()) }).expect("a store");
    let store = open();
    (0..5).for_each(|key| put(&store, "t", &[(key, true)]));
    store.close().expect("a clean close");
    // Corrupt the second batch of the active segment.
    flip(root.path(), "t", 0, |_| 4_096 + 700);
    let store = open();
    put(&store, "t", &[(1, false)]);
    seal(&store, "t");
    rounds(&store, "t", 3, 4);
    let states: Vec<SegmentState> = info(&store, "t").segments.iter().map(|segment| segment.state).collect();
    assert_eq!((states[0], states.len()), (SegmentState::Damaged, 5));
    compacted(&store, "t", Cleanup::Compact);
    let (before, now) = (records(&store, "t", 5), clock::read());
    let report = pass(&mut sweep(), &store, now);
    let outcome = &of(&report, "t").outcome;
    assert_eq!((outcome.tally.superseded, outcome.merged, outcome.damaged.len()), (9, 3, 1), "{report}");
    assert_eq!((before, records(&store, "t", 5)), (13, 4), "{report}");
    let cleaned = info(&store, "t").cleaned.expect("compacted");
    assert_eq!((cleaned.to, cleaned.map_from), (Offset(18), Offset(0)), "the damaged segment was never scanned");
    assert!(pass(&mut sweep(), &store, now).logs.is_empty(), "nothing more can be compacted");
}

/// `STRANDLINE_KEYS` sets the number of keys. Ten million with a 1 MiB map take minutes in a release build.
#[test]
fn cp_03_a_log_with_more_keys_than_the_map_fits_is_compacted_incrementally() {
    let keys: u32 = std::env::var("STRANDLINE_KEYS").map_or(20_000, |text| text.parse().expect("a number"));
    let root = tempfile::tempdir().expect("a directory");
    let is_large = keys > 1_000_000;
    let segment_bytes = if is_large { 16 << 20 } else { 64 << 10 };
    let config =
        Config { compaction_bytes_per_second: None, segment_bytes, tail_cache_bytes: 0, ..config(root.path()) };
    let store = Store::open(config).expect("a store");
    for first in (0..2 * u64::from(keys)).step_by(100) {
        let log = log(&store, "t");
        let mut batch = log.batch();
        for number in first..first + 100 {
            let key = (number % u64::from(keys)).to_le_bytes();
            batch
                .push(&Record { key: Some(&key), value: Some(&number.to_le_bytes()), ..Record::default() })
                .expect("space");
        }
        let pending = log.append(batch.build().expect("a batch")).expect("space");
        // Wait for every tenth batch, which bounds the appends in flight.
        if first % 1_000 == 0 {
            pending.wait().expect("durable");
        }
    }
    seal(&store, "t");
    compacted(&store, "t", Cleanup::Compact);
    let (before, mut sweep, mut passes) = (rows(&store, "t"), sweep(), 0);
    assert_eq!(before.len(), keys as usize);
    // The map fits at most a tenth of the keys.
    let map_bytes = if is_large { 1 << 20 } else { 2 * u64::from(keys) };
    let limits = CompactLimits { map_bytes, ..CompactLimits::default() };
    while let Some(log) = sweep.pass(&store, clock::read(), &limits).expect("a pass").logs.first() {
        assert!(matches!(log.outcome.ended, Ended::Through(_)), "{log}");
        passes += 1;
        assert!(passes < 2_000, "compaction does not converge");
    }
    eprintln!("{passes} passes over {keys} keys with a map of {map_bytes} bytes");
    assert!(passes > 5, "{passes} passes");
    assert_eq!(rows(&store, "t"), before);
    assert_eq!(records(&store, "t", 0), keys as usize);
}

/// A compaction filter that blocks until it is signalled, and keeps every record.
struct Blocks(std::sync::mpsc::Receiver<()>);

impl CompactionFilter for Blocks {
    fn begin(&mut self, _: &BatchHeader, _: bool) {
        // Dropping the sender also unblocks it.
        let _ = self.0.recv();
    }

    fn keeps(&mut self, _: &StoredRecord<'_>) -> bool {
        true
    }
}

#[test]
fn cp_09_appends_reads_and_trims_continue_while_a_compaction_is_blocked() {
    let root = tempfile::tempdir().expect("a directory");
    let store = open(&root);
    rounds(&store, "t", 100, 1);
    let (unblock, waits) = std::sync::mpsc::channel();
    let filter: SharedFilter = Arc::new(Mutex::new(Blocks(waits)));
    let seqs: Vec<_> = info(&store, "t").segments.iter().skip(90).take(3).map(|segment| segment.seq).collect();
    std::thread::scope(|scope| {
        let held_up = scope.spawn(|| {
            let (compacting, _) = store.compacting(&log_id("t")).expect("a log");
            compacting.rewrite_while(&seqs, &filter, Merge::Always, || true, |_| true)
        });
        until("the compaction waits", || filter.try_lock().is_err());
        rounds(&store, "t", 5, 3);
        let log = log(&store, "t");
        // Trimming uses the segment list, and reads no segment.
        log.trim(Offset(50)).wait().expect("trimmed");
        assert_eq!((log.bounds().start, log.bounds().end, records(&store, "t", 50)), (Offset(50), Offset(115), 65));
        assert!(!held_up.is_finished(), "the compaction ended before the other operations");
        drop(unblock);
        assert!(matches!(held_up.join().expect("no panic"), Ok(Rewritten::Done { .. })));
    });
    assert_eq!(records(&store, "t", 50), 65);
}

#[test]
fn cp_10_on_a_full_disk_active_segments_are_sealed_and_compacted() {
    let root = tempfile::tempdir().expect("a directory");
    let store = open(&root);
    (0..20).for_each(|number| put(&store, "t", &[(number % 2, true)]));
    compacted(&store, "t", Cleanup::Compact);
    assert!(pass(&mut sweep(), &store, clock::read()).logs.is_empty(), "the only segment is active");
    store.close().expect("a clean close");
    // Set thresholds that no disk can meet.
    let config = Config {
        free_hard_bytes: Some(1 << 50),
        free_soft_bytes: Some(1 << 50),
        tail_cache_bytes: 0,
        ..config(root.path())
    };
    let store = Store::open(config).expect("a store");
    let mut sweep = sweep();
    let report = pass(&mut sweep, &store, clock::read());
    assert_eq!((report.sealed, report.logs.len(), CompactSweep::is_due_again(&report)), (1, 0, true), "{report}");
    let report = pass(&mut sweep, &store, clock::read());
    assert_eq!((report.sealed, of(&report, "t").outcome.tally.superseded), (0, 18), "{report}");
    let report = pass(&mut sweep, &store, clock::read());
    assert_eq!((report.sealed, report.logs.len()), (0, 0), "compaction converges: {report}");
}

#[test]
fn merges_are_limited_by_the_logs_segment_size_and_not_by_its_newest_file() {
    let root = tempfile::tempdir().expect("a directory");
    let store = open(&root);
    let options = strandline::LogOptions { segment_bytes: Some(1 << 20), ..Default::default() };
    store.log_with(&topic("t"), Default::default(), options).expect("a log");
    compacted(&store, "t", Cleanup::Compact);
    // Eight segments of about 220 KiB with distinct keys, then a nearly empty one.
    for batch in 1..=8 * 45 + 1 {
        put(&store, "t", &Vec::from_iter((0..15).map(|key| (batch * 15 + key, true))));
        if batch % 45 == 0 {
            seal(&store, "t");
        }
    }
    pass(&mut sweep(), &store, clock::read());
    assert_eq!(segments(&store, "t"), 3, "{:?}", info(&store, "t"));
}
