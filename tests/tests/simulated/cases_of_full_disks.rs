//! Full-disk and allocation cases that no other test covers, by case ID: when space is allocated, what that costs
//! appends, and what is freed.

use crate::cases::{Operation, append, opened, rings, start_trace, started, turns_of_an_append, turns_until_done};
use std::collections::BTreeSet;
use strandline::Preallocate;
use strandline::config::Config;
use strandline_disk::OperationKind;
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, SimWorld, Times};
use strandline_tests::harness::files::Disk;
use strandline_tests::harness::machine::small;
use strandline_tests::harness::{At, LogOp, Machine, Step};

const SEGMENT: u64 = 64 << 10;

/// How many `big` appends fill a segment.
const IN_A_SEGMENT: usize = 9;

const fn big(log: usize) -> Step {
    Step::Append { log, batches: 1, records: 1, bytes: 5_500 }
}

const fn trim(log: usize) -> Step {
    Step::Operation { log, op: LogOp::Trim(At::Back(1)) }
}

fn used(world: &SimWorld) -> u64 {
    world.files().iter().map(|(path, _)| world.allocated_blocks(path) as u64 * 4096).sum()
}

/// The paths and sizes of the files of segments that have been opened.
fn opened_segments(machine: &Machine) -> Vec<(String, u64)> {
    let disk = Disk::inspect(&machine.world, &machine.config).expect("a manifest");
    let opened = disk.segments().iter().filter(|segment| segment.record.opening().is_some());
    opened.map(|segment| (segment.path.clone(), segment.record.size)).collect()
}

/// How much an operation allocates.
fn allocates(one: &Operation) -> Option<u64> {
    let is_allocation = one.is_any(&[OperationKind::Allocate, OperationKind::WriteZeroes]);
    is_allocation.then(|| one.word(4).parse().expect("a length"))
}

#[test]
fn df_01_allocations_are_one_segment_each_and_logs_run_out_of_space_one_by_one() {
    const LOGS: usize = 8;
    const FREE_SEGMENTS: u64 = 3;
    for seed in 0..5 {
        let mut machine = opened(seed, Config { spare_bytes_max: 0, ..small() }, LOGS);
        machine.tolerant = true;
        // The extra quarter segment is for index checkpoints.
        machine.world.set_capacity(used(&machine.world) + FREE_SEGMENTS * SEGMENT + SEGMENT / 4);
        start_trace(&machine);
        for _ in 0..24 {
            let all: Vec<Step> = (0..LOGS).map(big).chain([Step::Respond]).collect();
            machine.run(&all).expect("a full disk violates no invariant");
        }
        let made: Vec<u64> = started(&machine).iter().filter_map(allocates).collect();
        assert!(!made.is_empty() && made.iter().all(|bytes| *bytes == SEGMENT), "{made:?}");
        // Logs that got no second segment can still fill their first.
        let held: Vec<usize> = machine.model.logs.iter().map(|log| log.held.len()).collect();
        let with_two = held.iter().filter(|held| **held == 2 * IN_A_SEGMENT).count() as u64;
        let with_one = held.iter().filter(|held| **held == IN_A_SEGMENT).count();
        assert_eq!((with_two, with_one), (FREE_SEGMENTS, LOGS - FREE_SEGMENTS as usize), "{held:?}");
        machine.world.set_capacity(u64::MAX);
        machine.apply(Step::Turn(20_000)).expect("turns");
        let ends: Vec<_> = machine.model.logs.iter().map(|log| log.end()).collect();
        let all: Vec<Step> = (0..LOGS).map(big).chain([Step::Respond]).collect();
        machine.run(&all).expect("free space again");
        for (log, end) in machine.model.logs.iter().zip(ends) {
            assert_eq!(log.end(), end.plus(1), "{}: no log has failed", log.id);
        }
        machine.tolerant = false;
        machine.apply(Step::Reopen).expect("nothing is lost");
    }
}

/// Writes a log slowly with a preallocation mode. Returns whether all blocks of its segments were written in advance,
/// and the active segment's block count and length.
fn written_under(preallocate: Preallocate, write_zeroes: bool) -> (bool, usize, u64) {
    let mut machine = opened(5, Config { preallocate, spare_bytes_max: 0, ..small() }, 0);
    machine.world.set_write_zeroes(write_zeroes);
    machine.run(&[Step::Reopen, Step::OpenLog(0), Step::Idle]).expect("a log");
    let mut prewritten = true;
    for _ in 0..24 {
        machine.run(&[big(0), Step::Idle]).expect("an append");
        let segments = opened_segments(&machine);
        prewritten &= segments.iter().all(|(path, size)| machine.world.is_anchored(path, 0, *size as usize));
    }
    let (path, _) = opened_segments(&machine).pop().expect("an active segment");
    let length = machine.world.files().into_iter().find(|(other, _)| *other == path).expect("its file").1;
    (prewritten, machine.world.allocated_blocks(&path), length)
}

