//! A file that could not be opened, or was evicted while a request waited for it, is reopened, retried or reported.
//! A resource shortage is never taken for corruption, and no stale state is used.

use crate::cases::direct;
use std::time::Duration;
use strandline::config::{Config, DESCRIPTORS_MIN};
use strandline::id::Seq;
use strandline::manifest::state::Stage;
use strandline::pending::{Pending, pair};
use strandline::simulation::{Operation, OperationResult};
use strandline::{Level, Offset, OpenError, OperationError, Sealed};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, Times};
use strandline_disk::{Errno, OperationKind};
use strandline_tests::harness::files;
use strandline_tests::harness::machine::small;
use strandline_tests::harness::running::{Opening, open};
use strandline_tests::harness::snapshot::hard_link_segment;
use strandline_tests::harness::{Checked, Machine, Step};

/// More logs than the descriptor budget.
const LOGS: usize = 24;

fn few_descriptors() -> Config {
    Config { descriptors_max: Some(DESCRIPTORS_MIN), ..small() }
}

const fn append(log: usize, batches: usize, bytes: usize) -> Step {
    Step::Append { log, batches, records: 2, bytes }
}

/// A store with this many logs, each with a batch.
fn store_with_logs(seed: u64, config: Config, logs: usize) -> Machine {
    let mut machine = Machine::new(seed, config);
    let run = |machine: &mut Machine| -> Checked {
        machine.open()?;
        (0..logs).try_for_each(|log| machine.run(&[Step::OpenLog(log), Step::Respond]))?;
        (0..logs).try_for_each(|log| machine.run(&[append(log, 1, 300), Step::Turn(1)]))?;
        machine.apply(Step::Respond)
    };
    run(&mut machine).expect("logs");
    machine
}

/// Fails this operation on this path with `errno`, once or from now on.
fn inject_errno(machine: &mut Machine, kind: OperationKind, path: &str, errno: Errno, times: Times) {
    machine.world.inject(Fault {
        when: FaultTrigger::KindOnPath(kind, path.to_owned()),
        what: FaultEffect::Errno(errno),
        times,
    });
}

/// Turns until all appends have completed, ignoring other requests.
fn finish_appends(machine: &mut Machine) -> usize {
    for turns in 0..10_000 {
        if machine.running().appends.is_empty() {
            return turns;
        }
        machine.turn().expect("a turn");
    }
    panic!("an append never completes");
}

fn wait_for<T>(machine: &mut Machine, mut pending: Pending<T>) -> T {
    for _ in 0..10_000 {
        if let Some(reply) = pending.try_take() {
            return reply;
        }
        machine.turn().expect("a turn");
    }
    panic!("no response");
}

fn seal(machine: &mut Machine, log: usize) -> OperationResult<Sealed> {
    let (reply, pending) = pair();
    assert!(machine.running().try_submit(log, Operation::Seal { at: None, reply }), "the queue is full");
    wait_for(machine, pending)
}

/// Whether the manifest lists a log's first segment as sealed.
fn is_sealed(machine: &Machine, log: usize) -> bool {
    let disk = files::Disk::inspect(&machine.world, &machine.config).expect("a manifest");
    let record = &disk.state().logs[&machine.model.logs[log].id];
    let first = record.segments.get(&Seq::new(0).expect("small"));
    first.is_some_and(|segment| matches!(segment.stage, Stage::Sealed { .. }))
}

#[test]
fn an_open_without_descriptors_fails_with_the_segment_name_and_loses_nothing() {
    // A live segment, a prepared one, and one that was found damaged.
    for (path, damaged) in [("t0-r0-s0/", false), ("t0-r0-s1/", false), ("t0-r0-s0/", true)] {
        // No log is clean yet, so the open scans each.
        let mut machine = store_with_logs(1, if damaged { direct(small()) } else { small() }, 3); // Replay would repair it.
        machine.run(&[append(0, 6, 5_500), Step::Respond]).expect("appends");
        for _ in 0..40 {
            machine.turn().expect("a turn");
            if files::Disk::inspect(&machine.world, &machine.config)
                .expect("a manifest")
                .state()
                .logs
                .values()
                .any(|log| log.segments.len() == 2)
            {
                break;
            }
        }
        machine.kill().expect("every request has a response");
        if damaged {
            machine.world.corrupt("t0-r0-s0/data.0", 4_096 + 40, 0x10);
            assert!(machine.start(None).expect("an open"));
            assert_eq!(machine.running().report.damaged.len(), 1, "{:?}", machine.running().report);
            machine.kill().expect("no outstanding request");
        }
        inject_errno(&mut machine, OperationKind::Open, path, Errno::MFILE, Times::Forever);
        let opening = open(&machine.world, &machine.config, None, || Ok(())).expect("a response");
        let Opening::Refused(error @ OpenError::TooManyOpen { .. }) = opening else {
            panic!("{path}, damaged {damaged}: {opening:?}");
        };
        let message = error.to_string();
        assert!(message.contains("RLIMIT_NOFILE") && message.contains("t0-r0-s"), "{message}");
        machine.world.clear_faults();
        machine.world.kill();
        if damaged {
            assert!(machine.start(None).expect("an open"));
            machine.tolerant = true;
            machine.run(&[Step::OpenLog(0), Step::Respond]).expect("it is there");
        } else {
            machine.open().expect("all is there");
        }
        machine.run(&[append(0, 1, 300), Step::Respond]).expect("the log continues");
    }
}

