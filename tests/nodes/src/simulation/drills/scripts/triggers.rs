//! Each reason to compact, or to wait, on a log that has no other.

use super::steps::{
    create, create_named, damage_file, expect_offsets, open, open_with, pin, require, set_global, set_policy, write,
};
use crate::simulation::application::HOUR;
use crate::simulation::coverage::Check;
use crate::simulation::drills::Drill;
use crate::simulation::drills::registry::{FORGET_OUTAGES, LOOKUP_OUTAGES};
use crate::simulation::drills::rig::{MINUTE, Rig};
use crate::simulation::drills::watched::{Draft, Watched};
use crate::simulation::oracle::Rule;
use std::sync::Arc;
use strandline_embed::{Bound, Cleanup, Policy, RetentionRules};
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] = &[
    maximum_lag,
    lone_tombstone,
    minimum_lag,
    dirty_ratio,
    inherited_fields,
    pin_limit,
    full_disk,
    kafka_lag,
    tombstone_after_corruption,
    merge_keeps_ages,
    failing_registry,
    low_yield,
];

fn create_compacted(rig: &Rig, policy: Policy) -> Watched {
    create(rig, policy.with_cleanup(Cleanup::Compact))
}

fn with_ratio(ratio: Bound) -> Policy {
    Policy { min_cleanable_dirty_ratio: ratio, ..Policy::default() }.with_cleanup(Cleanup::Compact)
}

/// The maximum lag counts from the oldest dirty record.
fn maximum_lag(random: &mut Random) {
    let rig = &mut open(random);
    let policy = Policy { min_cleanable_dirty_ratio: Bound::Off, ..Policy::default() };
    let mut log = create_compacted(rig, policy.with_max_compaction_lag(HOUR));
    write(rig, &mut log, &[(0, 200)]);
    rig.advance(MINUTE * 40);
    write(rig, &mut log, &[(0, 200)]);
    expect_offsets(rig, &mut log, &[0, 1], "within the maximum lag");
    rig.advance(MINUTE * 20);
    Check::Superseded.note();
    expect_offsets(rig, &mut log, &[1], "after the maximum lag");
}

/// A tombstone expires without further writes, whether or not it has deleted a value.
fn lone_tombstone(random: &mut Random) {
    let rig = &mut open(random);
    let mut log = create_compacted(rig, Policy::default().with_delete_retention(HOUR));
    write(rig, &mut log, &[(0, 16), (1, 16)]);
    let deleted = random.pick(&[0, 7]);
    write(rig, &mut log, &[(2, 1_000), (deleted, 0), (3, 1_000)]);
    let first = usize::from(deleted == 0);
    expect_offsets(rig, &mut log, &[0, 1, 2, 3, 4][first..], "after the first pass");
    rig.advance(MINUTE * 40);
    Check::Tombstone.note();
    expect_offsets(rig, &mut log, &[0, 1, 2, 3, 4][first..], "within the tombstone's retention");
    rig.advance(MINUTE * 25);
    expect_offsets(rig, &mut log, &[0, 1, 2, 4][first..], "after the tombstone's retention");
}

/// The minimum lag is the longer of the topic's and that of a hold.
fn minimum_lag(random: &mut Random) {
    let rig = &mut open(random);
    let own = MINUTE * random.pick(&[0, 20, 90]);
    let held = MINUTE * random.pick(&[20, 90]);
    let mut log = create_compacted(rig, Policy::default().with_min_compaction_lag(own));
    rig.hold(Some(Policy::default().with_min_compaction_lag(held)));
    write(rig, &mut log, &[(0, 200), (0, 200)]);
    rig.advance(own.max(held) - MINUTE * 10);
    Check::Hold.note();
    expect_offsets(rig, &mut log, &[0, 1], "within the minimum lag");
    rig.advance(MINUTE * 10);
    expect_offsets(rig, &mut log, &[1], "after the minimum lag");
}

