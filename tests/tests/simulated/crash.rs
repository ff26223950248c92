//! Crashes at every turn of scripted histories, and at random points of random ones.

use crate::cases::direct;
use std::cell::Cell;
use std::rc::Rc;
use strandline::format::manifest::{Edit, RegionHeader};
use strandline::id::{Generation, SegmentId, Seq, Uid};
use strandline::manifest::state::Stage;
use strandline::{LogOptions, Offset};
use strandline_disk::BLOCK;
use strandline_disk::sim::{Loss, SECTOR, SimWorld};
use strandline_testkit::Sample;
use strandline_tests::harness::edits;
use strandline_tests::harness::images::{check_power_failure, crash_at_every_turn, crash_at_sampled_turns};
use strandline_tests::harness::machine::small;
use strandline_tests::harness::seeds::{for_each_seed, outcome};
use strandline_tests::harness::step::{At, LogOp};
use strandline_tests::harness::workload::{self, Variation};
use strandline_tests::harness::{Checked, Machine, Step};

/// Opens a store, runs `before`, then runs `script` with a crash after every turn. Returns the world before and after.
fn crash_everywhere(seed: u64, before: &[Step], script: &[Step]) -> [SimWorld; 2] {
    let mut machine = Machine::new(seed, small());
    let count = Rc::new(Cell::new(0));
    let mut from = machine.world.clone();
    let run = outcome(|| {
        machine.open()?;
        machine.run(before)?;
        from = machine.world.snapshot();
        machine.observer = Some(crash_at_sampled_turns(machine.config.clone(), 2, count.clone()));
        machine.run(script)
    });
    if let Err(text) = run {
        panic!("seed {seed}: {text}");
    }
    assert!(count.get() > 0, "the script took no turn");
    eprintln!("{} crash images", count.get());
    [from, machine.world]
}

/// The sequence number of the manifest's current region.
fn current_region(world: &SimWorld) -> u64 {
    let bytes = world.read_file("manifest/a").expect("the manifest");
    let headers = bytes.chunks(bytes.len() / 2).filter_map(|half| RegionHeader::decode(&half[..BLOCK]).ok());
    headers.map(|header| header.sequence).max().expect("a region in force")
}

const fn append(batches: usize, bytes: usize) -> Step {
    Step::Append { log: 0, batches, records: 2, bytes }
}

const CREATE_LOG: [Step; 2] = [Step::OpenLog(0), Step::Idle];

#[test]
fn a_crash_while_the_store_is_created_leaves_a_store_or_none() {
    let mut machine = Machine::new(1, small());
    machine.observer = Some(crash_at_every_turn(machine.config.clone(), 2, Rc::default()));
    outcome(|| machine.open()).expect("every crash image opens");
}

#[test]
fn a_crash_at_any_turn_of_the_first_append_keeps_what_was_acknowledged() {
    crash_everywhere(
        2,
        &CREATE_LOG,
        &[append(1, 300), Step::Respond, append(2, 3_000), Step::Turn(1), append(3, 100), Step::Idle],
    );
}

#[test]
fn a_crash_at_any_turn_of_a_roll_and_a_seal_keeps_what_was_acknowledged() {
    let fill: Vec<Step> = CREATE_LOG.into_iter().chain([append(7, 5_500), Step::Idle]).collect();
    let roll = [append(2, 5_500), Step::Turn(2), append(3, 400), Step::Respond, append(1, 100), Step::Idle];
    crash_everywhere(3, &fill, &roll);
    // Again without a preceding durable marker or idle period, and with a successor that is not ready.
    let fill: Vec<Step> = CREATE_LOG.into_iter().chain([append(8, 5_500), Step::Respond]).collect();
    crash_everywhere(4, &fill, &[append(12, 5_500), Step::Respond, Step::Idle]);
}

#[test]
fn a_crash_at_any_turn_of_the_creation_of_a_log_leaves_the_log_or_none() {
    crash_everywhere(5, &CREATE_LOG, &[Step::OpenLog(1), append(1, 200), Step::OpenLog(2), Step::Respond, Step::Idle]);
}

#[test]
fn a_crash_at_any_turn_of_closing_and_opening_keeps_what_was_acknowledged() {
    let before: Vec<Step> =
        CREATE_LOG.into_iter().chain([append(11, 5_500), Step::Idle, append(3, 500), Step::Respond]).collect();
    crash_everywhere(6, &before, &[append(2, 900), Step::Reopen, append(1, 700), Step::Respond, Step::Reopen]);
}

