//! A repair replaces a damaged segment with its valid batches and preserves the damaged file, under any crash.

use std::cell::Cell;
use std::rc::Rc;
use strandline::id::{Cleaned, Seq};
use strandline::manifest::state::Stage;
use strandline::pending::pair;
use strandline::simulation::{Operation, OperationResult};
use strandline::{Offset, Repaired};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, Times};
use strandline_disk::{BLOCK, Errno, OperationKind};
use strandline_tests::harness::files::{Disk, SegmentFile};
use strandline_tests::harness::images::crash_at_every_turn;
use strandline_tests::harness::machine::small;
use strandline_tests::harness::{LogOp, Machine, Step};

const APPEND: Step = Step::Append { log: 0, batches: 6, records: 2, bytes: 900 };
const SEAL: Step = Step::Operation { log: 0, op: LogOp::Seal };

/// A log with three sealed segments and an active one.
fn sealed(seed: u64) -> Machine {
    let mut machine = Machine::new(seed, small());
    machine.open().expect("an open");
    machine.run(&[Step::OpenLog(0), Step::Respond]).expect("a log");
    for _ in 0..3 {
        machine.run(&[APPEND, Step::Respond, SEAL, Step::Respond, Step::Idle]).expect("a segment");
    }
    machine.run(&[APPEND, Step::Respond, Step::Idle]).expect("an active segment");
    machine
}

fn segment(machine: &Machine, index: usize) -> SegmentFile {
    Disk::inspect(&machine.world, &machine.config).expect("a manifest").segments()[index].clone()
}

fn seq(number: u32) -> Seq {
    Seq::new(number).expect("small")
}

/// Fails the footer write of the newest segment of `sealed`, and corrupts its header block. No record is lost.
fn close_damaged(machine: &mut Machine, errno: Errno) {
    let when = FaultTrigger::KindOnPath(OperationKind::Write, "t0-r0-s3".to_owned());
    machine.world.inject(Fault { when, what: FaultEffect::Errno(errno), times: Times::Once });
    machine.tolerant = true;
    machine.run(&[SEAL, Step::Respond]).expect("an error response");
    machine.world.corrupt("t0-r0-s3/data.0", 20, 1);
}

fn repaired(machine: &mut Machine, number: u32) -> Repaired {
    let repaired = machine.repair(0, seq(number)).expect("no violation");
    repaired.expect("queue capacity").expect("it is repaired")
}

#[test]
fn cr_26_a_damaged_batch_is_skipped_and_its_file_is_preserved() {
    let mut machine = sealed(1);
    let before = segment(&machine, 1);
    let held: Vec<_> = machine.model.logs[0].held.clone();
    let Stage::Sealed { opening, .. } = before.record.stage else { panic!("{before:?}") };
    let lost = held.iter().find(|held| held.first == opening.base).expect("the first batch of it").clone();
    machine.world.corrupt(&before.path, BLOCK as u64 + 140, 1);
    let damaged = machine.world.read_file(&before.path).expect("the file");
    let found = repaired(&mut machine, 1);
    assert_eq!((found.corruption.len(), found.corruption[0].from, found.corruption[0].to), (1, lost.first, lost.end()));
    // A release that does not support offset gaps rejects this edit.
    let known = Disk::inspect(&machine.world, &machine.config).expect("it can be read");
    assert_eq!(known.state().logs[&machine.model.logs[0].id].cleaned, Some(Cleaned::default()));
    let aside = found.aside.expect("it is kept");
    machine.run(&[Step::Idle]).expect("removal of released files");
    assert!(machine.world.read_file(&aside).expect("kept") == damaged, "not a byte of it changed");
    assert!(machine.world.read_file(&before.path).is_none(), "its old name is free");
    for held in &held {
        let read = machine.read(0, held.first, 1).expect("a response").expect("nothing is damaged any more");
        let wanted = if held.first == lost.first { lost.end() } else { held.first };
        assert_eq!(read.batches[0].first(), wanted);
    }
    assert_eq!(repaired(&mut machine, 1), Repaired { corruption: Vec::new(), index: None, aside: None }, "it is whole");
}

#[test]
fn a_crash_at_any_turn_of_a_repair_leaves_every_record_and_the_damaged_file() {
    let mut machine = sealed(2);
    let before = segment(&machine, 0);
    // Corrupt only the footer, so that all records survive and the model stays valid.
    let footer = machine.world.read_file(&before.path).expect("the file").len() as u64 - BLOCK as u64;
    machine.world.corrupt(&before.path, footer + 20, 1);
    let (damaged, name) = (machine.world.durable_file(&before.path).expect("the file"), before.path.clone());
    let count = Rc::new(Cell::new(0));
    let mut check = crash_at_every_turn(machine.config.clone(), 1, count.clone());
    machine.observer = Some(Box::new(move |world, model| {
        let image = world.crash_image(7, Loss::DropAll);
        let kept = image.files().iter().any(|(path, _)| {
            (*path == name || path.starts_with("aside/")) && image.read_file(path).as_ref() == Some(&damaged)
        });
        assert!(kept, "the damaged file is lost: {:?}", image.files());
        check(world, model)
    }));
    let found = repaired(&mut machine, 0);
    assert!(found.corruption.is_empty() && found.index.is_some(), "{found:?}");
    machine.run(&[APPEND, Step::Respond, Step::Idle]).expect("every image is whole");
    machine.observer = None;
    assert!(count.get() > 20, "{} images", count.get());
    machine.apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None }).expect("all of it is there");
}

