//! Errors of replication and admin operations, on real files.

use std::sync::Arc;
use std::time::Duration;
use strandline::id::{SegmentId, Seq};
use strandline::pending::Answer;
use strandline::{
    AppendError, Config, Host, Log, LogError, LogId, LogOptions, Offset, OperationError, RangeNumber, ReadError,
    Refusal, SharedHost, SnapshotError, Store,
};
use strandline_tests::real::{append, bytes_of, log_of, one, open, small, temp_dir, topic};

fn seq(number: u32) -> Seq {
    Seq::new(number).expect("small")
}

fn segment(log: &Log, number: u32) -> SegmentId {
    SegmentId { log: log.id().clone(), seq: seq(number) }
}

/// A log of two sealed segments and an active one, of two records each.
fn three_segments(store: &Store, name: &str) -> Log {
    let log = log_of(store, name);
    for segment in 0..3 {
        append(&log, &bytes_of(segment, 100));
        append(&log, &bytes_of(segment + 10, 100));
        if segment < 2 {
            log.seal().wait().expect("a sealed segment");
        }
    }
    log
}

#[test]
fn every_operation_rejects_an_offset_outside_the_log() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    let log = three_segments(&store, "range");
    let out_of_range = |requested, start, end| OperationError::OutOfRange {
        log: log.id().clone(),
        requested: Offset(requested),
        start: Offset(start),
        end: Offset(end),
    };
    assert_eq!(log.trim(Offset(7)).wait(), Err(out_of_range(7, 0, 6)));
    assert_eq!(log.trim(Offset(2)).wait(), Ok(Offset(2)));
    assert_eq!(log.trim(Offset(1)).wait(), Ok(Offset(2)), "the start is already past it");
    assert_eq!(log.truncate_to(Offset(1)).wait(), Err(out_of_range(1, 2, 6)));
    assert_eq!(log.pin(Offset(9)).expect_err("past the end"), out_of_range(9, 2, 6));
}

#[test]
fn only_the_oldest_sealed_segment_is_deleted_and_one_that_is_gone_is_no_error() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    let log = three_segments(&store, "oldest");
    let (first, second, third) = (segment(&log, 0), segment(&log, 1), segment(&log, 2));
    let refused = store.delete_segment(&second).expect_err("the first one is older");
    assert_eq!(refused, OperationError::NotOldest { segment: second.clone(), oldest: first.clone() });
    assert_eq!(
        store.delete_segment(&third).expect_err("it is active"),
        OperationError::NotSealed { segment: third.clone() }
    );
    // The caller's end offset for the segment is stale.
    let changed = OperationError::SegmentChanged { segment: first.clone(), end: Offset(2), believed: Offset(1) };
    assert_eq!(log.expire_segment(first.seq, Offset(1)).wait(), Err(changed));
    for _ in 0..2 {
        store.delete_segment(&first).expect("the oldest, or gone");
    }
    assert_eq!(log.bounds().start, Offset(2));
    let nothing = OperationError::NoSuchSegment { segment: segment(&log, 9) };
    assert_eq!(log.verify(Some(seq(9))).wait(), Err(nothing.clone()));
    assert_eq!(log.rebuild_index(seq(9)).wait(), Err(nothing));
    assert_eq!(log.rebuild_index(seq(2)).wait(), Err(OperationError::NotSealed { segment: third }));
    log.rebuild_index(seq(1)).wait().expect("a sealed segment");
}

#[test]
fn handles_of_a_deleted_log_report_the_deletion() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    let log = three_segments(&store, "gone");
    store.delete_log(&topic("gone"), RangeNumber::default()).expect("deleted");
    store.delete_log(&topic("gone"), RangeNumber::default()).expect("gone already");
    let id = log.id().clone();
    let refused = log.append(one(&log, b"v")).expect("capacity").wait();
    assert_eq!(refused, Err(AppendError::Deleted { log: id.clone() }));
    assert_eq!(log.read(Offset(0), 1).wait().expect_err("gone"), ReadError::Deleted { log: id.clone() });
    assert_eq!(log.stats().wait(), Err(OperationError::NoSuchLog { log: id }));
    let again = log_of(&store, "gone");
    assert_eq!(append(&again, b"new").first, Offset(0));
    assert_eq!(again.bounds().end, Offset(1));
}

