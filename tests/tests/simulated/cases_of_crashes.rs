//! Crash cases that no other test covers, by case ID: acknowledgement before durability, failed rolls and seals, the
//! I/O of recovery, and files that reappear after a crash.

use crate::cases::{Operation, append, direct, opened, seal, start_trace, started};
use std::cell::Cell;
use std::collections::HashMap;
use std::rc::Rc;
use strandline::config::{CheckedConfig, Config, Sabotage};
use strandline::format::segment::SegmentFooter;
use strandline::{Level, Offset};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, SimWorld, Times};
use strandline_disk::{BLOCK, Errno, OperationKind};
use strandline_tests::harness::files::Disk;
use strandline_tests::harness::images::check_power_failure;
use strandline_tests::harness::machine::small;
use strandline_tests::harness::model::Model;
use strandline_tests::harness::seeds::outcome;
use strandline_tests::harness::{At, Checked, LogOp, Machine, Step};

const KILL: Step = Step::Kill { again_after: None };

/// Nine of these appends fill a segment.
const fn big(log: usize) -> Step {
    Step::Append { log, batches: 1, records: 1, bytes: 5_500 }
}

fn state_on(world: &SimWorld, config: &CheckedConfig) -> Disk {
    Disk::inspect(world, config).expect("a manifest")
}

/// Appends at a level and cuts the power right after the response. Returns the receipt's level, and whether the batch
/// survived.
fn append_and_cut(seed: u64, level: Level) -> (Level, bool) {
    let mut machine = opened(seed, small(), 1);
    machine.run(&[append(0), Step::Idle]).expect("an append before it");
    machine.run(&[Step::AppendAt { log: 0, batches: 1, records: 1, bytes: 300, level }]).expect("queue capacity");
    machine.apply(Step::Respond).expect("a response");
    let reached = machine.running().receipts[&0].level;
    machine.crash(|world| world.power_failure(Loss::DropAll)).expect("a crash");
    machine.model.power_failed();
    machine.open().unwrap_or_else(|violation| panic!("seed {seed}, {level:?}: {violation}"));
    (reached, machine.model.logs[0].end() == Offset(2))
}

#[test]
fn cr_01_durable_appends_survive_a_power_cut_and_receipts_report_weaker_levels() {
    let mut lost = 0;
    for seed in 0..20 {
        let (reached, is_there) = append_and_cut(seed, Level::Durable);
        assert!(reached == Level::Durable && is_there, "seed {seed}: {reached:?}");
        for level in [Level::Accepted, Level::Written] {
            let (reached, is_there) = append_and_cut(seed, level);
            assert!(
                reached >= level && (is_there || reached < Level::Durable),
                "seed {seed}: {reached:?} for {level:?}"
            );
            lost += usize::from(!is_there);
        }
    }
    assert!(lost > 20, "only {lost} of 40 appends that were not durable were lost");
}

/// The operations to fail during a roll, with their paths.
const ROLLS: [(OperationKind, &str); 8] = [
    (OperationKind::CreateDirectory, "t0-r0-s1"),
    (OperationKind::OpenDirectory, "t0-r0-s1"),
    (OperationKind::Open, "t0-r0-s1"),
    (OperationKind::Allocate, "t0-r0-s1"),
    (OperationKind::Write, "t0-r0-s1"),
    (OperationKind::Sync, "t0-r0-s1"),
    (OperationKind::SyncDirectory, "t0-r0-s1"),
    (OperationKind::Write, "t0-r0-s0"),
];

