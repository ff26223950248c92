//! How a store behaves at each stage of disk space pressure, and how it recovers by itself.

use crate::cases::direct;
use std::cell::Cell;
use std::rc::Rc;
use strandline::config::Config;
use strandline::format::segment::{SegmentHeader, SegmentState};
use strandline::simulation::{AppendPosition, AppendResponse};
use strandline::{AppendError, Level, Offset, Preallocate, Stage};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, SimWorld, Times};
use strandline_disk::{Errno, OperationKind};
use strandline_testkit::{Sample, is_whole};
use strandline_tests::harness::files::Disk;
use strandline_tests::harness::images::crash_at_every_turn;
use strandline_tests::harness::machine::{batch_of, small};
use strandline_tests::harness::seeds::{for_each_seed, outcome};
use strandline_tests::harness::{At, Checked, LogOp, Machine, Step};

const SEGMENT: u64 = 64 << 10;
const SOFT: u64 = 1 << 20;
const HARD: u64 = 512 << 10;
const RESERVE: u64 = 64 << 10;
const RESERVE_FILE: &str = "strandline.reserve";

/// Makes log 1 prepare its next segment.
const HALF_A_SEGMENT: Step = Step::Append { log: 1, batches: 6, records: 1, bytes: 5_500 };

fn config() -> Config {
    let (free_soft_bytes, free_hard_bytes) = (Some(SOFT), Some(HARD));
    Config { free_soft_bytes, free_hard_bytes, reserve_bytes: RESERVE, ..small() }
}

/// A store with about four segments in use and three in the spare pool.
fn filled(seed: u64, config: Config) -> Machine {
    let mut machine = Machine::new(seed, config);
    let run = outcome(|| {
        machine.open()?;
        machine.run(&[Step::OpenLog(0), Step::OpenLog(1), Step::Idle])?;
        fill(&mut machine, 14)?;
        machine.run(&[Step::Operation { log: 0, op: LogOp::Trim(At::Back(4)) }, Step::Respond, Step::Idle])?;
        fill(&mut machine, 4)
    });
    run.unwrap_or_else(|text| panic!("{text}"));
    machine
}

/// Segments large enough to be removed in several steps.
fn large() -> Config {
    let (segment_bytes, arena_bytes) = (1 << 20, 4 << 20);
    Config { segment_bytes, arena_bytes, batch_bytes_max: 60 << 10, commit_bytes_max: 128 << 10, ..config() }
}

/// Appends half a segment per round.
fn fill(machine: &mut Machine, rounds: usize) -> Checked {
    let bytes = machine.config.batch_bytes_max as usize * 9 / 10;
    let batches = machine.config.segment_bytes as usize / 2 / bytes;
    let append = Step::Append { log: 0, batches, records: 2, bytes };
    (0..rounds).try_for_each(|_| machine.run(&[append, Step::Idle]))
}

fn used(world: &SimWorld) -> u64 {
    world.files().iter().map(|(path, _)| world.allocated_blocks(path) as u64 * 4096).sum()
}

/// Sets the disk's capacity so that `free` bytes are left.
fn leave_free(machine: &Machine, free: u64) {
    machine.world.set_capacity(used(&machine.world) + free);
}

/// Makes log 1 create a segment, so that the store checks free space.
fn trigger_space_check(machine: &mut Machine) -> Checked {
    machine.run(&[Step::Operation { log: 1, op: LogOp::Seal }, Step::Respond])?;
    machine.run(&[HALF_A_SEGMENT, Step::Respond, Step::Idle])
}

fn spares(world: &SimWorld) -> usize {
    world.files().iter().filter(|(path, _)| path.starts_with("spare/")).count()
}

fn reserve(world: &SimWorld) -> u64 {
    world.allocated_blocks(RESERVE_FILE) as u64 * 4096
}

fn released(machine: &Machine) -> usize {
    Disk::inspect(&machine.world, &machine.config).expect("a manifest").state().released.len()
}

