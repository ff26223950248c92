//! Deletion cases, by case ID. They measure what removal, rolls and closing cost appends, in operations and turns.

use crate::cases::{
    CREATION, Operation, append, direct, each_start, opened, rings, seal, start_trace, started, turns_of_an_append,
    turns_until_done,
};
use strandline::config::{Config, ConfigError, Preallocate};
use strandline::{Level, Removal, Work};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Times};
use strandline_disk::{Errno, OperationKind};
use strandline_tests::harness::machine::small;
use strandline_tests::harness::seeds::outcome;
use strandline_tests::harness::{At, LogOp, Machine, Step};

const TRIM: Step = Step::Operation { log: 0, op: LogOp::Trim(At::Back(1)) };

/// Operations that free space or directory entries.
const REMOVAL: [OperationKind; 4] =
    [OperationKind::Truncate, OperationKind::Unlink, OperationKind::RemoveDirectory, OperationKind::Rename];

/// No spare pool, and a manifest large enough for a thousand segments.
fn config() -> Config {
    Config { spare_bytes_max: 0, manifest_bytes: 1 << 20, ..small() }
}

/// A store whose log 0 has this many sealed segments with one append each, and an active one.
fn with_segments(seed: u64, config: Config, segments: usize) -> Machine {
    with_segments_of(seed, config, segments, append(0))
}

fn with_segments_of(seed: u64, config: Config, segments: usize, of_each: Step) -> Machine {
    let mut machine = opened(seed, config, 2);
    for _ in 0..segments {
        machine.run(&[of_each, Step::Respond]).expect("a segment");
        seal(&mut machine, 0);
    }
    machine.run(&[append(0), append(1), Step::Idle]).expect("an active segment");
    start_trace(&machine);
    machine
}

/// Turns until this many files are removed, and calls `seen` before each turn.
fn until_removed(machine: &mut Machine, files: u64, mut seen: impl FnMut(&mut Machine)) {
    for _ in 0..200_000 {
        if machine.running().removed().files >= files {
            return;
        }
        seen(machine);
        machine.turn().expect("a turn");
    }
    panic!("{files} files are never removed: {:?}", machine.running().removed());
}

#[test]
fn dl_01_unlinks_run_in_bounded_batches_and_share_their_syncs() {
    let over = Config { removal_batch: 129, ..config() }.check();
    assert!(matches!(over, Err(ConfigError::OutOfRange { field: "removal_batch", .. })), "{over:?}");
    let segments = 256;
    for removal_batch in [1, 32, 128] {
        let config = Config { removal: Removal::Unpaced, removal_batch, ..config() };
        let mut machine = with_segments(1, config, segments);
        let (_, remover) = rings(&mut machine);
        machine.apply(TRIM).expect("a trim");
        until_removed(&mut machine, segments as u64, |_| {});
        let mut most = 0;
        each_start(&machine, |one, in_flight| {
            let unlinks = in_flight.iter().chain([one]).filter(|one| one.is(OperationKind::Unlink)).count();
            most = most.max(unlinks);
        });
        let root = |one: &&Operation| one.disk == remover && one.is(OperationKind::SyncDirectory) && one.path() == ".";
        let syncs = started(&machine).iter().filter(root).count();
        assert_eq!(most, removal_batch, "in flight at once");
        let batches = segments.div_ceil(removal_batch);
        assert!((1..=batches + 2).contains(&syncs), "{syncs} syncs of the root for batches of {removal_batch}");
    }
}

/// Removes 64 full segments, and returns how many files were being unlinked at once.
fn most_unlinks_in_flight(seed: u64, config: Config) -> usize {
    const SEGMENTS: usize = 64;
    let mut machine = with_segments_of(seed, config, SEGMENTS, FULL);
    machine.apply(TRIM).expect("a trim");
    let mut most = 0;
    until_removed(&mut machine, SEGMENTS as u64, |machine| {
        most = most.max(machine.world.pending().iter().filter(|operation| operation.contains("Unlink")).count());
    });
    most
}

/// Fills most of a segment of 1 MiB.
const FULL: Step = Step::Append { log: 0, batches: 18, records: 1, bytes: 50_000 };

