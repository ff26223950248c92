//! Spilling moves small backlogs (batches that await write-back) from memory to a spill file that logs share. Tested
//! under crashes, errors, corruption and every log operation.

use crate::errors::{SEGMENT_FAULTS, WRITE_BACK_FAULTS};
use crate::fixture::*;
use crate::reads::check_reads_and_lookups;
use crate::view::{dump, export};
use std::time::Duration;
use strandline::config::Sabotage;
use strandline::format::journal::JournalHeader;
use strandline::view::View;
use strandline::{AppendError, Config, Offset, ReadError, Store};
use strandline_disk::sim::{FaultEffect, SimWorld, Times};
use strandline_disk::{Errno, OperationKind};
use strandline_tests::harness::snapshot::restored;
use strandline_tests::real::{append, log_of, small, temp_dir};

const LOGS: [usize; 8] = [0, 1, 2, 3, 4, 5, 6, 7];

/// The buffer holds three records of each log, and the spill file has 512 KiB.
fn options() -> Config {
    small_journal(Config { tail_cache_bytes: 0, ..config() }).write_back_bytes(32 << 10).spill_from(Some(4))
}

/// Logs with twelve records each, none of them in a segment.
fn spilled_with(options: Config) -> Sim {
    let mut sim = Sim::new(options, LOGS.len());
    for _ in 0..12 {
        sim.world.let_pass(2);
        sim.commit(&LOGS, 1);
    }
    sim.advance_secs(0);
    assert_eq!(LOGS.map(|log| in_segments(&sim.world, log)), [0; 8]);
    assert!(header(&sim.world).tail > 0);
    sim.world.keep_trace(true);
    sim
}

fn spilled() -> Sim {
    spilled_with(options())
}

fn spill_file(world: &SimWorld) -> String {
    let [path] = <[String; 1]>::try_from(paths(world, RESCUE)).expect("one spill file");
    path
}

/// How often the spill file has wrapped.
fn laps(world: &SimWorld) -> u64 {
    let header = JournalHeader::decode(&world.read_file(&spill_file(world)).expect("a file")).expect("a header");
    header.tail / header.capacity
}

/// The position in the spill file of the value of a log's record.
fn position_of(sim: &Sim, log: usize, offset: usize) -> u64 {
    let batch = sim.histories[log].sent[offset];
    let bytes = sim.world.read_file(&spill_file(&sim.world)).expect("a file");
    let runs = bytes.windows(800).enumerate().filter(|(_, run)| run.iter().all(|byte| *byte == batch as u8 | 1));
    runs.map(|(at, _)| at as u64).next().expect("it is spilled")
}

#[test]
fn spilled_records_survive_a_crash_and_need_the_file_and_its_flush() {
    let mut sim = spilled();
    sim.assert_durable();
    assert!(sim.refusal(without(sim.killed(), RESCUE)).contains("is missing"));
    sim.reopen_with_loss(without(sim.killed(), RESCUE)).check().expect_err("the spill file is needed");
    assert!(paths(&sim.reopen(sim.killed()).world, RESCUE).is_empty());
    let sim = spilled_with(options().sabotage(Some(Sabotage::TailBeforeSpill)));
    sim.reopen(sim.power_cut()).check().expect_err("the defect shows");
}

#[test]
fn spilling_saves_most_syncs_and_neighbours_share_their_reads() {
    let [spilling, plain] = [Some(4), None].map(|from| {
        let mut sim = Sim::new(options().spill_from(from), LOGS.len());
        sim.world.keep_trace(true);
        sim.commit(&LOGS, 150);
        assert!(from.is_none() || laps(&sim.world) > 0);
        let counts = [["start", "Sync", "/data.0"], ["start", "Read", RESCUE], ["start", "Write", RESCUE]];
        let mut counts = counts.map(|parts| traced(&sim.world, &parts));
        counts[0] += traced(&sim.world, &["start", "DurableWrite", "/data.0"]);
        sim.assert_durable();
        counts
    });
    let [syncs, reads, frames] = spilling;
    assert!(4 * syncs < plain[0] && (1..2 * frames).contains(&reads), "{spilling:?} against {plain:?}");
}

#[test]
fn a_crash_at_any_turn_of_spilling_draining_or_reuse_loses_nothing() {
    let mut sim = Sim::new(options().write_back_bytes(16 << 10), LOGS.len());
    sim.crash_points = Some(Vec::new());
    sim.commit(&LOGS, 4);
    let first = sim.crash_points.take().expect("crash points");
    while laps(&sim.world) == 0 {
        sim.commit(&LOGS, 1);
    }
    sim.crash_points = Some(first);
    sim.commit(&LOGS, 6);
    sim.advance_secs(31);
    sim.advance_secs(31);
    sim.check_crash_points().expect("nothing is lost");
}