/// Appends without the model, and returns the response.
fn append(machine: &mut Machine, serial: u64, bytes: usize) -> AppendResponse {
    let queue = machine.running().queues[0].clone();
    let (log, batch) = (machine.running().opened[&0].1.number, batch_of(1 << 40 | serial, 1, bytes));
    let mut pending = queue.append(log, batch, Level::Durable, AppendPosition::Next).expect("queue capacity");
    loop {
        machine.turn().expect("a turn");
        if let Some(reply) = pending.try_take() {
            return reply;
        }
    }
}

/// Turns until the store reports this pressure stage.
fn until(machine: &mut Machine, stage: Stage) {
    for _ in 0..2_000 {
        if machine.running().pressure().stage == stage {
            return;
        }
        machine.turn().expect("a turn");
    }
    panic!("{stage:?} was never seen: {:?}", machine.running().pressure());
}

#[test]
fn df_07_below_the_soft_threshold_the_pool_is_freed_and_accepts_no_files() {
    let mut machine = filled(1, config());
    assert!(spares(&machine.world) >= 2, "{}", spares(&machine.world));
    // So little that freeing the pool does not end the pressure.
    leave_free(&machine, SOFT / 2);
    let run = outcome(|| {
        trigger_space_check(&mut machine)?;
        assert_eq!(machine.running().pressure().stage, Stage::Soft);
        assert_eq!(spares(&machine.world), 0);
        assert_eq!(machine.running().report.strays, [""; 0]);
        machine.run(&[Step::Operation { log: 0, op: LogOp::Trim(At::Back(2)) }, Step::Respond, Step::Idle])?;
        assert_eq!((spares(&machine.world), released(&machine)), (0, 0), "what expires goes to the file system");
        fill(&mut machine, 2)
    });
    run.unwrap_or_else(|text| panic!("{text}"));
    machine.world.set_capacity(u64::MAX);
    until(&mut machine, Stage::Calm);
    let run = outcome(|| {
        fill(&mut machine, 4)?;
        machine.run(&[Step::Operation { log: 0, op: LogOp::Trim(At::Back(2)) }, Step::Respond, Step::Idle])?;
        assert!(spares(&machine.world) > 0, "the pool takes files in again");
        machine.apply(Step::Reopen)
    });
    run.unwrap_or_else(|text| panic!("{text}"));
}

#[test]
fn only_enough_of_the_pool_is_freed_to_end_the_pressure() {
    let soft = 4 * SEGMENT;
    let config = Config { free_soft_bytes: Some(soft), free_hard_bytes: Some(2 * SEGMENT), ..config() };
    let mut machine = filled(2, config);
    let before = spares(&machine.world);
    assert!(before >= 4, "{before}");
    // The pressure ends at 1.25 times the soft threshold.
    leave_free(&machine, soft - 4096);
    trigger_space_check(&mut machine).unwrap_or_else(|violation| panic!("{violation:?}"));
    assert_eq!(machine.running().pressure().stage, Stage::Calm);
    assert_eq!(spares(&machine.world), before - 3, "one was reused for a segment, and two were deleted");
}

