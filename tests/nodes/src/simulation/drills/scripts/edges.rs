//! Rules with no item, with one item, and exactly at a bound.

use super::objects::{LISTING, expect_objects, put_leftover, upload};
use super::quarantine::{configure, expect_left, plant, start};
use super::steps::{
    NAME, create, expect_evicted, expect_offsets, expect_start, open, require, set_policy, write, write_segments,
};
use crate::simulation::application::HOUR;
use crate::simulation::coverage::Check;
use crate::simulation::drills::Drill;
use crate::simulation::drills::tiering::{self, uploaded};
use crate::simulation::drills::watched::Draft;
use crate::simulation::oracle::Rule;
use std::sync::Arc;
use strandline_embed::{Cleanup, Policy};
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] = &[
    |random| lone_orphan(false, random),
    |random| lone_orphan(true, random),
    nine_orphans,
    leftover_breaker,
    local_size,
    only_tombstone,
    single_job,
    last_object,
];

/// An empty list of segments protects even a single directory. One listed segment ends that.
fn lone_orphan(has_registry: bool, random: &mut Random) {
    let mut rig = configure(1, 1, random);
    rig.registry = has_registry.then(Arc::default);
    rig.open();
    plant(&rig, 1);
    Check::Stray.note();
    expect_left(&mut rig, 3, 1, "by an empty list");
    let mut log = create(&rig, Policy::default());
    log.append(&rig, &[Draft::of(400)]);
    expect_left(&mut rig, 2, 0, "by a list of one log");
}

/// Fewer than ten orphans never trip the circuit breaker.
fn nine_orphans(random: &mut Random) {
    let mut rig = configure(1, 50, random);
    start(&mut rig);
    plant(&rig, 9);
    Check::CircuitBreaker.note();
    expect_left(&mut rig, 1, 0, "as fewer than ten");
}

/// The circuit breaker has the same bounds in the bucket. Leftovers with one sighting count only in the total.
fn leftover_breaker(random: &mut Random) {
    let (mut rig, bucket, _) = upload(random, |rig| rig.set("orphans.hold", "0s"));
    let live = bucket.keys("segments/");
    let cases = [(9, 12, false), (10, 100, false), (10, 99, true), (50, 511, false), (51, 511, true)];
    for (case, (ready, total, trips)) in cases.into_iter().enumerate() {
        bucket.lock().objects.retain(|key, _| !key.starts_with("segments/") || live.contains(key));
        for numbers in [0..ready, ready..total - 3] {
            for number in numbers {
                put_leftover(&bucket, 1_000 * (case + 1) + number, 0);
            }
            rig.advance(LISTING);
        }
        Check::CircuitBreaker.note();
        expect_objects(&bucket, if trips { total } else { total - ready }, &format!("with {ready} of {total} ready"));
    }
}

/// The local size limit is exact, and does not count the active segment.
fn local_size(random: &mut Random) {
    let (mut rig, _, mut log) = upload(random, |_| ());
    log.append(&rig, &[Draft::of(3_000)]);
    let newest = log.view.segments[2].bytes;
    let two = newest + log.view.segments[1].bytes;
    for (limit, count) in [(two, 1), (two - 1, 2), (newest, 2), (newest - 1, 3)] {
        set_policy(&rig, Policy::default().with_local_max_bytes(limit));
        Check::Eviction.note();
        expect_evicted(&mut rig, &mut log, count, "at an exact local size");
    }
}

/// A log whose only record is a tombstone becomes empty, and keeps its end.
fn only_tombstone(random: &mut Random) {
    let rig = &mut open(random);
    let mut log = create(rig, Policy::default().with_cleanup(Cleanup::Compact).with_delete_retention(HOUR));
    write(rig, &mut log, &[(0, 0)]);
    expect_offsets(rig, &mut log, &[0], "within the tombstone's retention");
    rig.advance(HOUR);
    Check::Tombstone.note();
    expect_offsets(rig, &mut log, &[], "after the tombstone's retention");
    rig.interrupt();
    write(rig, &mut log, &[(0, 200)]);
    expect_offsets(rig, &mut log, &[1], "after a new value");
}

/// The smallest queue takes one job at a time, and keeps it while it has no member.
fn single_job(random: &mut Random) {
    let rig = &mut open(random);
    let mut log = create(rig, Policy::default().with_expires_consumed(true).with_backlog_max_bytes(1));
    for offset in 0..2 {
        log.append(rig, &[Draft::of(400)]);
        expect_start(rig, &mut log, offset, "one unconsumed job");
        Check::Backlog.note();
        require(log.try_append(rig, &[Draft::of(16)]).is_err(), Rule::WrongBacklog, "one job fills the queue");
        rig.call(move |store| store.commit("workers", &NAME.log(store)?, offset + 1));
        expect_start(rig, &mut log, offset + 1, "the commit of the only job");
    }
    log.append(rig, &[Draft::of(400)]);
    rig.call(|store| store.delete_consumer_group("workers"));
    expect_start(rig, &mut log, 2, "the removal of the last member");
}

/// The only segment of a store is evicted and expires like any other, and a restore keeps the log's end.
fn last_object(random: &mut Random) {
    let (mut rig, bucket) = tiering::open(random, |_| ());
    let mut log = create(&rig, Policy::default().with_local_max_bytes(0).with_max_age(HOUR));
    write_segments(&rig, &mut log, 1);
    expect_evicted(&mut rig, &mut log, 1, "as the only segment");
    rig.advance(HOUR);
    expect_start(&mut rig, &mut log, 1, "the age of an evicted segment");
    rig.rest();
    Check::ObjectDeletion.note();
    require(uploaded(&bucket).is_empty(), Rule::WrongObjects, "the last object is deleted");
    let restored = tiering::restore(Arc::new(bucket.fork()), rig.is_encrypted(), random);
    let end = restored.call(|store| Ok(NAME.log(store)?.offsets().end));
    require(end >= 1, Rule::LostRecord, "a restored log does not repeat offsets");
}
