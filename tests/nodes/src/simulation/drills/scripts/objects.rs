//! The repair and the deletion of objects in the bucket.

use super::steps::{
    NAME, create, damage_file, damage_manifest, expect_evicted, expect_start, require, set_policy, trim, write,
    write_segments,
};
use crate::kernel::{set_clock_ahead, sleep};
use crate::simulation::application::HOUR;
use crate::simulation::coverage::Check;
use crate::simulation::drills::Drill;
use crate::simulation::drills::rig::{DAY, MINUTE, Rig};
use crate::simulation::drills::tiering::{check_restored, open, restore, restore_to, uploaded};
use crate::simulation::drills::watched::Watched;
use crate::simulation::oracle::Rule;
use std::sync::Arc;
use std::time::Duration;
use strandline::remote::RemoteErrorKind;
use strandline_embed::Policy;
use strandline_harness::bucket::{Failure, SimBucket};
use strandline_sweeper::tiering::RestoreMode;
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] = &[
    lost_objects,
    scrub,
    lost_catalog,
    deletion_follows_catalog,
    failing_deletions,
    leftover_hold,
    leftover_guards,
    rewritten_segment,
];
/// Each has one listing of the bucket.
pub(crate) const LISTING: Duration = HOUR.saturating_add(MINUTE);

/// A steady node with three segments that have both copies.
pub(crate) fn upload(random: &mut Random, configure: impl FnOnce(&mut Rig)) -> (Rig, Arc<SimBucket>, Watched) {
    let (mut rig, bucket) = open(random, configure);
    rig.is_steady = true;
    let mut log = create(&rig, Policy::default());
    write_segments(&rig, &mut log, 3);
    rig.rest();
    expect_objects(&bucket, 3, "after the upload");
    (rig, bucket, log)
}

pub(crate) fn expect_objects(bucket: &SimBucket, count: usize, why: &str) {
    let found = uploaded(bucket);
    if found.len() != count {
        Rule::WrongObjects.fail(format!("the bucket has {found:?}, instead of {count} segments, {why}"));
    }
}

fn change_object(bucket: &SimBucket, key: &str, change: impl FnOnce(&mut Vec<u8>)) {
    let objects = &mut bucket.lock().objects;
    let (bytes, version) = objects.get_mut(key).expect("it is listed");
    let mut changed = bytes.to_vec();
    change(&mut changed);
    *bytes = changed.into();
    *version += 1;
}

fn expect_restorable(rig: &Rig, bucket: &SimBucket, log: &Watched, random: &mut Random) {
    check_restored(&restore(Arc::new(bucket.fork()), rig.is_encrypted(), random), log, log.end());
}

/// The hourly listing finds missing and short objects of local segments, whatever the orphan mode.
fn lost_objects(random: &mut Random) {
    let mode = random.pick(&["delete", "report", "off"]);
    let (mut rig, bucket, log) = upload(random, |rig| rig.set("orphans.mode", mode));
    let keys = bucket.keys("segments/");
    bucket.lock().objects.remove(&keys[0]);
    change_object(&bucket, &keys[1], |bytes| bytes.truncate(4_096 + 70));
    rig.advance(HOUR - MINUTE * 3);
    rig.rest();
    Check::Repair.note();
    expect_restorable(&rig, &bucket, &log, random);
}

/// A scrub repairs a corrupt file from its object, and a corrupt object from its file.
fn scrub(random: &mut Random) {
    let (mut rig, bucket, mut log) = upload(random, |_| ());
    let is_file = random.one_in(2);
    if is_file {
        damage_file(&mut rig, &log);
    } else {
        change_object(&bucket, &bucket.keys("segments/")[0], |bytes| bytes[4_096 + 200] ^= 1);
    }
    rig.call(|store| store.begin_scrub());
    rig.rest();
    Check::Repair.note();
    expect_restorable(&rig, &bucket, &log, random);
    bucket.fail(("", Failure::Refused));
    rig.interrupt();
    expect_evicted(&mut rig, &mut log, 0, "without a limit");
}

/// A missing catalog page is replaced within minutes, and a corrupt one within an hour. Eviction waits for that.
fn lost_catalog(random: &mut Random) {
    let (mut rig, bucket, mut log) = upload(random, |_| ());
    for key in bucket.keys("catalog/") {
        change_object(&bucket, &key, |bytes| bytes[0] ^= 1);
    }
    rig.advance(HOUR);
    rig.rest();
    expect_restorable(&rig, &bucket, &log, random);
    let evicting = Policy::default().with_local_max_bytes(0);
    bucket.fail(("PUT catalog", Failure::Refused));
    bucket.lock().objects.retain(|key, _| !key.starts_with("catalog/"));
    rig.rest();
    set_policy(&rig, evicting);
    Check::Repair.note();
    expect_evicted(&mut rig, &mut log, 0, "while no restore could find them");
    bucket.fail(None);
    expect_evicted(&mut rig, &mut log, 3, "with a new catalog");
    expect_restorable(&rig, &bucket, &log, random);
}