#[test]
fn reads_and_lookups_cross_the_segment_the_spill_file_and_memory() {
    let mut sim = spilled();
    sim.write_back(3);
    for _ in 0..9 {
        sim.world.let_pass(2);
        sim.commit(&LOGS, 1);
    }
    for (log, written_back) in [(0, 0), (3, 12)] {
        let before = traced(&sim.world, &["start", "Read", RESCUE]);
        check_reads_and_lookups(&mut sim, log);
        assert!(traced(&sim.world, &["start", "Read", RESCUE]) > before);
        assert_eq!(in_segments(&sim.world, log), written_back);
    }
}

#[test]
fn the_last_block_of_a_spilled_log_is_read_back_and_an_error_there_loses_nothing() {
    for fails in [false, true] {
        let mut sim = spilled();
        sim.write_back(0);
        for _ in 0..9 {
            sim.world.let_pass(2);
            sim.commit(&LOGS, 1);
        }
        if fails {
            inject(&sim.world, OperationKind::Read, SEGMENT, FaultEffect::Errno(Errno::IO), Times::Forever);
        }
        let reads = traced(&sim.world, &["start", "Read", SEGMENT]);
        (0..2).for_each(|_| sim.advance_secs(31));
        assert!(traced(&sim.world, &["start", "Read", SEGMENT]) > reads);
        assert_eq!(in_segments(&sim.world, 0), if fails { 12 } else { 21 });
        assert_eq!(sim.append(0, 900).is_err(), fails);
        sim.reopen(sim.power_cut()).check().expect("nothing is lost");
    }
}

#[test]
fn a_read_that_write_back_overtakes_is_repeated() {
    let mut sim = spilled();
    inject(&sim.world, OperationKind::Read, RESCUE, FaultEffect::Delay(5_000), Times::Once);
    let read = sim.logs[0].read(Offset(0), 1);
    while laps(&sim.world) < 2 {
        sim.commit(&LOGS, 1);
    }
    sim.advance_secs(6);
    assert_eq!(serials(&sim.wait(read).expect("a read").batches), sim.histories[0].sent[..1]);
}

#[test]
fn operations_see_spilled_records() {
    let mut sim = spilled();
    sim.truncate(0, 2);
    sim.delete(1);
    sim.recreate(1);
    assert_eq!(sim.wait(sim.logs[2].seal()).expect("a seal").end, Offset(12));
    sim.append(3, BYPASS_BYTES).expect("a direct write");
    assert_eq!([0, 2, 3].map(|log| in_segments(&sim.world, log)), [2, 12, 13]);
    sim.commit(&LOGS, 1);
    sim.assert_durable();
    assert!(sim.machine.snapshot("backup", &LOGS).expect("turns").expect("a snapshot").is_empty());
    sim.reopen(restored(&sim.power_cut(), "backup").expect("a complete snapshot")).check().expect("it has everything");
}

#[test]
fn an_idle_or_closed_store_drains_the_file_and_removes_it() {
    for closes in [false, true] {
        let mut sim = spilled();
        if closes {
            sim.machine.close().expect("a close");
        } else {
            (0..8).for_each(|_| sim.advance_secs(31));
        }
        assert_eq!((LOGS.map(|log| in_segments(&sim.world, log)), paths(&sim.world, RESCUE).len()), ([12; 8], 0));
        sim.reopen(sim.power_cut()).check().expect("nothing is lost");
    }
}

#[test]
fn after_a_failed_spill_backlogs_go_to_their_segments() {
    for what in [FaultEffect::Errno(Errno::IO), FaultEffect::Errno(Errno::NOSPC), FaultEffect::FailedSyncDropsDirty] {
        let mut sim = spilled();
        let path = spill_file(&sim.world);
        inject(&sim.world, OperationKind::Write, RESCUE, what, Times::Once);
        sim.crash_points = Some(Vec::new());
        sim.commit(&LOGS, 5);
        sim.advance_secs(0);
        assert!(sim.world.faults_fired() == 1 && !paths(&sim.world, RESCUE).contains(&path));
        sim.check_crash_points().expect("nothing is lost");
        sim.assert_durable();
    }
}

#[test]
fn without_space_for_the_file_or_with_erasure_nothing_is_spilled() {
    for erases in [false, true] {
        let mut sim =
            Sim::new(if erases { options().erase_within(Duration::from_secs(600)) } else { options() }, LOGS.len());
        inject(&sim.world, OperationKind::Allocate, "journal/new.", FaultEffect::Errno(Errno::NOSPC), Times::Forever);
        sim.commit(&LOGS, 12);
        assert_eq!((paths(&sim.world, "journal/").len(), sim.world.faults_fired() > 0), (1, !erases));
        sim.assert_durable();
    }
}

#[test]
fn a_failed_write_back_keeps_its_spilled_records_while_other_logs_go_on() {
    for what in WRITE_BACK_FAULTS {
        let mut sim = spilled();
        inject(&sim.world, OperationKind::Sync, SEGMENT, what, Times::Once);
        sim.write_back(0);
        assert!(matches!(sim.append(0, 900), Err(AppendError::Latched { .. })));
        sim.commit(&LOGS[1..], 90); // More than the spill file holds.
        sim.assert_durable();
        sim.machine.tolerant = true;
        sim.machine.close().expect("the close ends");
        sim.reopen(sim.power_cut()).check().expect("the next open restores them");
    }
}