#[test]
fn df_05_a_segment_is_preallocated_as_configured_and_never_zero_filled() {
    let whole = (SEGMENT / 4096) as usize;
    for write_zeroes in [false, true] {
        for preallocate in [Preallocate::Written, Preallocate::Allocated] {
            assert_eq!(written_under(preallocate, write_zeroes), (false, whole, SEGMENT), "{preallocate:?}");
        }
        let (prewritten, blocks, length) = written_under(Preallocate::Off, write_zeroes);
        assert!(!prewritten && blocks < whole && length < SEGMENT, "{write_zeroes}: {prewritten}, {blocks}, {length}");
    }
}

#[test]
fn df_08_a_recycled_file_needs_no_read_or_allocation_and_filling_delays_no_append() {
    let mut machine = opened(8, small(), 1);
    let round = [big(0), Step::Idle];
    (0..44).try_for_each(|_| machine.run(&round)).expect("appends");
    machine.run(&[trim(0), Step::Respond, Step::Idle]).expect("a trim");
    start_trace(&machine);
    let segments = opened_segments(&machine).len();
    (0..24).try_for_each(|_| machine.run(&round)).expect("appends");
    assert!(opened_segments(&machine).len() >= segments + 2, "it rolls");
    let (shard, _) = rings(&mut machine);
    // A recycled file's header block is read once, to check that it matches the file's name.
    let of_shard = started(&machine).into_iter().filter(|one| one.disk == shard && one.path().ends_with("/data.0"));
    let bad = of_shard
        .clone()
        .find(|one| allocates(one).is_some() || one.is(OperationKind::Read) && one.word(4) != "0..4096");
    assert!(bad.is_none(), "{bad:?}");
    assert!(of_shard.clone().any(|one| one.is(OperationKind::Write)), "it was written");

    // Appends continue while a new file is being filled.
    let mut machine = opened(9, Config { spare_bytes_max: 0, ..small() }, 1);
    let alone = (0..5).map(|_| turns_of_an_append(&mut machine, 0)).max().expect("some");
    machine.apply(Step::Idle).expect("idle");
    let slow = FaultTrigger::KindOnPath(OperationKind::Write, "t0-r0-s2".to_owned());
    machine.world.inject(Fault { when: slow, what: FaultEffect::Delay(3_000), times: Times::Once });
    let (mut beside, mut most) = (0, 0);
    for _ in 0..60 {
        let fills = |line: &String| Operation::of(line).is(OperationKind::Write) && line.contains("t0-r0-s2");
        let filling = machine.world.pending().iter().any(fills);
        machine.apply(if filling { append(0) } else { big(0) }).expect("queue capacity");
        let turns = turns_until_done(&mut machine);
        if filling && machine.world.pending().iter().any(fills) {
            (beside, most) = (beside + 1, most.max(turns));
        }
    }
    assert!(beside >= 10 && most <= 2 * alone, "{beside} appends beside it took up to {most} turns, {alone} alone");
}

#[test]
fn df_09_a_segment_has_its_whole_length_before_its_first_record_and_no_append_changes_it() {
    for preallocate in [Preallocate::Written, Preallocate::Allocated] {
        for write_zeroes in [false, true] {
            let mut machine = opened(9, Config { preallocate, ..small() }, 0);
            machine.world.set_write_zeroes(write_zeroes);
            machine.run(&[Step::Reopen, Step::OpenLog(0), Step::Idle]).expect("a log");
            let mut seen = BTreeSet::new();
            for _ in 0..30 {
                machine.apply(big(0)).expect("queue capacity");
                while machine.running().outstanding() > 0 {
                    machine.turn().expect("a turn");
                    let lengths = machine.world.files();
                    for (path, _) in opened_segments(&machine) {
                        let length = lengths.iter().find(|(other, _)| *other == path).expect("its file").1;
                        assert_eq!(length, SEGMENT, "{path}, {preallocate:?}");
                        seen.insert(path);
                    }
                }
            }
            assert!(seen.len() >= 3, "{seen:?}");
        }
    }
}