/// Objects and pages stay while the catalog lists them and for a further minute, and then go.
fn deletion_follows_catalog(random: &mut Random) {
    let (mut rig, bucket, mut log) = upload(random, |_| ());
    let pages = bucket.keys("catalog/");
    bucket.fail((random.pick(&["PUT catalog", "PUT owner"]), Failure::Refused));
    trim(&rig, 1);
    rig.rest();
    if random.one_in(2) {
        rig.interrupt();
        rig.rest();
    }
    Check::ObjectDeletion.note();
    expect_objects(&bucket, 3, "while the catalog lists them");
    expect_restorable(&rig, &bucket, &log, random);
    bucket.fail(None);
    rig.call(|store| store.with(|_, sweeper| sweeper.nudge()));
    sleep(Duration::from_secs(1));
    rig.advance(Duration::from_secs(52));
    expect_objects(&bucket, 3, "within a minute of leaving the catalog");
    let has_page = |key: &String| bucket.lock().objects.contains_key(key);
    require(pages.iter().all(has_page), Rule::WrongObjects, "replaced pages stay for a minute");
    rig.advance(Duration::from_secs(45));
    expect_objects(&bucket, 2, "a minute after leaving the catalog");
    rig.rest();
    let owner = String::from_utf8_lossy(&bucket.lock().objects["owner"].0).into_owned();
    require(
        bucket.keys("catalog/").iter().all(|key| owner.contains(key)),
        Rule::WrongObjects,
        "replaced pages are deleted",
    );
    log.observe(&rig);
    expect_restorable(&rig, &bucket, &log, random);
}

/// Neither a full bucket nor a refused object stops other deletions, and failed ones are repeated.
fn failing_deletions(random: &mut Random) {
    let (mut rig, bucket, _) = upload(random, |_| ());
    bucket.fail(("PUT", Failure::Rejected(RemoteErrorKind::Full)));
    trim(&rig, 1);
    rig.rest();
    expect_objects(&bucket, 2, "in a full bucket");
    bucket.fail(None);
    let locked = bucket.keys("segments/").remove(random.below(2));
    bucket.lock().locked = Some(locked);
    rig.call(|store| store.delete_topic(NAME.0));
    rig.rest();
    Check::ObjectDeletion.note();
    expect_objects(&bucket, 1, "beside a refused object");
    if random.one_in(2) {
        rig.interrupt();
    }
    bucket.lock().locked = None;
    rig.rest();
    expect_objects(&bucket, 0, "of a deleted topic");
}

pub(crate) fn put_leftover(bucket: &SimBucket, uid: usize, part: usize) {
    bucket.lock().objects.insert(format!("segments/{uid:032x}.0.0/{part:04}"), (Arc::from([7; 64]), 1));
}

/// A restart, or a change to a leftover, begins its hold again.
fn leftover_hold(random: &mut Random) {
    let (mut rig, bucket, _) = upload(random, |rig| rig.set("orphans.hold", "3h"));
    put_leftover(&bucket, 1, 0);
    for _ in 0..3 {
        rig.advance(LISTING);
    }
    if random.one_in(2) {
        put_leftover(&bucket, 1, 1);
        rig.advance(LISTING);
    } else {
        rig.interrupt();
        sleep(Duration::from_secs(2));
    }
    for count in [4, 4, 3] {
        rig.advance(LISTING);
        Check::Leftover.note();
        expect_objects(&bucket, count, "in a leftover's second hold");
    }
}

/// Leftovers wait for their minimum age, the mode, a trusted clock, an intact manifest and the circuit breaker.
fn leftover_guards(random: &mut Random) {
    let (mut rig, bucket, _) = upload(random, |rig| {
        rig.set("orphans.sightings", 1);
        rig.set("orphans.hold", "0s");
        rig.set("orphans.removals_per_pass", 4);
    });
    for uid in 1..=10 {
        put_leftover(&bucket, uid, 0);
    }
    // The bucket reports every object as written in 1970.
    let changes = [
        ("delete", "10m", false, 13),
        ("delete", "36500d", true, 13),
        ("off", "10m", true, 13),
        ("delete", "10m", true, 9),
    ];
    for (mode, age, is_confirmed, count) in changes {
        rig.set("orphans.mode", mode);
        rig.set("orphans.age_min", age);
        rig.set("orphans.mass_confirmed", is_confirmed);
        rig.interrupt();
        rig.rest();
        Check::Leftover.note();
        expect_objects(&bucket, count, "after the first listing");
    }
    set_clock_ahead(DAY * 3);
    rig.advance(LISTING);
    set_clock_ahead(Duration::ZERO);
    expect_objects(&bucket, 9, "under a wrong clock");
    rig.close();
    damage_manifest(&rig, random);
    rig.open();
    rig.rest();
    expect_objects(&bucket, 9, "after a manifest copy was corrupt");
}

/// A rewritten segment stays in the catalog until its replacement is uploaded, which happens even with tiering off.
fn rewritten_segment(random: &mut Random) {
    let (mut rig, bucket) = open(random, |rig| rig.is_steady = true);
    let mut log = create(&rig, Policy::default());
    write(&rig, &mut log, &[(0, 1_000); 12]);
    rig.rest();
    let original = uploaded(&bucket);
    bucket.fail(("PUT segments", Failure::Refused));
    set_policy(&rig, Policy::default().with_max_bytes(8_000).with_remote(random.one_in(2)));
    expect_evicted(&mut rig, &mut log, 0, "without a local limit");
    log.check_start(1, 9, "a lowered size limit");
    Check::ObjectDeletion.note();
    // On a restored node, the original is evicted and exceeds the limit, so retention would expire it whole.
    let mut copy = Rig::new(1, random);
    copy.set("retention.dry_run", true);
    let copy = restore_to(copy, Arc::new(bucket.fork()), rig.is_encrypted(), RestoreMode::TakeOver);
    check_restored(&copy, &log, log.end());
    drop(copy);
    bucket.fail(None);
    rig.rest();
    require(uploaded(&bucket).is_disjoint(&original), Rule::WrongObjects, "the original object is deleted");
    expect_restorable(&rig, &bucket, &log, random);
    set_policy(&rig, Policy::default().with_local_max_bytes(0));
    expect_evicted(&mut rig, &mut log, 1, "under a limit of 0");
    set_policy(&rig, Policy::default().with_max_bytes(log.view.segments[0].bytes - 1));
    expect_start(&mut rig, &mut log, 12, "a lowered limit, which an evicted segment exceeds");
}
