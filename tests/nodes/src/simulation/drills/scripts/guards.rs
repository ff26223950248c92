//! What stops a node from changing the bucket, evicting, compacting or copying.

use super::objects::{LISTING, upload};
use super::steps::{
    NAME, check_offsets, create, create_named, expect_evicted, require, set_global, set_policy, trim, write,
    write_segments,
};
use crate::kernel::{set_clock_ahead, with_drive};
use crate::simulation::application::{HOUR, KEY_FILE};
use crate::simulation::coverage::Check;
use crate::simulation::drills::Drill;
use crate::simulation::drills::rig::{DAY, MINUTE, Rig};
use crate::simulation::drills::tiering::{open, uploaded};
use crate::simulation::drills::trio::{self, Trio, succeed};
use crate::simulation::drills::watched::{Draft, Watched};
use crate::simulation::oracle::Rule;
use std::time::Duration;
use strandline::{Offset, PolicyChange};
use strandline_embed::{Bound, Cleanup, Policy};
use strandline_harness::bucket::Failure;
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] =
    &[copied_directory, ignored_conditions, eviction_hold, full_replica, wrong_clock, undefined_policy];

fn configure_sweep(rig: &mut Rig) {
    rig.is_steady = true;
    rig.set("orphans.sightings", 1);
    rig.set("orphans.hold", "0s");
}

/// Of two copies of a store's directory, only the first to publish a catalog uploads, evicts and deletes.
fn copied_directory(random: &mut Random) {
    let (mut first, bucket, mut log) = upload(random, configure_sweep);
    first.close();
    let mut second = Rig::new(1, random);
    configure_sweep(&mut second);
    second.bucket = Some(bucket.clone());
    if first.is_encrypted() {
        second.set("encryption.key_file", KEY_FILE);
    }
    let image = with_drive(first.drives[0], |drive| drive.clone());
    with_drive(second.drives[0], |drive| {
        *drive = image;
        drive.cut_power();
    });
    let mut stale = Watched::new(NAME);
    stale.records = log.records.clone();
    if random.one_in(2) {
        std::mem::swap(&mut first, &mut second);
    }
    first.open();
    write_segments(&first, &mut log, 1);
    first.rest();
    require(uploaded(&bucket).len() == 4, Rule::WrongObjects, "the first copy to publish is the owner");
    first.close();
    let objects = bucket.lock().objects.clone();
    // It would refuse to start if it saw the other's records.
    bucket.fail(("", Failure::Refused));
    second.open();
    bucket.fail(None);
    set_policy(&second, Policy::default().with_local_max_bytes(0));
    expect_evicted(&mut second, &mut stale, 0, "by the second copy");
    trim(&second, 1);
    write_segments(&second, &mut stale, 1);
    second.advance(LISTING);
    expect_evicted(&mut second, &mut stale, 0, "by the second copy");
    Check::Fencing.note();
    require(bucket.lock().objects == objects, Rule::WrongObjects, "the second copy does not change the bucket");
}

/// A server that ignores conditional writes cannot fence, so no segment is uploaded, evicted or deleted.
fn ignored_conditions(random: &mut Random) {
    let (mut rig, bucket, mut log) = upload(random, |_| ());
    rig.close();
    let before = uploaded(&bucket);
    bucket.lock().ignores_conditions = true;
    rig.open();
    trim(&rig, 1);
    write_segments(&rig, &mut log, 1);
    set_policy(&rig, Policy::default().with_local_max_bytes(0));
    Check::Fencing.note();
    expect_evicted(&mut rig, &mut log, 0, "without conditional writes");
    require(uploaded(&bucket) == before, Rule::WrongObjects, "objects neither come nor go without conditional writes");
}

