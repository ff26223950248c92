//! Uploads, evictions and the deletion of objects, with outages, damaged objects and a second owner.

use super::rig::{MINUTE, Rig};
use super::watched::{Draft, Name, Watched};
use crate::kernel::{Process, now, sleep, with_drive};
use crate::simulation::application::{HOUR, KEY_FILE};
use crate::simulation::cluster::finish;
use crate::simulation::coverage::Check;
use crate::simulation::oracle::Rule;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline::PolicyChange;
use strandline::encryption::KeyFile;
use strandline_embed::{Cleanup, Config, Policy};
use strandline_harness::bucket::{Failure, SimBucket};
use strandline_sweeper::tiering::{self, RestoreMode};
use strandline_testkit::Random;

const NAME: Name = Name("tiered", 0);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Tiered,
    Disabled,
    Compacted,
    Undefined,
}

#[derive(Clone, Copy, Debug)]
struct Rules {
    kind: Kind,
    local_age: Option<Duration>,
    local_bytes: Option<u64>,
}

impl Rules {
    fn policy(self) -> Policy {
        let mut policy = match self.kind {
            Kind::Disabled => Policy::default().with_remote(false),
            Kind::Compacted => Policy::default().with_cleanup(Cleanup::Compact).with_min_compaction_lag(HOUR * 900),
            Kind::Tiered | Kind::Undefined => Policy::default(),
        };
        policy = policy.without_local_max_age().without_local_max_bytes();
        if let Some(age) = self.local_age {
            policy = policy.with_local_max_age(age);
        }
        if let Some(bytes) = self.local_bytes {
            policy = policy.with_local_max_bytes(bytes);
        }
        policy
    }

    /// Checks which segments are local. Uploads have been possible since this time, if at all.
    fn check_evicted(self, log: &Watched, since: Option<Duration>) {
        let mut bytes = 0;
        let mut newer_local = 0;
        for segment in log.view.segments.iter().rev() {
            let Some(sealed) = log.sealed(segment) else {
                let opened = log.records[segment.offsets.start as usize].at;
                let is_late = |age: Duration| since > Some(opened + age + MINUTE);
                if self.kind == Kind::Tiered && self.local_age.is_some_and(is_late) {
                    Rule::WrongRoll.fail(format!("{segment:?} is not sealed under {self:?}"));
                }
                continue;
            };
            bytes += segment.bytes;
            let is_large = self.local_bytes.is_some_and(|limit| bytes > limit);
            let may_go = is_large || self.local_age.is_some_and(|age| now() > sealed.start + age);
            let is_old = self.local_age.is_some_and(|age| since > Some(sealed.end + age));
            let is_allowed = self.kind == Kind::Tiered && since.is_some();
            // A segment whose object had to be replaced can outlast newer ones, and then fit the limit.
            let is_over = self.local_bytes.is_some_and(|limit| newer_local + segment.bytes > limit);
            newer_local += if segment.is_local { segment.bytes } else { 0 };
            let must_go = is_allowed && (is_old || (is_over && since > Some(sealed.end)));
            Check::Eviction.note_if(must_go);
            Check::OnlyCopy.note_if(may_go && !is_allowed);
            if !(segment.is_local || (may_go && is_allowed)) {
                Rule::EarlyDeletion
                    .fail(format!("{segment:?} is evicted under {self:?}, with uploads since {since:?}"));
            }
            if segment.is_local && must_go {
                Rule::LateDeletion.fail(format!("{segment:?} is not evicted under {self:?}"));
            }
        }
    }
}

pub(crate) fn open(random: &mut Random, configure: impl FnOnce(&mut Rig)) -> (Rig, Arc<SimBucket>) {
    let mut rig = Rig::new(1, random);
    let bucket = Arc::new(SimBucket::new(random.bits(), BTreeMap::new()));
    rig.bucket = Some(bucket.clone());
    if random.one_in(4) {
        rig.set("encryption.key_file", KEY_FILE);
    }
    configure(&mut rig);
    rig.open();
    (rig, bucket)
}

fn add_segment(rig: &Rig, log: &mut Watched, random: &mut Random) {
    for _ in 0..random.pick(&[1, 2, 4]) {
        log.append(rig, &[Draft { key: Some(log.end() as u16), ..Draft::of(random.pick(&[16, 400, 3_000])) }]);
    }
    log.seal(rig);
}

