//! A segment file's allocation grows with its data.

use super::single_append::{await_append, submit_append};
use strandline::config::{Config, SyncMode};
use strandline::{AppendError, LogOptions};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, Times};
use strandline_disk::{BLOCK, Errno, OperationKind};
use strandline_tests::harness::machine::small;
use strandline_tests::harness::seeds::for_each_seed;
use strandline_tests::harness::step::LogOp;
use strandline_tests::harness::{Checked, Machine, Step};

const SEGMENT: usize = 1 << 20;
const FIRST_ALLOCATION: usize = 128 << 10;
const SYNC_MODES: [SyncMode; 2] = [SyncMode::Auto, SyncMode::Dsync];
const SEAL: Step = Step::Operation { log: 0, op: LogOp::Seal };
const POWER_FAILURE: Step = Step::PowerFailure { loss: Loss::DropAll, again_after: None };

const fn append(batches: usize, bytes: usize) -> Step {
    Step::Append { log: 0, batches, records: 2, bytes }
}

fn start(seed: u64, sync: SyncMode) -> Checked<Machine> {
    let (batch_bytes_max, commit_bytes_max, arena_bytes) = (200 << 10, 256 << 10, 4 << 20);
    let config =
        Config { segment_bytes: SEGMENT as u64, batch_bytes_max, commit_bytes_max, arena_bytes, sync, ..small() };
    let mut machine = Machine::new(seed, config);
    machine.open()?;
    machine.run(&[Step::OpenLog(0), Step::Respond])?;
    Ok(machine)
}

/// The number of the newest segment, and the bytes allocated to it.
fn newest(machine: &mut Machine) -> Checked<(String, usize)> {
    let seq = machine.info(0)?.expect("statistics").segments.last().expect("a segment").seq;
    Ok((seq.to_string(), machine.world.allocated_blocks(&format!("t0-r0-s{seq}/data.0")) * BLOCK))
}

fn fail_allocations(machine: &Machine, errno: Errno) {
    machine.world.inject(Fault {
        when: FaultTrigger::Kind(OperationKind::Allocate),
        what: FaultEffect::Errno(errno),
        times: Times::Forever,
    });
}

#[test]
fn the_allocation_stays_ahead_of_the_data_and_in_proportion_across_restarts() -> Checked {
    for (sync, pause) in SYNC_MODES.into_iter().flat_map(|sync| {
        [Step::Respond, Step::Reopen, Step::Kill { again_after: None }, POWER_FAILURE].map(|pause| (sync, pause))
    }) {
        let mut machine = start(1, sync)?;
        for round in 1..=12 {
            machine.run(&[pause, append(10, 5_500), Step::Respond])?;
            let (data, (seq, allocated)) = (round * 55_000, newest(&mut machine)?);
            assert_eq!(seq, "0", "growing needs no roll");
            let most = SEGMENT.min(data / 2 * 3 + 2 * FIRST_ALLOCATION);
            assert!((data..=most).contains(&allocated), "{sync:?}, {pause:?}: {allocated} for {data}");
        }
    }
    Ok(())
}

#[test]
fn a_new_segments_allocation_follows_the_size_of_recent_ones() -> Checked {
    let mut machine = start(2, SyncMode::Auto)?;
    let roll = [SEAL, Step::Idle, Step::Reopen, append(1, 900), Step::Respond];
    machine.run(&[append(100, 5_500), Step::Respond])?;
    // The first new segment starts small: a log may allocate only so far ahead of its data, and all of that was still
    // reserved for the previous segment.
    for expected_kib in [128..132, 384..420, 384..420, 128..132] {
        machine.run(&roll)?;
        let kib = newest(&mut machine)?.1 >> 10;
        assert!(expected_kib.contains(&kib), "{kib} KiB");
    }
    Ok(())
}

#[test]
fn growth_stops_at_the_segment_size_of_the_log() -> Checked {
    let mut machine = start(3, SyncMode::Auto)?;
    let (log, options) =
        (machine.model.logs[0].id.clone(), LogOptions { segment_bytes: Some(250 << 10), ..LogOptions::default() });
    let mut opened = machine.running().open_log_with(log, options).expect("admitted");
    machine.run(&[append(1, 900), SEAL, Step::Idle, append(30, 5_500), Step::Idle])?;
    assert!(matches!(opened.try_take(), Some(Ok(_))));
    assert_eq!(newest(&mut machine)?.1, 256 << 10);
    Ok(())
}

