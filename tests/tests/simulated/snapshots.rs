//! A crash leaves a complete snapshot or none, the store loses nothing, and a snapshot's files never change.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use strandline::manifest::state::Stage;
use strandline::pending::pair;
use strandline::simulation::{Linked, Operation, OperationResult};
use strandline::{Offset, OperationError, SnapshotError};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, SimWorld, Times};
use strandline_disk::{BLOCK, Errno, Name, OperationKind};
use strandline_tests::harness::files::Disk;
use strandline_tests::harness::images::{check_killed, crash_at_every_turn};
use strandline_tests::harness::machine::small;
use strandline_tests::harness::model::Model;
use strandline_tests::harness::snapshot::{hard_link_segment, restored};
use strandline_tests::harness::{At, LogOp, Machine, Step};

const APPEND: Step = Step::Append { log: 0, batches: 6, records: 2, bytes: 900 };

/// Two logs with an active segment each. The first also has two sealed segments.
fn filled(seed: u64) -> Machine {
    let mut machine = Machine::new(seed, small());
    machine.open().expect("an open");
    machine.run(&[Step::OpenLog(0), Step::OpenLog(1), Step::Respond]).expect("logs");
    for _ in 0..2 {
        machine
            .run(&[APPEND, Step::Respond, Step::Operation { log: 0, op: LogOp::Seal }, Step::Respond, Step::Idle])
            .expect("a segment");
    }
    let other = Step::Append { log: 1, batches: 2, records: 1, bytes: 300 };
    machine.run(&[APPEND, other, Step::Respond, Step::Idle]).expect("active segments");
    machine
}

/// The bytes of all files of a snapshot.
fn files(world: &SimWorld) -> BTreeMap<String, Vec<u8>> {
    let all = world.files().into_iter().map(|(path, _)| path).filter(|path| path.starts_with("snapshots/"));
    all.map(|path| (path.clone(), world.read_file(&path).expect("there"))).collect()
}

/// The next write to a file of this segment fails.
fn fail_a_write(machine: &mut Machine, segment: &str, errno: Errno) {
    let when = FaultTrigger::KindOnPath(OperationKind::Write, segment.to_owned());
    machine.world.inject(Fault { when, what: FaultEffect::Errno(errno), times: Times::Once });
    machine.tolerant = true;
}

/// Closes a store after a failure, clears all faults, and opens it again.
fn open_again(machine: &mut Machine) {
    machine.close().expect("it closes");
    machine.world.clear_faults();
    machine.tolerant = false;
    machine.open().expect("it holds what it held");
}

/// A restore raises the epoch of each log.
fn after_restore(model: &Model) -> Model {
    let mut model = model.clone();
    model.logs.iter_mut().for_each(|log| log.epoch += 65_536);
    model
}

/// Checks that the snapshot holds log 0 exactly up to `end`, and all of the other log.
fn assert_holds_prefix(machine: &Machine, end: Offset) {
    let mut then = machine.model.clone();
    then.logs[0].waiting.clear();
    then.logs[0].held.retain(|held| held.end() <= end);
    assert_eq!((then.logs[0].end(), end < machine.model.logs[0].end()), (end, true), "whole segments, and not all");
    let own = restored(&machine.world, "monday").expect("it is whole");
    check_killed(&own, &after_restore(&then), &machine.config, 1).expect("it holds what it says");
}

#[test]
fn a_crash_at_any_turn_leaves_a_whole_snapshot_or_none_and_the_store_as_it_was() {
    let mut machine = filled(1);
    let (count, whole) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(0)));
    let mut check = crash_at_every_turn(machine.config.clone(), 1, count.clone());
    let (config, found) = (machine.config.clone(), whole.clone());
    machine.observer = Some(Box::new(move |world, model| {
        for (seed, loss) in [(1, Loss::DropAll), (2, Loss::Random), (3, Loss::Prefix)] {
            if let Some(own) = restored(&world.crash_image(seed, loss), "monday") {
                found.set(found.get() + 1);
                check_killed(&own, &after_restore(model), &config, seed)?;
            }
        }
        check(world, model)
    }));
    machine.snapshot("monday", &[0, 1]).expect("every image is whole").expect("a snapshot");
    machine.run(&[Step::Idle]).expect("every image is whole");
    machine.observer = None;
    assert!(count.get() > 100 && whole.get() > 3, "{} images, {} with a snapshot", count.get(), whole.get());
    machine.apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None }).expect("all of it is there");
    assert!(restored(&machine.world, "monday").is_some(), "what was answered is durable");
}

