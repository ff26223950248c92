//! A store with more logs than file descriptors loses nothing and stays within its budget. If the OS runs out of
//! descriptors, the store reports that, and resumes when some are available.

use super::single_append::{await_append, submit_append};
use crate::cases::direct;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline::config::{Config, DESCRIPTORS_MIN, DESCRIPTORS_OF_ITS_OWN};
use strandline::pending::pair;
use strandline::{AppendError, Offset, OperationError, ReadError};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, Times};
use strandline_disk::{Disk, Errno, OperationKind};
use strandline_tests::harness::images::crash_at_sampled_turns;
use strandline_tests::harness::machine::small;
use strandline_tests::harness::seeds::{for_each_seed, outcome};
use strandline_tests::harness::{At, Checked, LogOp, Machine, Random, Step};

/// More logs than the descriptor budget.
const LOGS: usize = 24;
/// A shard's descriptor budget.
const BUDGET: usize = DESCRIPTORS_MIN + DESCRIPTORS_OF_ITS_OWN;
/// The remover's additional descriptors.
const REMOVER: usize = 6;

fn few_descriptors() -> Config {
    Config { descriptors_max: Some(DESCRIPTORS_MIN), ..small() }
}

const fn append(log: usize, batches: usize, bytes: usize) -> Step {
    Step::Append { log, batches, records: 2, bytes }
}

const fn read(log: usize) -> Step {
    Step::Read { log, per_mille: 0, bytes: 64 << 10 }
}

/// A store with this many logs, each with a batch.
pub(crate) fn store_with_logs(seed: u64, config: Config, logs: usize) -> Checked<Machine> {
    let mut machine = Machine::new(seed, config);
    machine.open()?;
    for log in 0..logs {
        machine.run(&[Step::OpenLog(log), Step::Respond])?;
    }
    (0..logs).try_for_each(|log| machine.run(&[append(log, 1, 300), Step::Turn(1)]))?;
    machine.apply(Step::Respond)?;
    Ok(machine)
}

/// How many descriptors the first shard holds.
pub(crate) fn open_descriptors(machine: &mut Machine) -> usize {
    machine.running().disks[0].handles().open()
}

/// How often the OS denied the first shard a descriptor.
fn shortages(machine: &mut Machine) -> u64 {
    machine.running().disks[0].handles().shortages()
}

/// How many log writes have completed, including durable markers.
fn commits(machine: &mut Machine) -> u64 {
    machine.running().queues[0].counters.commits.load(Ordering::Relaxed)
}

fn now_ns(machine: &mut Machine) -> u64 {
    machine.running().disks[0].now().boot_ns
}

/// Reads all of every log.
fn read_all(machine: &mut Machine) -> Checked {
    for log in 0..machine.model.logs.len() {
        let (start, end, _) = machine.model.log(log).readable();
        let read = machine.read_all(log, start)?.expect("nothing failed");
        assert_eq!(read.last().map_or(start, |batch| batch.end()), end, "log {log}");
    }
    Ok(())
}

#[test]
fn sc_04_more_logs_than_descriptors_lose_nothing_and_stay_within_the_budget() {
    for_each_seed(6, |seed| {
        let mut machine = Machine::new(seed, few_descriptors());
        // Limit the OS to the store's declared budget.
        machine.world.set_descriptors(BUDGET + REMOVER);
        machine.open()?;
        let mut random = Random::new(seed);
        (0..LOGS).try_for_each(|log| machine.run(&[Step::OpenLog(log), Step::Turn(random.below(3))]))?;
        machine.apply(Step::Respond)?;
        for round in 0..120 {
            let log = random.below(LOGS);
            machine.apply(append(log, 1 + random.below(3), random.pick(&[60, 700, 5_500])))?;
            machine.apply(Step::Turn(random.below(6)))?;
            let other = random.below(LOGS);
            match random.below(12) {
                0..3 => machine.apply(read(other))?,
                3 => machine.apply(Step::Operation { log: other, op: LogOp::Stats })?,
                4 => machine.apply(Step::Operation { log: other, op: LogOp::Verify })?,
                5 => machine.apply(Step::Operation { log: other, op: LogOp::Truncate(At::Back(2)) })?,
                6 => machine.apply(Step::Operation { log: other, op: LogOp::Seal })?,
                7 => machine.apply(Step::Respond)?,
                8 => machine.apply(Step::Turn(40))?,
                _ => {}
            }
            assert!(open_descriptors(&mut machine) <= BUDGET, "round {round}: {}", open_descriptors(&mut machine));
            if round % 40 == 39 {
                assert_eq!(shortages(&mut machine), 0, "it stays within its budget");
                machine.run(&[Step::Respond, [Step::Reopen, Step::Kill { again_after: None }][round % 2]])?;
            }
        }
        machine.run(&[Step::Respond, Step::Reopen])?;
        read_all(&mut machine)?;
        assert_eq!(shortages(&mut machine), 0, "it stays within its budget");
        assert!(machine.running().report.damaged.is_empty());
        machine.apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None })
    });
}