#[test]
fn a_directory_with_a_live_segment_or_foreign_files_is_not_deleted() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    let log = log_of(&store, "d");
    append(&log, b"v");
    let known = store.delete_directory("d-r0-s0").expect_err("a live segment");
    assert_eq!(known, OperationError::Known { name: "d-r0-s0".to_owned(), segment: segment(&log, 0) });
    for name in ["manifest", "lost+found", "..", "d-r0-s00"] {
        assert!(matches!(store.delete_directory(name), Err(OperationError::Foreign { .. })), "{name}");
    }
    let stray = dir.path().join("d-r7-s1");
    std::fs::create_dir(&stray).expect("a directory");
    std::fs::write(stray.join("data.0"), b"old").expect("a file");
    std::fs::write(stray.join("notes.txt"), b"mine").expect("a file");
    let refused = store.delete_directory("d-r7-s1").expect_err("it holds a foreign file");
    assert!(refused.to_string().contains("notes.txt"), "{refused}");
    assert!(stray.join("data.0").exists(), "nothing was removed");
    std::fs::remove_file(stray.join("notes.txt")).expect("ours to remove");
    store.delete_directory("d-r7-s1").expect("only what a segment has");
    assert!(!stray.exists());
    store.delete_directory("d-r7-s1").expect("gone already");
}

#[test]
fn a_fenced_log_accepts_only_copies_at_its_end_and_up_to_the_fence() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    let log = log_of(&store, "fence");
    append(&log, b"one");
    assert_eq!(log.fence(Some(Offset(2))).wait(), Ok(Offset(2)));
    let fenced = AppendError::Fenced { log: log.id().clone(), until: Offset(2) };
    assert_eq!(log.append(one(&log, b"v")).expect("capacity").wait(), Err(fenced.clone()));
    let wrong = log.follow(Offset(0), one(&log, b"v")).expect("capacity").wait();
    let (expected, end) = (Offset(0), Offset(1));
    assert_eq!(wrong, Err(AppendError::OutOfSync { log: log.id().clone(), expected, end }));
    assert_eq!(log.follow(Offset(1), one(&log, b"two")).expect("capacity").wait().map(|r| r.first), Ok(Offset(1)));
    assert_eq!(log.follow(Offset(2), one(&log, b"three")).expect("capacity").wait(), Err(fenced.clone()));
    assert_eq!(store.fenced(&[log.id().clone()]), Ok(vec![true]));
    drop(log);
    store.close().expect("a clean close");
    let store = open(small(dir.path()));
    let log = log_of(&store, "fence");
    assert_eq!(log.append(one(&log, b"v")).expect("capacity").wait(), Err(fenced), "a fence outlives the process");
    log.unfence().wait().expect("unfenced");
    assert_eq!(append(&log, b"three").first, Offset(2));
}

#[test]
fn a_pin_is_limited_in_size_and_keeps_its_segments_until_dropped() {
    let dir = temp_dir();
    let store = open(Config { pin_bytes_max: 145 << 10, ..small(dir.path()) });
    // Segment files start at full size, however little they hold.
    let whole = LogOptions { segment_bytes: Some(128 << 10), ..LogOptions::default() };
    store.log_with(&topic("pin"), RangeNumber::default(), whole).expect("a log");
    let log = three_segments(&store, "pin");
    // A nearly empty sealed segment shrinks to four blocks: header, data, index and footer.
    let sizes = || log.stats().wait().expect("statistics").segments.iter().map(|of| of.file_bytes).collect::<Vec<_>>();
    strandline_tests::real::eventually("sealed segments shrink", || sizes() == [16 << 10, 16 << 10, 128 << 10]);
    let refused = log.pin(Offset(0)).expect_err("three segments");
    assert_eq!(refused, OperationError::PinTooLarge { offset: Offset(0), bytes: 160 << 10, limit: 145 << 10 });
    let pin = log.pin(Offset(2)).expect("two segments");
    log.trim(Offset(6)).wait().expect("trimmed");
    let exists = |number: u32| dir.path().join(format!("pin-r0-s{number}")).exists();
    strandline_tests::real::eventually("the unpinned segment is deleted", || !exists(0));
    assert!(exists(1), "a pin holds it");
    drop(pin);
    strandline_tests::real::eventually("the released segment is deleted", || !exists(1));
}

