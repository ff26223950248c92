//! A log's compaction checkpoint is durable, and never covers data that was not compacted.

use super::cases::response_of;
use super::clock::{crash_everywhere, fail_everywhere, snapshots};
use strandline::manifest::ManifestError;
use strandline::pending::{Pending, pair};
use strandline::simulation::{Operation, OperationResult};
use strandline::{Cleaned, Offset, OperationError};
use strandline_disk::sim::Loss;
use strandline_tests::harness::machine::small;
use strandline_tests::harness::{At, LogOp, Machine, Step};

const APPEND: Step = Step::Append { log: 0, batches: 3, records: 2, bytes: 3_000 };
const SEAL: Step = Step::Operation { log: 0, op: LogOp::Seal };

/// A log with two sealed segments of six offsets each, and an active one.
fn sealed(seed: u64) -> Machine {
    let mut machine = Machine::new(seed, small());
    machine.open().expect("an open");
    machine.run(&[Step::OpenLog(0), Step::Respond]).expect("a log");
    for _ in 0..2 {
        machine.run(&[APPEND, Step::Respond, SEAL, Step::Respond, Step::Idle]).expect("a segment");
    }
    machine.run(&[APPEND, Step::Respond, Step::Idle]).expect("an active segment");
    machine
}

fn up_to(to: u64) -> Cleaned {
    Cleaned { to: Offset(to), map_from: Offset(to.min(5)), tombstones_ms: 7 }
}

fn begin_saving(machine: &mut Machine, cleaned: Cleaned) -> Pending<OperationResult<()>> {
    let (reply, pending) = pair();
    assert!(machine.running().try_submit(0, Operation::KeepCleaned { cleaned, reply }), "the queue is full");
    pending
}

fn save(machine: &mut Machine, cleaned: Cleaned) -> OperationResult<()> {
    let pending = begin_saving(machine, cleaned);
    response_of(machine, pending)
}

fn saved_checkpoint(machine: &mut Machine) -> Option<Cleaned> {
    machine.run(&[Step::OpenLog(0), Step::Respond]).expect("the log");
    machine.info(0).expect("a response").expect("statistics").cleaned
}

#[test]
fn the_compaction_checkpoint_is_old_or_new_after_a_crash_at_any_turn() {
    let mut machine = sealed(1);
    assert_eq!(saved_checkpoint(&mut machine), None, "it was never compacted");
    save(&mut machine, up_to(6)).expect("saved");
    let pending = begin_saving(&mut machine, up_to(12));
    let (reply, snapshots) = snapshots(&mut machine, pending);
    assert_eq!((reply, saved_checkpoint(&mut machine)), (Ok(()), Some(up_to(12))));
    let mut seen = [false; 2];
    let images = crash_everywhere(&machine, 1, snapshots, |found, responded| {
        let kept = saved_checkpoint(found);
        seen[usize::from(kept == Some(up_to(12)))] = true;
        kept == Some(up_to(12)) || (!responded && kept == Some(up_to(6)))
    });
    assert!(images > 20 && seen == [true; 2], "{images} images, {seen:?}");
}

#[test]
fn saving_the_compaction_checkpoint_reports_its_outcome_under_any_fault() {
    fail_everywhere(sealed, |machine, k| {
        let reply = save(machine, up_to(12));
        machine.world.clear_faults();
        machine.crash(|world| world.power_failure(Loss::DropAll)).expect("every request has a response");
        machine.open().expect("an open");
        match (reply, saved_checkpoint(machine)) {
            (Ok(()), found) => assert_eq!(found, Some(up_to(12)), "operation {k:?}"),
            (Err(OperationError::Manifest(ManifestError::Disk(_))), found) => {
                assert!(found.is_none_or(|found| found == up_to(12)), "operation {k:?}: {found:?}");
            }
            (Err(error), _) => panic!("operation {k:?}: {error}"),
        }
    });
}

#[test]
fn the_compaction_checkpoint_is_clamped_to_sealed_segments() {
    let mut machine = sealed(2);
    save(&mut machine, up_to(14)).expect("saved");
    assert_eq!(saved_checkpoint(&mut machine), Some(up_to(12)));
    let behind = Cleaned { map_from: Offset(9), ..up_to(6) };
    save(&mut machine, behind).expect("saved");
    assert_eq!(
        saved_checkpoint(&mut machine),
        Some(Cleaned { map_from: Offset(6), ..behind }),
        "no map begins past the clean part"
    );
}

/// The pass read a segment that was then truncated. By the time it reports, other sealed records have the same offsets,
/// and a tombstone among them would count as seen by an earlier pass.
#[test]
fn a_pass_overtaken_by_a_truncation_does_not_mark_newer_records_as_compacted() {
    let mut machine = sealed(3);
    save(&mut machine, up_to(12)).expect("saved");
    let cut = Step::Operation { log: 0, op: LogOp::Truncate(At::Back(10)) };
    machine
        .run(&[cut, Step::Respond, APPEND, APPEND, Step::Respond, SEAL, Step::Respond, Step::Idle])
        .expect("other records");
    let cut_at = Offset(8);
    assert_eq!(saved_checkpoint(&mut machine), Some(up_to(12).below(cut_at)), "the truncation lowers the checkpoint");
    save(&mut machine, up_to(12)).expect("saved");
    assert_eq!(saved_checkpoint(&mut machine), Some(up_to(12).below(cut_at)), "this pass began before the truncation");
    save(&mut machine, up_to(12)).expect("saved");
    assert_eq!(saved_checkpoint(&mut machine), Some(up_to(12)), "the next pass looked at what is there now");
}