/// A store with enough descriptors for all its logs, which closes idle ones.
fn closing_idle_files() -> Config {
    let never = Duration::from_nanos(u64::MAX); // Time jumps to whatever is due next.
    Config { idle_close_after: Some(Duration::from_millis(3)), idle_clean_after: never, ..small() }
}

/// The segment reads that an append to the first log causes, after its file was closed.
fn started_by_an_append(config: Config, logs: usize) -> Vec<String> {
    let mut machine = store_with_logs(3, config, logs).expect("logs");
    machine.apply(Step::Idle).expect("idle");
    let before = machine.model.logs[0].end();
    machine.world.keep_trace(true);
    machine.run(&[append(0, 1, 300), Step::Respond]).expect("an append");
    let trace: Vec<String> = machine.world.trace().into_iter().filter(|line| line.starts_with("start ")).collect();
    assert!(trace.iter().any(|line| line.contains("Open") && line.contains("t0-r0-s0/data.0")), "{trace:?}");
    assert!(trace.iter().all(|line| !line.contains("manifest")), "the manifest is not touched: {trace:?}");
    assert_eq!(machine.model.logs[0].end(), before.plus(2));
    read_all(&mut machine).expect("all of it");
    trace.into_iter().filter(|line| line.contains("Read") && line.contains("t0-r0-s0/data.0")).collect()
}

#[test]
fn an_idle_active_segment_resumes_at_its_end_and_reads_only_its_last_block() {
    let reads = started_by_an_append(closing_idle_files(), 3);
    assert!(reads.iter().all(|line| line.contains(" at 4096..8192")) && !reads.is_empty(), "{reads:?}");
}

/// The durable marker is padded to the end of its block, since the file is about to be closed.
#[test]
fn an_evicted_active_segment_resumes_in_a_new_block_without_a_read() {
    let config = Config { idle_clean_after: closing_idle_files().idle_clean_after, ..few_descriptors() };
    assert_eq!(started_by_an_append(direct(config), LOGS), Vec::<String>::new());
}

#[test]
fn corruption_in_the_last_block_of_an_idle_log_is_found_before_it_is_overwritten() {
    let mut machine = store_with_logs(4, closing_idle_files(), 3).expect("logs");
    machine.apply(Step::Idle).expect("idle");
    machine.world.corrupt("t0-r0-s0/data.0", 4096 + 40, 0x10);
    machine.tolerant = true;
    machine.run(&[append(0, 1, 300), Step::Respond]).expect("it goes on in another segment");
    assert!(machine.world.files().iter().any(|(path, _)| path.starts_with("t0-r0-s") && path != "t0-r0-s0/data.0"));
    let read = machine.read(0, Offset(0), 100).expect("a response");
    assert!(matches!(&read, Err(ReadError::Corrupt { from: Offset(0), .. })), "{read:?}");
}

#[test]
fn a_crash_at_any_turn_of_evicting_and_reopening_files_keeps_what_was_acknowledged() {
    let count = Rc::new(Cell::new(0));
    for (seed, idle_close_after) in [(1, None), (2, Some(Duration::from_millis(3)))] {
        let idle_clean_after = Duration::from_millis(if seed == 1 { 4 } else { 60_000 });
        let run = outcome(|| {
            let config = Config { idle_close_after, idle_clean_after, ..few_descriptors() };
            let mut machine = store_with_logs(seed, config, 14)?;
            machine.observer = Some(crash_at_sampled_turns(machine.config.clone(), 1, count.clone()));
            for log in 0..14 {
                machine.run(&[append(log, 1, 5_500), Step::Turn(2), read((log + 7) % 14)])?;
            }
            machine.run(&[Step::Respond, Step::Turn(8), append(3, 14, 5_500), append(4, 1, 90), Step::Respond])?;
            machine.run(&[
                Step::Operation { log: 5, op: LogOp::Truncate(At::Back(2)) },
                Step::Respond,
                append(5, 1, 90),
            ])?;
            machine.run(&[Step::Respond, Step::Reopen, append(0, 1, 90), Step::Respond])
        });
        run.unwrap_or_else(|text| panic!("seed {seed}: {text}"));
    }
    eprintln!("{} crash images", count.get());
    let least = if strandline_testkit::is_whole() { 200 } else { 20 };
    assert!(count.get() > least);
}