#[test]
fn below_the_hard_watermark_only_appends_are_rejected() {
    let mut machine = filled(3, config());
    let spare = spares(&machine.world) as u64 * SEGMENT;
    machine.world.set_capacity(used(&machine.world).saturating_sub(spare) + HARD / 2);
    let run = outcome(|| {
        machine.run(&[Step::Operation { log: 1, op: LogOp::Seal }, Step::Respond])?;
        machine.run(&[HALF_A_SEGMENT, Step::Turn(2)])?;
        machine.apply(Step::Respond)
    });
    run.unwrap_or_else(|text| panic!("{text}"));
    until(&mut machine, Stage::Hard);
    machine.apply(Step::Idle).unwrap_or_else(|violation| panic!("{violation:?}"));
    let (bytes, operations) = (used(&machine.world), machine.world.files().len());
    match append(&mut machine, 1, 300).expect_err("a refusal") {
        AppendError::DiskAlmostFull { free, mark, .. } => assert!(free < mark && mark == HARD, "{free} {mark}"),
        other => panic!("{other}"),
    }
    assert_eq!((used(&machine.world), machine.world.files().len()), (bytes, operations), "nothing was tried");
    let run = outcome(|| {
        assert!(machine.read(0, Offset(u64::MAX >> 2), 100)?.is_err());
        machine.run(&[Step::Read { log: 0, per_mille: 999, bytes: 1_000 }, Step::Respond])?;
        machine.run(&[Step::Operation { log: 0, op: LogOp::Trim(At::Back(1)) }, Step::Respond, Step::Idle])?;
        assert_eq!(released(&machine), 0, "its files are gone");
        machine.run(&[Step::Operation { log: 1, op: LogOp::Delete }, Step::Respond, Step::Idle])
    });
    run.unwrap_or_else(|text| panic!("{text}"));
    machine.world.set_capacity(u64::MAX);
    until(&mut machine, Stage::Calm);
    fill(&mut machine, 3)
        .and_then(|()| machine.apply(Step::Reopen))
        .unwrap_or_else(|violation| panic!("{violation:?}"));
}

#[test]
fn df_02_a_store_with_no_byte_free_opens_reads_trims_deletes_and_comes_back_by_itself() {
    for_each_seed(10, |seed| {
        let mut machine = filled(seed, config());
        machine.close()?;
        machine.world.set_capacity(used(&machine.world));
        machine.open()?;
        assert_eq!(machine.running().pressure().stage, Stage::Hard, "before the first append");
        assert!(matches!(append(&mut machine, 1, 300), Err(AppendError::DiskAlmostFull { .. })));
        machine.run(&[Step::Read { log: 0, per_mille: 999, bytes: 1_000 }, Step::Respond, Step::Idle])?;
        assert_eq!(spares(&machine.world), 0, "the pool went first");
        // Whatever filled the disk takes the freed space too.
        machine.world.set_capacity(used(&machine.world));
        machine.run(&[Step::Operation { log: 0, op: LogOp::Trim(At::Back(1)) }, Step::Respond, Step::Idle])?;
        assert_eq!(released(&machine), 0);
        machine.run(&[Step::Operation { log: 1, op: LogOp::Delete }, Step::Respond, Step::Idle])?;
        assert_eq!(released(&machine), 0);
        leave_free(&machine, 2 * SOFT);
        until(&mut machine, Stage::Calm);
        fill(&mut machine, 3)?;
        machine.apply(Step::Reopen)
    });
}

#[test]
fn removal_that_hits_enospc_spends_the_reserve_unlinks_in_place_and_restores_the_reserve() {
    let mut machine = filled(5, config());
    assert_eq!(reserve(&machine.world), RESERVE);
    let rename = FaultTrigger::KindOnPath(OperationKind::Rename, "t0-r0".to_owned());
    machine.world.inject(Fault { when: rename, what: FaultEffect::Errno(Errno::NOSPC), times: Times::Forever });
    machine.world.keep_trace(true);
    let run = outcome(|| {
        machine.run(&[Step::Operation { log: 0, op: LogOp::Trim(At::Back(1)) }, Step::Respond])?;
        machine.apply(Step::Idle)
    });
    run.unwrap_or_else(|text| panic!("{text}"));
    let trace = machine.world.trace();
    let times = |parts: &[&str]| trace.iter().filter(|line| parts.iter().all(|part| line.contains(part))).count();
    assert!(times(&["start", "Rename", "t0-r0"]) > 0);
    assert_eq!(times(&["start", "Truncate", RESERVE_FILE]), 2, "once to spend it, once before it is made again");
    assert!(times(&["start", "Unlink", "t0-r0"]) > 0);
    assert_eq!(released(&machine), 0, "what could not be renamed is gone all the same");
    assert_eq!(reserve(&machine.world), RESERVE, "it is there again");
}