#[test]
fn an_unreadable_spill_file_fails_the_log_and_is_kept() {
    let mut sim = spilled();
    inject(&sim.world, OperationKind::Read, RESCUE, FaultEffect::Errno(Errno::IO), Times::Forever);
    assert!(matches!(sim.read(0, Offset(0), 1), Err(ReadError::Disk { .. })));
    sim.write_back(0);
    assert!(matches!(sim.append(0, 900), Err(AppendError::Latched { .. })));
    sim.world.clear_faults();
    sim.assert_durable();
}

#[test]
fn a_corrupt_spilled_record_is_reported_and_its_neighbours_stay() {
    let mut live = spilled();
    live.world.corrupt(&spill_file(&live.world), position_of(&live, 0, 0) + 100, 1);
    let mut replayed = live.reopen(live.killed());
    assert!(replayed.damage().contains("corrupt frame"), "{}", replayed.damage());
    for sim in [&mut live, &mut replayed] {
        let damaged = Vec::from_iter(LOGS.into_iter().filter(|log| sim.check_log(*log).is_err()));
        let [log] = damaged[..] else { panic!("{damaged:?} are damaged") };
        let Err(ReadError::Corrupt { to, .. }) = sim.read(log, Offset(0), 1) else { panic!("no report") };
        assert_eq!(serials(&sim.read(log, to, 1).expect("the rest")), sim.histories[log].sent[1..]);
    }
}

#[test]
fn replay_writes_each_segment_about_once_and_survives_errors() {
    let mut sim = spilled();
    sim.commit(&LOGS, 12);
    let world = sim.power_cut();
    world.keep_trace(true);
    let mut next = sim.reopen(world);
    let syncs = traced(&next.world, &["start", "Sync", SEGMENT]);
    assert!(syncs <= 5, "{syncs}");
    next.check().expect("nothing is lost");
    for (kind, what) in SEGMENT_FAULTS {
        let world = sim.power_cut();
        inject(&world, kind, SEGMENT, what, Times::Once);
        let mut failed = sim.reopen(world);
        assert!(matches!(failed.append(0, 900), Err(AppendError::Latched { .. })));
        failed.reopen(failed.power_cut()).check().expect("the next open restores everything");
    }
}

#[test]
fn a_view_shows_spilled_records() {
    let sim = spilled();
    let found = Vec::from_iter(dump(export(&sim.power_cut()).path()).iter().map(|batches| serials(batches)));
    assert_eq!(found, Vec::from_iter(sim.histories.iter().map(|history| history.sent.clone())));
}

#[test]
fn a_view_follows_records_that_were_spilled_after_it_read_the_journal() {
    // On a slow drive the journal fills first, and the backlog then goes to its segment instead.
    assert!((0..50).any(|_| view_follows_records_that_leave_the_journal()), "no backlog was spilled");
}

/// Returns whether they went to the spill file.
fn view_follows_records_that_leave_the_journal() -> bool {
    let root = temp_dir();
    let store =
        Store::open(small_journal(small(root.path())).write_back_bytes(64 << 10).spill_from(Some(1))).expect("a store");
    let (logs, view) = (["t0", "t1"].map(|name| log_of(&store, name)), View::open(root.path()).expect("a store"));
    let append_all = |count| (0..count).for_each(|_| logs.iter().for_each(|log| _ = append(log, b"record")));
    append_all(2);
    let overview = view.read().expect("a manifest");
    append_all(16);
    let end = view.measure(&overview.logs[0].segments[0]).expect("readable").and_then(|segment| segment.end);
    assert!(end >= Some(Offset(2)), "{end:?}");
    !String::from_utf8_lossy(&std::fs::read(root.path().join(SEGMENT)).expect("a segment")).contains("record")
}

#[test]
fn a_deletion_drops_a_backlog_without_writing_it_back() {
    for mut sim in [spilled(), Sim::new(large_journal(config()), LOGS.len())] {
        sim.commit(&LOGS, 2);
        sim.world.keep_trace(true);
        let written = traced(&sim.world, &["start", "Write", SEGMENT]);
        sim.delete(0);
        (0..8).for_each(|_| sim.advance_secs(31));
        assert_eq!(traced(&sim.world, &["start", "Write", SEGMENT]), written);
        assert!(paths(&sim.world, RESCUE).is_empty(), "the deleted log holds the spill file");
        sim.recreate(0);
        sim.assert_durable();
    }
}

#[test]
fn a_deletion_that_fails_keeps_the_backlog() {
    let mut sim = spilled();
    // A write that fails with EIO may still have stored the deletion.
    inject(&sim.world, OperationKind::Write, "manifest", FaultEffect::Errno(Errno::ROFS), Times::Forever);
    let (reply, deleted) = strandline::pending::pair();
    assert!(sim.machine.running().try_submit(0, strandline::simulation::Operation::Delete { reply }));
    sim.wait(deleted).expect_err("the manifest cannot be written");
    (0..2).for_each(|_| sim.advance_secs(31));
    sim.assert_durable();
}