/// The workload that runs while opens fail.
fn script() -> Vec<Step> {
    let mut script: Vec<Step> = (0..14).flat_map(|log| [append(log, 1, 5_500), Step::Turn(1)]).collect();
    script.extend((0..14).map(read));
    script.extend([Step::Respond, append(0, 14, 5_500), Step::Respond, read(0)]);
    script.extend([
        Step::Operation { log: 1, op: LogOp::Verify },
        Step::Operation { log: 2, op: LogOp::Truncate(At::Back(2)) },
    ]);
    script.extend([Step::Respond, Step::Reopen, append(2, 1, 90), append(3, 1, 90), Step::Respond]);
    script
}

#[test]
fn a_transient_descriptor_shortage_at_any_open_is_invisible_to_callers() {
    let mut fault_count = 0;
    for kind in [OperationKind::Open, OperationKind::OpenDirectory] {
        for errno in [Errno::MFILE, Errno::NFILE] {
            for k in 1.. {
                let run = outcome(|| {
                    let mut machine = store_with_logs(k, few_descriptors(), 14)?;
                    let what = FaultEffect::Errno(errno);
                    machine.world.inject(Fault { when: FaultTrigger::KthOf(kind, k), what, times: Times::Once });
                    machine.run(&script())?;
                    let fired = machine.world.faults_fired();
                    machine.apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None })?;
                    Ok(fired)
                });
                let fired = run.unwrap_or_else(|text| panic!("{kind:?} {k}, {errno:?}: {text}"));
                fault_count += fired;
                if fired == 0 {
                    break;
                }
            }
        }
    }
    eprintln!("{fault_count} opens failed");
    assert!(fault_count > 80);
}

#[test]
fn appends_and_reads_report_descriptor_exhaustion_and_recover_without_failing_the_log() {
    let mut machine = store_with_logs(5, direct(few_descriptors()), LOGS).expect("logs");
    machine.tolerant = true;
    machine.world.set_descriptors(0);
    let refused = submit_append(&mut machine, 0, 900_001, 300);
    let error = await_append(&mut machine, refused).expect_err("nothing can be opened");
    let message = error.to_string();
    assert!(matches!(&error, AppendError::TooManyOpen { budget: BUDGET, .. }), "{error:?}");
    assert!(message.contains("RLIMIT_NOFILE") && message.contains("descriptors_max"), "{message}");
    let read = machine.read(1, Offset(0), 100).expect("a response");
    assert!(matches!(&read, Err(ReadError::TooManyOpen { budget: BUDGET, .. })), "{read:?}");
    let (given, mut verified) = pair();
    assert!(machine.running().try_submit(2, strandline::simulation::Operation::Verify { seq: None, reply: given }));
    machine.apply(Step::Turn(400)).expect("turns");
    let verified = verified.try_take().expect("a response");
    assert!(matches!(&verified, Err(OperationError::TooManyOpen { .. })), "{verified:?}");
    assert!(shortages(&mut machine) > 0);
    // The store closed some files, and can continue with about as many as it now holds.
    let left = machine.world.descriptors();
    machine.world.set_descriptors(left + 3);
    machine.tolerant = false;
    for log in 0..LOGS {
        machine.run(&[append(log, 1, 300), Step::Respond]).unwrap_or_else(|violation| panic!("log {log}: {violation}"));
    }
    read_all(&mut machine).expect("all of it");
    machine.world.set_descriptors(usize::MAX);
    machine.run(&[Step::Reopen, Step::Idle]).expect("nothing was lost");
}