#[test]
fn the_reserve_is_created_resized_and_removed_as_configured() {
    let mut machine = filled(6, Config { reserve_bytes: 0, ..config() });
    assert_eq!(machine.world.read_file(RESERVE_FILE), None);
    let run = outcome(|| {
        for reserve_bytes in [RESERVE, 2 * RESERVE, RESERVE, 0] {
            machine.close()?;
            machine.config = Config { reserve_bytes, ..config() }.check().expect("it can work");
            machine.open()?;
            machine.apply(Step::Idle)?;
            assert_eq!(reserve(&machine.world), reserve_bytes);
        }
        Ok(())
    });
    run.unwrap_or_else(|text| panic!("{text}"));
    assert_eq!(machine.world.read_file(RESERVE_FILE), None);
}

/// Leaves enough space for the crash images' work, but always less than the soft threshold.
fn always_soft(machine: &mut Machine) {
    let soft = 1 << 30;
    machine.close().expect("a clean close");
    let config = Config { free_soft_bytes: Some(soft), ..(*machine.config).clone() };
    machine.config = config.check().expect("it can work");
    machine.world.set_capacity(64 << 20);
}

#[test]
fn a_crash_at_any_turn_of_freeing_the_pool_keeps_what_was_acknowledged() {
    let count = Rc::new(Cell::new(0));
    let mut machine = filled(7, config());
    always_soft(&mut machine);
    let run = outcome(|| {
        machine.observer = Some(crash_at_every_turn(machine.config.clone(), 1, count.clone()));
        machine.open()?;
        machine.apply(Step::Idle)
    });
    run.unwrap_or_else(|text| panic!("{text}"));
    eprintln!("{} crash images", count.get());
    assert!(count.get() > 50 && spares(&machine.world) == 0);
}

#[test]
fn what_a_crash_leaves_of_the_pool_is_removed_after_the_next_open_and_never_used() {
    let moments: [&[&str]; 4] =
        [&["Truncate", "spare/"], &["Unlink", "spare/"], &["RemoveDirectory", "spare/"], &["SyncDirectory", "spare"]];
    for parts in moments {
        for loss in [Some(Loss::KeepAll), Some(Loss::DropAll), Some(Loss::Random), None] {
            let mut machine = filled(8, large());
            always_soft(&mut machine);
            let run = outcome(|| {
                assert!(machine.start(None)?);
                machine.turn_until_in_flight(parts)?;
                machine.crash(|world| match loss {
                    Some(loss) => world.power_failure(loss),
                    None => world.kill(),
                })?;
                // With space available again, intact spare files are kept, and partly removed ones are still removed.
                machine.world.set_capacity(u64::MAX);
                machine.open()?;
                assert_eq!(machine.running().report.strays, [""; 0], "{parts:?} {loss:?}");
                machine.apply(Step::Idle)?;
                for (path, length) in machine.world.files().into_iter().filter(|(path, _)| path.starts_with("spare/")) {
                    let header = SegmentHeader::decode(&machine.world.read_file(&path).expect("it is listed")[..4096]);
                    assert!(header.is_ok_and(|header| header.state == SegmentState::Spare && header.size == length));
                }
                machine.run(&[Step::OpenLog(0)])?;
                fill(&mut machine, 4)?;
                machine.run(&[Step::Reopen])?;
                assert_eq!(machine.running().report.strays, [""; 0]);
                Ok(())
            });
            run.unwrap_or_else(|text| panic!("{parts:?} {loss:?}: {text}"));
        }
    }
}

#[test]
fn an_idle_store_with_enough_space_does_not_poll_the_disk() {
    let mut machine = filled(9, config());
    machine.world.keep_trace(true);
    machine.run(&[Step::Idle, Step::Turn(500)]).unwrap_or_else(|violation| panic!("{violation:?}"));
    assert_eq!(machine.world.trace().iter().filter(|line| line.contains("Sleep")).count(), 0);
}