#[test]
fn a_repair_that_fails_at_any_operation_leaves_the_segment_readable() {
    for kind in [
        OperationKind::Open,
        OperationKind::Allocate,
        OperationKind::Link,
        OperationKind::CreateDirectory,
        OperationKind::Truncate,
    ] {
        let mut machine = sealed(3);
        let before = segment(&machine, 1);
        let footer = machine.world.read_file(&before.path).expect("the file").len() as u64 - BLOCK as u64;
        machine.world.corrupt(&before.path, footer + 20, 1);
        machine.world.inject(Fault {
            when: FaultTrigger::Kind(kind),
            what: FaultEffect::Errno(Errno::NOSPC),
            times: Times::Once,
        });
        machine.tolerant = true;
        let failed = machine.repair(0, seq(1)).expect("no violation").expect("queue capacity");
        assert!(failed.is_err(), "{kind:?}: {failed:?}");
        machine.tolerant = false;
        let read = machine.read_all(0, Offset(0)).expect("a response").expect("no faults any more");
        strandline_tests::harness::checker::acknowledged_is_readable(&machine.model.logs[0], &read).expect("all of it");
        assert!(repaired(&mut machine, 1).aside.is_some(), "{kind:?}: it can be done again");
    }
}

#[test]
fn no_footer_is_written_into_a_segment_while_it_is_repaired() {
    let mut machine = sealed(4);
    close_damaged(&mut machine, Errno::NOSPC);
    let damaged = machine.world.read_file("t0-r0-s3/data.0").expect("the file");
    // Delay the repair until other segments are sealed, which retries the seal that hit ENOSPC.
    let when = FaultTrigger::KindOnPath(OperationKind::Allocate, "t0-r0-s3".to_owned());
    machine.world.inject(Fault { when, what: FaultEffect::Delay(5_000), times: Times::Once });
    let (reply, mut pending) = pair::<OperationResult<Repaired>>();
    assert!(
        machine.running().try_submit(
            0,
            Operation::Repair {
                seq: seq(3),
                loss: strandline::simulation::Loss::Accepted,
                predecessors: Box::default(),
                reply
            }
        ),
        "there is room"
    );
    let much = Step::Append { log: 0, batches: 40, records: 2, bytes: 5_500 };
    // No more turns, since with nothing else in flight, time jumps to the end of the delay.
    machine.run(&[much, Step::Turn(50)]).expect("appends go on");
    assert!(matches!(segment(&machine, 4).record.stage, Stage::Sealed { .. }), "the next one was sealed");
    assert!(pending.try_take().is_none(), "it is at work still");
    machine.apply(Step::Idle).expect("it ends");
    let aside = pending.try_take().expect("a response").expect("it is repaired").aside.expect("it is kept");
    assert!(machine.world.read_file(&aside).expect("kept") == damaged, "not a byte of it changed");
}

#[test]
fn a_crash_at_any_turn_of_repairing_a_segment_without_a_footer_leaves_a_working_log() {
    let mut machine = sealed(5);
    close_damaged(&mut machine, Errno::IO);
    machine.run(&[APPEND, Step::Respond, Step::Idle]).expect("the log continues in a new segment");
    let count = Rc::new(Cell::new(0));
    machine.observer = Some(crash_at_every_turn(machine.config.clone(), 1, count.clone()));
    let found = repaired(&mut machine, 3);
    assert_eq!((found.corruption.len(), found.index), (1, None), "only its header block is damaged");
    machine.run(&[Step::Idle]).expect("every image is whole");
    assert!(count.get() > 20, "{} images", count.get());
}

#[test]
fn a_repair_that_fails_when_the_damaged_file_is_kept_leaves_a_segment_that_can_be_read_and_repaired() {
    let mut machine = sealed(6);
    close_damaged(&mut machine, Errno::NOSPC);
    let when = FaultTrigger::KindOnPath(OperationKind::SyncDirectory, "aside/t0-r0-s3".to_owned());
    machine.world.inject(Fault { when, what: FaultEffect::Errno(Errno::NOSPC), times: Times::Once });
    let failed = machine.repair(0, seq(3)).expect("no violation").expect("queue capacity");
    assert!(failed.is_err(), "{failed:?}");
    // This would retry the seal that hit ENOSPC, but the damaged file must not be written any more.
    machine.run(&[APPEND, SEAL, Step::Respond, Step::Idle]).expect("the next one is sealed");
    assert!(matches!(segment(&machine, 3).record.stage, Stage::Fenced { .. }));
    assert!(machine.read_all(0, Offset(0)).expect("a response").is_some(), "all of it is read");
    assert!(repaired(&mut machine, 3).aside.is_some(), "it can be done again");
}

#[test]
fn a_store_closes_cleanly_after_the_repair_of_a_segment_whose_footer_could_not_be_written() {
    let mut machine = sealed(7);
    close_damaged(&mut machine, Errno::IO);
    assert!(repaired(&mut machine, 3).aside.is_some());
    machine.tolerant = false;
    machine.run(&[APPEND, Step::Respond, Step::Reopen]).expect("nothing is left undone");
}