/// Compaction starts exactly at the dirty ratio.
fn dirty_ratio(random: &mut Random) {
    let rig = &mut open(random);
    let mut log = create(rig, with_ratio(Bound::Is(1_000)));
    write(rig, &mut log, &[(0, 200), (1, random.pick(&[200, 9_000]))]);
    expect_offsets(rig, &mut log, &[0, 1], "with unique keys");
    write(rig, &mut log, &[(0, 3_000)]);
    let dirty = log.view.segments[1].bytes;
    let ratio = dirty * 1_000 / (log.view.segments[0].bytes + dirty);
    set_policy(rig, with_ratio(Bound::Is(ratio + 1)));
    expect_offsets(rig, &mut log, &[0, 1, 2], "just below the dirty ratio");
    set_policy(rig, with_ratio(Bound::Is(ratio)));
    Check::Superseded.note();
    expect_offsets(rig, &mut log, &[1, 2], "at the dirty ratio");
}

/// The global policy supplies the omitted fields. Without it, a tombstone stays for a day.
fn inherited_fields(random: &mut Random) {
    let rig = &mut open(random);
    let mut global = with_ratio(Bound::Off).with_min_compaction_lag(HOUR).with_max_compaction_lag(HOUR * 2);
    let hours = random.pick(&[3, 24]);
    if hours < 24 {
        global = global.with_delete_retention(HOUR * hours);
    }
    set_global(rig, &global);
    let mut log = create(rig, Policy::default().with_max_age(MINUTE));
    write(rig, &mut log, &[(0, 200), (0, 0), (1, 200)]);
    rig.advance(MINUTE * 100);
    expect_offsets(rig, &mut log, &[0, 1, 2], "within the inherited maximum lag");
    set_policy(rig, Policy::default().with_min_compaction_lag(HOUR * 3));
    rig.advance(MINUTE * 60);
    Check::CompactionLag.note();
    expect_offsets(rig, &mut log, &[0, 1, 2], "within a minimum lag above the inherited maximum");
    set_policy(rig, Policy::default());
    expect_offsets(rig, &mut log, &[1, 2], "after the inherited lags");
    rig.advance(HOUR * hours - MINUTE * 15);
    expect_offsets(rig, &mut log, &[1, 2], "within the inherited retention");
    rig.advance(MINUTE * 15);
    expect_offsets(rig, &mut log, &[2], "after the inherited retention");
}

/// A named pin protects the newest segments, up to its own limit and that of compaction.
fn pin_limit(random: &mut Random) {
    let rig = &mut open_with(random, |rig| rig.set("retention.pin_bytes_max", 1));
    let mut log = create(rig, Policy::default());
    for _ in 0..4 {
        write(rig, &mut log, &[(0, 3_000)]);
    }
    let limit = log.view.segments[2].bytes + log.view.segments[3].bytes;
    if random.one_in(2) {
        pin(rig, &log, 0, limit);
    } else {
        pin(rig, &log, 0, 1 << 30);
        rig.set("compaction.pin_bytes_max", limit);
        rig.interrupt();
    }
    set_policy(rig, with_ratio(Bound::Is(10)));
    Check::Pin.note();
    expect_offsets(rig, &mut log, &[1, 2, 3], "under a pin of two segments");
}

/// Only a full disk overrides the dirty ratio, and nothing overrides the minimum lag.
fn full_disk(random: &mut Random) {
    let rig = &mut Rig::new(1, random);
    rig.open();
    let mut log = create(rig, with_ratio(Bound::Off).with_min_compaction_lag(HOUR));
    write(rig, &mut log, &[(0, 200), (0, 200)]);
    rig.advance(HOUR);
    write(rig, &mut log, &[(0, 200)]);
    let mut active = create_named(rig, "active", with_ratio(Bound::Off));
    active.append(rig, &[Draft { key: Some(0), ..Draft::of(9_000) }; 2]);
    rig.leave_free(24);
    expect_offsets(rig, &mut log, &[0, 1, 2], "while space is only short");
    rig.leave_free(12);
    Check::Superseded.note();
    expect_offsets(rig, &mut log, &[1, 2], "on a full disk");
    expect_offsets(rig, &mut active, &[1], "in an active segment on a full disk");
}

/// Only under Kafka's rules does the minimum lag count from a segment's newest record.
fn kafka_lag(random: &mut Random) {
    let rig = &mut open(random);
    let policy = with_ratio(Bound::Is(10)).with_min_compaction_lag(HOUR);
    let mut log = create(rig, policy.clone());
    for minutes in [[200, 100], [30, 200]] {
        log.append(rig, &minutes.map(|age| Draft { key: Some(0), bytes: 200, backdated: MINUTE * age }));
        log.seal(rig);
    }
    expect_offsets(rig, &mut log, &[0, 1, 2, 3], "within the lag from the seal");
    set_policy(rig, policy.with_rules(RetentionRules::Kafka));
    Check::KafkaRules.note();
    expect_offsets(rig, &mut log, &[1, 2, 3], "with one segment of old timestamps");
}

