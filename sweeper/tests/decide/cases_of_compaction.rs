//! Tests the selection of logs for compaction. Tests of known failure cases start with the case ID.

use super::common::*;
use proptest::prelude::*;
use strandline::{Cleaned, Offset, Stage};
use strandline_sweeper::decide::*;

/// A policy that compacts at a dirty ratio of 0.5 and keeps tombstones for a day.
fn compacting() -> Effective {
    let effective = bounds(None, None);
    Effective { cleanup: Setting { value: Cleanup::Compact, ..effective.cleanup }, ..effective }
}

fn setting(value: Option<u64>) -> Setting {
    Setting { value, origin: Origin::Policy }
}

/// A log whose segments have 10 records and 100 bytes each, and were sealed hourly up to an hour ago. The first `clean`
/// segments are compacted.
fn log(topic: &str, sealed_segments: u32, clean: u32) -> KeptLog {
    let age = |number: u32| u64::from(sealed_segments - number) * HOUR;
    let mut segments: Vec<Segment> = (0..sealed_segments).map(|number| sealed(number, NOW - age(number))).collect();
    segments.push(active(sealed_segments, NOW));
    let to = Offset(u64::from(clean) * 10);
    let cleaned = Cleaned { to, map_from: to, tombstones_ms: 0 };
    KeptLog { id: log_id(topic, 0), cleaned, ..kept(segments, compacting()) }
}

fn chosen(logs: &[KeptLog], backoffs: &LogBackoffs) -> Vec<String> {
    let choice = choose(logs, &Now::trusted(NOW), 0, backoffs);
    choice.chosen.iter().map(|chosen| chosen.log.topic.as_readable().expect("a plain name").to_owned()).collect()
}

fn why(log: &KeptLog) -> String {
    match judge(log, &Now::trusted(NOW), 0, None) {
        Ok((due, _)) => due.to_string(),
        Err(not_due) => not_due.to_string(),
    }
}

#[test]
fn the_dirtiest_logs_come_first_and_each_reports_its_ratio() {
    let plain = KeptLog { effective: bounds(None, None), ..log("plain", 9, 0) };
    let logs = [log("half", 4, 2), log("less", 5, 3), log("all", 3, 0), log("clean", 3, 3), plain];
    assert_eq!(chosen(&logs, &LogBackoffs::default()), ["all", "half"]);
    let choice = choose(&logs, &Now::trusted(NOW), 0, &LogBackoffs::default());
    assert_eq!(choice.left.len(), 2, "uncompacted topics are ignored: {choice:?}");
    assert_eq!(
        why(&logs[0]),
        "200 of 400 bytes are dirty, a ratio of 0.5, at least min_cleanable_dirty_ratio 0.5 (global)"
    );
    assert_eq!(
        why(&logs[1]),
        "200 of 500 bytes are dirty, a ratio of 0.4, less than min_cleanable_dirty_ratio 0.5 (global)"
    );
    assert!(why(&logs[3]).starts_with("compacted as far as possible: the next segment is active"), "{}", why(&logs[3]));
}

#[test]
fn the_maximum_lag_forces_compaction_below_the_dirty_ratio() {
    let lag = |ms| {
        let log = log("t", 9, 8);
        KeptLog { effective: Effective { max_compaction_lag_ms: setting(Some(ms)), ..log.effective }, ..log }
    };
    // The only dirty segment was opened a second before it was sealed.
    let not_yet = why(&lag(HOUR + 1_000));
    assert!(not_yet.ends_with(&format!("max_compaction_lag_ms forces compaction at {}", NOW + 1)), "{not_yet}");
    let expected = "its oldest dirty record is 3601000 ms old, more than max_compaction_lag_ms 3600999 (policy)";
    assert_eq!(why(&lag(HOUR + 999)), expected);
}

#[test]
fn compaction_stops_at_a_young_pinned_or_unsealed_segment() {
    let lag = |ms| {
        let log = log("t", 4, 0);
        KeptLog { effective: Effective { min_compaction_lag_ms: setting(Some(ms)), ..log.effective }, ..log }
    };
    let reach = |log: &KeptLog| {
        let lag_ms = log.effective.min_compaction_lag_ms.value.unwrap_or_default();
        let reach = CleanablePrefix::of(log, lag_ms, &Now::trusted(NOW));
        (reach.segments.len(), reach.bar.expect("at least an active segment").to_string())
    };
    assert_eq!([0, HOUR, HOUR + 1, 4 * HOUR, 4 * HOUR + 1].map(|ms| reach(&lag(ms)).0), [4, 4, 3, 1, 0]);
    assert!(reach(&lag(HOUR + 1)).1.contains("3600000 ms ago, less than min_compaction_lag_ms 3600001"));
    // The minimum lag does not apply to clean segments.
    let cleaned = Cleaned { to: Offset(40), map_from: Offset(40), tombstones_ms: 0 };
    assert_eq!(reach(&KeptLog { cleaned, ..lag(100 * HOUR) }).0, 4);
    let pin = Pin { holder: "group billing".to_owned(), from: Offset(15), bytes_max: 1_000 };
    let (segments, bar) = reach(&KeptLog { pins: vec![pin], ..log("t", 4, 0) });
    assert_eq!((segments, bar.as_str()), (1, "the next segment is pinned by group billing"));
    let mut fenced = log("t", 4, 0);
    fenced.segments[2].state = State::Fenced;
    assert_eq!(reach(&fenced).0, 2);
}

