//! What is uploaded and evicted, under which limits and by which node.

use super::steps::{
    NAME, check_evicted, create, create_named, damage_file, expect_evicted, expect_start, require, set_global,
    set_policy, write, write_segments,
};
use crate::kernel::{set_clock_ahead, sleep};
use crate::simulation::application::HOUR;
use crate::simulation::coverage::Check;
use crate::simulation::drills::Drill;
use crate::simulation::drills::rig::{DAY, MINUTE, Rig};
use crate::simulation::drills::tiering::{open, restore, restore_to, uploaded};
use crate::simulation::drills::watched::{Draft, Watched};
use crate::simulation::oracle::Rule;
use std::sync::Arc;
use std::time::Duration;
use strandline::{PolicyChange, Topic};
use strandline_embed::{Cleanup, Policy};
use strandline_harness::bucket::Failure;
use strandline_sweeper::tiering::RestoreMode;
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] =
    &[local_age, sources, switch_off, fresh_object, other_owner, compacted_copy, exceptions];

/// The local age counts from the seal, by a trusted clock. The active segment is sealed at that age, and no sooner.
fn local_age(random: &mut Random) {
    let (mut rig, _) = open(random, |rig| rig.is_steady = true);
    let rig = &mut rig;
    let mut log = create(rig, Policy::default().with_local_max_age(HOUR));
    log.append(rig, &[Draft::of(400)]);
    rig.advance(MINUTE * 50);
    expect_evicted(rig, &mut log, 0, "while it is active");
    require(!log.view.segments[0].is_sealed, Rule::WrongRoll, "a young segment stays active");
    rig.advance(MINUTE * 5);
    expect_evicted(rig, &mut log, 0, "just after the seal");
    require(log.view.segments[0].is_sealed, Rule::WrongRoll, "a segment is sealed at its local age");
    set_clock_ahead(DAY / 2);
    rig.notice_jump();
    rig.interrupt();
    Check::ClockJump.note();
    expect_evicted(rig, &mut log, 0, "by a wrong clock");
    set_clock_ahead(Duration::ZERO);
    rig.advance(MINUTE * 42);
    expect_evicted(rig, &mut log, 0, "within the local age");
    rig.advance(MINUTE * 8);
    Check::Eviction.note();
    expect_evicted(rig, &mut log, 1, "after the local age");
}

/// Whether uploads, the size limit and the age limit are on. `None` inherits.
pub(crate) type Layer = [Option<bool>; 3];

pub(crate) fn policy_of([uploads, by_size, by_age]: Layer) -> Policy {
    let mut policy = Policy::default();
    if let Some(is_on) = uploads {
        policy = policy.with_remote(is_on);
    }
    if let Some(is_on) = by_size {
        policy = if is_on { policy.with_local_max_bytes(0) } else { policy.without_local_max_bytes() };
    }
    if let Some(is_on) = by_age {
        policy = if is_on { policy.with_local_max_age(MINUTE * 20) } else { policy.without_local_max_age() };
    }
    policy
}

/// Each field comes from the topic's policy, else from the global policy, else from the settings.
fn sources(random: &mut Random) {
    let settings = [(); 3].map(|()| random.one_in(2));
    let (mut rig, bucket) = open(random, |rig| {
        rig.set("remote.enabled", settings[0]);
        rig.set("remote.local_max_bytes", if settings[1] { "0" } else { "off" });
        rig.set("remote.local_max_age_ms", if settings[2] { "20m" } else { "off" });
    });
    let mut draw = || [(); 3].map(|()| random.pick(&[None, None, Some(false), Some(true)]));
    let global = draw();
    set_global(&rig, &policy_of(global));
    let mut logs = Vec::new();
    for topic in ["a", "b", "c", "d", "e", "f"] {
        let own = draw();
        let mut log = create_named(&rig, topic, policy_of(own));
        write_segments(&rig, &mut log, 1);
        logs.push((log, [0, 1, 2].map(|field| own[field].or(global[field]).unwrap_or(settings[field]))));
    }
    for is_old in [false, true] {
        rig.rest();
        for (log, [uploads, by_size, by_age]) in &mut logs {
            let is_due = *uploads && (*by_size || (*by_age && is_old));
            Check::Eviction.note_if(is_due);
            check_evicted(&rig, log, is_due.into(), "by inherited limits");
        }
        rig.advance(MINUTE * 20);
    }
    let count = logs.iter().filter(|(_, [uploads, ..])| *uploads).count();
    require(uploaded(&bucket).len() == count, Rule::WrongObjects, "exactly the tiered topics are uploaded");
}