/// The segments that have objects.
pub(crate) fn uploaded(bucket: &SimBucket) -> BTreeSet<String> {
    bucket.keys("segments/").iter().filter_map(|key| Some(key.rsplit_once('/')?.0.to_owned())).collect()
}

fn check_uploaded(bucket: &SimBucket, log: &Watched, kind: Kind) {
    let sealed = log.view.segments.iter().filter(|segment| segment.is_sealed).count();
    let expected = if matches!(kind, Kind::Tiered | Kind::Compacted) { sealed } else { 0 };
    let found = uploaded(bucket);
    if found.len() != expected {
        Rule::WrongObjects.fail(format!("the bucket has {found:?} of the {kind:?} log {:?}", log.view));
    }
}

/// Opens another node on what this bucket has.
pub(crate) fn restore(bucket: Arc<SimBucket>, is_encrypted: bool, random: &mut Random) -> Rig {
    restore_to(Rig::new(1, random), bucket, is_encrypted, RestoreMode::TakeOver)
}

pub(crate) fn restore_to(mut rig: Rig, bucket: Arc<SimBucket>, is_encrypted: bool, mode: RestoreMode) -> Rig {
    let config = Config { manifest_bytes: 256 << 10, logs_max: 64, ..Config::new(&rig.roots()[0]) };
    let mut options = config.remote(bucket.clone());
    if is_encrypted {
        options = options.encryption(Arc::new(KeyFile::new(KEY_FILE)));
        rig.set("encryption.key_file", KEY_FILE);
    }
    if let Err(error) = finish(Process::create(), move || tiering::restore(options, mode).map(drop)) {
        Rule::LostRecord.fail(format!("the restore from the bucket fails: {error}"));
    }
    rig.bucket = Some(bucket);
    rig.open();
    rig
}

/// Checks that a restored node has every record from the log's start to `end`.
pub(crate) fn check_restored(restored: &Rig, log: &Watched, end: u64) {
    Check::Restore.note();
    let name = log.name;
    let start = restored.call(move |store| Ok(name.log(store)?.offsets().start));
    match log.try_read(restored, start, usize::MAX) {
        Ok(found) if (log.view.start..end).all(|offset| found.contains(&offset)) => {}
        other => Rule::LostRecord.fail(format!("a restore has {other:?} of {:?}, instead of up to {end}", log.view)),
    }
}

/// At any moment, a copy of the bucket has all that was evicted.
fn check_restorable(rig: &Rig, log: &mut Watched, random: &mut Random) {
    log.observe(rig);
    let Some(evicted) = log.view.segments.iter().rfind(|segment| !segment.is_local) else { return };
    let copy = Arc::new(rig.bucket.as_ref().expect("it is tiered").fork());
    let mut restored = restore(copy, rig.is_encrypted(), random);
    check_restored(&restored, log, evicted.offsets.end);
    restored.close();
}

/// An eviction must notice that its object is missing or corrupt.
fn damage_object(rig: &mut Rig, bucket: &SimBucket, random: &mut Random) {
    // For ten minutes after an upload, only the size is checked.
    rig.advance(MINUTE * 11);
    let keys = bucket.keys("segments/");
    let Some(key) = keys.get(random.below(keys.len().max(1))) else { return };
    trace!("{key} is damaged");
    Check::OnlyCopy.note();
    let objects = &mut bucket.lock().objects;
    let (bytes, version) = objects.remove(key).expect("it is listed");
    let mut bytes = bytes.to_vec();
    match random.below(3) {
        0 => return,
        1 => bytes.truncate(4_096),
        _ => bytes[4_096 + 70] ^= 1,
    }
    objects.insert(key.clone(), (bytes.into(), version + 1));
}

fn apply(rig: &Rig, rules: Rules) {
    trace!("  {rules:?}");
    rig.call(move |store| store.force_policy(NAME.0, &rules.policy()));
}