/// Segments of 1 MiB.
fn large() -> Config {
    let (segment_bytes, arena_bytes) = (1 << 20, 4 << 20);
    Config { segment_bytes, arena_bytes, batch_bytes_max: 60 << 10, commit_bytes_max: 128 << 10, ..config() }
}

#[test]
fn dl_02_bytes_are_freed_one_piece_at_a_time() {
    const FILES_PER_PIECE: usize = 4;
    for seed in 1..=3 {
        let most = most_unlinks_in_flight(seed, large());
        assert!((1..=FILES_PER_PIECE).contains(&most), "seed {seed}: {most} files at once");
    }
    let most = most_unlinks_in_flight(2, Config { removal: Removal::Unpaced, ..large() });
    assert!(most > FILES_PER_PIECE, "without the governor they go as fast as the disk: {most}");
}

#[test]
fn dl_02_removal_counts_preallocated_blocks_and_skips_holes() {
    const SEGMENT_BYTES: u64 = 32 << 20;
    const PIECE_BYTES: u64 = 4 << 20;
    for preallocate in [Preallocate::Off, Preallocate::Allocated] {
        let mut machine = opened(4, Config { segment_bytes: SEGMENT_BYTES, preallocate, ..large() }, 2);
        // Over half full, so that it is not shrunk after its seal.
        for _ in 0..20 {
            machine.run(&[FULL, Step::Respond]).expect("appends");
        }
        seal(&mut machine, 0);
        machine.run(&[append(0), append(1), Step::Idle]).expect("an active segment");
        let allocated = machine.world.allocated_blocks("t0-r0-s0/data.0") as u64 * 4096;
        let length = machine.world.read_file("t0-r0-s0/data.0").expect("a file").len() as u64;
        assert!(preallocate != Preallocate::Off || length > allocated + 2 * PIECE_BYTES, "{allocated} of {length}");
        start_trace(&machine);
        machine.apply(TRIM).expect("a trim");
        let mut backlog = 0;
        let mut most_at_once = 0;
        let mut freed = 0;
        let mut freeing_steps = 0;
        until_removed(&mut machine, 1, |machine| {
            let running = machine.running();
            backlog = backlog.max(running.scheduler().backlog(Work::Removal, |backlog| backlog.bytes()));
            most_at_once = most_at_once.max(running.removed().bytes - freed);
            freeing_steps += usize::from(running.removed().bytes > freed);
            freed = running.removed().bytes;
        });
        assert_eq!((backlog, machine.running().removed().bytes), (allocated, allocated), "{preallocate:?}");
        assert!((1..=PIECE_BYTES).contains(&most_at_once), "{preallocate:?}: {most_at_once}");
        let is_step = |one: &&Operation| one.is(OperationKind::Truncate) && one.path().starts_with("t0-r0-s0");
        let steps = started(&machine).iter().filter(is_step).count();
        assert_eq!(steps, freeing_steps, "{preallocate:?}: no step is spent on the hole");
    }
}

#[test]
fn dl_02_slow_appends_throttle_removal() {
    let least = 4 << 20;
    let mut machine = with_segments_of(3, Config { removal_bytes_per_second_min: least, ..large() }, 96, FULL);
    machine.apply(TRIM).expect("a trim");
    until_removed(&mut machine, 1, |_| {});
    let before = machine.running().removed().rate;
    let when = FaultTrigger::KindOnPath(OperationKind::Write, "journal/".to_owned());
    machine.world.inject(Fault { when, what: FaultEffect::Delay(40), times: Times::Forever });
    let mut rates = vec![before];
    for _ in 0..4_000 {
        turns_of_an_append(&mut machine, 1);
        rates.push(machine.running().removed().rate);
        if machine.running().removed().waiting == 0 {
            break;
        }
    }
    let removed = machine.running().removed();
    let slowest = *rates.iter().min().expect("there are some");
    assert!(removed.held_back > 0 && slowest < before && slowest >= least, "{removed:?}, {slowest} of {before}");
}