#[test]
fn a_snapshots_files_never_change_whatever_happens_to_the_store() {
    let mut machine = filled(2);
    machine.snapshot("monday", &[0, 1]).expect("no violation").expect("a snapshot");
    let (before, then) = (files(&machine.world), machine.model.clone());
    let kind = |op| Step::Operation { log: 0, op };
    let changes = [
        APPEND,
        Step::Respond,
        Step::Merge { log: 0, place: 0, count: 2 },
        Step::Respond,
        kind(LogOp::Truncate(At::PerMille(700))),
        Step::Respond,
        APPEND,
        kind(LogOp::Seal),
        Step::Respond,
        Step::Idle,
        kind(LogOp::Trim(At::Back(0))),
        Step::Respond,
        Step::Idle,
        Step::Reopen,
        APPEND,
        Step::Respond,
        kind(LogOp::Delete),
        Step::Respond,
        Step::Idle,
    ];
    machine.run(&changes).expect("a store goes on");
    assert!(files(&machine.world) == before, "a file of the snapshot changed");
    let own = restored(&machine.world, "monday").expect("it is whole");
    check_killed(&own, &after_restore(&then), &machine.config, 1).expect("it holds what the store held");
}

#[test]
fn a_snapshot_that_fails_at_any_step_is_invalid_and_its_name_stays_in_use() {
    for kind in [OperationKind::Link, OperationKind::CreateDirectory, OperationKind::Rename, OperationKind::Allocate] {
        let mut machine = filled(3);
        machine
            .run(&[
                Step::Operation { log: 0, op: LogOp::Seal },
                Step::Operation { log: 1, op: LogOp::Seal },
                Step::Respond,
                Step::Idle,
            ])
            .expect("sealed");
        machine.world.inject(Fault {
            when: FaultTrigger::Kind(kind),
            what: FaultEffect::Errno(Errno::NOSPC),
            times: Times::Forever,
        });
        machine.tolerant = true;
        let failed = machine.snapshot("monday", &[0, 1]).expect("no violation");
        assert!(matches!(failed, Err(SnapshotError::Operation(_))), "{kind:?}: {failed:?}");
        machine.world.clear_faults();
        machine.tolerant = false;
        assert!(restored(&machine.world, "monday").is_none(), "{kind:?}: a part of one is none");
        machine.snapshot("tuesday", &[0, 1]).expect("no violation").expect("another is taken");
        let again = machine.snapshot("tuesday", &[0, 1]).expect("no violation");
        assert_eq!(again, Err(SnapshotError::Taken { name: "tuesday".to_owned() }));
    }
}

#[test]
fn a_segment_whose_footer_write_failed_is_reported_and_not_linked_and_its_log_continues() {
    let mut machine = filled(4);
    fail_a_write(&mut machine, "t0-r0-s2", Errno::IO);
    let partial_logs = machine.snapshot("monday", &[0, 1]).expect("no violation").expect("a snapshot");
    let [(0, end, OperationError::Disk(_))] = partial_logs[..] else { panic!("{partial_logs:?}") };
    assert!(machine.read_all(0, Offset(0)).expect("a response").is_some(), "all of it is read as before");
    assert_holds_prefix(&machine, end);
    open_again(&mut machine);
    machine.run(&[APPEND, Step::Respond]).expect("the log has not failed");
    assert_eq!(machine.snapshot("tuesday", &[0, 1]), Ok(Ok(Vec::new())), "the footer was written by the open");
    machine.run(&[Step::Idle, Step::Reopen]).expect("the log continues");
}

