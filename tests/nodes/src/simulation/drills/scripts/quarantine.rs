//! The safeguards of the orphan sweep at their bounds, and across restarts.

use super::steps::{create, damage_manifest, require, write_segments};
use crate::kernel::{Drive, sleep, with_drive};
use crate::simulation::application::HOUR;
use crate::simulation::coverage::Check;
use crate::simulation::drills::Drill;
use crate::simulation::drills::orphans::put;
use crate::simulation::drills::rig::{MINUTE, Rig};
use crate::simulation::drills::watched::Watched;
use crate::simulation::oracle::Rule;
use std::sync::Arc;
use std::time::Duration;
use strandline::id::{SegmentId, Seq};
use strandline_embed::Policy;
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] = &[
    breaker_share,
    breaker_count,
    confirmation,
    modes,
    restarts,
    doubtful_manifest,
    changing_registry,
    failing_deletion,
];
pub(crate) fn configure(sightings: u32, cap: usize, random: &mut Random) -> Rig {
    let mut rig = Rig::new(1, random);
    rig.is_steady = true;
    rig.set("orphans.age_min", "2m");
    rig.set("orphans.hold", "1h");
    rig.set("orphans.sightings", sightings);
    rig.set("orphans.removals_per_pass", cap);
    rig
}

/// Opens a node with three live segments.
pub(crate) fn start(rig: &mut Rig) -> Watched {
    rig.open();
    let mut log = create(rig, Policy::default());
    write_segments(rig, &mut log, 3);
    sleep(Duration::from_secs(1));
    log
}

pub(crate) fn plant(rig: &Rig, count: usize) {
    for number in 0..count {
        std::fs::create_dir(rig.roots()[0].join(format!("gone-r0-s{number}"))).expect("the drive works");
    }
    with_drive(rig.drives[0], Drive::sync_all);
}

/// Adds directories that are no orphans, until the store has this many segment directories.
fn pad_to(rig: &Rig, total: usize) {
    let count = rig.list("").iter().filter(|name| name.contains("-r0-s")).count();
    for number in count..total {
        put(&rig.roots()[0].join(format!("other-r0-s{number}/notes.txt")), &[]);
    }
}

fn check_left(rig: &Rig, count: usize, why: &str) {
    let found = rig.list("").iter().filter(|name| name.starts_with("gone-")).count();
    if found != count {
        let rule = if found < count { Rule::EarlyDeletion } else { Rule::LateDeletion };
        rule.fail(format!("{found} orphans are left, instead of {count}, {why}"));
    }
}

/// Lets one regular pass run. Its interval of five minutes is up to a tenth longer.
fn run_pass(rig: &mut Rig) {
    sleep(Duration::from_millis(400));
    // An idle worker waits twice in a row, and a leap ends only the current wait.
    rig.advance(Duration::from_secs(5));
    rig.advance(Duration::from_secs(331));
}

/// Lets regular passes run, and checks how many orphans they leave.
pub(crate) fn expect_left(rig: &mut Rig, passes: u32, count: usize, why: &str) {
    for _ in 0..passes {
        run_pass(rig);
    }
    check_left(rig, count, why);
}

fn run_extra_pass(rig: &Rig) {
    rig.call(|store| store.with(|_, sweeper| sweeper.nudge()));
    sleep(Duration::from_millis(400));
}

/// Ten orphans trip the circuit breaker among 99 directories, and not among 100.
fn breaker_share(random: &mut Random) {
    let mut rig = configure(1, 3, random);
    rig.registry = random.one_in(3).then(Arc::default);
    start(&mut rig);
    plant(&rig, 10);
    pad_to(&rig, 99);
    Check::CircuitBreaker.note();
    expect_left(&mut rig, 2, 10, "as over a tenth");
    pad_to(&rig, 100);
    expect_left(&mut rig, 1, 7, "as a tenth");
}

/// Whatever their share, 51 orphans trip it, and 50 do not.
fn breaker_count(random: &mut Random) {
    let mut rig = configure(1, 3, random);
    start(&mut rig);
    plant(&rig, 51);
    pad_to(&rig, 511);
    Check::CircuitBreaker.note();
    expect_left(&mut rig, 1, 51, "as over 50");
    std::fs::remove_dir(rig.roots()[0].join("gone-r0-s0")).expect("the drive works");
    expect_left(&mut rig, 1, 47, "as 50");
}

/// A confirmation covers only the directories that the operator saw, while they are unchanged, and within the cap.
fn confirmation(random: &mut Random) {
    let mut rig = configure(1, 2, random);
    start(&mut rig);
    plant(&rig, 16);
    expect_left(&mut rig, 2, 16, "before a confirmation");
    let report =
        rig.call(|store| store.with(|_, sweeper| sweeper.orphans().and_then(|worker| worker.health().last_report)));
    let seen = Vec::from_iter(report.iter().flat_map(|report| report.braked()).take(4).cloned());
    require(seen.len() == 4, Rule::LateDeletion, "the report lists the orphans to confirm");
    let file = rig.roots()[0].join(seen[0].name.to_string()).join("data.7");
    put(&file, &[]);
    std::fs::remove_file(file).expect("the drive works");
    rig.call(move |store| store.with(|_, sweeper| sweeper.confirm_orphans(&seen)));
    run_extra_pass(&rig);
    Check::CircuitBreaker.note();
    check_left(&rig, 14, "just after a confirmation");
    expect_left(&mut rig, 3, 13, "after a confirmation of three and a changed one");
}