#[test]
fn a_damaged_unsealed_segment_is_skipped() {
    let mut damaged = log("t", 4, 0);
    damaged.segments[1].state = State::Damaged;
    let reach = |log: &KeptLog| CleanablePrefix::of(log, 0, &Now::trusted(NOW));
    let found = reach(&damaged);
    assert_eq!((found.segments.len(), found.dirty_bytes, found.end()), (4, 300, Offset(40)), "its bytes are not dirty");
    damaged.segments[3].state = State::Damaged;
    assert_eq!(reach(&damaged).end(), Offset(30), "a trailing damaged segment is excluded");
    let pin = Pin { holder: "group billing".to_owned(), from: Offset(15), bytes_max: 1_000 };
    assert_eq!(reach(&KeptLog { pins: vec![pin], ..damaged }).end(), Offset(10));
}

#[test]
fn cp_10_any_dirty_data_is_compacted_on_a_full_disk() {
    let mut barely_dirty = log("t", 5, 4);
    assert!(judge(&barely_dirty, &Now::trusted(NOW), 0, None).is_err());
    barely_dirty.stage = Stage::Hard;
    assert_eq!(why(&barely_dirty), "100 of 500 bytes are dirty, a ratio of 0.2, and the disk is too full for appends");
    // A clean log is not compacted again.
    assert!(judge(&KeptLog { stage: Stage::Hard, ..log("t", 5, 5) }, &Now::trusted(NOW), 0, None).is_err());
}

#[test]
fn nothing_is_due_by_age_while_the_clock_is_untrusted() {
    let mut guard = ClockGuard::open(ClockReading { wall_ms: NOW, boot_ms: 0 }, None);
    let untrusted = guard.observe(ClockReading { wall_ms: NOW + 400 * DAY, boot_ms: 0 });
    let mut old = log("t", 9, 8);
    old.effective.max_compaction_lag_ms = setting(Some(1));
    old.cleaned.tombstones_ms = 1;
    assert!(judge(&old, &Now::trusted(NOW), 0, None).is_ok());
    assert!(judge(&old, &untrusted, 0, None).is_err());
    assert!(judge(&log("t", 4, 0), &untrusted, 0, None).is_ok(), "the dirty ratio does not depend on the clock");
    old.effective.min_compaction_lag_ms = setting(Some(1));
    assert_eq!(CleanablePrefix::of(&old, 1, &untrusted).segments.len(), 8, "the age of the ninth is unknown");
}

#[test]
fn expired_tombstones_make_a_log_due() {
    let found = |age_ms| {
        let log = log("t", 4, 4);
        KeptLog { cleaned: Cleaned { tombstones_ms: NOW - age_ms, ..log.cleaned }, ..log }
    };
    assert!(judge(&found(DAY), &Now::trusted(NOW), 0, None).is_err());
    let expected = "its oldest tombstones were found 86400001 ms ago, more than delete_retention_ms 86400000 (global)";
    assert_eq!(why(&found(DAY + 1)), expected);
    let mut kept_forever = found(DAY + 1);
    kept_forever.effective.delete_retention_ms = setting(None);
    assert!(judge(&kept_forever, &Now::trusted(NOW), 0, None).is_err());
}