#[test]
fn a_closed_or_overloaded_store_rejects_operations() {
    let dir = temp_dir();
    let store = open(Config { outstanding_max: 1, ..small(dir.path()) });
    let log = log_of(&store, "busy");
    let refusal =
        (0..100_000).find_map(|_| [(); 2].map(|()| log.stats()).into_iter().find_map(|stats| stats.wait().err()));
    assert_eq!(refusal, Some(OperationError::Overloaded { outstanding: 1, limit: 1 }));
    drop(store);
    assert_eq!(log.stats().wait(), Err(OperationError::Closed));
}

#[test]
fn options_that_cannot_work_are_refused_and_name_the_field() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    let options = LogOptions { segment_bytes: Some(1), ..LogOptions::default() };
    let refused = store.log_with(&topic("o"), RangeNumber::default(), options).expect_err("too small");
    assert!(matches!(&refused, LogError::Options(error) if error.to_string().contains("segment_bytes")), "{refused}");
    let refused = store.create_topic(&topic("o"), u32::MAX).expect_err("too many");
    assert_eq!(refused, LogError::TooManyPartitions { partitions: u32::MAX });
    assert!(store.topics().expect("an open store").is_empty(), "nothing was made");
}

#[test]
fn a_segment_age_under_a_minute_or_for_a_missing_log_is_rejected() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    let log = log_of(&store, "rolled");
    let set_age = |age_ms: u64| store.set_segment_max_age(log.id(), Some(Duration::from_millis(age_ms))).wait();
    let too_short = OperationError::SegmentMaxAgeTooShort { log: log.id().clone(), age_ms: 59_999, floor_ms: 60_000 };
    assert_eq!(set_age(59_999), Err(too_short));
    let before = log.stats().wait().expect("statistics").segment_max_age_ms;
    assert_eq!(before, store.segment_max_age_ms(), "nothing was changed");
    for age_ms in [60_000, u64::MAX] {
        assert_eq!(set_age(age_ms), Ok(()));
        assert_eq!(log.stats().wait().expect("statistics").segment_max_age_ms, Some(age_ms));
    }
    assert_eq!(store.set_segment_max_age(log.id(), None).wait(), Ok(()));
    assert_eq!(log.stats().wait().expect("statistics").segment_max_age_ms, None);
    let nowhere = LogId { topic: topic("nowhere"), partition: RangeNumber::default() };
    assert_eq!(store.set_segment_max_age(&nowhere, None).wait(), Err(OperationError::NoSuchLog { log: nowhere }));
    assert_eq!(store.topics().expect("an open store").len(), 1, "no log was made by it");
}

struct RejectingHost;

impl Host for RejectingHost {
    fn register(&self, segment: &SegmentId, reply: Answer<Result<(), Refusal>>) {
        let result = if segment.log.topic.as_bytes() == b"unwanted" {
            Err(Refusal { reason: "no such topic".to_owned() })
        } else {
            Ok(())
        };
        reply.give(result);
    }
}

#[test]
fn a_segment_that_the_host_rejects_is_not_created() {
    let dir = temp_dir();
    let store = open(Config { host: Some(SharedHost(Arc::new(RejectingHost))), ..small(dir.path()) });
    let log = log_of(&store, "unwanted");
    let refused = log.append(one(&log, b"v")).expect("capacity").wait().expect_err("the host rejects it");
    assert!(matches!(&refused, AppendError::Host { reason, .. } if reason == "no such topic"), "{refused}");
    assert!(!dir.path().join("unwanted-r0-s0").join("data.0").exists());
    append(&log_of(&store, "wanted"), b"v");
}

/// Accepts every segment until its flag is set.
struct RevokingHost(std::sync::atomic::AtomicBool);

impl Host for RevokingHost {
    fn register(&self, segment: &SegmentId, reply: Answer<Result<(), Refusal>>) {
        let gone = self.0.load(std::sync::atomic::Ordering::Relaxed);
        let reason = format!("segment {segment} was given up");
        reply.give(if gone { Err(Refusal { reason }) } else { Ok(()) });
    }
}