/// Fills a log while an operation that a roll or seal needs fails. Returns how often the fault fired.
fn roll_under(seed: u64, (kind, path): (OperationKind, &str), errno: Errno, times: Times) -> Checked<u64> {
    let mut machine = opened(seed, Config { spare_bytes_max: 0, ..small() }, 2);
    machine.apply(Step::Reopen)?;
    if path.ends_with("s0") {
        // Fill the segment, so that only its index and footer remain to be written.
        (0..9).try_for_each(|_| machine.run(&[big(0), Step::Respond]))?;
        machine.apply(Step::Idle)?;
    }
    machine.world.inject(Fault {
        when: FaultTrigger::KindOnPath(kind, path.to_owned()),
        what: FaultEffect::Errno(errno),
        times,
    });
    machine.tolerant = true;
    if path.ends_with("s0") {
        // Seal with nothing in flight, since a failed durable write, like a failed flush, fails in-flight writes too.
        machine.run(&[Step::Operation { log: 0, op: LogOp::Seal }, Step::Respond])?;
    }
    for _ in 0..30 {
        machine.run(&[big(0), append(1), Step::Respond])?;
        let read = machine.read(0, Offset(0), 100)?;
        assert!(read.is_ok_and(|read| !read.batches.is_empty()), "{kind:?} {errno:?}: what is there can be read");
    }
    let fault_count = machine.world.faults_fired();
    machine.world.clear_faults();
    // A failed flush may lose data of any file, so logs with writes in flight fail until the next open (CR-21).
    if [OperationKind::Sync, OperationKind::SyncDirectory].contains(&kind) {
        machine.apply(KILL)?;
    } else {
        assert_eq!(machine.model.logs[1].held.len(), 30, "{kind:?} {errno:?}: the other log does not notice");
        // Creating the segment is retried after a delay, without a reopen.
        machine.apply(Step::Turn(6_000))?;
    }
    let end = machine.model.logs[0].end();
    machine.run(&[big(0), big(0), Step::Respond])?;
    assert_eq!(machine.model.logs[0].end(), end.plus(2), "{kind:?} {errno:?} {times:?}: the log goes on by itself");
    machine.tolerant = false;
    machine.run(&[Step::Idle, KILL, big(0), Step::Respond, Step::Reopen])?;
    Ok(fault_count)
}

#[test]
fn cr_08_a_failed_roll_or_seal_leaves_the_log_readable_and_it_resumes() {
    for (number, roll) in ROLLS.into_iter().enumerate() {
        for errno in [Errno::IO, Errno::NOSPC] {
            for times in [Times::Once, Times::Forever] {
                let run = outcome(|| {
                    let fault_count = roll_under(number as u64, roll, errno, times)?;
                    assert!(fault_count > 0, "it never failed");
                    Ok(())
                });
                run.unwrap_or_else(|text| panic!("{roll:?} {errno:?} {times:?}: {text}"));
            }
        }
    }
}

/// Appends to two logs alternately. After each append, checks that a power cut would keep everything acknowledged.
fn cut_after_each_append(machine: &mut Machine, rounds: usize) {
    for round in 0..rounds {
        let log = round % 2;
        machine.run(&[Step::OpenLog(log), Step::Respond, big(log), Step::Respond]).expect("an append");
        let (world, model) = (&machine.world, &machine.model);
        for segment in state_on(world, &machine.config).segments() {
            let is_there = segment.record.opening().is_none() || world.durable_file(&segment.path).is_some();
            assert!(is_there, "round {round}: {} would be gone", segment.path);
        }
        let cut = check_power_failure(world, model, &machine.config, round as u64, Loss::DropAll);
        cut.unwrap_or_else(|violation| panic!("round {round}: {violation}"));
    }
}

#[test]
fn cr_17_the_names_of_a_new_segment_are_durable_before_anything_in_it_is_acknowledged() {
    for write_zeroes in [false, true] {
        let mut machine = opened(17, Config { spare_bytes_max: 0, ..small() }, 0);
        machine.world.set_write_zeroes(write_zeroes);
        machine.apply(Step::Reopen).expect("an open");
        cut_after_each_append(&mut machine, 40);
    }
    // Now with recycled segments, for which nothing else syncs the root.
    let mut machine = opened(18, small(), 2);
    (0..80).try_for_each(|round| machine.run(&[big(round % 2), Step::Respond])).expect("appends");
    machine
        .run(&[Step::Operation { log: 0, op: LogOp::Trim(At::Back(1)) }, Step::Respond, Step::Idle])
        .expect("a trim");
    start_trace(&machine);
    cut_after_each_append(&mut machine, 60);
    let used_again = started(&machine)
        .iter()
        .filter(|one| one.is(OperationKind::Rename) && one.path().starts_with("spare/"))
        .count();
    assert!(used_again >= 3, "{used_again}");
}

