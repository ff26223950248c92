//! Known failure cases of orphan sweeps, tested against the pure decisions. Test names start with the case ID.

use super::common::*;
use std::collections::HashMap;
use strandline::id::{StoreId, Uid};
use strandline_sweeper::decide::*;

#[test]
fn os_01_an_incomplete_segment_list_skips_the_pass() {
    let partial = LiveSet { complete: false, segments: 99 };
    assert_eq!(check_authority(partial, 100), Err(Skipped::AuthorityPartial));
    assert_eq!(check_authority(LiveSet { complete: true, ..partial }, 100), Ok(()));
}

#[test]
fn os_02_an_orphan_must_be_old_unchanged_and_seen_twice() {
    let id = segment_id("t", 0, 1);
    let sweep = Sweep::default();
    let mut created = live_directory(&id);
    created.ctime_ms = NOW - AGE_MIN_MS + 1;
    assert_eq!(sweep.candidates(std::slice::from_ref(&created), NOW).young, 1, "it may still be being created");
    let pass = |entry: &Entry, sightings: &Sightings, now_ms| {
        let unexplained = sweep.explained(std::slice::from_ref(entry), now_ms).unexplained;
        review(&unexplained, sightings, &sweep.attempts, &deleting(2, 50))
    };
    let first = pass(&created, &Sightings::default(), NOW + 1);
    assert_eq!(first.held[0].to_string(), "t-r0-s1: seen orphaned 1 of 2 required times");
    let mut other = created.clone();
    other.ctime_ms += 1;
    let changed = pass(&other, &first.sightings, NOW + 300_000);
    assert_eq!(ready_names(&changed), [""; 0], "it is not the directory that was seen first");
    let second = pass(&created, &first.sightings, NOW + 300_000);
    assert_eq!(second.ready[0].to_string(), "t-r0-s1: seen orphaned 2 times, 899999 ms old, data of t-r0-s1");
}

#[test]
fn os_04_a_directory_without_identity_is_reported_and_never_a_candidate() {
    let id = segment_id("t", 0, 1);
    let mut header = header(&id);
    header.segment = segment_id("t", 0, 2);
    let copied = Evidence::Live { header: header.clone(), opened_at_ms: NOW - DAY };
    let foreign = FileHeader { store: StoreId(8), ..super::common::header(&id) };
    let reused = FileHeader { uid: Uid(33), ..super::common::header(&id) };
    let live_uids = HashMap::from([(Uid(33), segment_id("u", 0, 0))]);
    let sweep = Sweep { live_uids, ..Sweep::default() };
    for (evidence, expected) in [
        (Evidence::NoHeader, "without a valid header"),
        (Evidence::Unread, "could not be read"),
        (copied, "belongs to the segment t-r0-s2"),
        (Evidence::Prepared(header), "belongs to the segment t-r0-s2"),
        (Evidence::Live { header: foreign.clone(), opened_at_ms: 1 }, "belongs to the store"),
        (Evidence::Spare(foreign), "belongs to the store"),
        (Evidence::Live { header: reused, opened_at_ms: 1 }, "in use for the segment u-r0-s0"),
        (Evidence::Live { header: super::common::header(&id), opened_at_ms: 0 }, "age is unknown"),
    ] {
        let found = sweep.candidates(&[directory("t-r0-s1", evidence)], NOW);
        assert_eq!(found.found, []);
        let message = found.reported[0].1.to_string();
        assert!(message.contains(expected), "{message}");
    }
    for evidence in [Evidence::Empty, Evidence::AllZero, Evidence::Spare(super::common::header(&id))] {
        assert_eq!(sweep.candidates(&[directory("t-r0-s1", evidence)], NOW).found.len(), 1);
    }
}

#[test]
fn with_a_registry_a_segment_that_only_the_manifest_lists_is_a_candidate() {
    let id = segment_id("t", 0, 1);
    let live_uids = HashMap::from([(Uid(1), id.clone())]);
    let sweep = Sweep { is_host: true, live_uids, ..Sweep::default() };
    assert_eq!(sweep.candidates(&[live_directory(&id)], NOW).found.len(), 1);
}