#[test]
fn a_crash_at_any_turn_of_a_recovery_keeps_what_was_acknowledged() {
    let before: Vec<Step> = CREATE_LOG.into_iter().chain([append(8, 5_500), Step::Respond]).collect();
    for turns in [1, 3, 6, 12] {
        let script =
            [append(4, 5_500), Step::Turn(turns), Step::Kill { again_after: None }, append(1, 99), Step::Respond];
        crash_everywhere(7 + turns as u64, &before, &script);
    }
}

#[test]
fn a_crash_at_any_turn_of_writing_a_durable_marker_keeps_what_was_acknowledged() {
    let before: Vec<Step> = CREATE_LOG.into_iter().chain([append(1, 500), Step::Respond]).collect();
    crash_everywhere(20, &before, &[Step::Idle, append(1, 500), Step::Respond, Step::Idle]);
}

#[test]
fn a_crash_while_the_manifest_switches_regions_leaves_one_or_the_other() {
    // Moving the clock back and forth by an hour makes every other append roll, for many edits with little data.
    let roll =
        [Step::Jump(3_600_000), append(1, 60), Step::Respond, Step::Jump(-3_600_000), append(1, 60), Step::Respond];
    let mut probe = Machine::new(21, small());
    probe.open().and_then(|()| probe.run(&CREATE_LOG)).expect("a fault-free run");
    let (start, mut rolls) = (current_region(&probe.world), 0);
    while current_region(&probe.world) == start {
        probe.run(&roll).expect("a fault-free run");
        rolls += 1;
    }
    let before: Vec<Step> =
        CREATE_LOG.into_iter().chain(roll.into_iter().cycle().take(roll.len() * (rolls - 1))).collect();
    let script: Vec<Step> = roll.into_iter().chain(roll).collect();
    let [from, to] = crash_everywhere(21, &before, &script).map(|world| current_region(&world));
    assert_eq!(to, from + 1, "the script is to switch regions once");
}

/// A roll writes a header block and some batches at once, and any of its sectors may survive. This tries keeping or
/// losing each single change, and keeping every prefix and suffix.
#[test]
fn a_roll_may_be_torn_at_any_sector() {
    let mut machine = Machine::new(30, small());
    let before = [Step::OpenLog(0), Step::Idle, append(8, 5_500), Step::Idle, append(1, 2_000), Step::Respond];
    machine.open().and_then(|()| machine.run(&before)).expect("a fault-free run");
    let (config, mut turn) = (machine.config.clone(), 0);
    let sample = Sample::one_in(7);
    machine.observer = Some(Box::new(move |world, model| {
        turn += 1;
        for k in (0..world.loose_changes().min(64)).filter(|k| sample.has(turn + *k as u64)) {
            let losses = [Loss::Only(k), Loss::AllBut(k), Loss::First(k), Loss::Subset(u64::MAX << k)];
            losses.iter().try_for_each(|loss| check_power_failure(world, model, &config, turn, *loss))?;
        }
        Ok(())
    }));
    let roll = [append(3, 5_500), Step::Respond, append(6, 5_500), append(5, 700), Step::Respond];
    outcome(|| machine.run(&roll)).unwrap_or_else(|text| panic!("{text}"));
}

/// A roll of which only the header block reached the disk leaves a stale base offset. If the log continues in its old
/// segment and the next roll loses its header block, using that base would hide records acknowledged in between.
#[test]
fn the_base_offset_of_a_torn_roll_never_hides_a_record() {
    // The header is the first or second unflushed block, since the previous segment's seal may come first.
    for first in [0, BLOCK / SECTOR] {
        let header = 0xff_u64 << first;
        outcome(|| tear_two_rolls(header, !header)).unwrap_or_else(|text| panic!("header from sector {first}: {text}"));
    }
}