#[test]
fn a_root_that_cannot_be_inspected_for_lack_of_descriptors_is_not_taken_for_empty() {
    let mut other = store_with_logs(2, small(), 1);
    other.close().expect("a close");
    let data = other.world.read_file("t0-r0-s0/data.0").expect("a live segment");
    let mut machine = store_with_logs(3, small(), 0);
    machine.kill().expect("no outstanding request");
    machine.world.put_directory("t0-r0-s0");
    machine.world.put_file("t0-r0-s0/data.0", &data);
    inject_errno(&mut machine, OperationKind::OpenDirectory, "t0-r0-s0", Errno::MFILE, Times::Forever);
    let opening = open(&machine.world, &machine.config, None, || Ok(())).expect("a response");
    let Opening::Refused(error) = opening else { panic!("it was taken for an empty one") };
    assert!(error.to_string().contains("RLIMIT_NOFILE"), "{error}");
    machine.world.clear_faults();
    for has_hard_link in [false, true] {
        machine.world.kill();
        if has_hard_link {
            hard_link_segment(&machine.world, "t0-r0-s0");
        }
        let opening = open(&machine.world, &machine.config, None, || Ok(())).expect("a response");
        let refused = matches!(opening, Opening::Refused(OpenError::UnknownData { .. }));
        assert!(refused, "another name {has_hard_link}: {opening:?}");
    }
}

#[test]
fn a_prepared_segment_that_cannot_be_opened_is_replaced_and_removed() {
    let config = Config { idle_close_after: Some(Duration::from_secs(30)), ..small() };
    let mut machine = store_with_logs(3, config, 2);
    machine.run(&[append(0, 7, 5_000), Step::Respond]).expect("more than half of its segment: it keeps that file");
    machine
        .run(&[Step::LetPass(150), Step::Turn(40)])
        .expect("it writes its durable marker, and closes its preallocated next segment");
    assert!(machine.world.files().iter().any(|(path, _)| path == "t0-r0-s1/data.0"));
    inject_errno(&mut machine, OperationKind::Open, "t0-r0-s1/", Errno::IO, Times::Forever);
    machine.run(&[append(0, 14, 5_500), Step::Respond]).expect("the log continues in a new segment");
    assert!(machine.world.faults_fired() > 0, "the file had been evicted");
    machine.kill().expect("every request has a response");
    // The file still cannot be opened, but nothing needs it.
    machine.open().expect("all is there");
    machine.run(&[append(0, 1, 300), Step::Respond]).expect("the log continues");
    machine.world.clear_faults();
    machine.run(&[Step::LetPass(60_000), Step::Turn(200)]).expect("removal");
    assert!(!machine.world.files().iter().any(|(path, _)| path == "t0-r0-s1/data.0"), "it goes");
    machine.apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None }).expect("nothing was lost");
}

#[test]
fn a_read_that_outlasts_a_reopen_and_eviction_caches_nothing_stale() {
    let mut machine = store_with_logs(4, direct(few_descriptors()), LOGS);
    let slow = FaultTrigger::KindOnPath(OperationKind::Open, "t0-r0-s0/".to_owned());
    machine.world.inject(Fault { when: slow, what: FaultEffect::Delay(600_000), times: Times::Once });
    machine.run(&[Step::Read { log: 0, per_mille: 0, bytes: 64 << 10 }, Step::Turn(1)]).expect("it is being opened");
    for _ in 0..20 {
        if machine.world.faults_fired() == 0 {
            machine.turn().expect("a turn");
        }
    }
    assert_eq!(machine.world.faults_fired(), 1, "the file had been evicted");
    machine.apply(append(0, 1, 5_500)).expect("an append");
    finish_appends(&mut machine);
    for log in (1..LOGS).chain(1..LOGS) {
        machine.apply(append(log, 1, 300)).expect("an append");
        finish_appends(&mut machine);
    }
    assert_eq!(machine.running().reads.len(), 1, "it is still under way");
    machine.apply(Step::Respond).expect("a response");
    let (start, end, _) = machine.model.log(0).readable();
    let read = machine.read_all(0, start).expect("all of it").expect("nothing failed");
    assert_eq!(read.last().map(|batch| batch.end()), Some(end));
}