#[test]
fn df_11_a_burst_that_empties_the_pool_uses_new_files_and_the_pool_refills_afterwards() {
    let spares =
        |machine: &Machine| machine.world.files().iter().filter(|(path, _)| path.starts_with("spare/")).count();
    let (segment_bytes, batch_bytes_max, commit_bytes_max) = (1 << 20, 60 << 10, 128 << 10);
    let config = Config { segment_bytes, batch_bytes_max, commit_bytes_max, ..small() };
    // A file is filled in several bursts.
    let mut machine = opened(11, config, 0);
    machine.world.set_pool_bytes(256 << 10);
    machine.run(&[Step::Reopen, Step::OpenLog(0), Step::Idle]).expect("a log");
    let large = Step::Append { log: 0, batches: 1, records: 1, bytes: 50_000 };
    (0..120).try_for_each(|_| machine.run(&[large, Step::Idle])).expect("appends");
    machine.run(&[trim(0), Step::Respond, Step::Idle]).expect("a trim");
    let before = spares(&machine);
    start_trace(&machine);
    // Slow down file creation, so that each segment is full before its successor exists.
    let when = FaultTrigger::KindOnPath(OperationKind::CreateDirectory, "t0-".to_owned());
    machine.world.inject(Fault { when, what: FaultEffect::Delay(2_000), times: Times::Forever });
    let (mut slowest, mut empty) = (0, 0);
    for _ in 0..300 {
        machine.apply(large).expect("queue capacity");
        slowest = slowest.max(turns_until_done(&mut machine));
        empty += usize::from(spares(&machine) == 0);
    }
    machine.world.clear_faults();
    let (shard, remover) = rings(&mut machine);
    let plain =
        started(&machine).iter().filter(|one| one.disk == shard && one.is(OperationKind::CreateDirectory)).count();
    assert!(before >= 4 && empty > 100 && plain >= 8, "{before} spare files, {empty} appends without, {plain} made");
    // An append that needs a new file waits for its creation, syncs and manifest edit, but not for it to be filled.
    let disk = Disk::inspect(&machine.world, &machine.config).expect("a manifest");
    let unfilled = disk.segments().iter().filter(|segment| !segment.record.written).count();
    assert!(unfilled >= 8 && slowest < 80, "{unfilled} were used as they were, an append took {slowest} turns");
    start_trace(&machine);
    machine.run(&[trim(0), Step::Respond, Step::Idle]).expect("a trim");
    assert!(spares(&machine) >= 10, "{} spare files", spares(&machine));
    let filled = started(&machine);
    let mut filled = filled.iter().filter(|one| one.is(OperationKind::Rename));
    assert!(filled.all(|one| one.disk == remover), "the pool is filled off the shard's ring");
}

#[test]
fn df_12_an_idle_log_does_not_retain_another_logs_files() {
    let mut machine = opened(12, Config { spare_bytes_max: 0, ..small() }, 2);
    machine.run(&[append(0), Step::Respond]).expect("an append");
    (0..90).try_for_each(|_| machine.run(&[big(1), Step::Respond])).expect("appends");
    let files =
        |machine: &Machine, of: &str| machine.world.files().iter().filter(|(path, _)| path.starts_with(of)).count();
    assert!(files(&machine, "t1-") >= 8, "{}", files(&machine, "t1-"));
    let before = files(&machine, "t0-");
    machine.run(&[trim(1), Step::Respond, Step::Idle]).expect("a trim");
    assert!(files(&machine, "t1-") <= 2, "its active segment and the next one");
    assert_eq!(files(&machine, "t0-"), before);
    machine.apply(Step::Reopen).expect("the record that never moved is there");
}

#[test]
fn df_14_a_slow_allocation_delays_neither_its_own_log_nor_others() {
    for kind in [
        OperationKind::CreateDirectory,
        OperationKind::Open,
        OperationKind::Allocate,
        OperationKind::Sync,
        OperationKind::SyncDirectory,
    ] {
        let mut machine = opened(14, Config { spare_bytes_max: 0, ..small() }, 3);
        machine.journal = (1 << 20, 1 << 20); // Write-back does wait for a slow sync, so it must not be needed.
        if matches!(kind, OperationKind::Sync | OperationKind::SyncDirectory) {
            machine.world.report_write_through(); // With a volatile cache, commits wait for every flush.
        }
        machine.apply(Step::Reopen).expect("a larger journal");
        let alone = (0..30).map(|number| turns_of_an_append(&mut machine, 1 + number % 2)).max().expect("some");
        machine.apply(Step::Idle).expect("idle");
        let when = FaultTrigger::KindOnPath(kind, "t0-r0-s1".to_owned());
        machine.world.inject(Fault { when, what: FaultEffect::Delay(5_000), times: Times::Once });
        machine.run(&[big(0), Step::Respond].repeat(6)).expect("half a segment");
        let (mut beside, mut most) = (0, 0);
        for number in 0..60 {
            most = most.max(turns_of_an_append(&mut machine, number % 3));
            let is_slow = |line: &String| Operation::of(line).is(kind) && line.contains("t0-r0-s1");
            beside += usize::from(machine.world.pending().iter().any(is_slow));
        }
        assert!(beside >= 30 && most <= alone + 10, "{kind:?}: {beside} beside it, up to {most} turns, {alone} alone");
    }
}

/// The store's view of free space can predate another log's latest allocation.
#[test]
fn cp_10_concurrent_rolls_leave_the_free_space_that_compaction_needs() {
    const LOGS: usize = 8;
    const HARD: u64 = 4 * SEGMENT;
    for seed in 0..5 {
        let (free_soft_bytes, free_hard_bytes) = (Some(HARD), Some(HARD));
        let config = Config { spare_bytes_max: 0, free_soft_bytes, free_hard_bytes, ..small() };
        let mut machine = opened(seed, config, LOGS);
        machine.tolerant = true;
        let capacity = used(&machine.world) + HARD + SEGMENT;
        machine.world.set_capacity(capacity);
        for _ in 0..24 {
            let all: Vec<Step> = (0..LOGS).map(big).chain([Step::Respond]).collect();
            machine.run(&all).expect("a full disk violates no invariant");
        }
        machine.run(&[Step::Respond, Step::Idle]).expect("idle");
        let free = capacity - used(&machine.world);
        assert!(free >= HARD - SEGMENT, "seed {seed}: {free} bytes are left");
    }
}