/// The objects of trimmed segments stay for a minute, and then go.
fn trim(rig: &mut Rig, bucket: &SimBucket, log: &mut Watched, random: &mut Random) {
    let before = uploaded(bucket);
    let start = random.below_u64(log.end() + 1);
    rig.call(move |store| NAME.log(store)?.trim(start));
    sleep(Duration::from_secs(random.pick(&[1, 20])));
    if !uploaded(bucket).is_superset(&before) {
        Rule::EarlyDeletion.fail("objects are deleted within a minute of leaving the catalog");
    }
    check_restorable(rig, log, random);
    rig.rest();
    rig.rest();
    log.observe(rig);
    log.check_start(start, start, "a trim");
}

/// After another node has taken the bucket over, the old owner neither evicts nor deletes.
fn take_over(rig: &mut Rig, bucket: Arc<SimBucket>, log: &mut Watched, random: &mut Random) {
    let Some(last) = log.view.segments.iter().rfind(|segment| segment.is_sealed) else { return };
    let end = last.offsets.end;
    let mut successor = restore(bucket, rig.is_encrypted(), random);
    apply(rig, Rules { kind: Kind::Tiered, local_age: None, local_bytes: Some(0) });
    add_segment(rig, log, random);
    check_last_is_local(rig, log, "it no longer owns");
    rig.call(move |store| NAME.log(store)?.trim(end));
    rig.rest();
    check_restored(&successor, log, end);
    successor.close();
}

/// A segment with two copies survives the loss of its file.
fn lose_local_file(rig: &mut Rig, log: &mut Watched) {
    let local = log.view.segments.iter().find(|segment| segment.is_local && segment.is_sealed);
    let Some(path) = local.and_then(|segment| log.path_of(rig, segment)) else { return };
    rig.close();
    std::fs::remove_file(path).expect("the drive works");
    rig.open();
    log.read(rig);
    rig.rest();
    log.observe(rig);
    log.check_whole(rig);
}

/// Then all uploaded segments are evicted, but only those of tiered topics.
fn run_short_of_space(rig: &mut Rig, log: &mut Watched, kind: Kind) {
    rig.close();
    rig.set("free_soft_bytes", "62MiB");
    with_drive(rig.drives[0], |drive| drive.foreign_bytes = 30 << 20);
    rig.open();
    let since = now();
    rig.rest();
    log.observe(rig);
    Rules { kind, local_age: None, local_bytes: Some(0) }.check_evicted(log, Some(since));
    log.check_whole(rig);
}

/// A server that ignores conditional writes cannot fence a second owner, so it is not relied on.
fn ignore_conditions(rig: &mut Rig, bucket: &SimBucket, log: &mut Watched, random: &mut Random) {
    bucket.lock().ignores_conditions = true;
    rig.interrupt();
    apply(rig, Rules { kind: Kind::Tiered, local_age: None, local_bytes: Some(0) });
    add_segment(rig, log, random);
    check_last_is_local(rig, log, "ignores conditions");
}

fn check_last_is_local(rig: &mut Rig, log: &mut Watched, why: &str) {
    rig.rest();
    log.observe(rig);
    Check::OnlyCopy.note();
    if log.view.segments.last().is_some_and(|segment| !segment.is_local) {
        Rule::EarlyDeletion.fail(format!("a node evicts to a bucket that {why}"));
    }
}