#[test]
fn an_old_active_segment_is_rolled_despite_constant_descriptor_contention() {
    let config = Config { segment_max_age: Some(Duration::from_secs(60)), ..few_descriptors() };
    let mut machine = store_with_logs(5, config, LOGS);
    machine.apply(Step::LetPass(61_000)).expect("time");
    for round in 0..400 {
        for log in [1 + round % (LOGS - 1), 1 + (round + 11) % (LOGS - 1), 1 + (round + 17) % (LOGS - 1)] {
            machine.apply(append(log, 1, 300)).expect("an append");
        }
        machine.apply(Step::Turn(2)).expect("turns");
        if round % 20 == 19 && is_sealed(&machine, 0) {
            return;
        }
    }
    panic!("it was never rolled");
}

#[test]
fn an_old_active_segment_that_could_not_be_opened_is_rolled_later() {
    for config in [direct(few_descriptors()), few_descriptors()] {
        let config = Config { segment_max_age: Some(Duration::from_secs(60)), ..config };
        let mut machine = store_with_logs(6, config, LOGS);
        inject_errno(&mut machine, OperationKind::Open, "t0-r0-s0/", Errno::IO, Times::Once);
        machine.run(&[Step::LetPass(61_000), Step::Turn(400)]).expect("turns");
        assert_eq!(machine.world.faults_fired(), 1);
        machine.run(&[Step::LetPass(61_000), Step::Turn(400)]).expect("turns");
        assert!(is_sealed(&machine, 0), "it is not forgotten");
    }
}

#[test]
fn an_append_does_not_wait_for_the_durable_markers_of_all_recovered_logs() {
    let mut machine = store_with_logs(7, Config { idle_mark_after: Duration::from_secs(3_600), ..small() }, LOGS);
    machine.kill().expect("every request has a response");
    let tight = Config { idle_mark_after: Duration::from_millis(100), ..few_descriptors() };
    machine.config = tight.check().expect("a configuration");
    assert!(machine.start(None).expect("an open"));
    machine.run(&[Step::OpenLog(LOGS - 1), Step::Respond, Step::LetPass(100), Step::Turn(1)]).expect("a turn");
    machine.world.keep_trace(true);
    machine.apply(append(LOGS - 1, 1, 300)).expect("an append");
    let turns = finish_appends(&mut machine);
    let opened =
        machine.world.trace().iter().filter(|line| line.starts_with("start ") && line.contains("Open")).count();
    eprintln!("{turns} turns, {opened} opens");
    assert!(opened <= 12, "{opened} opens before it");
}

#[test]
fn a_seal_that_hits_enospc_or_emfile_is_retried_and_fails_no_other_log() {
    let mut machine = store_with_logs(8, direct(small()), 2);
    machine.tolerant = true;
    inject_errno(&mut machine, OperationKind::Write, "t0-r0-s0/", Errno::NOSPC, Times::Once);
    let refused = seal(&mut machine, 0);
    assert!(matches!(&refused, Err(OperationError::Disk(source)) if source.is_full()), "{refused:?}");
    assert!(machine.world.holders("t0-r0-s0/data.0").is_empty(), "its file is not held open for that");
    // A failed open does not lose another log's unflushed writes.
    let written = Step::AppendAt { log: 1, batches: 1, records: 1, bytes: 300, level: Level::Written };
    machine.run(&[written, Step::Respond]).expect("written");
    inject_errno(&mut machine, OperationKind::Open, "t0-r0-s0/", Errno::MFILE, Times::Forever);
    let refused = seal(&mut machine, 0);
    assert!(matches!(&refused, Err(OperationError::TooManyOpen { .. })), "{refused:?}");
    machine.tolerant = false;
    machine.run(&[Step::UntilDurable { log: 1, now: true }, Step::Respond]).expect("the log has not failed");
    machine.run(&[append(1, 1, 300), Step::Respond]).expect("it accepts appends");
    machine.world.clear_faults();
    assert!(!is_sealed(&machine, 0));
    machine.run(&[Step::LetPass(20_000), Step::Turn(60)]).expect("it is tried again");
    assert!(is_sealed(&machine, 0));
    seal(&mut machine, 0).expect("it is sealed");
    machine.run(&[append(0, 1, 300), Step::Respond, Step::Reopen]).expect("all is there, and closing is clean");
}

