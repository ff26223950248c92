//! Where barriers are allowed, the writes to recycled files and to the manifest share the flushes of commits.

use crate::fixture::*;
use strandline::{Appending, Config, Offset};
use strandline_disk::OperationKind;
use strandline_disk::sim::{FaultEffect, Lie, SimWorld, Times};

const LOGS: [usize; 3] = [0, 1, 2];
/// Its segments become the spare files.
const DONOR: usize = 3;
/// It stays on a new file.
const NEW: usize = 4;

/// A store whose first three logs are in their second segments, which are recycled files.
fn recycled(world: SimWorld) -> Sim {
    let config = Config { shards: 1, segment_bytes: 128 << 10, spare_bytes_max: 4 << 20, ..config() };
    let mut sim = Sim::open(world, large_journal(config), vec![History::default(); 5]);
    sim.commit(&[0, 1, 2, NEW], 1);
    for _ in 0..80 {
        sim.append(DONOR, BYPASS_BYTES).expect("an append");
    }
    sim.delete(DONOR);
    sim.recreate(DONOR);
    for _ in 0..5 {
        sim.advance_secs(1);
    }
    assert!(paths(&sim.world, "spare/").len() >= LOGS.len());
    for _ in 0..13 {
        for append in send_all(&mut sim) {
            sim.finish(append).expect("an append");
        }
    }
    sim.advance_secs(0);
    sim.world.keep_trace(true);
    sim
}

fn send_all(sim: &mut Sim) -> [(usize, Appending); 3] {
    LOGS.map(|log| sim.send(log, BYPASS_BYTES))
}

/// Commits to recycled files, the journal and the manifest at once, and checks every crash point.
fn commit_together(sim: &mut Sim) -> Result<(), String> {
    sim.crash_points = Some(Vec::new());
    for _ in 0..3 {
        let appends = send_all(sim);
        let small = sim.send(NEW, 900);
        let sealed = sim.logs[NEW].seal();
        for append in appends.into_iter().chain([small]) {
            sim.finish(append).expect("an append");
        }
        sim.wait(sealed).expect("a seal");
    }
    sim.check_crash_points()?;
    sim.reopen(sim.power_cut()).check()
}

#[test]
fn direct_writes_share_one_flush_where_barriers_are_allowed() {
    for is_allowed in [true, false] {
        let world = world();
        world.set_barrier_works(is_allowed);
        let mut sim = recycled(world);
        for append in send_all(&mut sim) {
            sim.finish(append).expect("an append");
        }
        assert_eq!(traced(&sim.world, &["land", "Barrier"]), usize::from(is_allowed), "{:#?}", sim.world.trace());
        commit_together(&mut sim).expect("nothing is lost");
    }
}

#[test]
fn a_barrier_that_flushes_nothing_is_detected() {
    let mut sim = recycled(world());
    sim.world.sabotage(Lie::SkipBarrier);
    for append in send_all(&mut sim) {
        sim.finish(append).expect("an append");
    }
    assert!(sim.reopen(sim.power_cut()).check().is_err());
}

#[test]
fn writes_to_files_whose_blocks_have_moved_are_durable_and_then_share_flushes_again() {
    let mut sim = recycled(world());
    for path in paths(&sim.world, "").iter().filter(|path| sim.world.read_file(path).is_some()) {
        sim.world.relocate(path);
    }
    for syncs_own_files in [true, false] {
        sim.world.keep_trace(true);
        let before = traced(&sim.world, &["land", "Sync"]);
        for append in send_all(&mut sim) {
            sim.finish(append).expect("an append");
        }
        assert_eq!(traced(&sim.world, &["land", "Sync"]) > before, syncs_own_files, "{:#?}", sim.world.trace());
        sim.reopen(sim.power_cut()).check().expect("nothing is lost");
    }
    commit_together(&mut sim).expect("nothing is lost");
}

#[test]
fn a_write_to_a_new_file_relies_on_no_barrier() {
    let mut sim = recycled(world());
    for _ in 0..12 {
        let appends = send_all(&mut sim);
        let to_new_file = sim.send(NEW, 16_300);
        for append in appends.into_iter().chain([to_new_file]) {
            sim.finish(append).expect("an append");
        }
        sim.reopen(sim.power_cut()).check().expect("nothing is lost");
    }
}

#[test]
fn a_failed_shared_flush_acknowledges_nothing_that_it_has_dropped() {
    for effect in [FaultEffect::FailedSyncDropsDevice, FaultEffect::Errno(strandline_disk::Errno::NOSPC)] {
        let mut sim = recycled(world());
        inject(&sim.world, OperationKind::Barrier, "", effect, Times::Once);
        let appends = send_all(&mut sim);
        let failed = appends.map(|append| sim.finish(append).is_err());
        assert!(failed.contains(&true));
        sim.reopen(sim.power_cut()).check().expect("nothing is lost");
    }
}

#[test]
fn a_manifest_edit_takes_the_flush_of_a_commit() {
    let mut sim = recycled(world());
    for append in send_all(&mut sim) {
        sim.finish(append).expect("an append");
    }
    sim.world.keep_trace(true);
    let trim = sim.logs[NEW].trim(Offset(1));
    let appends = send_all(&mut sim);
    sim.wait(trim).expect("a trim");
    assert_eq!(sim.reopen(sim.power_cut()).logs[NEW].earliest(), Offset(1));
    for append in appends {
        sim.finish(append).expect("an append");
    }
    assert!(traced(&sim.world, &["land", "Write", "manifest/"]) > 0);
    assert_eq!(traced(&sim.world, &["DurableWrite", "manifest/"]), 0, "{:#?}", sim.world.trace());
}

/// A store whose only commit has stalled, so that a round may wait for its limit of 20 ms.
fn after_stalled_commit() -> Sim {
    let mut sim = Sim::new(large_journal(Config { shards: 1, ..config() }), 1);
    inject(&sim.world, OperationKind::DurableWrite, RING, FaultEffect::Delay(50), Times::Once);
    let append = sim.send(0, 900);
    sim.until("the frame is being written", |sim| sim.world.faults_fired() > 0);
    sim.world.let_pass(3_600_000);
    sim.finish(append).expect("an append");
    sim
}

#[test]
fn a_stalled_first_commit_does_not_make_edits_wait_as_long() {
    let mut sim = after_stalled_commit();
    sim.wait(sim.logs[0].trim(Offset(1))).expect("a trim");
}

#[test]
fn both_copies_of_the_manifest_share_one_flush_although_one_write_is_slower() {
    let mut sim = after_stalled_commit();
    sim.world.let_pass(10); // A round no longer waits for the next commit.
    sim.world.keep_trace(true);
    let flushes = |sim: &Sim| traced(&sim.world, &["land", "Barrier", "manifest/"]);
    sim.until("the segment is recorded as live", |sim| flushes(sim) == 1);
    inject(&sim.world, OperationKind::Write, "manifest/b", FaultEffect::Delay(5), Times::Once);
    sim.wait(sim.logs[0].trim(Offset(1))).expect("a trim");
    assert_eq!(flushes(&sim), 2, "{:#?}", sim.world.trace());
}

#[test]
fn a_write_that_hangs_holds_up_no_other_log() {
    let mut sim = recycled(world());
    inject(&sim.world, OperationKind::Write, "t0-r0-", FaultEffect::Delay(5_000), Times::Once);
    let [(_, mut slow), others @ ..] = send_all(&mut sim);
    for append in others {
        sim.finish(append).expect("an append");
    }
    assert!(poll(&mut slow).is_none());
    sim.finish((0, slow)).expect("an append");
    sim.assert_durable();
}