pub(crate) fn run(random: &mut Random) {
    let kind = random.pick(&[&[Kind::Tiered; 6][..], &[Kind::Disabled, Kind::Compacted, Kind::Undefined]].concat());
    let mut rules = Rules { kind, local_age: None, local_bytes: None };
    let (mut rig, bucket) = open(random, |rig| rig.set("remote.local_max_bytes", 0));
    rig.call(move |store| store.create_topic(NAME.0, 1, &rules.policy()).map(drop));
    if kind == Kind::Undefined {
        let delete = PolicyChange::Delete { name: "topic:tiered".to_owned(), forced: true };
        rig.change_policy(delete);
    }
    let outage = random.one_in(3).then(|| random.pick(&["", "PUT segments", "PUT catalog", "PUT owner"]));
    bucket.fail(outage.map(|requests| (requests, Failure::Refused)));
    let mut log = Watched::new(NAME);
    for _ in 0..2 + random.below(4) {
        add_segment(&rig, &mut log, random);
        rig.advance(MINUTE * random.pick(&[0, 30, 70]));
    }
    // Only a scrub finds a corrupt object whose segment is not evicted, so a restore may lack its records.
    let is_damaged = outage.is_none() && random.one_in(3);
    if is_damaged {
        rig.rest();
        damage_object(&mut rig, &bucket, random);
    }
    let newest: u64 = log.view.segments.iter().rev().take(random.below(4)).map(|segment| segment.bytes).sum();
    rules.local_bytes = (!random.one_in(3)).then(|| newest.saturating_sub(random.below_u64(2)));
    rules.local_age = random.one_in(2).then(|| MINUTE * random.pick(&[20, 50, 140]));
    log.append(&rig, &[Draft { key: Some(u16::MAX), ..Draft::of(16) }]);
    if kind != Kind::Undefined {
        apply(&rig, rules);
    }
    if outage.is_some() {
        rig.rest();
        log.observe(&rig);
        rules.check_evicted(&log, None);
        bucket.fail(None);
    }
    sleep(Duration::from_micros(random.below_u64(20_000)));
    if !is_damaged {
        check_restorable(&rig, &mut log, random);
    }
    // The hourly listing finds a damaged object that was not due for eviction.
    for time in [Duration::ZERO, MINUTE * 65] {
        rig.advance(time);
        let since = now();
        rig.rest();
        log.observe(&rig);
        rules.check_evicted(&log, Some(since));
        log.check_start(0, 0, rules);
        log.check_whole(&rig);
    }
    if !is_damaged {
        finish_run(&mut rig, bucket, &mut log, kind, random);
    }
    rig.close();
}

fn finish_run(rig: &mut Rig, bucket: Arc<SimBucket>, log: &mut Watched, kind: Kind, random: &mut Random) {
    rig.rest();
    log.observe(rig);
    if kind == Kind::Tiered && random.one_in(2) {
        trim(rig, &bucket, log, random);
        log.check_whole(rig);
    }
    check_uploaded(&bucket, log, kind);
    match random.below(4) {
        0 if kind == Kind::Tiered => take_over(rig, bucket, log, random),
        1 if kind == Kind::Tiered => lose_local_file(rig, log),
        2 => run_short_of_space(rig, log, kind),
        3 if kind == Kind::Tiered => ignore_conditions(rig, &bucket, log, random),
        _ => {}
    }
}

/// Objects that the manifest does not list get the safeguards of orphans.
pub(crate) fn run_leftovers(random: &mut Random) {
    let deletes = !random.one_in(4);
    let count = random.pick(&[1, 3, 3, 12]);
    let cap = random.pick(&[1, 50]);
    let sightings = random.pick(&[1, 4]);
    let hold_hours = random.pick(&[0, 3]);
    let (mut rig, bucket) = open(random, |rig| {
        rig.set("orphans.mode", if deletes { "delete" } else { "report" });
        rig.set("orphans.removals_per_pass", cap);
        rig.set("orphans.sightings", sightings);
        rig.set_time("orphans.hold", HOUR * hold_hours);
        rig.is_steady = true;
    });
    let rules = Rules { kind: Kind::Tiered, local_age: None, local_bytes: Some(0) };
    rig.call(move |store| store.create_topic(NAME.0, 1, &rules.policy()).map(drop));
    let mut log = Watched::new(NAME);
    add_segment(&rig, &mut log, random);
    rig.rest();
    let leftovers = Vec::from_iter((1..=count).map(|uid: usize| format!("segments/{uid:032x}.0.0/0000")));
    let strays = ["notes.txt", "segments/notes.txt", "segments/backup/0000", "catalog/notes.txt"].map(str::to_owned);
    for key in leftovers.iter().chain(&strays) {
        bucket.lock().objects.insert(key.clone(), (Arc::from([7; 64]), 1));
    }
    let mut expected = count;
    for listing in 1..10 {
        rig.advance(HOUR + MINUTE);
        if deletes && count < 10 && listing >= sightings && listing > hold_hours {
            expected = expected.saturating_sub(cap);
        }
        Check::Leftover.note();
        let keys = bucket.keys("");
        let left = leftovers.iter().filter(|key| keys.contains(key)).count();
        if left != expected || !strays.iter().all(|key| keys.contains(key)) {
            Rule::WrongObjects.fail(format!("{expected} leftovers should remain after listing {listing}: {keys:?}"));
        }
    }
    log.observe(&rig);
    log.check_whole(&rig);
    rig.close();
}