/// Closes a store while flushes of log 0 fail. Returns which logs the manifest marks as clean.
fn clean_after_a_failed_close(machine: &mut Machine) -> Vec<bool> {
    machine.tolerant = true;
    let (when, what) = (FaultTrigger::PathContains("t0-r0-s0".to_owned()), FaultEffect::FailedSyncDropsDirty);
    machine.world.inject(Fault { when, what, times: Times::Forever });
    machine.close().expect("it ends");
    assert!(machine.world.faults_fired() > 0, "no flush of it failed");
    machine.world.clear_faults();
    let disk = state_on(&machine.world, &machine.config);
    disk.state().logs.values().map(|log| log.clean.is_some()).collect()
}

#[test]
fn cr_18_a_log_whose_flush_fails_when_the_store_closes_is_not_left_as_clean() {
    // A log that still needs a flush, and one that only lacks its durable marker.
    for level in [Level::Written, Level::Durable] {
        let mut machine = opened(18, small(), 2);
        machine.run(&[append(0), append(1), Step::Idle]).expect("appends");
        machine.run(&[Step::AppendAt { log: 0, batches: 1, records: 1, bytes: 300, level }]).expect("queue capacity");
        machine.apply(Step::Respond).expect("an append");
        let clean = clean_after_a_failed_close(&mut machine);
        assert_eq!(clean, [false, true], "{level:?}");
        machine.open().expect("an open");
        let report = &machine.running().report;
        assert_eq!((report.logs_clean, report.logs_recovered), (1, 1), "{level:?}: {report:?}");
    }
}

/// A closed store with two clean logs.
fn clean_store(seed: u64, sabotage: Option<Sabotage>) -> Machine {
    let mut machine = opened(seed, Config { sabotage, ..small() }, 2);
    machine.run(&[append(0), append(1), Step::Idle]).and_then(|()| machine.close()).expect("a clean close");
    machine
}

/// Whenever a write to log 0 is in flight, calls `seen` with the image that a power cut would leave.
fn each_write(machine: &mut Machine, mut seen: impl FnMut(&SimWorld) + 'static) {
    machine.observer = Some(Box::new(move |world: &SimWorld, _: &Model| {
        let is_write = |one: &Operation| {
            one.is(OperationKind::Write) && (one.path() == "t0-r0-s0/data.0" || one.path().starts_with("journal/"))
        };
        if world.pending().iter().any(|line| is_write(&Operation::of(line))) {
            seen(&world.crash_image(0, Loss::DropAll));
        }
        Ok(())
    }));
}

#[test]
fn cr_18_a_clean_log_is_durably_dirty_before_it_is_written_and_loading_it_leaves_it_clean() {
    let world = clean_store(19, None);
    for turns in 0..60 {
        let mut machine = Machine::on(world.world.snapshot(), world.config.clone(), world.model.clone());
        machine.world.reseed(turns);
        // Crash during the open. No log was written, so both stay clean.
        machine.start(Some(turns as usize)).expect("an open");
        machine.crash(|world| world.power_failure(Loss::Random)).expect("a crash");
        machine.open().unwrap_or_else(|violation| panic!("{turns} turns: {violation}"));
        let report = machine.running().report.clone();
        assert_eq!((report.logs_clean, report.scanned_bytes), (2, 0), "{turns} turns: {report:?}");
        let (config, id, writes) = (machine.config.clone(), machine.model.logs[0].id.clone(), Rc::new(Cell::new(0)));
        let counted = writes.clone();
        each_write(&mut machine, move |cut| {
            let clean = state_on(cut, &config).state().logs[&id].clean;
            assert_eq!(clean, None, "a power cut here would leave it as clean");
            counted.set(counted.get() + 1);
        });
        // Delay the manifest, so that a data write that did not wait for it would complete first.
        let (when, what) =
            (FaultTrigger::KindOnPath(OperationKind::Write, "manifest/".to_owned()), FaultEffect::Delay(100));
        machine.world.inject(Fault { when, what, times: Times::Forever });
        machine.run(&[append(0), Step::Respond, append(0), Step::Respond]).expect("appends");
        machine.observer = None;
        assert!(writes.get() > 0, "no write was seen");
        machine.apply(KILL).expect("an open");
        let report = &machine.running().report;
        assert_eq!((report.logs_clean, report.logs_recovered), (1, 1), "{turns} turns: {report:?}");
    }
}