#[test]
fn a_hard_linked_segment_without_a_footer_is_read_but_not_written() {
    let mut machine = filled(5);
    let seal = Step::Operation { log: 0, op: LogOp::Seal };
    // The next successful seal retries this one.
    fail_a_write(&mut machine, "t0-r0-s2", Errno::NOSPC);
    machine.run(&[seal, Step::Respond]).expect("an error response");
    hard_link_segment(&machine.world, "t0-r0-s2");
    let before = machine.world.read_file("aside/another").expect("it is there");
    assert!(machine.read_all(0, Offset(0)).expect("a response").is_some(), "all of it is read");
    machine.run(&[APPEND, Step::Respond, seal, Step::Respond, Step::Turn(200)]).expect("the next one is sealed");
    assert!(machine.world.read_file("aside/another").expect("it is there") == before, "the hard link is unchanged");
    assert!(machine.read_all(0, Offset(0)).expect("a response").is_some(), "it is read all the same");
    machine.world.remove_file("aside/another");
    machine.run(&[Step::LetPass(20_000), Step::Idle]).expect("it is tried again");
    let disk = Disk::inspect(&machine.world, &machine.config).expect("a manifest");
    assert!(
        disk.segments().iter().any(|segment| {
            segment.path == "t0-r0-s2/data.0" && matches!(segment.record.stage, Stage::Sealed { .. })
        })
    );
}

#[test]
fn a_segment_that_the_manifest_knows_to_be_damaged_is_in_every_snapshot() {
    let mut machine = filled(6);
    fail_a_write(&mut machine, "t0-r0-s2", Errno::IO);
    let seal = Step::Operation { log: 0, op: LogOp::Seal };
    machine.run(&[seal, Step::Respond, APPEND, Step::Respond, Step::Idle]).expect("the log continues in a new segment");
    machine.close().expect("it closes");
    machine.tolerant = false;
    machine.world.corrupt("t0-r0-s2/data.0", BLOCK as u64 + 140, 1);
    assert!(machine.start(None).expect("it opens"));
    machine.run(&[Step::OpenLog(0), Step::OpenLog(1), Step::Respond]).expect("both logs");
    for name in ["monday", "tuesday"] {
        assert_eq!(machine.snapshot(name, &[0, 1]), Ok(Ok(Vec::new())), "{name}: nothing is missing");
        let own = restored(&machine.world, name).expect("it is whole");
        let disk = Disk::inspect(&own, &machine.config).expect("a manifest");
        let stages: Vec<bool> =
            disk.segments().iter().map(|segment| matches!(segment.record.stage, Stage::Fenced { .. })).collect();
        assert_eq!(stages[..4], [false, false, true, false], "{name}");
    }
    machine.close().expect("a clean close");
    assert!(machine.start(None).expect("it opens"));
    machine.run(&[Step::OpenLog(0), Step::Respond, APPEND, Step::Respond]).expect("the log has not failed");
}

#[test]
fn a_snapshot_reports_how_much_of_a_failed_log_it_holds() {
    let mut machine = filled(7);
    fail_a_write(&mut machine, "t0-r0-s2", Errno::IO);
    machine.run(&[APPEND, Step::Respond]).expect("an error response");
    let partial_logs = machine.snapshot("monday", &[0, 1]).expect("no violation").expect("a snapshot");
    let [(0, end, OperationError::LogFailed { .. })] = partial_logs[..] else { panic!("{partial_logs:?}") };
    assert_holds_prefix(&machine, end);
    open_again(&mut machine);
    assert_eq!(machine.snapshot("tuesday", &[0, 1]), Ok(Ok(Vec::new())), "nothing is missing any more");
}

#[test]
fn a_snapshot_holds_a_log_up_to_its_first_unreadable_segment() {
    let seal = Step::Operation { log: 0, op: LogOp::Seal };
    let (active, between) = (vec![APPEND, Step::Respond], vec![seal, Step::Respond, APPEND, seal, Step::Respond]);
    // An idle active segment, a busy one, and a segment without a footer followed by sealed ones.
    for steps in [Vec::new(), active, between] {
        let mut machine = filled(8);
        if steps.len() > 2 {
            fail_a_write(&mut machine, "t0-r0-s2", Errno::IO);
        }
        machine.run(&steps).expect("the log continues");
        machine.kill().expect("a crash");
        machine.tolerant = true;
        hard_link_segment(&machine.world, "t0-r0-s2");
        assert!(machine.start(None).expect("it opens"));
        machine.run(&[Step::OpenLog(0), Step::OpenLog(1), Step::Respond]).expect("both logs");
        let partial_logs = machine.snapshot("monday", &[0, 1]).expect("no violation").expect("a snapshot");
        let [(0, end, OperationError::LogFailed { .. } | OperationError::Disk(_))] = partial_logs[..] else {
            panic!("{partial_logs:?}")
        };
        assert_holds_prefix(&machine, end);
    }
}

