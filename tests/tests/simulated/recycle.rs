//! A deleted segment's file is reused for a later segment. Its old contents are never read, its current readers are
//! unaffected, and a crash at any step loses at most a spare file.

use crate::cases::cut_power_without_faults;
use std::cell::Cell;
use std::rc::Rc;
use strandline::Offset;
use strandline::config::Config;
use strandline::format::segment::{SegmentHeader, SegmentState};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, SimWorld, Times};
use strandline_disk::{Errno, OperationKind};
use strandline_tests::harness::files::Disk;
use strandline_tests::harness::images::crash_at_every_turn;
use strandline_tests::harness::machine::small;
use strandline_tests::harness::seeds::{for_each_seed, outcome};
use strandline_tests::harness::step::{At, LogOp};
use strandline_tests::harness::{Checked, Machine, Step};

/// Appends about four segments.
fn fill(machine: &mut Machine) -> Checked {
    let append = Step::Append { log: 0, batches: 2, records: 2, bytes: 5_500 };
    (0..20).try_for_each(|_| machine.run(&[append, Step::Idle]))
}

/// A machine with spare files.
fn recycled(seed: u64, config: Config) -> Machine {
    let mut machine = machine(seed, config);
    fill(&mut machine).and_then(|()| machine.run(&[TRIM, Step::Respond, Step::Idle])).expect("a trim");
    machine
}

const TRIM: Step = Step::Operation { log: 0, op: LogOp::Trim(At::Back(4)) };
const CREATE_LOG: [Step; 2] = [Step::OpenLog(0), Step::Idle];

fn machine(seed: u64, config: Config) -> Machine {
    let mut machine = Machine::new(seed, config);
    machine.open().expect("an open");
    machine.run(&CREATE_LOG).expect("a log");
    machine
}

/// The spare files: their paths and headers.
fn spares(world: &SimWorld) -> Vec<(String, SegmentHeader)> {
    let paths = world.files().into_iter().map(|(path, _)| path).filter(|path| path.starts_with("spare/"));
    let header = |path: &String| {
        let bytes = world.read_file(path).expect("it is listed");
        SegmentHeader::decode(&bytes[..4096]).expect("a spare file has a good header")
    };
    paths.map(|path| (path.clone(), header(&path))).collect()
}

fn data_files(world: &SimWorld) -> usize {
    world.files().iter().filter(|(path, _)| path.ends_with("/data.0")).count()
}

#[test]
fn a_released_segments_file_is_reused_for_a_later_one() {
    let mut machine = recycled(1, small());
    let before = spares(&machine.world);
    assert!(before.len() >= 3, "{before:?}");
    assert!(before.iter().all(|(_, header)| header.state == SegmentState::Spare && header.size == 64 << 10));
    let files = data_files(&machine.world);
    machine.world.keep_trace(true);
    machine.run(&[Step::Append { log: 0, batches: 27, records: 2, bytes: 5_500 }, Step::Idle]).expect("three segments");
    let trace = machine.world.trace();
    let made = |line: &&String| ["Allocate", "CreateDirectory", "Unlink"].iter().any(|what| line.contains(what));
    assert_eq!(trace.iter().filter(made).count(), 0, "nothing is allocated and nothing unlinked");
    assert_eq!(data_files(&machine.world), files, "directories only change their names");
    assert!(spares(&machine.world).len() < before.len());
    machine.run(&[Step::Reopen]).expect("all of it is read back");
    assert_eq!(machine.running().report.strays, [""; 0]);
}

#[test]
fn spare_files_are_kept_over_a_restart_and_used_then() {
    let mut machine = recycled(2, small());
    machine.run(&[Step::Reopen]).expect("a restart");
    let before = spares(&machine.world).len();
    assert!(before >= 3);
    machine.run(&[Step::OpenLog(0)]).and_then(|()| fill(&mut machine)).expect("appends");
    assert!(spares(&machine.world).len() < before);
}

#[test]
fn the_pool_takes_no_more_than_its_limit() {
    let mut config = small();
    config.spare_bytes_max = 2 * (64 << 10);
    let machine = recycled(3, config);
    assert_eq!(spares(&machine.world).len(), 2);
    let mut config = small();
    config.spare_bytes_max = 0;
    let machine = recycled(3, config);
    assert_eq!(spares(&machine.world).len(), 0, "a limit of 0 is off");
}

#[test]
fn unwritten_blocks_are_filled_before_a_file_is_reused() {
    let mut config = small();
    config.preallocate = strandline::Preallocate::Allocated;
    let machine = recycled(4, config);
    let found = spares(&machine.world);
    assert!(found.len() >= 3, "{found:?}");
    // Fully written, so that overwriting it needs no metadata update.
    assert!(found.iter().all(|(path, _)| machine.world.is_anchored(path, 0, 64 << 10)));
}