/// Flushes one log repeatedly, while another is flushed and deleted. Operations of kind `gone` return ENOENT.
/// Returns 1 if a flush was in flight at the deletion, and otherwise 0.
fn flush_and_delete(config: Config, turns: usize, gone: Option<OperationKind>) -> usize {
    let written = |log| Step::AppendAt { log, batches: 1, records: 1, bytes: 300, level: Level::Written };
    let flush = |log| Step::UntilDurable { log, now: true };
    let mut machine = Machine::new(100 + turns as u64, config);
    machine.open().expect("an open");
    machine.run(&[Step::OpenLog(0), Step::OpenLog(1), Step::OpenLog(2), Step::Idle]).expect("logs");
    let (shard, remover) = rings(&mut machine);
    let here = "t1-r0-s0";
    if let Some(kind) = gone {
        let when = FaultTrigger::KindOnPath(kind, here.to_owned());
        machine.world.inject(Fault { when, what: FaultEffect::Errno(Errno::NOENT), times: Times::Forever });
    }
    for kind in [OperationKind::Sync, OperationKind::DurableWrite] {
        machine.world.inject(Fault {
            when: FaultTrigger::Kind(kind),
            what: FaultEffect::Delay(20),
            times: Times::Forever,
        });
    }
    start_trace(&machine);
    machine
        .run(&[written(1), written(2), Step::Respond, flush(1), flush(2), written(1), written(2), Step::Turn(turns)])
        .expect("a flush");
    let is_flush = |one: &Operation| one.is_any(&[OperationKind::Sync, OperationKind::DurableWrite]);
    let met = machine.world.pending().iter().map(|line| Operation::of(line)).filter(is_flush).count();
    machine.apply(Step::Operation { log: 1, op: LogOp::Delete }).expect("queue capacity");
    for round in 0..60 {
        let again = [written(2), flush(2), Step::Turn(1)];
        machine.run(if round % 6 == 0 { &again } else { &again[2..] }).expect("no flush fails");
    }
    machine.run(&[append(0), append(2), Step::Respond, Step::Idle]).expect("no log has failed");
    each_start(&machine, |one, in_flight| {
        let still = in_flight.iter().find(|other| other.disk == shard && other.path().starts_with(here));
        let is_removal = one.disk == remover && one.path().starts_with(here);
        assert!(!is_removal || still.is_none(), "{turns} turns, {gone:?}: {one:?} did not wait for {still:?}");
    });
    let removed = machine.running().removed();
    assert_eq!((removed.failures, removed.waiting), (0, 0), "{turns} turns, {gone:?}");
    machine.world.clear_faults();
    machine.run(&[Step::Reopen, append(0), append(2), Step::Respond]).expect("it opens again");
    met.min(1)
}

#[test]
fn dl_05_a_flush_that_races_with_a_deletion_is_not_a_disk_failure() {
    for config in [direct(config()), config()] {
        let gone = [
            None,
            Some(OperationKind::Unlink),
            Some(OperationKind::RemoveDirectory),
            Some(OperationKind::OpenDirectory),
        ];
        let met: usize = (0..24).flat_map(|turns| gone.map(|gone| flush_and_delete(config.clone(), turns, gone))).sum();
        assert!(met >= 8, "only {met} deletions met a flush");
    }
}

/// Truncation rewrites a segment and shrinking resizes one. Both race with operations that release the segment.
#[test]
fn dl_07_racing_truncations_trims_deletions_and_shrinks_leave_a_valid_outcome() {
    let (cut, trim) = (LogOp::Truncate(At::PerMille(500)), LogOp::Trim(At::PerMille(400)));
    let batches = Step::Append { log: 0, batches: 4, records: 2, bytes: 3_000 };
    let fill = Step::Append { log: 0, batches: 12, records: 2, bytes: 5_500 };
    let mut rewritten = 0;
    for turns in 0..40 {
        for (first, second) in
            [(cut, trim), (trim, cut), (LogOp::Seal, cut), (LogOp::Seal, LogOp::Delete), (cut, LogOp::Delete)]
        {
            // Use the spare pool, since a file that is still in use must not be recycled.
            let mut machine = opened(turns as u64, small(), 1);
            let run = outcome(|| {
                for _ in 0..2 {
                    machine.run(&[batches, Step::Respond])?;
                    seal(&mut machine, 0);
                }
                let op_step = |op| Step::Operation { log: 0, op };
                machine.run(&[
                    batches,
                    Step::Respond,
                    op_step(first),
                    Step::Turn(turns),
                    op_step(second),
                    append(0),
                ])?;
                machine.run(&[Step::Respond, Step::Idle])?;
                rewritten += machine.world.files().iter().filter(|(path, _)| path.ends_with("/data.1")).count();
                machine.run(&[Step::OpenLog(0), Step::Respond, fill, Step::Idle, fill, Step::Idle, Step::Reopen])
            });
            run.unwrap_or_else(|text| panic!("{first:?}, {turns} turns, {second:?}: {text}"));
            assert_eq!(machine.running().report.strays, [""; 0], "{first:?}, {turns} turns, {second:?}");
        }
    }
    assert!(rewritten > 40, "only {rewritten} segments were written again");
}