/// The cost of opening a store that was killed while busy: operations on its segments, and bytes scanned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Opening {
    opens: usize,
    reads: usize,
    scanned: u64,
    recovered: usize,
}

const LOGS: usize = 20;

/// A killed store of 20 logs, each with this many sealed segments and an active one.
fn killed(config: Config, segments: usize) -> Machine {
    let mut machine = opened(20, Config { manifest_bytes: 1 << 20, spare_bytes_max: 0, ..config }, LOGS);
    for log in 0..LOGS {
        for _ in 0..segments {
            machine.run(&[append(log), Step::Respond]).expect("a segment");
            seal(&mut machine, log);
        }
    }
    machine.apply(Step::Idle).expect("all are sealed");
    let appends: Vec<Step> = (0..LOGS).map(append).chain([Step::Respond]).collect();
    machine.run(&appends).expect("appends");
    // A segment that the manifest still lists as prepared is read twice: once to adopt it, once to recover it.
    let is_announced = |machine: &Machine| {
        let disk = Disk::inspect(&machine.world.crash_image(0, Loss::DropAll), &machine.config).expect("a manifest");
        disk.segments().iter().filter(|segment| segment.record.opening().is_some()).count() == LOGS * (segments + 1)
    };
    while !is_announced(&machine) {
        machine.turn().expect("a turn");
    }
    machine.kill().expect("a kill");
    machine.world.land_strays();
    machine
}

fn opening(machine: &mut Machine) -> Opening {
    start_trace(machine);
    assert!(machine.start(None).expect("it opens"));
    let of_segments = started(machine).into_iter().filter(|one| one.path().starts_with('t'));
    let count = |kind| of_segments.clone().filter(|one| one.is(kind)).count();
    let (opens, reads) = (count(OperationKind::Open), count(OperationKind::Read));
    let report = &machine.running().report;
    assert!(report.damaged.is_empty() && !report.took.is_zero(), "{report:?}");
    Opening { opens, reads, scanned: report.scanned_bytes, recovered: report.logs_recovered }
}

#[test]
fn cr_19_opening_after_a_kill_scans_only_the_last_segment_of_each_log() {
    let few = opening(&mut killed(small(), 1));
    let many = opening(&mut killed(small(), 10));
    assert_eq!(few, many, "with one sealed segment in each log, and with ten");
    assert_eq!(many.recovered, LOGS);
    assert!(many.scanned <= (LOGS * small().segment_bytes as usize) as u64 && many.opens <= 2 * LOGS, "{many:?}");
    // A corrupt index is detected on first use, and causes I/O only on its own segment.
    let mut machine = killed(small(), 10);
    for log in 0..LOGS {
        let path = format!("t{log}-r0-s0/data.0");
        let bytes = machine.world.read_file(&path).expect("the first segment");
        let footer = SegmentFooter::decode(&bytes[bytes.len() - BLOCK..]).expect("it is sealed");
        machine.world.corrupt(&path, footer.index_at.0 + 3, 0xff);
    }
    assert_eq!(opening(&mut machine), many, "with a bad index in each log");
    machine.run(&[Step::OpenLog(0), Step::Respond]).expect("the log");
    start_trace(&machine);
    assert!(machine.read(0, Offset(0), 1).expect("a response").is_ok_and(|read| !read.batches.is_empty()));
    let mut touched = started(&machine);
    // Read-ahead opens the next segment.
    touched.retain(|one| one.is_any(&[OperationKind::Open, OperationKind::Read]) && one.path() != "t0-r0-s1/data.0");
    assert!(touched.iter().all(|one| one.path() == "t0-r0-s0/data.0"), "{touched:?}");
}

