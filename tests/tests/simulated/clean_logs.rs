//! A clean log, whose end the manifest records, is not scanned when the store opens, and loses nothing.

use strandline::config::CheckedConfig;
use strandline::format::manifest::Edit;
use strandline::manifest::state::Stage;
use strandline::simulation::{Reopened, idle_segment, reopen_segment};
use strandline_disk::sim::{Loss, SimWorld, drive};
use strandline_tests::harness::edits::{clean, edit};
use strandline_tests::harness::files::{Disk, SegmentFile};
use strandline_tests::harness::machine::small;
use strandline_tests::harness::seeds::{for_each_seed, outcome};
use strandline_tests::harness::workload;
use strandline_tests::harness::{Checked, Machine, Random, Step};

const fn append(log: usize, batches: usize, bytes: usize) -> Step {
    Step::Append { log, batches, records: 2, bytes }
}

/// A closed store: log 0 with sealed segments and a live one, log 1 with one batch.
fn closed(seed: u64) -> Machine {
    let mut machine = Machine::new(seed, small());
    machine.open().expect("an open");
    let history = [Step::OpenLog(0), Step::OpenLog(1), Step::Respond, append(0, 30, 5_500), append(1, 1, 300)];
    machine.run(&history).and_then(|()| machine.apply(Step::Idle)).expect("appends");
    machine.close().expect("a clean close");
    machine
}

fn inspect(world: &SimWorld, config: &CheckedConfig) -> Disk {
    Disk::inspect(world, config).expect("a manifest")
}

/// Marks every log that ends in a durable marker as clean in the manifest.
fn mark_clean(machine: &Machine) -> Checked<usize> {
    let edits = clean(&inspect(&machine.world, &machine.config));
    let count = edits.len();
    edit(&machine.world, &machine.config, None, |_| edits.into_iter().map(|edit| vec![edit]).collect())?;
    Ok(count)
}

fn live(disk: &Disk, log: &str) -> SegmentFile {
    let live = |segment: &&SegmentFile| segment.path.starts_with(log) && matches!(segment.record.stage, Stage::Live(_));
    disk.segments().iter().find(live).expect("a live segment").clone()
}

#[test]
fn cr_19_a_clean_log_opens_without_a_scan_and_loses_nothing() {
    let mut machine = closed(1);
    assert_eq!(mark_clean(&machine).expect("edits"), 2);
    let world = machine.world.snapshot();
    machine.open().expect("everything is there");
    let report = machine.running().report.clone();
    assert_eq!((report.logs, report.logs_clean, report.logs_recovered, report.scanned_bytes), (2, 2, 0, 0));
    let crash = Step::Kill { again_after: None };
    machine.run(&[append(0, 12, 5_500), append(1, 2, 100), Step::Respond, crash]).expect("they go on");
    assert_eq!(machine.running().report.logs_recovered, 2, "they are no longer clean");

    // A missing active segment is not detected until it is read.
    let mut machine = Machine::on(world, machine.config.clone(), machine.model.clone());
    machine.world.remove_file(&live(&inspect(&machine.world, &machine.config), "t0-").path);
    assert!(machine.start(None).expect("an open"));
    assert_eq!(machine.running().report.damaged, [""; 0]);
}

/// Cuts the power after each turn of committing `edits`, and checks that the store loses nothing and keeps working.
fn crash_within(machine: &Machine, edits: &[Edit]) {
    let mut turns = 0;
    loop {
        let image = machine.world.snapshot();
        image.reseed(turns as u64);
        let groups = edits.iter().map(|edit| vec![edit.clone()]).collect();
        let done = edit(&image, &machine.config, Some(turns), |_| groups).expect("edits");
        for loss in [Loss::DropAll, Loss::KeepAll, Loss::Random, Loss::Prefix] {
            let world = image.snapshot();
            world.power_failure(loss);
            let run = || {
                let mut machine = Machine::on(world.snapshot(), machine.config.clone(), machine.model.clone());
                machine.open()?;
                machine.run(&[append(0, 9, 5_500), append(1, 1, 90), Step::Turn(turns % 7)])?;
                machine.apply(Step::PowerFailure { loss, again_after: Some(turns) })?;
                machine.run(&[append(0, 2, 500), Step::Respond, Step::Reopen])
            };
            outcome(run).unwrap_or_else(|text| panic!("{edits:?}, {turns} turns, {loss:?}: {text}"));
        }
        if done {
            return;
        }
        turns += 1;
    }
}