/// With tiering off, nothing more is sealed, uploaded or evicted. Retention still counts both tiers.
fn switch_off(random: &mut Random) {
    let (mut rig, bucket) = open(random, |_| ());
    let rig = &mut rig;
    let evicting = Policy::default().with_local_max_bytes(0);
    let mut log = create(rig, evicting.clone());
    write_segments(rig, &mut log, 2);
    expect_evicted(rig, &mut log, 2, "under a limit of 0");
    set_policy(rig, Policy::default());
    write_segments(rig, &mut log, 1);
    rig.rest();
    let off = evicting.clone().with_local_max_age(MINUTE).with_remote(false);
    set_policy(rig, off.clone());
    write_segments(rig, &mut log, 1);
    log.append(rig, &[Draft::of(16)]);
    Check::OnlyCopy.note();
    expect_evicted(rig, &mut log, 2, "with tiering off");
    require(uploaded(&bucket).len() == 3, Rule::WrongObjects, "objects neither come nor go with tiering off");
    require(!log.view.segments[4].is_sealed, Rule::WrongRoll, "the local age seals nothing with tiering off");
    set_policy(rig, off.with_max_bytes(log.view.segments[1..4].iter().map(|segment| segment.bytes).sum()));
    expect_start(rig, &mut log, 1, "a size limit over both tiers");
    set_policy(rig, evicting);
    expect_evicted(rig, &mut log, 3, "with tiering on again");
}

/// Even just after an upload, an eviction notices an object that is missing or short, or that it cannot check.
fn fresh_object(random: &mut Random) {
    let (mut rig, bucket) = open(random, |rig| rig.is_steady = true);
    let rig = &mut rig;
    let mut log = create(rig, Policy::default());
    write_segments(rig, &mut log, 2);
    sleep(Duration::from_secs(3));
    let keys = bucket.keys("segments/");
    require(keys.len() == 2, Rule::WrongObjects, "sealed segments are uploaded within seconds");
    bucket.lock().objects.remove(&keys[0]);
    bucket.lock().objects.insert(keys[1].clone(), (Arc::from([0; 4_096]), 9));
    bucket.fail(("LIST segments", Failure::Refused));
    set_policy(rig, Policy::default().with_local_max_bytes(0));
    Check::OnlyCopy.note();
    expect_evicted(rig, &mut log, 0, "without a check of their objects");
    bucket.fail(None);
    expect_evicted(rig, &mut log, 2, "after a second upload");
}

/// A replaced owner, a read-only restore and another store change nothing in the bucket, though they see leftovers.
fn other_owner(random: &mut Random) {
    let configure = |rig: &mut Rig| {
        rig.set("orphans.sightings", 1);
        rig.set("orphans.hold", "0s");
        rig.is_steady = true;
    };
    let (mut replaced, bucket) = open(random, configure);
    let mut old = create(&replaced, Policy::default());
    write_segments(&replaced, &mut old, 1);
    replaced.rest();
    let is_encrypted = replaced.is_encrypted();
    let mut reader = Rig::new(1, random);
    configure(&mut reader);
    let _reader = restore_to(reader, bucket.clone(), is_encrypted, RestoreMode::ReadOnly);
    let mut owner = restore(bucket.clone(), is_encrypted, random);
    let mut new = create_named(&owner, "new", Policy::default());
    write_segments(&owner, &mut new, 1);
    owner.rest();
    owner.close();
    let objects = bucket.lock().objects.clone();
    let mut stranger = Rig::new(1, random);
    configure(&mut stranger);
    // No store is created beside this bucket, but an existing one can be pointed at it.
    stranger.open();
    stranger.close();
    stranger.bucket = Some(bucket.clone());
    stranger.open();
    let evicting = Policy::default().with_local_max_bytes(0);
    let mut foreign = create(&stranger, evicting.clone());
    write_segments(&stranger, &mut foreign, 1);
    for has_work in [false, true] {
        if has_work {
            set_policy(&replaced, evicting.clone());
            expect_evicted(&mut replaced, &mut old, 0, "by a replaced owner");
            write_segments(&replaced, &mut old, 1);
        }
        replaced.advance(HOUR + MINUTE);
        Check::Fencing.note();
        require(bucket.lock().objects == objects, Rule::WrongObjects, "only the owner changes the bucket");
    }
    check_evicted(&stranger, &mut foreign, 0, "to another store's bucket");
}