#[test]
fn dl_09_a_file_being_shrunk_or_removed_is_open_only_on_the_removers_ring() {
    for removal in [Removal::Governed, Removal::Unpaced] {
        let mut machine = with_segments_of(9, Config { removal, ..large() }, 24, FULL);
        let (shard, remover) = rings(&mut machine);
        let read = |per_mille| Step::Read { log: 0, per_mille, bytes: 60_000 };
        // Readers have files open, and one read is in flight during the trim.
        machine.run(&[read(0), read(300), read(700), Step::Respond]).expect("reads");
        for kind in REMOVAL {
            // Long enough to be seen between two turns.
            machine.world.inject(Fault {
                when: FaultTrigger::Kind(kind),
                what: FaultEffect::Delay(2),
                times: Times::Forever,
            });
        }
        let slow = Fault {
            when: FaultTrigger::Kind(OperationKind::Read),
            what: FaultEffect::Delay(5_000),
            times: Times::Once,
        };
        machine.world.inject(slow);
        machine.run(&[read(10), TRIM]).expect("a trim beside a read");
        let (mut seen, mut beside) = (0, 0);
        until_removed(&mut machine, 24, |machine| {
            // Keep the shard busy, or it would sleep until the read completes.
            machine.apply(append(1)).expect("queue capacity");
            let pending: Vec<Operation> = machine.world.pending().iter().map(|line| Operation::of(line)).collect();
            let is_read = pending.iter().any(|one| one.disk == shard && one.is(OperationKind::Read));
            for one in pending.iter().filter(|one| one.is_any(&REMOVAL)) {
                assert_eq!(one.disk, remover, "{one:?}");
                // The last close of an unlinked file frees its blocks, which must not happen on the shard's thread.
                let holders = machine.world.holders(one.path());
                assert!(!holders.contains(&shard), "{one:?}, open on {holders:?}");
                (seen, beside) = (seen + 1, beside + usize::from(is_read));
            }
        });
        assert!(beside > 0, "the read was over before anything went");
        assert!(seen >= 12, "{seen}");
    }
}

#[test]
fn dl_10_appends_beside_the_removal_of_a_thousand_segments_wait_for_none_of_it() {
    const SEGMENTS: usize = 1_000;
    let mut machine = with_segments(10, config(), SEGMENTS);
    let (shard, remover) = rings(&mut machine);
    // The simulated disk randomizes each append's latency, so compare averages.
    let alone = (0..60).map(|number| turns_of_an_append(&mut machine, number % 2)).sum::<usize>() as f64 / 60.0;
    machine.apply(Step::Idle).expect("idle");

    start_trace(&machine);
    machine.apply(TRIM).expect("a trim");
    turns_until_done(&mut machine);
    let change = started(&machine);
    let of_shard = change.iter().filter(|one| one.disk == shard).count();
    assert!(of_shard <= 8, "{of_shard} operations of the shard release {SEGMENTS} segments: {change:?}");
    assert!(!change.iter().any(|one| one.is_any(&REMOVAL)), "it is acknowledged before any removal: {change:?}");

    let (mut beside, mut appends, mut turns) = (0, 0, 0);
    while machine.running().removed().waiting > 0 || machine.running().removed().files == 0 {
        for log in [0, 1] {
            start_trace(&machine);
            (appends, turns) = (appends + 1, turns + turns_of_an_append(&mut machine, log));
            let all = started(&machine);
            let of_shard = all.iter().find(|one| one.disk == shard && one.is_any(&REMOVAL));
            assert!(of_shard.is_none(), "{of_shard:?}");
            beside += usize::from(all.iter().any(|one| one.disk == remover && one.is_any(&REMOVAL)));
        }
    }
    assert!(beside > 20, "only {beside} appends came while something was removed");
    let turns = turns as f64 / appends as f64;
    eprintln!("{turns:.2} turns, and {alone:.2} when nothing is removed");
    assert!(turns <= 1.5 * alone, "{turns:.2} turns, and {alone:.2} when nothing is removed");
    machine.apply(Step::Idle).expect("all of it");
    assert_eq!(machine.running().removed().files, SEGMENTS as u64);
}