#[test]
fn a_crash_while_a_log_is_marked_clean_or_dirty_keeps_what_was_acknowledged() {
    let machine = closed(2);
    crash_within(&machine, &clean(&inspect(&machine.world, &machine.config)));
    mark_clean(&machine).expect("edits");
    let logs = machine.model.logs.iter().map(|log| log.id.clone());
    crash_within(&machine, &logs.map(|log| Edit::Dirty { log }).collect::<Vec<_>>());
}

#[test]
fn random_histories_with_clean_shutdowns_keep_every_invariant() {
    let mut found = 0;
    for_each_seed(24, |seed| {
        let (mut machine, _) = workload::prepare(seed, &Default::default())?;
        let mut random = Random::new(seed ^ 0x5e57);
        for _ in 0..8 {
            for _ in 0..random.below(20) {
                let step = workload::choose(&mut random, machine.model.logs.len());
                machine.apply(step)?;
            }
            machine.apply(Step::Idle)?;
            machine.close()?;
            let marked = mark_clean(&machine)?;
            if random.chance(1, 3) {
                machine.world.power_failure(workload::loss(&mut random));
            }
            machine.open()?;
            found += machine.running().report.logs_clean.min(marked);
        }
        workload::finish(&mut machine)
    });
    assert!(found > 24, "only {found} logs were found clean");
}

/// Reopens the idle active segment of log 0.
fn reopened(machine: &Machine) -> (Reopened, SegmentFile) {
    let disk = inspect(&machine.world, &machine.config);
    let segment = live(&disk, "t0-");
    let of_log = &disk.state().logs[&segment.id.log];
    let (closed, dormant) = idle_segment(&segment.id, &segment.record, of_log).expect("idle");
    let on = machine.world.open();
    (
        drive(&on, reopen_segment(&on, (&closed, &dormant), 1_024, Some(disk.state().store_incarnation)))
            .expect("a disk without faults"),
        segment,
    )
}

#[test]
fn a_reopened_log_resumes_exactly_at_its_end() {
    let machine = closed(3);
    mark_clean(&machine).expect("edits");
    let clean = inspect(&machine.world, &machine.config).state().logs[&machine.model.logs[0].id].clean.expect("idle");
    // Garbage past the end must not be taken for data after the next append.
    let path = live(&inspect(&machine.world, &machine.config), "t0-").path;
    machine.world.stale(&path, clean.end_position.0 + 700, &[0x5a; 900]);
    let (reopened, _) = reopened(&machine);
    let Reopened::Active { active } = reopened else { panic!("{reopened:?}") };
    assert_eq!((active.durable_end(), active.staged_end()), (clean.end_position, clean.end_position));
    assert!(active.announced && !active.is_new());
    let bytes = machine.world.read_file(&path).expect("its file");
    assert!(bytes[clean.end_position.0 as usize..].iter().all(|byte| *byte == 0), "the tail is zeroed");
}

#[test]
fn corruption_in_a_clean_log_fences_it_on_reopen_and_nothing_is_overwritten() {
    let machine = closed(4);
    mark_clean(&machine).expect("edits");
    let disk = inspect(&machine.world, &machine.config);
    let segment = live(&disk, "t0-");
    let all =
        strandline_tests::harness::checker::walk(disk.bytes(&segment.path).expect("its file"), segment.record.uid);
    assert!(all.last().expect("batches").1.is_mark() && all.len() > 2, "{all:?}");
    for (at, header) in all {
        let machine = Machine::on(machine.world.snapshot(), machine.config.clone(), machine.model.clone());
        machine.world.corrupt(&segment.path, at.0 + 30, 0x10);
        let before = machine.world.read_file(&segment.path);
        let (reopened, _) = reopened(&machine);
        let Reopened::Damaged { closed, edit: fenced, messages, .. } = reopened else { panic!("{at}: {reopened:?}") };
        let damage = &closed.loaded.as_ref().expect("it was read").damage;
        assert!(damage.iter().any(|damage| damage.position == at && damage.from == header.first), "{at}: {damage:?}");
        assert!(messages.iter().any(|sentence| sentence.contains(&at.to_string())), "{at}: {messages:?}");
        assert!(machine.world.read_file(&segment.path) == before, "a damaged file is kept as it is");
        machine.world.kill();
        edit(&machine.world, &machine.config, None, |_| vec![vec![*fenced]]).expect("the edit is valid");
        let state = inspect(&machine.world, &machine.config);
        assert_eq!(state.state().logs[&segment.id.log].clean, None);
    }
}
