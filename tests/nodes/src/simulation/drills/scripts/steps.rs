//! The steps and expectations that the scripts share.

use crate::kernel::{Drive, with_drive};
use crate::simulation::drills::rig::Rig;
use crate::simulation::drills::watched::{Draft, Name, Watched};
use crate::simulation::oracle::Rule;
use std::panic::Location;
use strandline::{Offset, PolicyChange};
use strandline_embed::Policy;
use strandline_sweeper::decide::Pin;
use strandline_testkit::Random;

pub(crate) const NAME: Name = Name("subject", 0);
const HOLDER: &str = "export";

#[track_caller]
pub(crate) fn require(holds: bool, rule: Rule, what: &str) {
    if !holds {
        rule.fail(format!("it is not true that {what}, at {}", Location::caller()));
    }
}

pub(crate) fn open(random: &mut Random) -> Rig {
    open_with(random, |_| ())
}

pub(crate) fn open_with(random: &mut Random, configure: impl FnOnce(&mut Rig)) -> Rig {
    let mut rig = Rig::draw(random);
    configure(&mut rig);
    rig.open();
    rig
}

/// Flips bits in one copy of a closed node's manifest.
pub(crate) fn damage_manifest(rig: &Rig, random: &mut Random) {
    let copy = rig.roots()[0].join(random.pick(&["manifest/a", "manifest/b"]));
    let mut bytes = std::fs::read(&copy).expect("the drive works");
    // The first frame of each region.
    for region in [0, bytes.len() / 2] {
        bytes[region + 4_096 + 32] ^= 1;
    }
    std::fs::write(copy, bytes).expect("the drive works");
}

pub(crate) fn create(rig: &Rig, policy: Policy) -> Watched {
    create_named(rig, NAME.0, policy)
}

pub(crate) fn create_named(rig: &Rig, topic: &'static str, policy: Policy) -> Watched {
    rig.call(move |store| store.create_topic(topic, 1, &policy).map(drop));
    Watched::new(Name(topic, 0))
}

pub(crate) fn set_policy(rig: &Rig, policy: Policy) {
    rig.call(move |store| store.force_policy(NAME.0, &policy));
}

pub(crate) fn set_global(rig: &Rig, policy: &Policy) {
    rig.change_policy(PolicyChange::SetGlobal { fields: policy.into() });
}

/// Writes a segment with one record for each key and size. A size of 0 is a tombstone.
pub(crate) fn write(rig: &Rig, log: &mut Watched, records: &[(u16, usize)]) {
    for &(key, bytes) in records {
        log.append(rig, &[Draft { key: Some(key), ..Draft::of(bytes) }]);
    }
    log.seal(rig);
}

/// Writes segments of one record, each with a new key.
pub(crate) fn write_segments(rig: &Rig, log: &mut Watched, count: usize) {
    for _ in 0..count {
        let key = log.end() as u16;
        write(rig, log, &[(key, 400)]);
    }
}

pub(crate) fn trim(rig: &Rig, start: u64) {
    rig.call(move |store| NAME.log(store)?.trim(start));
}

/// Sets or moves the one named pin, also for later starts.
pub(crate) fn pin(rig: &mut Rig, log: &Watched, from: u64, bytes_max: u64) {
    let name = log.name;
    let id = log.id(rig);
    let pin = Pin { holder: HOLDER.to_owned(), from: Offset(from), bytes_max };
    rig.pins = vec![(id.clone(), pin.clone())];
    rig.call(move |store| store.with_drive_of(name.0, name.1, |_, sweeper| sweeper.pins().hold(&id, pin)));
}

pub(crate) fn unpin(rig: &mut Rig, log: &Watched) {
    let name = log.name;
    let id = log.id(rig);
    rig.pins.clear();
    rig.call(move |store| store.with_drive_of(name.0, name.1, |_, sweeper| sweeper.pins().let_go(&id, HOLDER)));
}

/// Flips a bit in the log's first record, while the node is closed.
pub(crate) fn damage_file(rig: &mut Rig, log: &Watched) {
    rig.close();
    let path = log.path_of(rig, &log.view.segments[0]).expect("it is local");
    let mut bytes = std::fs::read(&path).expect("the drive works");
    bytes[4_096 + 200] ^= 1;
    std::fs::write(path, bytes).expect("the drive works");
    for drive in &rig.drives {
        with_drive(*drive, Drive::sync_all);
    }
    rig.open();
}

/// Lets the passes run, which takes four minutes, and checks where the log starts.
pub(crate) fn expect_start(rig: &mut Rig, log: &mut Watched, start: u64, why: &str) {
    rig.rest();
    log.observe(rig);
    log.check_start(start, start, why);
}

/// The same for the offsets that are left.
pub(crate) fn expect_offsets(rig: &mut Rig, log: &mut Watched, offsets: &[u64], why: &str) {
    rig.rest();
    check_offsets(rig, log, offsets, why);
}

pub(crate) fn check_offsets(rig: &Rig, log: &mut Watched, offsets: &[u64], why: &str) {
    log.observe(rig);
    let found = log.read(rig);
    if offsets.iter().any(|offset| !found.contains(offset)) {
        Rule::EarlyDeletion.fail(format!("{found:?} are left, instead of {offsets:?}, {why}"));
    }
    if found.len() > offsets.len() {
        Rule::LateDeletion.fail(format!("{found:?} are left, instead of {offsets:?}, {why}"));
    }
}

/// The same for the number of evicted segments.
pub(crate) fn expect_evicted(rig: &mut Rig, log: &mut Watched, count: usize, why: &str) {
    rig.rest();
    check_evicted(rig, log, count, why);
}

pub(crate) fn check_evicted(rig: &Rig, log: &mut Watched, count: usize, why: &str) {
    log.observe(rig);
    let found = log.view.segments.iter().filter(|segment| !segment.is_local).count();
    if found != count {
        let rule = if found > count { Rule::EarlyDeletion } else { Rule::LateDeletion };
        rule.fail(format!("{found} segments of {:?} are evicted, instead of {count}, {why}", log.name));
    }
    log.check_whole(rig);
}