proptest! {
    #[test]
    fn cp_01_no_log_prevents_another_from_being_chosen(
        odd in any_log(), numbers in prop::array::uniform7(edge_u64()), now_ms in edge_u64(), boot_ms in edge_u64(),
    ) {
        let [to, map_from, tombstones_ms, min, max, ratio, retention] = numbers;
        let cleaned = Cleaned { to: Offset(to), map_from: Offset(map_from), tombstones_ms };
        let effective = Effective {
            min_compaction_lag_ms: setting(Some(min)),
            max_compaction_lag_ms: setting(Some(max)),
            min_cleanable_dirty_ratio: setting(Some(ratio)),
            delete_retention_ms: setting(Some(retention)),
            ..compacting()
        };
        let odd = KeptLog { id: log_id("odd", 0), cleaned, effective, ..odd };
        let choice = choose(&[odd, log("good", 4, 0)], &Now::trusted(now_ms), boot_ms, &LogBackoffs::default());
        prop_assert_eq!(choice.chosen.len() + choice.left.len(), 2);
        prop_assert!(choice.left.iter().all(|(_, why)| *why != NotDue::Panicked));
        prop_assert!(choice.chosen.iter().any(|chosen| chosen.log == log_id("good", 0)));
        for chosen in &choice.chosen {
            let is_done = |segment: &Segment| matches!(segment.state, State::Sealed | State::Damaged);
            prop_assert!(chosen.reach.segments.iter().all(is_done));
        }
    }
}

#[test]
fn cp_11_a_failed_log_is_retried_and_does_not_block_others() {
    let (logs, mut backoffs) = ([log("bad", 4, 0), log("good", 4, 2)], LogBackoffs::default());
    backoffs.note_failure(&logs[0].id, 0);
    assert_eq!(chosen(&logs, &backoffs), ["good"]);
    let left = choose(&logs, &Now::trusted(NOW), 10, &backoffs).left;
    assert_eq!(left[0].1.to_string(), "failed 1 times in a row; retrying in 59990 ms");
    assert_eq!(choose(&logs, &Now::trusted(NOW), 60_000, &backoffs).chosen.len(), 2, "a minute later");
    backoffs.clear();
    assert_eq!(chosen(&logs, &backoffs), ["bad", "good"], "or after a policy change");
}

#[test]
fn dl_08_a_log_that_never_gets_smaller_is_not_compacted_again_before_it_is_twice_as_dirty() {
    let mut backoffs = LogBackoffs::default();
    let note_low_yield = |backoffs: &mut LogBackoffs, dirty_bytes| {
        let gain = Gain { read_bytes: 400, freed_bytes: 24 };
        backoffs.note_gain(&log_id("t", 0), 0, dirty_bytes, (gain, false));
    };
    note_low_yield(&mut backoffs, 200);
    assert_eq!(chosen(&[log("t", 7, 4)], &backoffs), [""; 0]);
    assert_eq!(chosen(&[log("t", 7, 3)], &backoffs), ["t"], "400 bytes are dirty now");
    // The maximum lag overrides the backoff.
    let mut old = log("t", 7, 4);
    old.effective.max_compaction_lag_ms = setting(Some(1));
    assert_eq!(chosen(&[old], &backoffs), ["t"]);
    // Expired tombstones are batched for one retention period.
    let mut stamped = log("t", 4, 4);
    stamped.cleaned.tombstones_ms = NOW - 2 * DAY;
    let at = |boot_ms| choose(std::slice::from_ref(&stamped), &Now::trusted(NOW), boot_ms, &backoffs).chosen.len();
    assert_eq!([at(0), at(DAY), at(DAY + 1)], [0, 0, 1]);
}

#[test]
fn adjacent_segments_merge_within_the_size_and_time_limits() {
    let limits = GroupLimits { bytes_max: 350, segments_max: 8, lasts_at_most_ms: None };
    let segments = log("t", 5, 0).segments;
    let group = |segments: &[Segment], limits: &GroupLimits| {
        let Group { segments, merges } = first_group(segments, limits);
        (segments, merges)
    };
    assert_eq!(group(&segments, &limits), (3, true));
    assert_eq!(group(&segments, &GroupLimits { bytes_max: 99, ..limits }), (1, false), "a group is never empty");
    assert_eq!(group(&segments, &GroupLimits { lasts_at_most_ms: Some(HOUR + 1_000), ..limits }), (2, true));
    // A merged segment spans from its first record to its last seal, so it cannot grow indefinitely.
    let mut merged = segments[1..3].to_vec();
    merged[0] = Segment { opened_at_ms: segments[0].opened_at_ms, ..merged[0].clone() };
    assert_eq!(group(&merged, &GroupLimits { lasts_at_most_ms: Some(HOUR + 1_000), ..limits }), (1, false));
    let mut uneven = segments.clone();
    uneven[0].byte_size = 201;
    assert_eq!(group(&uneven, &limits), (2, false), "a large segment is not copied to absorb a small one");
    let mut apart = segments.clone();
    apart.remove(1);
    assert_eq!(group(&apart, &limits), (1, false));
    let mut wide = segments;
    wide[1].end = Offset(u64::from(u32::MAX) + 1);
    assert_eq!(group(&wide, &limits), (1, false), "a file counts its offsets with 32 bits");
}