/// The I/O of a clean close, with this many sealed segments and recently appended logs.
fn operations_of_a_close(segments: usize, dirty: usize) -> (u64, Vec<Operation>) {
    let mut machine = with_segments(11, config(), segments);
    let logs: Vec<Step> = (2..8).map(Step::OpenLog).chain([Step::Respond]).chain((2..8).map(append)).collect();
    machine.run(&logs).expect("logs");
    machine.run(&[Step::Idle]).expect("idle");
    let busy: Vec<Step> = (2..2 + dirty).map(append).chain([Step::Respond]).collect();
    machine.run(&busy).expect("appends");
    start_trace(&machine);
    let before = machine.world.operations();
    machine.close().expect("a clean close");
    let all = started(&machine);
    // Whether a journal checkpoint is due depends on the position in the ring.
    let checkpoints = all
        .iter()
        .filter(|one| {
            one.path().starts_with("journal/") && one.is(OperationKind::Write) && one.word(4).starts_with("0..")
        })
        .count();
    (machine.world.operations() - before - checkpoints as u64, all)
}

#[test]
fn dl_11_closing_costs_something_for_a_busy_log_and_nothing_for_a_sealed_segment() {
    // Closing touches no file or directory of an idle log.
    let (few, _) = operations_of_a_close(10, 1);
    let (many, all) = operations_of_a_close(800, 1);
    assert!(many <= few, "{all:?}");
    let touched = all.iter().filter(|one| one.path().starts_with("t0-")).count();
    assert_eq!(touched, 0, "an idle log is not touched: {all:?}");
    let (busy, _) = operations_of_a_close(10, 5);
    assert!(busy > few && busy <= 5 * few, "{busy} for five busy logs, {few} for one");
}

#[test]
fn dl_04_dl_14_a_roll_waits_for_no_file_no_allocation_and_no_directory() {
    // A turn takes up to 50 us, so creating a file takes tens of milliseconds.
    const DELAY: u32 = 2_000;
    for write_zeroes in [false, true] {
        let mut machine = opened(14, config(), 1);
        machine.world.set_write_zeroes(write_zeroes);
        machine.run(&[Step::Reopen, append(0), Step::Idle]).expect("an active segment and its successor");
        for kind in CREATION {
            machine.world.inject(Fault {
                when: FaultTrigger::Kind(kind),
                what: FaultEffect::Delay(DELAY),
                times: Times::Forever,
            });
        }
        start_trace(&machine);
        let big = Step::Append { log: 0, batches: 1, records: 1, bytes: 5_500 };
        let (mut took_ns, segments) = (Vec::new(), machine.world.files().len());
        for _ in 0..60 {
            let sent_ns = machine.world.now().boot_ns;
            machine.apply(big).expect("queue capacity");
            turns_until_done(&mut machine);
            took_ns.push(machine.world.now().boot_ns - sent_ns);
            // As when a log is appended to once a second.
            machine.apply(Step::Idle).expect("idle");
        }
        let rolls = machine.world.files().len() - segments;
        let made = started(&machine).iter().filter(|one| one.is(OperationKind::CreateDirectory)).count();
        let longest = *took_ns.iter().max().expect("some");
        assert!(rolls >= 4 && made >= 4, "{rolls} rolls, {made} directories");
        assert!(longest < 5_000_000, "an append took {longest} ns: {took_ns:?}");
    }
}