/// Only the mode `delete` empties the trash. Until then, an orphan can be restored.
fn modes(random: &mut Random) {
    let mut rig = configure(1, 50, random);
    start(&mut rig);
    plant(&rig, 3);
    expect_left(&mut rig, 1, 0, "after a sighting");
    for mode in ["report", "off"] {
        rig.set("orphans.mode", mode);
        rig.interrupt();
        if mode == "report" {
            let restore = |store: &strandline::Store| store.restore_orphan(store.held_orphans()?[0].uid);
            let restored = rig.call(move |store| store.with(|store, _| restore(store)));
            require(restored.is_ok(), Rule::LostRecord, "a quarantined orphan can be restored");
        }
        rig.advance(HOUR);
        Check::DryRun.note();
        expect_left(&mut rig, 2, 1, mode);
        require(rig.list("trash").len() == 2, Rule::EarlyDeletion, "the trash stays unless the mode is delete");
    }
    rig.set("orphans.mode", "delete");
    rig.interrupt();
    expect_left(&mut rig, 1, 0, "in the mode delete");
    require(rig.list("trash").len() == 1, Rule::LateDeletion, "the trash keeps only the new orphan");
}

/// A restart resets the sightings, and not the cap. Extra passes add to neither.
fn restarts(random: &mut Random) {
    let mut rig = configure(3, 2, random);
    start(&mut rig);
    plant(&rig, 8);
    expect_left(&mut rig, 2, 8, "after two of three sightings");
    rig.interrupt();
    run_extra_pass(&rig);
    expect_left(&mut rig, 1, 8, "after two sightings since a restart");
    rig.advance(MINUTE * 4);
    run_extra_pass(&rig);
    check_left(&rig, 8, "after an extra pass");
    expect_left(&mut rig, 1, 6, "after three sightings");
    rig.set("orphans.sightings", 1);
    rig.interrupt();
    rig.advance(MINUTE * 4);
    run_extra_pass(&rig);
    Check::OrphanCap.note();
    check_left(&rig, 6, "after a restart within the interval");
    expect_left(&mut rig, 1, 4, "in the next interval");
    rig.set("orphans.tracked_max", 1);
    rig.interrupt();
    expect_left(&mut rig, 1, 3, "with one tracked directory");
}

/// Nothing is removed while the manifest lists no segment, or after one of its copies was corrupt.
fn doubtful_manifest(random: &mut Random) {
    let mut rig = configure(1, 1, random);
    rig.open();
    plant(&rig, 3);
    Check::Stray.note();
    expect_left(&mut rig, 2, 3, "by an empty manifest");
    let mut log = create(&rig, Policy::default());
    write_segments(&rig, &mut log, 1);
    expect_left(&mut rig, 1, 2, "by a manifest with segments");
    rig.close();
    damage_manifest(&rig, random);
    rig.open();
    expect_left(&mut rig, 3, 2, "after a manifest copy was corrupt");
}

/// Sightings have to be consecutive. A log's oldest segment is quarantined if the metadata service lacks it.
fn changing_registry(random: &mut Random) {
    let mut rig = configure(2, 50, random);
    let registry = Arc::clone(rig.registry.insert(Arc::default()));
    let mut log = start(&mut rig);
    let mut segment = SegmentId { log: log.id(&rig), seq: Seq::default() };
    segment.log.topic = strandline::Topic::new("gone").expect("a name");
    plant(&rig, 1);
    expect_left(&mut rig, 1, 1, "after one sighting");
    registry.lock().segments.insert(segment.clone());
    Check::Registry.note();
    expect_left(&mut rig, 2, 1, "while it is listed");
    registry.lock().segments.remove(&segment);
    expect_left(&mut rig, 1, 1, "after two sightings that are not consecutive");
    expect_left(&mut rig, 1, 0, "after two consecutive sightings");
    registry.lock().segments.retain(|segment| !log.view.segments[0].file.starts_with(segment.to_string()));
    for start in [0, 1] {
        run_pass(&mut rig);
        log.observe(&rig);
        log.check_start(start, start, "a metadata service that lacks the oldest segment");
    }
    rig.advance(MINUTE * 40);
    require(rig.list("trash").len() == 2, Rule::EarlyDeletion, "a listed segment is quarantined like any orphan");
}

/// A foreign file protects a directory in the trash too. The deletion is retried after 5 and 10 minutes.
fn failing_deletion(random: &mut Random) {
    let mut rig = configure(1, 50, random);
    rig.set("orphans.hold", "1m");
    start(&mut rig);
    plant(&rig, 1);
    expect_left(&mut rig, 1, 0, "after a sighting");
    let notes = rig.roots()[0].join("trash").join(rig.list("trash").concat()).join("notes.txt");
    put(&notes, b"keep");
    for _ in 0..2 {
        run_pass(&mut rig);
    }
    Check::Quarantine.note();
    require(std::fs::remove_file(notes).is_ok(), Rule::EarlyDeletion, "a foreign file stays");
    run_pass(&mut rig);
    require(rig.list("trash").len() == 1, Rule::EarlyDeletion, "the second retry waits for ten minutes");
    run_pass(&mut rig);
    require(rig.list("trash").is_empty(), Rule::LateDeletion, "a failed deletion is retried");
}