#[test]
fn an_append_fails_with_too_many_open_if_no_file_can_be_evicted_and_its_log_does_not_fail() {
    let mut machine = store_with_logs(6, direct(few_descriptors()), LOGS).expect("logs");
    machine.tolerant = true;
    // Logs whose write failed keep their active segments open.
    let mut failed = 0;
    let refused = loop {
        assert!(failed < LOGS - 1, "it never ran out");
        let path = format!("t{failed}-r0-s0/");
        let what = FaultEffect::Errno(Errno::IO);
        machine.world.inject(Fault {
            when: FaultTrigger::KindOnPath(OperationKind::Write, path),
            what,
            times: Times::Once,
        });
        let pending = submit_append(&mut machine, failed, 800_000 + failed as u64, 300);
        match await_append(&mut machine, pending).expect_err("it failed") {
            AppendError::Failed { .. } => failed += 1,
            error => break error,
        }
    };
    assert!(failed >= 4, "only {failed} active segments were kept open");
    assert!(
        matches!(&refused, AppendError::TooManyOpen { budget: BUDGET, held, .. } if *held <= BUDGET),
        "{refused:?}"
    );
    machine.world.clear_faults();
    assert_eq!(shortages(&mut machine), 0, "the host was not asked for more");
    // The rejected log has not failed. It was rejected only because no file could be evicted.
    machine.kill().expect("every request has a response");
    assert!(machine.start(None).expect("an open"));
    machine.run(&[Step::OpenLog(failed), Step::Respond]).expect("it is there");
    let pending = submit_append(&mut machine, failed, 900_000, 300);
    await_append(&mut machine, pending).expect("the log never failed");
}

#[test]
fn a_wait_for_a_descriptor_does_not_time_out_because_the_machine_stalls() {
    for turns in 1..40 {
        let mut machine = store_with_logs(8, few_descriptors(), LOGS).expect("logs");
        let all: Vec<Step> = (0..LOGS).map(|log| append(log, 1, 300)).collect();
        machine.run(&all).expect("all are submitted");
        machine
            .run(&[Step::Turn(turns), Step::LetPass(3_600_000), Step::Respond])
            .unwrap_or_else(|violation| panic!("after {turns} turns: {violation}"));
    }
}

/// Every log waits for a descriptor, and the only evictable files are the read handles of the same logs.
#[test]
fn concurrent_appends_to_logs_with_open_read_handles_make_progress() {
    for seed in 0..8 {
        let run = outcome(|| {
            let mut machine = store_with_logs(seed, few_descriptors(), LOGS)?;
            machine.apply(Step::Reopen)?;
            (0..LOGS).try_for_each(|log| machine.apply(Step::OpenLog(log)))?;
            machine.apply(Step::Respond)?;
            read_all(&mut machine)?;
            let all: Vec<Step> = (0..LOGS).map(|log| append(log, 1, 300)).collect();
            machine.run(&all)?;
            machine.apply(Step::Respond)
        });
        run.unwrap_or_else(|text| panic!("seed {seed}: {text}"));
    }
}

/// With the journal, the idle time counts from write-back.
#[test]
fn sc_04_a_log_that_is_idle_holds_one_descriptor_at_most_and_none_after_thirty_seconds() {
    for (config, seconds) in [(direct(small()), 40), (small(), 100)] {
        let idle_close_after = Config::new("x").idle_close_after;
        assert_eq!(idle_close_after, Some(Duration::from_secs(30)));
        let config = Config { idle_close_after, idle_mark_after: Duration::from_millis(100), ..config };
        let mut machine = store_with_logs(7, config, LOGS).expect("logs");
        let own = 6;
        machine.world.let_pass(150);
        let until_ns = now_ns(&mut machine) + 1_000_000_000;
        while now_ns(&mut machine) < until_ns {
            machine.turn().expect("durable markers");
        }
        assert!((LOGS..=LOGS + own).contains(&open_descriptors(&mut machine)), "{}", open_descriptors(&mut machine));
        // One log stays busy, and keeps its descriptors.
        for _ in 0..seconds {
            machine.world.let_pass(1_000);
            machine.run(&[append(0, 1, 300), Step::Respond]).expect("an append");
        }
        assert!((1..=3 + own).contains(&open_descriptors(&mut machine)), "{}", open_descriptors(&mut machine));
        read_all(&mut machine).expect("all of it");
        machine.world.let_pass(31_000);
        machine.apply(Step::Turn(40)).expect("nothing");
        machine.world.let_pass(31_000);
        machine.apply(Step::Turn(40)).expect("nothing");
        assert!(open_descriptors(&mut machine) <= own, "{}", open_descriptors(&mut machine));
    }
}