#[test]
fn os_06_an_empty_list_beside_a_full_disk_is_refused() {
    let empty = LiveSet { complete: true, segments: 0 };
    let refused = check_authority(empty, 100).expect_err("refused");
    assert!(refused.to_string().contains("100 segment directories"), "{refused}");
    assert_eq!(check_authority(empty, 0), Ok(()));
}

/// A store that is still creating its first segment must not report its segment list as lost.
#[test]
fn os_06_new_and_young_directories_do_not_indicate_a_lost_list() {
    let [created, young, old] = [0, 1, 2].map(|seq| segment_id("t", 0, seq));
    let mut young = live_directory(&young);
    young.ctime_ms = NOW;
    let sweep = Sweep { known: [created.clone()].into(), ..Sweep::default() };
    let found = sweep.candidates(&[live_directory(&created), young.clone()], NOW);
    assert_eq!((found.directories, found.unaccounted()), (2, 0));
    assert_eq!(sweep.candidates(&[live_directory(&created), young, live_directory(&old)], NOW).unaccounted(), 1);
}

#[test]
fn os_09_a_skipped_pass_reports_its_reason() {
    assert_eq!(Mode::Off.begin(), Err(Skipped::Off));
    assert_eq!(Mode::Off.begin().expect_err("off").to_string(), "the orphan sweep is off");
    assert_eq!(Mode::default(), Mode::Report, "the default mode does not delete");
    let mut guard = ClockGuard::open(ClockReading { wall_ms: NOW, boot_ms: 0 }, None);
    let now = guard.observe(ClockReading { wall_ms: NOW + DAY, boot_ms: 0 });
    let (live_uids, authority) = (HashMap::new(), Authority::Host);
    let context = ScanContext { store: STORE, live_uids: &live_uids, authority, age_min_ms: 0, tracked_max: 1 };
    let hold = candidates(&[], &now, &context, &Attempts::default()).expect_err("the clock is untrusted");
    let skipped = Skipped::from(hold);
    assert!(skipped.to_string().contains("86400000 ms ahead"), "{skipped}");
}

#[test]
fn os_10_directory_names_are_classified_correctly() {
    let is_ours = |name: &str| is_segment_directory(&DirectoryName::new(name));
    for name in ["t-r0-s1", "a-r0-s0-r1-s2", "x-r1-s2-r0-s0", "g2gCaAJtAAAAA2EvYmEAYQM", "-r0-s1-r0-s1"] {
        assert!(is_ours(name), "{name}");
    }
    for name in [
        "manifest",
        "spare",
        "trash",
        "strandline.format",
        "strandline.id",
        "strandline.probe",
        "lost+found",
        "backup",
        "t-r0-s1.bak",
        "t-r0-s1~",
        ".t-r0-s1.swp ",
        "t-r0-s01",
        "t-r00-s1",
        "-r0-s1",
        "t",
        "",
        ".",
        "..",
        "t-r0-s2147483648",
        "t-r-1-s0",
        "g2gCaAJtAAAAA2EvYmEAYQM=",
        "g2gCaAJtAAAAAXRhAGEB",
        "data.0",
        "torn.1",
        "000000000000000000000000000000ab",
    ] {
        assert!(!is_ours(name), "{name}");
    }
    let link = Entry { kind: Kind::Symlink, ..live_directory(&segment_id("t", 0, 1)) };
    assert_eq!(Sweep::default().candidates(&[link], NOW).directories, 0);
}

#[test]
fn the_circuit_breaker_reports_why_it_tripped() {
    let entries: Vec<Entry> = (0..51).map(|number| live_directory(&segment_id("t", 0, number))).collect();
    let sweep = Sweep::default();
    let limits = ReviewLimits { mass_confirmed: false, ..deleting(1, 50) };
    let reviewed = |entries: &[Entry]| {
        review(&sweep.explained(entries, NOW).unexplained, &Sightings::default(), &sweep.attempts, &limits)
    };
    let many = reviewed(&entries).brake.expect("51").to_string();
    assert_eq!(many, "51 directories are due for removal, more than 50: an operator must confirm");
    let share = reviewed(&entries[..10]).brake.expect("10 of 10").to_string();
    assert_eq!(share, "10 of 10 directories are due for removal, more than a tenth: an operator must confirm");
    assert_eq!(reviewed(&entries[..9]).brake, None);
}