#[test]
fn a_failing_free_space_query_stops_nothing() {
    let mut machine = filled(10, config());
    machine.world.inject(Fault {
        when: FaultTrigger::Kind(OperationKind::Space),
        what: FaultEffect::Errno(Errno::IO),
        times: Times::Forever,
    });
    let run = outcome(|| {
        fill(&mut machine, 4)?;
        machine.apply(Step::Reopen)?;
        fill(&mut machine, 2)
    });
    run.unwrap_or_else(|text| panic!("{text}"));
}

/// A store whose last append failed on a full disk, because its files grow or the file system is copy-on-write.
fn hit_full_disk(seed: u64) -> Option<Machine> {
    let copies = seed.is_multiple_of(2);
    let preallocate = if copies { Preallocate::Allocated } else { Preallocate::Off };
    let mut machine = Machine::new(seed, Config { preallocate, ..small() });
    machine.world.set_copy_on_write(copies);
    machine.open().expect("an open");
    let big = Step::Append { log: 0, batches: 3, records: 2, bytes: 4_000 };
    machine.run(&[Step::OpenLog(0), Step::OpenLog(1), Step::Idle, big, Step::Respond]).expect("appends");
    leave_free(&machine, if copies { 2 * 4096 } else { 5 * 4096 });
    machine.tolerant = true;
    for _ in 0..200 {
        machine.run(&[big, Step::Respond]).unwrap_or_else(|violation| panic!("{violation:?}"));
        if machine.model.logs[0].waiting.iter().any(|sent| sent.failed) {
            return Some(machine);
        }
    }
    None // The disk filled up while a segment was being created.
}

/// Appends until the log accepts one. Returns how many it rejected, or `None` if it never resumes.
fn append_until_resumed(machine: &mut Machine) -> Checked<Option<u64>> {
    let append = Step::Append { log: 0, batches: 1, records: 1, bytes: 700 };
    let end = machine.running().opened[&0].1.shared.bounds().end;
    for refused in 0..60 {
        machine.run(&[append, Step::Respond, Step::Turn(600)])?;
        if machine.model.logs[0].held.last().is_some_and(|held| held.acknowledged && held.end() > end) {
            return Ok(Some(refused));
        }
    }
    Ok(None)
}

#[test]
fn a_log_whose_write_hit_enospc_resumes_when_space_is_free() {
    let mut healed = 0;
    for_each_seed(40, |seed| {
        let Some(mut machine) = hit_full_disk(seed) else { return Ok(()) };
        machine.world.set_capacity(u64::MAX);
        assert!(append_until_resumed(&mut machine)?.is_some(), "the log goes on without an open");
        healed += 1;
        machine.tolerant = false;
        fill(&mut machine, 3)?;
        machine.run(&[Step::Operation { log: 0, op: LogOp::Truncate(At::Back(3)) }, Step::Respond, Step::Idle])?;
        machine.apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None })?;
        machine.run(&[Step::Append { log: 0, batches: 2, records: 2, bytes: 900 }, Step::Respond, Step::Reopen])
    });
    assert!(healed >= 10, "only {healed} logs went on");
}

#[test]
fn a_log_with_a_prepared_segment_resumes_after_its_journal_write_found_no_space() {
    let mut machine = Machine::new(5, small());
    machine.open().expect("an open");
    let append = Step::Append { log: 0, batches: 7, records: 1, bytes: 5_000 };
    machine.run(&[Step::OpenLog(0), Step::Idle, append, Step::Idle]).expect("appends");
    let next = machine.world.files().iter().any(|(path, _)| path.starts_with("t0-r0-s1/"));
    assert!(next, "the next segment is not begun: the test proves nothing");
    let when = FaultTrigger::KindOnPath(OperationKind::Write, "journal/".to_owned());
    machine.world.inject(Fault { when, what: FaultEffect::Errno(Errno::NOSPC), times: Times::Once });
    machine.tolerant = true;
    machine.run(&[append, Step::Respond]).expect("refused");
    assert!(machine.model.logs[0].waiting.iter().any(|sent| sent.failed), "no write failed");
    assert!(append_until_resumed(&mut machine).expect("appends").is_some(), "the log does not go on");
    machine.tolerant = false;
    machine.run(&[append, Step::Respond, Step::Reopen]).expect("all is there");
}