#[test]
fn foreign_files_in_the_pool_are_left_alone_and_reported() {
    let mut machine = recycled(5, small());
    machine.close().expect("a clean close");
    let found = spares(&machine.world);
    machine.world.corrupt(&found[0].0, 20, 0xff);
    machine.world.put_file("spare/notes", b"by an operator");
    assert!(machine.start(None).expect("an open"));
    let directory = found[0].0.trim_end_matches("/data.0").to_owned();
    let mut wanted = [directory, "spare/notes".to_owned()];
    wanted.sort();
    let mut strays = machine.running().report.strays.clone();
    strays.sort();
    assert_eq!(strays, wanted);
    assert!(machine.world.read_file(&found[0].0).is_some());
}

#[test]
fn a_crash_at_any_turn_of_recycling_and_reuse_keeps_what_was_acknowledged() {
    let count = Rc::new(Cell::new(0));
    let mut machine = machine(6, small());
    let run = outcome(|| {
        fill(&mut machine)?;
        machine.observer = Some(crash_at_every_turn(machine.config.clone(), 1, count.clone()));
        machine.run(&[TRIM, Step::Respond, Step::Idle])?;
        let append = Step::Append { log: 0, batches: 3, records: 2, bytes: 5_500 };
        (0..8).try_for_each(|_| machine.run(&[append, Step::Respond]))
    });
    if let Err(text) = run {
        panic!("{text}");
    }
    eprintln!("{} crash images", count.get());
    assert!(count.get() > 100);
}

#[test]
fn a_reader_of_a_released_file_gets_its_old_data_or_the_log_start() {
    for_each_seed(20, |seed| {
        let mut machine = Machine::new(seed, small());
        machine.open()?;
        machine.run(&CREATE_LOG)?;
        fill(&mut machine)?;
        for round in 0..6 {
            let reads = [
                Step::Read { log: 0, per_mille: 100, bytes: 30_000 },
                Step::Read { log: 0, per_mille: 0, bytes: 60_000 },
            ];
            machine.run(&reads)?;
            machine.run(&[Step::Turn(round % 3), TRIM])?;
            fill(&mut machine)?;
        }
        machine.apply(Step::Idle)
    });
}

#[test]
fn every_file_is_live_spare_or_pending_removal() {
    let mut machine = recycled(8, small());
    assert!(!spares(&machine.world).is_empty());
    fill(&mut machine).expect("appends");
    let disk = Disk::inspect(&machine.world, &machine.config).expect("a manifest");
    let listed = disk.segments().len();
    assert_eq!(data_files(&machine.world), listed + spares(&machine.world).len(), "no file is lost");
    assert!(disk.state().released.is_empty());
    assert!(machine.read(0, Offset(0), 100).expect("a response").is_err());
}

#[test]
fn a_pool_that_may_hold_nothing_is_not_filled() {
    let machine = recycled(11, Config { spare_bytes_max: 0, ..small() });
    assert!(spares(&machine.world).is_empty());
}

#[test]
fn what_a_crash_left_half_filled_in_the_pool_is_removed_at_the_next_open() {
    let mut machine = machine(13, small());
    machine.close().expect("a clean close");
    machine.world.put_file("spare/000000000000000000000000000000ab/data.0", &[0; 8_192]);
    assert!(machine.start(None).expect("an open"));
    assert_eq!(machine.running().report.strays, [""; 0]);
    assert!(spares(&machine.world).is_empty());
}

/// A kill can leave a spare file whose name is not durable. It must become so before the file stores records.
#[test]
fn a_file_that_a_kill_left_in_the_pool_stays_when_it_is_used_and_the_power_fails() {
    let used = Rc::new(Cell::new(0));
    let mut machine = machine(15, small());
    let (config, count) = (machine.config.clone(), used.clone());
    let run = outcome(|| {
        let append = Step::Append { log: 0, batches: 10, records: 2, bytes: 5_500 };
        machine.run(&[append, Step::Respond, append, Step::Idle, TRIM, Step::Respond])?;
        machine.observer = Some(Box::new(move |world, model| {
            let image = world.snapshot();
            image.kill();
            let mut killed = Machine::on(image, config.clone(), model.clone());
            killed.open()?;
            count.set(count.get() + spares(&killed.world).len());
            use_spares(&mut killed)
        }));
        machine.run(&[Step::Idle])
    });
    if let Err(text) = run {
        panic!("{text}");
    }
    assert!(used.get() > 20, "only {} spare files", used.get());
}

/// Fills segments, then cuts the power and drops everything that is not durable.
fn use_spares(machine: &mut Machine) -> Checked {
    machine.run(&[Step::OpenLog(0), Step::Idle])?;
    fill(machine)?;
    machine.apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None })
}