#[test]
fn a_failed_footer_write_is_reported_until_the_next_open_and_holds_no_file() {
    let mut machine = store_with_logs(9, small(), 2);
    machine.idle().expect("write-back");
    machine.tolerant = true;
    inject_errno(&mut machine, OperationKind::Write, "t0-r0-s0/", Errno::IO, Times::Once);
    let refused = seal(&mut machine, 0);
    assert!(matches!(&refused, Err(OperationError::Disk(_))), "{refused:?}");
    assert!(machine.world.holders("t0-r0-s0/data.0").is_empty(), "its file is not held open for that");
    machine.world.keep_trace(true);
    let again = seal(&mut machine, 0);
    assert_eq!(again, refused, "a flush that failed is not tried again");
    let touched = machine.world.trace().iter().any(|line| line.starts_with("start ") && line.contains("t0-r0-s0/"));
    assert!(!touched, "{:?}", machine.world.trace());
    machine.kill().expect("every request has a response");
    machine.tolerant = false;
    machine.open().expect("all is there");
    seal(&mut machine, 0).expect("it is sealed");
    assert!(is_sealed(&machine, 0));
}

#[test]
fn a_truncation_opens_all_that_it_needs_before_it_changes_anything() {
    let mut machine = store_with_logs(11, small(), 1);
    machine.run(&[append(0, 4, 300), Step::Respond]).expect("appends");
    inject_errno(&mut machine, OperationKind::Open, "t0-r0-s0/", Errno::MFILE, Times::Forever);
    let (reply, pending) = pair();
    assert!(machine.running().try_submit(0, Operation::Truncate { end: Offset(4), reply }), "the queue is full");
    let refused = wait_for(&mut machine, pending);
    assert!(matches!(&refused, Err(OperationError::TooManyOpen { .. })), "{refused:?}");
    machine.world.clear_faults();
    machine.run(&[append(0, 1, 300), Step::Respond, Step::Reopen]).expect("nothing was changed");
}

#[test]
fn a_recovered_segment_without_a_footer_reports_its_size() {
    let mut machine = store_with_logs(12, small(), 1);
    machine.run(&[append(0, 3, 5_500), Step::Respond, Step::Reopen]).expect("appends");
    inject_errno(&mut machine, OperationKind::Write, "t0-r0-s0/", Errno::NOSPC, Times::Forever);
    let before = bytes(&mut machine);
    machine.tolerant = true;
    drop(seal(&mut machine, 0).expect_err("no space"));
    machine.run(&[append(0, 1, 300), Step::Respond]).expect("it goes on in the next one");
    machine.kill().expect("every request has a response");
    assert!(machine.start(None).expect("an open"));
    machine.run(&[Step::OpenLog(0), Step::Respond]).expect("it is there");
    assert_eq!(bytes(&mut machine), before);
}

/// The size of the first log's first segment, as its shard reports it.
fn bytes(machine: &mut Machine) -> u64 {
    let (reply, pending) = pair();
    assert!(machine.running().try_submit(0, Operation::Stats { reply }), "the queue is full");
    wait_for(machine, pending).expect("a response").segments[0].byte_size
}

#[test]
fn efbig_on_the_manifest_loses_no_unflushed_writes() {
    let mut machine = store_with_logs(10, small(), 2);
    let written = Step::AppendAt { log: 1, batches: 1, records: 1, bytes: 300, level: Level::Written };
    machine.run(&[written, Step::Respond]).expect("written");
    machine.tolerant = true;
    inject_errno(&mut machine, OperationKind::Write, "manifest/", Errno::FBIG, Times::Forever);
    let refused = seal(&mut machine, 0);
    assert!(matches!(&refused, Err(OperationError::Manifest(_))), "{refused:?}");
    machine.tolerant = false;
    machine.run(&[Step::UntilDurable { log: 1, now: true }, Step::Respond]).expect("the log has not failed");
    machine.run(&[append(1, 1, 300), Step::Respond]).expect("it accepts appends");
}