/// Tears two rolls, keeping a different subset of each. In between, the log continues in its old segment.
fn tear_two_rolls(first: u64, second: u64) -> Checked {
    let mut machine = Machine::new(31, direct(small()));
    machine.open()?;
    // Fill the segment until a batch of 5,500 bytes no longer fits, but small ones do.
    machine.run(&[Step::OpenLog(0), Step::Idle, append(8, 5_500), Step::Idle, append(1, 3_000), Step::Respond])?;
    for kept in [first, second] {
        machine.apply(append(1, 5_500))?;
        machine.turn_until_in_flight(&["Write t0-r0-s1/data.0 at 0..", "durably"])?;
        machine.crash(|world| world.power_failure(Loss::Subset(kept)))?;
        machine.open()?;
        machine.run(&[append(1, 100), Step::Respond, Step::Idle])?;
    }
    machine.run(&[append(1, 5_500), Step::Respond, Step::Reopen])
}

/// The edit that makes a segment live may follow the edit that prepares its successor. The manifest then lists segments
/// 1 and 2 as prepared, although segment 1 has acknowledged records.
#[test]
fn a_roll_is_found_also_when_the_manifest_knows_a_later_file_already() {
    let mut machine = Machine::new(32, small());
    let run = || {
        machine.open()?;
        machine.run(&[Step::OpenLog(0), Step::Idle, append(8, 5_500), Step::Idle])?;
        // The manifest records that the log is dirty here, and the roll below.
        machine.run(&[append(1, 60), Step::Respond, append(2, 5_500)])?;
        machine.turn_until_in_flight(&["Write manifest/a"])?;
        machine.crash(|world| world.power_failure(Loss::DropAll))?;
        let segment = SegmentId { log: machine.model.logs[0].id.clone(), seq: Seq::new(2).expect("small") };
        let (uid, generation) = (Uid(77), Generation(0));
        let edit = Edit::Prepared { segment, uid, generation, size: 64 << 10, look_ahead: 20 << 10, written: false };
        edits::edit(&machine.world, &machine.config, None, |state| {
            let record = &state.logs[&machine.model.logs[0].id].segments[&Seq::new(1).expect("small")];
            assert_eq!(record.stage, Stage::Prepared, "the roll is not in the manifest yet");
            vec![vec![edit]]
        })?;
        machine.world.kill();
        machine.open()
    };
    outcome(run).unwrap_or_else(|text| panic!("{text}"));
    assert!(machine.model.logs[0].held.len() >= 11);
}

#[test]
fn random_histories_keep_every_invariant() {
    let count = if strandline_testkit::is_whole() { 80 } else { 20 };
    for_each_seed(count, |seed| workload::run(seed, 120, &Variation::default()));
}

#[test]
fn the_same_seed_twice_gives_the_same_trace() {
    let trace = |seed| {
        let (mut machine, mut random) = workload::prepare(seed, &Variation::default())?;
        for _ in 0..100 {
            let step = workload::choose(&mut random, machine.model.logs.len());
            machine.apply(step)?;
        }
        Ok(machine.world.trace_hash())
    };
    for seed in 0..20 {
        let (one, two): (Result<u64, strandline_tests::harness::Violation>, _) = (trace(seed), trace(seed));
        assert_eq!(one.expect("a fault-free run"), two.expect("a fault-free run"), "seed {seed}");
    }
    assert_ne!(trace(1).expect("a fault-free run"), trace(2).expect("a fault-free run"));
}

/// A replica of a trimmed log starts at the leader's start offset.
#[test]
fn a_nonzero_start_offset_survives_a_crash_at_any_turn() {
    let (begins_at, count) = (Offset(1_000), Rc::new(Cell::new(0)));
    let run = outcome(|| {
        let mut machine = Machine::new(19, small());
        machine.open()?;
        machine.model.log(0).start = begins_at;
        machine.observer = Some(crash_at_every_turn(machine.config.clone(), 1, count.clone()));
        let (id, options) = (machine.model.log(0).id.clone(), LogOptions { begins_at, ..LogOptions::default() });
        let mut request = machine.running().open_log_with(id, options).expect("queue capacity");
        while request.try_take().is_none() {
            machine.apply(Step::Turn(1))?;
        }
        machine.run(&[
            Step::OpenLog(0),
            Step::Respond,
            append(2, 300),
            Step::Respond,
            append(3, 5_500),
            Step::Respond,
        ])?;
        machine.run(&[
            Step::Operation { log: 0, op: LogOp::Truncate(At::Start) },
            Step::Respond,
            append(1, 90),
            Step::Reopen,
        ])?;
        machine.run(&[append(1, 90), Step::Respond])
    });
    run.unwrap_or_else(|text| panic!("{text}"));
    assert!(count.get() > 100, "{} crash images", count.get());
}