#[test]
fn a_sealed_segment_that_the_host_has_dropped_is_not_rewritten() {
    let dir = temp_dir();
    let host = Arc::new(RevokingHost(false.into()));
    let store = open(Config { host: Some(SharedHost(host.clone())), ..small(dir.path()) });
    let log = three_segments(&store, "cut");
    host.0.store(true, std::sync::atomic::Ordering::Relaxed);
    let refused = log.truncate_to(Offset(1)).wait();
    let reason = "segment cut-r0-s0 was given up".to_owned();
    assert_eq!(refused, Err(OperationError::Host { segment: segment(&log, 0), reason }));
    assert_eq!(append(&log, b"v").first, Offset(6), "nothing was changed");
    host.0.store(false, std::sync::atomic::Ordering::Relaxed);
    assert_eq!(log.truncate_to(Offset(1)).wait().map(|cut| cut.end), Ok(Offset(1)));
}

#[test]
fn a_pin_that_races_with_a_trim_is_rejected_or_holds() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    let log = log_of(&store, "race");
    for _ in 0..12 {
        append(&log, b"v");
        log.seal().wait().expect("sealed");
    }
    for number in 0..12 {
        let pin = std::thread::scope(|scope| {
            let pin = scope.spawn(|| log.pin(Offset(number)));
            assert_eq!(log.trim(Offset(number + 1)).wait(), Ok(Offset(number + 1)));
            pin.join().expect("no panic")
        });
        match pin {
            Ok(_pin) => {
                std::thread::sleep(std::time::Duration::from_millis(10));
                assert!(dir.path().join(format!("race-r0-s{number}")).exists(), "offset {number} is held");
            }
            Err(error) => assert!(matches!(error, OperationError::OutOfRange { .. }), "{error}"),
        }
    }
}

#[test]
fn a_snapshot_name_must_be_valid_and_unique() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    append(&log_of(&store, "t"), b"one");
    let refused = |name: &str| store.snapshot(name, "test").map(drop);
    for name in ["", ".", "..", ".hidden", "a/b", "a b", "\u{e9}", &"x".repeat(65)] {
        assert_eq!(refused(name), Err(SnapshotError::Name { name: name.to_owned() }));
    }
    assert_eq!(refused("monday-1.2_x"), Ok(()));
    assert_eq!(refused("monday-1.2_x"), Err(SnapshotError::Taken { name: "monday-1.2_x".to_owned() }));
}

#[test]
fn a_missing_or_wrong_master_key_is_a_key_error() {
    let dir = temp_dir();
    let with_key = |byte| small(dir.path()).encryption(Arc::new(strandline::encryption::MasterKey::new([byte; 32])));
    let store = open(with_key(1));
    append(&log_of(&store, "a"), b"secret");
    store.close().expect("closed");

    let wrong = Store::open(with_key(2)).map(drop);
    assert!(matches!(wrong, Err(strandline::OpenError::Key(_))), "{wrong:?}");
    let store = open(small(dir.path()));
    let read = log_of(&store, "a").read(Offset(0), 1 << 20).wait().map(drop);
    assert!(matches!(read, Err(ReadError::Key { .. })), "{read:?}");
    let rotated = store.rotate_keys("test").map(drop);
    assert!(matches!(rotated, Err(OperationError::Key(_))), "{rotated:?}");
}

#[test]
fn a_full_backlog_reports_its_limit() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    store.policies().set_global(strandline::Policy::default().with_backlog_max_bytes(100), "test").expect("set");
    let log = log_of(&store, "a");
    append(&log, &bytes_of(1, 200));
    let refused = log.append(one(&log, b"v")).expect("capacity").wait();
    assert!(matches!(refused, Err(AppendError::BacklogFull { limit: 100, .. })), "{refused:?}");
    assert_eq!(log.latest(), Offset(1));
}

#[test]
fn the_log_of_atomic_writes_refuses_other_appends() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    let log = log_of(&store, strandline::ATOMIC_TOPIC);
    store.protect_atomic_writes(|_, _, _| None);
    let refused = log.append(one(&log, b"v")).expect("capacity").wait();
    assert!(matches!(refused, Err(AppendError::Internal { .. })), "{refused:?}");
}