#[test]
fn a_batch_that_is_larger_than_the_allocation_is_written_only_once_it_has_space() -> Checked {
    let small = append(1, 900);
    for before in [&[][..], &[Step::Reopen], &[small], &[small, Step::Reopen], &[small, SEAL]] {
        let mut machine = start(4, SyncMode::Auto)?;
        machine.run(before)?;
        machine.await_responses()?;
        fail_allocations(&machine, Errno::NOSPC);
        let pending = submit_append(&mut machine, 0, 1, 190_000);
        let error = await_append(&mut machine, pending).expect_err("no space");
        assert!(matches!(error, AppendError::DiskFull { .. }), "{before:?}: {error}");
        machine.world.clear_faults();
        machine.run(&[Step::LetPass(200), append(1, 190_000), Step::Respond, POWER_FAILURE])?;
    }
    Ok(())
}

#[test]
fn failed_growth_rejects_only_what_does_not_fit_and_the_log_resumes() -> Checked {
    for (sync, errno) in SYNC_MODES.into_iter().flat_map(|sync| [(sync, Errno::NOSPC), (sync, Errno::IO)]) {
        let mut machine = start(5, sync)?;
        fail_allocations(&machine, errno);
        machine.run(&[append(19, 5_500), Step::Respond])?;
        let pending = submit_append(&mut machine, 0, 1, 30_000);
        match (errno, await_append(&mut machine, pending)) {
            (Errno::NOSPC, Err(AppendError::DiskFull { source, .. }))
            | (Errno::IO, Err(AppendError::Prepare { source, .. })) => {
                assert_eq!((source.kind, source.errno), (OperationKind::Allocate, errno));
            }
            other => panic!("{sync:?}: {other:?}"),
        }
        machine.run(&[append(1, 900), Step::Idle])?;
        assert_eq!(newest(&mut machine)?.1, FIRST_ALLOCATION);
        machine.world.clear_faults();
        machine.run(&[Step::LetPass(200), append(1, 30_000), Step::Respond, POWER_FAILURE])?;
    }
    Ok(())
}

#[test]
fn acknowledged_batches_survive_power_failures_during_growth() {
    for_each_seed(20, |seed| {
        let mut machine = start(seed, SYNC_MODES[seed as usize % 2])?;
        for round in 0..6 {
            machine.run(&[
                append(10, 5_500),
                Step::Respond,
                append(20, 5_500),
                Step::Turn(seed as usize % 20 + round),
            ])?;
            machine.apply(Step::PowerFailure { loss: Loss::Random, again_after: None })?;
            if round == 2 {
                machine.apply(SEAL)?;
            }
        }
        machine.apply(Step::Reopen)
    });
}

#[test]
fn unused_allocation_is_freed_when_space_is_short_and_comes_back_before_it_is_needed() -> Checked {
    for pause in [Step::Idle, Step::Reopen] {
        let config = Config { segment_bytes: 8 << 20, free_soft_bytes: Some(1 << 20), ..small() };
        let mut machine = Machine::new(1, config);
        machine.open()?;
        machine.run(&[Step::OpenLog(0), Step::Respond])?;
        let mut data = 0;
        while data < 1 << 20 || newest(&mut machine)?.1 < data + (500 << 10) {
            machine.run(&[append(10, 5_500), Step::Respond])?;
            data += 57_000;
        }
        machine.run(&[pause, Step::OpenLog(0), Step::Respond])?;
        machine.world.set_capacity(u64::MAX / 2);
        machine.world.set_capacity(u64::MAX / 2 - machine.world.free_bytes() + (768 << 10));
        // Another log's growth notices the shortage.
        machine.run(&[Step::OpenLog(1), Step::Respond, Step::LetPass(2_000)])?;
        for _ in 0..5 {
            machine.run(&[
                Step::Append { log: 1, batches: 10, records: 2, bytes: 5_500 },
                Step::Respond,
                Step::LetPass(2_000),
                Step::Idle,
            ])?;
        }
        let allocated = newest(&mut machine)?.1;
        assert!(allocated < data + (128 << 10), "{pause:?}: {allocated} for {data}");
        machine.world.set_capacity(u64::MAX / 2);
        machine.run(&[append(40, 5_500), Step::Respond, POWER_FAILURE])?;
        assert!(newest(&mut machine)?.1 > allocated);
    }
    Ok(())
}