#[test]
fn a_mostly_empty_segment_is_shrunk_before_it_is_linked() {
    let mut machine = filled(9);
    machine.snapshot("monday", &[0, 1]).expect("no violation").expect("a snapshot");
    let own = restored(&machine.world, "monday").expect("it is whole");
    let sizes: Vec<u64> =
        own.files().into_iter().filter(|(path, _)| path.contains("data.0")).map(|(_, size)| size).collect();
    assert!(sizes.len() == 4 && sizes.iter().all(|size| *size < 64 << 10), "{sizes:?}");
}

#[test]
fn a_store_that_closes_does_not_wait_for_a_snapshot_that_waits_to_shrink_a_segment() {
    let mut machine = filled(10);
    let seal = |log| Step::Operation { log, op: LogOp::Seal };
    // Shrinking one log's segment delays the other's.
    let when = FaultTrigger::KindOnPath(OperationKind::Truncate, "t1-r0-s0".to_owned());
    machine.world.inject(Fault { when, what: FaultEffect::Delay(500), times: Times::Once });
    machine.run(&[seal(1), Step::Respond]).expect("sealed");
    while machine.world.faults_fired() == 0 {
        machine.turn().expect("it is cut");
    }
    machine.run(&[seal(0), Step::Respond]).expect("sealed");
    let (reply, mut pending) = pair::<OperationResult<Linked>>();
    let snapshot = Name::new("monday").expect("a plain name");
    assert!(
        machine.running().try_submit(0, Operation::Link { snapshot, earlier: Default::default(), reply }),
        "the queue is full"
    );
    machine.turn().expect("a turn");
    assert!(pending.try_take().is_none(), "it waits");
    machine.close().expect("it closes");
    let responded = pending.try_take().expect("a response");
    assert!(matches!(responded, Err(OperationError::Disk(_))), "nobody had begun that snapshot: {responded:?}");
}

#[test]
fn a_snapshot_does_not_wait_for_the_descriptors_that_shrinking_takes() {
    let mut machine = filled(11);
    let when = FaultTrigger::KindOnPath(OperationKind::Open, "t0-r0-s2".to_owned());
    machine.world.inject(Fault { when, what: FaultEffect::Errno(Errno::MFILE), times: Times::Forever });
    machine.tolerant = true;
    let taken = machine.snapshot("monday", &[0]).expect("a response");
    assert!(matches!(taken, Err(SnapshotError::Operation(OperationError::TooManyOpen { .. }))), "{taken:?}");
}

#[test]
fn no_segment_is_linked_while_it_is_shrunk_even_in_a_failed_log() {
    let mut machine = filled(12);
    let when = FaultTrigger::KindOnPath(OperationKind::Truncate, "t0-r0-s2".to_owned());
    machine.world.inject(Fault { when, what: FaultEffect::Delay(2_000), times: Times::Once });
    machine.run(&[Step::Operation { log: 0, op: LogOp::Seal }, Step::Respond]).expect("sealed");
    while machine.world.faults_fired() == 0 {
        machine.turn().expect("it is cut");
    }
    fail_a_write(&mut machine, "journal/", Errno::IO);
    machine.run(&[APPEND, Step::Respond]).expect("an error response");
    assert!(machine.info(0).expect("a response").expect("statistics").failed.is_some(), "the log has failed");
    assert_eq!(machine.snapshot("monday", &[0]), Ok(Ok(Vec::new())), "all that was acknowledged is there");
    let before = files(&machine.world);
    machine.apply(Step::Idle).expect("the background");
    assert!(files(&machine.world) == before, "a file of the snapshot changed");
}