/// A corrupt segment may have a value of any key, so the tombstones after it stay.
fn tombstone_after_corruption(random: &mut Random) {
    let rig = &mut open(random);
    let mut log = create(rig, Policy::default());
    write(rig, &mut log, &[(0, 400), (1, 400)]);
    write(rig, &mut log, &[(0, 0), (1, 0), (2, 400)]);
    damage_file(rig, &log);
    set_policy(rig, with_ratio(Bound::Is(10)).with_delete_retention(MINUTE * 10));
    for _ in 0..3 {
        rig.rest();
        write(rig, &mut log, &[(2, 400)]);
        rig.advance(HOUR);
    }
    Check::Tombstone.note();
    let found = log.try_read(rig, 2, 2);
    require(
        found.is_ok_and(|found| found.into_iter().eq(2..4)),
        Rule::EarlyDeletion,
        "tombstones after corruption stay",
    );
}

/// Under `compact,delete`, merging segments neither shortens a record's life nor extends it by more than the roll age.
fn merge_keeps_ages(random: &mut Random) {
    let rig = &mut open(random);
    let limits = Policy::default().with_max_age(HOUR * 3).with_segment_max_age(HOUR);
    let mut log = create(rig, limits.clone());
    for (key, minutes) in [(0, 100), (1, 40), (2, 0)] {
        write(rig, &mut log, &[(key, 200), (key, 200)]);
        rig.advance(MINUTE * minutes);
    }
    set_policy(rig, limits.with_cleanup(Cleanup::CompactDelete));
    expect_offsets(rig, &mut log, &[1, 3, 5], "within the age limit");
    rig.advance(MINUTE * 110);
    Check::AgeLimit.note();
    expect_offsets(rig, &mut log, &[3, 5], "after the first segment's age and roll age");
    rig.advance(MINUTE * 45);
    rig.rest();
    log.observe(rig);
    log.check_start(2, 4, "the age of the newest merged segment");
}

/// Nothing is rewritten without the metadata service. The retries follow after 1, 2 and 4 minutes, and then hourly.
fn failing_registry(random: &mut Random) {
    let rig = &mut Rig::new(1, random);
    rig.is_steady = true;
    let registry = Arc::clone(rig.registry.insert(Arc::default()));
    rig.open();
    let mut log = create(rig, Policy::default());
    for _ in 0..3 {
        write(rig, &mut log, &[(0, 200), (1, 200)]);
    }
    let outages = if random.one_in(2) { &LOOKUP_OUTAGES[..] } else { &FORGET_OUTAGES[..] };
    registry.lock().outage = Some(random.pick(outages));
    set_policy(rig, with_ratio(Bound::Is(10)));
    for _ in 0..3 {
        Check::Registry.note();
        expect_offsets(rig, &mut log, &[0, 1, 2, 3, 4, 5], "while the metadata service fails");
    }
    registry.lock().outage = None;
    rig.advance(MINUTE * 40);
    expect_offsets(rig, &mut log, &[0, 1, 2, 3, 4, 5], "within an hour of the fourth failure");
    rig.advance(MINUTE * 15);
    expect_offsets(rig, &mut log, &[4, 5], "an hour after the fourth failure");
}

/// After a pass that has read much and freed little, the log waits until twice as much is dirty.
fn low_yield(random: &mut Random) {
    let rig = &mut open(random);
    rig.is_steady = true;
    let mut log = create(rig, Policy::default());
    let records = Vec::from_iter((0..8).map(|key| (key, 25_000)));
    write(rig, &mut log, &records);
    set_policy(rig, with_ratio(Bound::Is(10)));
    rig.rest();
    write(rig, &mut log, &records);
    write(rig, &mut log, &records[..6]);
    expect_offsets(rig, &mut log, &Vec::from_iter(0..22), "with less than twice as much dirty");
    write(rig, &mut log, &[(6, 25_000), (7, 25_000), (8, 25_000)]);
    rig.rest();
    log.observe(rig);
    Check::Superseded.note();
    require(log.read(rig).first() >= Some(&14), Rule::LateDeletion, "it is compacted with twice as much dirty");
}