/// Each durable marker is a durable write, so a rarely written log would otherwise pay for one per append.
#[test]
fn scarce_descriptors_delay_the_durable_marker() {
    // A budget of many descriptors per log, and one of a single descriptor per log.
    for (most, idle_ms) in [(16 * LOGS, 100), (LOGS, 1_000)] {
        let idle_mark_after = Duration::from_millis(100);
        let config = Config { idle_mark_after, descriptors_max: Some(most), ..direct(small()) };
        let mut machine = store_with_logs(9, config, LOGS).expect("logs");
        // Reopens the files that were evicted while others were created.
        (0..LOGS).try_for_each(|log| machine.run(&[append(log, 1, 300), Step::Respond])).expect("appends");
        machine.world.let_pass(5_000);
        machine.apply(Step::Turn(40)).expect("idle");
        let written_ns = now_ns(&mut machine);
        machine.run(&[append(0, 1, 300), Step::Respond]).expect("an append");
        let (mut marked_ns, written) = (written_ns, commits(&mut machine));
        // At the end of an idle turn, time jumps to the next timer.
        while commits(&mut machine) == written {
            marked_ns = now_ns(&mut machine);
            machine.apply(Step::Turn(1)).expect("time goes by");
        }
        let waited_ms = (marked_ns - written_ns) / 1_000_000;
        assert!((idle_ms..idle_ms + 20).contains(&waited_ms), "{most} descriptors: {waited_ms} ms");
    }
}

#[test]
fn a_log_is_not_marked_clean_while_it_is_being_reopened() {
    let mut machine = store_with_logs(8, few_descriptors(), LOGS).expect("logs");
    let slow = FaultTrigger::KindOnPath(OperationKind::Open, "t0-r0-s0/".to_owned());
    machine.world.inject(Fault { when: slow, what: FaultEffect::Delay(200), times: Times::Once });
    let verify = Step::Operation { log: 0, op: LogOp::Verify };
    machine.apply(verify).expect("queue capacity");
    for _ in 0..40 {
        machine.apply(Step::Turn(usize::from(machine.world.faults_fired() == 0))).expect("its file is being opened");
    }
    assert_eq!(machine.world.faults_fired(), 1, "the file had been evicted");
    // Meanwhile, the log has been idle long enough to be marked clean.
    machine.world.let_pass(2 * machine.config.idle_clean_after.as_millis() as u64);
    machine.run(&[Step::Respond, append(0, 1, 300), Step::Respond]).expect("an append");
    machine
        .apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None })
        .expect("what was acknowledged is there");
}

#[test]
fn journalled_appends_need_no_descriptor_and_write_back_resumes_when_there_are_some() -> Checked {
    let mut machine = store_with_logs(5, few_descriptors(), 0)?;
    machine.journal = (1 << 20, 1 << 20);
    machine.apply(Step::Reopen)?;
    (0..LOGS).try_for_each(|log| machine.run(&[Step::OpenLog(log), Step::Respond]))?;
    (0..LOGS).try_for_each(|log| machine.apply(append(log, 1, 300)))?;
    machine.await_responses()?;
    assert!(machine.world.holders("t0-r0-s0/data.0").is_empty());
    machine.world.set_descriptors(0);
    machine.run(&[append(0, 1, 300), Step::Respond, Step::Read { log: 0, per_mille: 999, bytes: 1 }, Step::Respond])?;
    machine.tolerant = true;
    machine.run(&[Step::Operation { log: 0, op: LogOp::Seal }, Step::Respond])?;
    assert!(machine.info(0)?.expect("statistics").failed.is_some(), "write-back cannot open the segment");
    machine.world.set_descriptors(usize::MAX);
    machine.tolerant = false;
    machine.run(&[
        Step::LetPass(200),
        Step::Turn(100),
        Step::Operation { log: 0, op: LogOp::Seal },
        Step::Respond,
        append(0, 1, 300),
        Step::Respond,
    ])?;
    machine.apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None })
}

#[test]
fn first_appends_to_more_logs_than_descriptors_wait_for_a_slow_disk() {
    let mut machine = Machine::new(7, few_descriptors());
    machine.open().expect("opened");
    (0..LOGS).try_for_each(|log| machine.run(&[Step::OpenLog(log), Step::Respond])).expect("logs");
    machine.tolerant = true;
    machine.world.set_speed(1 << 30, 10_000, Duration::from_secs(3));
    let appends = Vec::from_iter((0..LOGS).map(|log| submit_append(&mut machine, log, 700_000 + log as u64, 300)));
    for pending in appends {
        await_append(&mut machine, pending).expect("it waits for a descriptor");
    }
}
