//! Each reason to compact, or to wait, on a log that has no other.

use super::rig::{MINUTE, Rig};
use super::watched::{Draft, Name, Watched};
use crate::simulation::application::HOUR;
use crate::simulation::coverage::Check;
use crate::simulation::oracle::Rule;
use strandline_embed::{Bound, Cleanup, Policy};
use strandline_testkit::Random;

const NAME: Name = Name("quiet", 0);

fn create(rig: &Rig, policy: Policy) -> Watched {
    rig.call(move |store| store.create_topic(NAME.0, 1, &policy.with_cleanup(Cleanup::Compact)).map(drop));
    Watched::new(NAME)
}

/// Writes a segment with one record for each key and size. A size of 0 is a tombstone.
fn write(rig: &Rig, log: &mut Watched, records: &[(u16, usize)]) {
    for &(key, bytes) in records {
        log.append(rig, &[Draft { key: Some(key), ..Draft::of(bytes) }]);
    }
    log.seal(rig);
}

/// Lets the passes run, which takes four minutes, and checks which offsets are left.
fn expect(rig: &mut Rig, log: &mut Watched, offsets: &[u64], why: &str) {
    rig.rest();
    log.observe(rig);
    let found = log.read(rig);
    if offsets.iter().any(|offset| !found.contains(offset)) {
        Rule::EarlyDeletion.fail(format!("{found:?} are left, instead of {offsets:?}, {why}"));
    }
    if found.len() > offsets.len() {
        Rule::LateDeletion.fail(format!("{found:?} are left, instead of {offsets:?}, {why}"));
    }
}

/// The maximum lag counts from the oldest dirty record.
fn maximum_lag(rig: &mut Rig, _: &mut Random) {
    let policy = Policy { min_cleanable_dirty_ratio: Bound::Off, ..Policy::default() };
    let mut log = create(rig, policy.with_max_compaction_lag(HOUR));
    write(rig, &mut log, &[(0, 200)]);
    rig.advance(MINUTE * 40);
    write(rig, &mut log, &[(0, 200)]);
    expect(rig, &mut log, &[0, 1], "within the maximum lag");
    rig.advance(MINUTE * 20);
    Check::Superseded.note();
    expect(rig, &mut log, &[1], "after the maximum lag");
}

/// A tombstone expires without further writes, whether or not it has deleted a value.
fn lone_tombstone(rig: &mut Rig, random: &mut Random) {
    let mut log = create(rig, Policy::default().with_delete_retention(HOUR));
    write(rig, &mut log, &[(0, 16), (1, 16)]);
    let deleted = random.pick(&[0, 7]);
    write(rig, &mut log, &[(2, 1_000), (deleted, 0), (3, 1_000)]);
    let first = usize::from(deleted == 0);
    expect(rig, &mut log, &[0, 1, 2, 3, 4][first..], "after the first pass");
    rig.advance(MINUTE * 40);
    Check::Tombstone.note();
    expect(rig, &mut log, &[0, 1, 2, 3, 4][first..], "within the tombstone's retention");
    rig.advance(MINUTE * 25);
    expect(rig, &mut log, &[0, 1, 2, 4][first..], "after the tombstone's retention");
}

/// The minimum lag is the longer of the topic's and that of a hold.
fn minimum_lag(rig: &mut Rig, random: &mut Random) {
    let own = MINUTE * random.pick(&[0, 20, 90]);
    let held = MINUTE * random.pick(&[20, 90]);
    let mut log = create(rig, Policy::default().with_min_compaction_lag(own));
    rig.hold(Some(Policy::default().with_min_compaction_lag(held)));
    write(rig, &mut log, &[(0, 200), (0, 200)]);
    rig.advance(own.max(held) - MINUTE * 10);
    Check::Hold.note();
    expect(rig, &mut log, &[0, 1], "within the minimum lag");
    rig.advance(MINUTE * 10);
    expect(rig, &mut log, &[1], "after the minimum lag");
}

pub fn run(random: &mut Random) {
    let mut rig = Rig::draw(random);
    rig.open();
    let scripts = [maximum_lag, lone_tombstone, minimum_lag];
    let script: fn(&mut Rig, &mut Random) = scripts[random.below(scripts.len())];
    script(&mut rig, random);
    rig.close();
}