/// Only the next open can tell what the failed flush lost, so the log must not resume as it does after ENOSPC alone.
#[test]
fn a_log_whose_flush_fails_after_enospc_stays_failed_until_the_next_open() {
    let mut fault_count = 0;
    for seed in 0..50 {
        let mut machine = Machine::new(seed, direct(small()));
        machine.open().expect("an open");
        let append = Step::Append { log: 0, batches: 2, records: 1, bytes: 700 };
        let written = Step::AppendAt { log: 0, batches: 1, records: 1, bytes: 300, level: Level::Written };
        machine.run(&[Step::OpenLog(0), append, Step::Respond, Step::Idle, written, Step::Respond]).expect("appends");
        for (kind, path, errno) in
            [(OperationKind::Write, "t0-r0-s0/", Errno::NOSPC), (OperationKind::Sync, "", Errno::IO)]
        {
            let when = FaultTrigger::KindOnPath(kind, path.to_owned());
            machine.world.inject(Fault { when, what: FaultEffect::Errno(errno), times: Times::Once });
        }
        machine.tolerant = true;
        machine.run(&[Step::UntilDurable { log: 0, now: true }, append, Step::Respond, Step::Idle]).expect("refused");
        if machine.world.faults_fired() < 2 {
            continue;
        }
        fault_count += 1;
        machine.world.clear_faults();
        assert_eq!(
            append_until_resumed(&mut machine).expect("appends"),
            None,
            "seed {seed}: it resumed without a reopen"
        );
    }
    assert!(fault_count > 0, "no seed hit both faults");
}

/// Otherwise, a client that checks for a failed batch and appends it again if missing could store it twice.
#[test]
fn a_log_that_resumes_invalidates_ordered_appends_based_on_its_earlier_state() {
    let mut machine = (0..40).find_map(hit_full_disk).expect("a write that failed");
    machine.world.set_capacity(u64::MAX);
    let shared = machine.running().opened[&0].1.shared.clone();
    let before = shared.refusals();
    let refused = append_until_resumed(&mut machine).expect("appends").expect("the log continues");
    assert_eq!(shared.refusals(), before + refused + 1, "one for each append, and one for the log that went on");
}

#[test]
fn a_crash_at_any_turn_of_resuming_after_a_full_disk_keeps_what_was_acknowledged() {
    let (count, mut seeds) = (Rc::new(Cell::new(0)), 0);
    for seed in 0..3 {
        let Some(mut machine) = hit_full_disk(seed) else { continue };
        machine.world.set_capacity(u64::MAX);
        let run = outcome(|| {
            machine.observer = Some(crash_at_every_turn(machine.config.clone(), 1, count.clone()));
            let append = Step::Append { log: 0, batches: 2, records: 1, bytes: 700 };
            for _ in 0..4 {
                machine.run(&[append, Step::Respond, Step::Turn(30)])?;
                machine.apply(Step::Idle)?;
            }
            Ok(())
        });
        run.unwrap_or_else(|text| panic!("seed {seed}: {text}"));
        seeds += 1;
    }
    eprintln!("{} crash images of {seeds} seeds", count.get());
    assert!(count.get() > 100 && seeds > 1);
}