/// The application's hold keeps each segment with a held record local, until the disk is full.
fn eviction_hold(random: &mut Random) {
    let (mut rig, _) = open(random, |rig| rig.is_steady = true);
    let rig = &mut rig;
    let mut log = create(rig, Policy::default());
    for _ in 0..3 {
        write(rig, &mut log, &[(0, 400), (1, 400)]);
    }
    rig.leave_free(40);
    rig.call(|store| NAME.log(store).map(|log| log.engine().eviction().hold_from(Offset(3))));
    set_policy(rig, Policy::default().with_local_max_bytes(0));
    Check::OnlyCopy.note();
    expect_evicted(rig, &mut log, 1, "under a hold within the second segment");
    rig.call(|store| NAME.log(store).map(|log| log.engine().eviction().release_below(Offset(4))));
    expect_evicted(rig, &mut log, 2, "under a hold from the third segment");
    for (mebibytes, count) in [(24, 2), (12, 3)] {
        with_drive(rig.drives[0], |drive| drive.foreign_bytes += drive.free_bytes() - (mebibytes << 20));
        expect_evicted(rig, &mut log, count, &format!("under a hold, with {mebibytes} MiB free"));
    }
}

/// A replica on a full disk takes commits and trims, and no records of producers.
fn full_replica(random: &mut Random) {
    let mut trio = Trio::open(false, random);
    trio.nodes[1].leave_free(random.pick(&[12, 3]));
    trio.follow(1);
    trio.fetch_all();
    succeed(trio.commit(&[1, 2], "workers", 4));
    trio.check_committed(1, "workers", 4);
    trio.log.append(&trio.nodes[0], &[Draft::of(400)]);
    succeed(trio.call(&[1, 2], |store| trio::NAME.log(store)?.trim(2)));
    trio.fetch_by(&[1, 2]);
    Check::Admission.note();
    require(trio.end_of(1) == 6, Rule::WrongBacklog, "a full replica takes no records of producers");
    trio.check(1, 2..2, 6, "after a trim on a full disk");
}

/// A clock that jumps ahead ends neither a compaction lag nor a tombstone's retention. Other compaction continues.
fn wrong_clock(random: &mut Random) {
    let rig = &mut Rig::draw(random);
    rig.is_steady = true;
    rig.open();
    let compact = Policy::default().with_cleanup(Cleanup::Compact);
    let lazy = Policy { min_cleanable_dirty_ratio: Bound::Off, ..compact.clone() };
    let cases = [
        ("minimum", compact.clone().with_min_compaction_lag(HOUR), [0, 1]),
        ("maximum", lazy.with_max_compaction_lag(HOUR), [0, 1]),
        ("tombstone", compact.with_delete_retention(HOUR), [1, 3]),
    ];
    let mut logs = Vec::new();
    for (topic, policy, offsets) in cases {
        let mut log = create_named(rig, topic, policy);
        write(rig, &mut log, &[(0, 200), (0, 0)]);
        logs.push((log, offsets));
    }
    rig.rest();
    set_clock_ahead(DAY * 3);
    write(rig, &mut logs[2].0, &[(1, 9_000), (1, 9_000)]);
    rig.rest();
    set_clock_ahead(Duration::ZERO);
    Check::ClockJump.note();
    for (log, offsets) in &mut logs {
        check_offsets(rig, log, offsets, &format!("in {:?} under a wrong clock", log.name));
    }
}

/// A topic whose policy is undefined inherits nothing from the global policy.
fn undefined_policy(random: &mut Random) {
    let (mut rig, bucket) = open(random, |_| ());
    let mut log = create(&rig, Policy::default().with_max_age(DAY));
    rig.change_policy(PolicyChange::Delete { name: format!("topic:{}", NAME.0), forced: true });
    write(&rig, &mut log, &[(0, 200), (0, 200)]);
    let globals = [
        Policy::default().with_cleanup(Cleanup::CompactDelete).with_max_compaction_lag(MINUTE),
        Policy::default().with_max_age(MINUTE).with_max_bytes(0),
        Policy::default().with_remote(true).with_local_max_bytes(0),
    ];
    for global in globals {
        set_global(&rig, &global);
        expect_evicted(&mut rig, &mut log, 0, "under an undefined policy");
        log.check_start(0, 0, global);
    }
    require(uploaded(&bucket).is_empty(), Rule::WrongObjects, "an undefined policy uploads nothing");
}
