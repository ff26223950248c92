//! Settings that shorten, cap or turn off what another setting or a policy asks for.

use super::objects::{expect_objects, put_leftover, upload};
use super::steps::{create, expect_offsets, expect_start, open, open_with, pin, set_policy, trim, write};
use crate::kernel::sleep;
use crate::simulation::coverage::Check;
use crate::simulation::drills::Drill;
use crate::simulation::drills::rig::MINUTE;
use std::time::Duration;
use strandline_embed::{Cleanup, Policy};
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] = &[
    |random| deletion_delay("160s", "1m", 20, random),
    |random| deletion_delay("off", "20s", 20, random),
    |random| deletion_delay("1d", "10m", 60, random),
    listing_interval,
    named_pin_limit,
    engine_pin_limit,
    compaction_switches,
];

/// Objects are deleted after the shortest of a minute, `retention.interval` and an eighth of `erase_within`.
fn deletion_delay(erase_within: &str, interval: &str, seconds: u64, random: &mut Random) {
    let (mut rig, bucket, _) = upload(random, |rig| {
        rig.set("erase_within", erase_within);
        rig.set("retention.interval", interval);
    });
    trim(&rig, 1);
    rig.call(|store| store.with(|_, sweeper| sweeper.nudge()));
    sleep(Duration::from_secs(2));
    rig.advance(Duration::from_secs(seconds - 5));
    Check::ObjectDeletion.note();
    expect_objects(&bucket, 3, "within the delay of deletions");
    for _ in 0..3 {
        rig.advance(Duration::from_secs(4));
    }
    expect_objects(&bucket, 2, "after the delay of deletions");
}

/// The bucket is listed every twelve `orphans.interval`. A single leftover needs its sightings too.
fn listing_interval(random: &mut Random) {
    let (mut rig, bucket, _) = upload(random, |rig| {
        rig.set("orphans.interval", "2m");
        rig.set("orphans.hold", "0s");
    });
    put_leftover(&bucket, 1, 0);
    rig.advance(MINUTE * 21);
    rig.advance(MINUTE * 18);
    rig.rest();
    Check::Leftover.note();
    expect_objects(&bucket, 4, "before the second listing");
    rig.rest();
    expect_objects(&bucket, 3, "after the second listing");
}

/// Retention keeps the lower of a named pin's own limit and `retention.pin_bytes_max`, to the byte.
fn named_pin_limit(random: &mut Random) {
    let rig = &mut open_with(random, |rig| rig.set("compaction.pin_bytes_max", 1));
    let mut log = create(rig, Policy::default());
    for _ in 0..5 {
        write(rig, &mut log, &[(0, 3_000)]);
    }
    let sizes = Vec::from_iter(log.view.segments.iter().map(|segment| segment.bytes));
    let newest = |count: usize| sizes[5 - count..].iter().sum::<u64>();
    pin(rig, &log, 0, newest(4));
    set_policy(rig, Policy::default().with_max_bytes(0));
    Check::Pin.note();
    expect_start(rig, &mut log, 1, "a pin's own limit");
    for (limit, start) in [(newest(3), 2), (newest(3) - 1, 3), (0, 5)] {
        rig.set("retention.pin_bytes_max", limit);
        rig.interrupt();
        expect_start(rig, &mut log, start, "the setting that caps a pin");
    }
}

/// `pin_bytes_max` does not cap what the engine's pin keeps from compaction.
fn engine_pin_limit(random: &mut Random) {
    let rig = &mut open_with(random, |rig| {
        rig.is_steady = true;
        rig.set("pin_bytes_max", 50_000);
    });
    let mut log = create(rig, Policy::default());
    log.pin(rig, 0);
    for _ in 0..4 {
        write(rig, &mut log, &[(0, 20_000)]);
    }
    set_policy(rig, Policy::default().with_cleanup(Cleanup::Compact));
    Check::Pin.note();
    expect_offsets(rig, &mut log, &[0, 1, 2, 3], "under a pin beyond its limit");
}

/// Compaction has its own switch and dry run, and ignores that of retention.
fn compaction_switches(random: &mut Random) {
    let rig = &mut open(random);
    let mut log = create(rig, Policy::default());
    write(rig, &mut log, &[(0, 200), (0, 200)]);
    rig.set("retention.dry_run", true);
    for (is_enabled, is_dry, first) in [(false, false, 0), (true, true, 0), (true, false, 1)] {
        rig.set("compaction.enabled", is_enabled);
        rig.set("compaction.dry_run", is_dry);
        rig.interrupt();
        set_policy(rig, Policy::default().with_cleanup(Cleanup::CompactDelete).with_max_age(MINUTE));
        Check::DryRun.note();
        expect_offsets(rig, &mut log, &[0, 1][first..], &format!("with enabled = {is_enabled}, dry_run = {is_dry}"));
    }
}