#[test]
fn any_operation_may_fail_while_resuming_after_a_full_disk() {
    let whats = [
        FaultEffect::Errno(Errno::IO),
        FaultEffect::Errno(Errno::NOSPC),
        FaultEffect::FailedSyncDropsDirty,
        FaultEffect::FailedSyncDropsDevice,
        FaultEffect::Short,
    ];
    let (mut fault_count, mut runs) = (0, 0);
    let sample = Sample::one_in(5);
    for (number, what) in whats.iter().enumerate() {
        for k in sample.of(1..60) {
            for seed in [2 * k, 2 * k + 1] {
                let Some(mut machine) = hit_full_disk(seed) else { continue };
                machine.world.set_capacity(u64::MAX);
                let times = if k % 3 == 0 { Times::Forever } else { Times::Once };
                machine.world.inject(Fault { when: FaultTrigger::KthOperation(k), what: what.clone(), times });
                let run = outcome(|| {
                    let append = Step::Append { log: 0, batches: 2, records: 1, bytes: 700 };
                    for _ in 0..4 {
                        machine.run(&[append, Step::Respond, Step::Turn(600)])?;
                    }
                    fault_count += machine.world.faults_fired().min(1);
                    machine.world.clear_faults();
                    machine.tolerant = false;
                    let loss = [Loss::DropAll, Loss::KeepAll, Loss::Random][(k as usize + number) % 3];
                    machine.apply(Step::PowerFailure { loss, again_after: None })?;
                    machine.run(&[append, Step::Respond, Step::Reopen, Step::Idle])
                });
                run.unwrap_or_else(|text| panic!("operation {k}, {what:?}, seed {seed}: {text}"));
                runs += 1;
            }
        }
    }
    assert!(fault_count > if is_whole() { 100 } else { 10 }, "{fault_count} faults struck in {runs} runs");
}

#[test]
fn cp_10_compaction_may_use_the_space_denied_to_appends_and_a_full_disk_only_delays_it() {
    const MERGE: Step = Step::Merge { log: 0, place: 0, count: 2 };
    let mut machine = filled(10, Config { spare_bytes_max: 0, ..config() });
    leave_free(&machine, HARD / 2);
    trigger_space_check(&mut machine).expect("the store looks at the disk");
    until(&mut machine, Stage::Hard);
    assert!(matches!(append(&mut machine, 1, 300), Err(AppendError::DiskAlmostFull { .. })));
    machine.tolerant = true;
    machine.run(&[Step::Respond, MERGE, Step::Respond, Step::Idle]).expect("merged");
    assert_eq!(machine.running().compacted.len(), 1);
    // With no free block, the compaction fails before it writes anything, and the store keeps working.
    leave_free(&machine, 0);
    machine.run(&[MERGE, Step::Respond, Step::Idle]).expect("refused");
    assert_eq!(machine.running().compacted.len(), 1);
    // Deleting whole segments needs no space, and frees some.
    let before = used(&machine.world);
    machine
        .run(&[Step::Operation { log: 0, op: LogOp::Trim(At::Back(3)) }, Step::Respond, Step::Idle])
        .expect("trimmed");
    assert!(used(&machine.world) < before);
    machine.run(&[Step::Reopen, Step::Respond]).expect("a full disk opens, and nothing is lost");
}

#[test]
fn cp_10_a_compaction_needs_only_the_space_of_the_records_that_it_keeps() {
    let mut machine = filled(11, Config { spare_bytes_max: 0, ..config() });
    machine.run(&[Step::Respond, Step::Idle]).expect("idle");
    // There is never enough space to preallocate the size of all inputs.
    machine.world.inject(Fault {
        when: FaultTrigger::Kind(OperationKind::Allocate),
        what: FaultEffect::Errno(Errno::NOSPC),
        times: Times::Forever,
    });
    machine.run(&[Step::Merge { log: 0, place: 0, count: 2 }, Step::Respond, Step::Idle]).expect("merged");
    assert!(machine.world.faults_fired() > 0);
    assert_eq!(machine.running().compacted.len(), 1);
    machine.world.clear_faults();
    machine.apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None }).expect("all of it is there");
}