/// The copy of a compacted topic, and of the offsets, is at most 70 s old, and has every key while uploads fail.
fn compacted_copy(random: &mut Random) {
    let (mut rig, bucket) = open(random, |rig| rig.is_steady = true);
    let compact = Policy::default().with_cleanup(Cleanup::Compact);
    let mut excluded = create_named(&rig, "excluded", compact.clone().with_remote(false));
    write_segments(&rig, &mut excluded, 1);
    rig.rest();
    require(uploaded(&bucket).is_empty(), Rule::WrongObjects, "an excluded compacted topic has no copy");
    let mut log = create(&rig, compact);
    log.append(&rig, &[0, 1].map(|key| Draft { key: Some(key), ..Draft::of(400) }));
    rig.call(|store| store.commit("readers", &NAME.log(store)?, 1));
    for _ in 0..7 {
        rig.advance(Duration::from_secs(10));
    }
    let is_encrypted = rig.is_encrypted();
    let mut check = |log: &Watched, expected: &[u64]| {
        Check::Restore.note();
        let restored = restore(Arc::new(bucket.fork()), is_encrypted, random);
        let found = log.try_read(&restored, 0, usize::MAX);
        require(found.is_ok_and(|found| found.iter().eq(expected)), Rule::LostRecord, "a restore has one past state");
        let committed = restored.call(|store| store.committed("readers", &NAME.log(store)?));
        require(committed == Some(1), Rule::LostCommit, "a restore has the offsets");
    };
    check(&log, &[0, 1]);
    bucket.fail(("PUT segments", Failure::Refused));
    write(&rig, &mut log, &[(0, 3_000)]);
    rig.rest();
    check(&log, &[0, 1]);
    bucket.fail(None);
    rig.rest();
    check(&log, &[1, 2]);
}

/// Raft logs and corrupt segments are not uploaded. Eviction stops at corruption, and without an owner object.
fn exceptions(random: &mut Random) {
    let (mut rig, bucket) = open(random, |rig| rig.is_steady = true);
    let rig = &mut rig;
    let mut raft = create_named(rig, "raft", Policy::default());
    rig.change_policy(PolicyChange::Define { name: "openraft".to_owned(), fields: (&Policy::default()).into() });
    rig.change_policy(PolicyChange::Bind { topic: Topic::new("raft").expect("a name"), name: "openraft".to_owned() });
    write_segments(rig, &mut raft, 1);
    let mut whole = create(rig, Policy::default());
    write_segments(rig, &mut whole, 1);
    rig.rest();
    require(uploaded(&bucket).len() == 1, Rule::WrongObjects, "a Raft log is not uploaded");
    bucket.fail(("PUT segments", Failure::Refused));
    let evicting = Policy::default().with_local_max_bytes(0);
    let mut corrupt = create_named(rig, "corrupt", evicting.clone());
    write_segments(rig, &mut corrupt, 2);
    damage_file(rig, &corrupt);
    bucket.fail(None);
    rig.rest();
    corrupt.observe(rig);
    Check::OnlyCopy.note();
    let is_local = corrupt.view.segments.iter().all(|segment| segment.is_local);
    require(is_local, Rule::EarlyDeletion, "nothing is evicted from a corrupt segment on");
    bucket.lock().objects.remove("owner");
    set_policy(rig, evicting);
    expect_evicted(rig, &mut whole, 0, "without an owner object");
}