/// Journal replay adds one more open and one more read.
#[test]
fn a_dirty_log_costs_one_open_and_one_read_for_each_file_that_may_hold_its_end() {
    for (config, most) in [(direct(small()), 1), (small(), 2)] {
        let mut machine = killed(config, 2);
        start_trace(&machine);
        assert!(machine.start(None).expect("it opens"));
        let mut of_each = HashMap::<(String, OperationKind), usize>::new();
        for one in started(&machine).iter().filter(|one| one.path().contains("-r0-")) {
            for kind in [OperationKind::Open, OperationKind::Read, OperationKind::OpenDirectory]
                .into_iter()
                .filter(|kind| one.is(*kind))
            {
                *of_each.entry((one.path().to_owned(), kind)).or_default() += 1;
            }
        }
        assert!(of_each.len() >= 2 * LOGS, "{of_each:?}");
        assert!(
            of_each.iter().all(|((_, kind), times)| *kind != OperationKind::OpenDirectory && *times <= most),
            "{of_each:?}"
        );
    }
}

/// Recovers from a crash during a trim of log 0, and lets removal finish. Returns how many of the trimmed files were in
/// the crash image.
fn recover_and_check(image: SimWorld, model: &Model, config: &CheckedConfig, gone: &[String]) -> Checked<usize> {
    let back = gone.iter().filter(|path| image.read_file(path).is_some()).count();
    let mut machine = Machine::on(image, config.clone(), model.clone());
    machine.model.power_failed();
    // This also checks that offsets before the start are out of range.
    machine.open()?;
    let start = machine.model.logs[0].start;
    machine.apply(Step::Idle)?;
    if start > Offset(0) {
        let disk = Disk::inspect(&machine.world, config)?;
        let left: Vec<&str> = disk.paths().filter(|path| gone.iter().any(|gone| gone == path)).collect();
        assert!(left.is_empty() && disk.state().released.is_empty(), "{left:?} stay for ever");
        machine.apply(Step::Reopen)?;
    }
    assert_eq!(machine.running().report.strays, [""; 0], "untracked directories");
    Ok(back)
}

#[test]
fn cr_27_a_trimmed_segment_that_reappears_after_a_crash_is_removed_and_never_served() {
    let mut machine = opened(27, Config { spare_bytes_max: 0, ..small() }, 1);
    for _ in 0..3 {
        machine.run(&[append(0), Step::Respond]).expect("a segment");
        seal(&mut machine, 0);
    }
    machine.run(&[append(0), Step::Idle]).expect("an active segment");
    let gone: Vec<String> = (0..3).map(|segment| format!("t0-r0-s{segment}/data.0")).collect();
    let (config, came_back) = (machine.config.clone(), Rc::new(Cell::new(0)));
    let (counted, mut turn) = (came_back.clone(), 0);
    machine.observer = Some(Box::new(move |world, model| {
        turn += 1;
        let unlinked = gone.iter().filter(|path| world.read_file(path).is_none()).count();
        for loss in [Loss::DropAll, Loss::KeepAll, Loss::Random] {
            let back = recover_and_check(world.crash_image(turn, loss), model, &config, &gone)?;
            counted.set(counted.get() + (back + unlinked).saturating_sub(gone.len()));
        }
        Ok(())
    }));
    let run =
        outcome(|| machine.run(&[Step::Operation { log: 0, op: LogOp::Trim(At::Back(1)) }, Step::Respond, Step::Idle]));
    run.unwrap_or_else(|text| panic!("{text}"));
    assert!(came_back.get() > 0, "no crash brought back what had been unlinked");
}