/// One step of reusing a file fails after its directory was renamed, and the retry uses that directory. There is only
/// one spare file, since taking another would sync the pool.
#[test]
fn a_spare_directory_reused_on_a_retry_does_not_return_to_the_pool_after_a_power_cut() {
    let mut fired = 0;
    for kind in [OperationKind::OpenDirectory, OperationKind::Open, OperationKind::Read, OperationKind::DurableWrite] {
        for segment in 3..9 {
            let mut machine = recycled(18, Config { spare_bytes_max: 64 << 10, ..small() });
            machine.tolerant = true;
            let when = FaultTrigger::KindOnPath(kind, format!("t0-r0-s{segment}"));
            machine.world.inject(Fault { when, what: FaultEffect::Errno(Errno::NOSPC), times: Times::Once });
            fill(&mut machine).expect("appends");
            fired += machine.world.faults_fired();
            cut_power_without_faults(&mut machine)
                .unwrap_or_else(|violation| panic!("{kind:?}, segment {segment}: {violation}"));
        }
    }
    assert!(fired > 4, "{fired} faults");
}

#[test]
fn a_crash_while_a_rewritten_file_is_recycled_does_not_leak_it() {
    // Only a file that was truncated near its end is recycled. The others have too many unwritten blocks.
    let met = (20..60).filter(|back| crash_under_first_name(*back)).count();
    assert!(met > 0, "none was met");
}

/// Truncates `back` offsets, then crashes while the rewritten file is being recycled. Returns whether the crash came
/// after its rename to `data.0`, and before its directory moved.
fn crash_under_first_name(back: u64) -> bool {
    let mut machine = machine(21, small());
    fill(&mut machine).expect("appends");
    let cut = Step::Operation { log: 0, op: LogOp::Truncate(At::Back(back)) };
    machine.run(&[cut, Step::Respond, Step::Idle]).expect("a truncation");
    let rewritten = |world: &SimWorld| world.files().iter().any(|(path, _)| path.ends_with("/data.1"));
    let first_name = |(path, _): &(String, u64)| Some(format!("{}/data.0", path.strip_suffix("/data.1")?));
    let Some(path) = machine.world.files().iter().find_map(first_name) else { return false };
    fill(&mut machine).expect("appends");
    machine.run(&[TRIM, Step::Respond]).expect("a trim");
    for _ in 0..10_000 {
        if !rewritten(&machine.world) {
            break;
        }
        machine.turn().expect("a turn");
    }
    let header = machine.world.read_file(&path).and_then(|bytes| SegmentHeader::decode(&bytes[..4096]).ok());
    let met = header.is_some_and(|header| header.state == SegmentState::Spare);
    machine.crash(|world| world.kill()).expect("a crash");
    machine.open().expect("an open");
    machine.run(&[Step::OpenLog(0), Step::Idle, Step::Reopen]).expect("another");
    assert_eq!(machine.running().report.strays, [""; 0], "{back} back");
    // The rename to `data.0` was not durable when the process died.
    use_spares(&mut machine).unwrap_or_else(|violation| panic!("{back} back: {violation}"));
    met
}

/// Any user with write access can put files in the root. The store leaves them alone, and skips that segment number.
#[test]
fn a_foreign_file_with_the_next_segments_name_is_left_alone_and_the_log_continues() {
    for spare_bytes_max in [0, small().spare_bytes_max] {
        let mut machine = recycled(11, Config { spare_bytes_max, ..small() });
        let next = 1 + last_number(&machine);
        let name = |number: u32| format!("t0-r0-s{number}");
        machine.world.put_symlink(&name(next));
        machine.world.put_file(&name(next + 1), b"by an operator");
        machine.world.put_directory(&name(next + 2));
        machine.world.put_symlink(&format!("{}/data.0", name(next + 2)));
        fill(&mut machine).expect("the log continues");
        assert!(last_number(&machine) > next + 3);
        assert_eq!(machine.world.read_file(&name(next + 1)).as_deref(), Some(&b"by an operator"[..]));
        let start = machine.model.logs[0].readable().0;
        machine.read_all(0, start).expect("all of it").expect("nothing failed");
        // The checker accepts only directories as strays.
        (next..next + 2).for_each(|number| machine.world.remove_file(&name(number)));
        machine.apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None }).expect("nothing was lost");
    }
}

/// The number of the last segment that has a file.
fn last_number(machine: &Machine) -> u32 {
    let number = |path: &str| path.strip_prefix("t0-r0-s")?.strip_suffix("/data.0")?.parse().ok();
    machine.world.files().iter().filter_map(|(path, _)| number(path)).max().expect("a segment")
}

#[test]
fn a_symlink_that_replaced_a_spare_file_is_not_used_and_the_log_continues() {
    let mut machine = recycled(12, small());
    for (path, _) in spares(&machine.world) {
        machine.world.remove_file(&path);
        machine.world.put_symlink(&path);
    }
    fill(&mut machine).expect("the log continues");
    machine.apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None }).expect("nothing was lost");
}
