//! Crashes replica and operator operations at every turn. Each is atomic, acknowledged ones persist, and dropped data
//! never reappears.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use strandline::config::Config;
use strandline_disk::sim::Loss;
use strandline_tests::harness::images::crash_at_sampled_turns;
use strandline_tests::harness::machine::small;
use strandline_tests::harness::seeds::outcome;
use strandline_tests::harness::{At, LogOp, Machine, Step};

/// Runs `before`, then `script` with a crash after every turn, and ends with a power failure.
fn crash_everywhere_with(config: Config, seed: u64, before: &[Step], script: &[Step]) {
    let mut machine = Machine::new(seed, config);
    let count = Rc::new(Cell::new(0));
    let run = outcome(|| {
        machine.open()?;
        machine.run(&[Step::OpenLog(0), Step::Idle])?;
        machine.run(before)?;
        machine.observer = Some(crash_at_sampled_turns(machine.config.clone(), 2, count.clone()));
        machine.run(script)?;
        machine.observer = None;
        machine.run(&[Step::Respond, Step::PowerFailure { loss: Loss::DropAll, again_after: None }])
    });
    if let Err(text) = run {
        panic!("seed {seed}: {text}");
    }
    assert!(count.get() > 0, "the script took no turn");
    eprintln!("{} crash images", count.get());
}

fn crash_everywhere(seed: u64, before: &[Step], script: &[Step]) {
    crash_everywhere_with(small(), seed, before, script);
}

const fn append(batches: usize, bytes: usize) -> Step {
    Step::Append { log: 0, batches, records: 2, bytes }
}

const fn op_step(op: LogOp) -> Step {
    Step::Operation { log: 0, op }
}

const fn truncate(back: u64) -> Step {
    op_step(LogOp::Truncate(At::Back(back)))
}

/// Three sealed segments and some batches in the fourth, two records each.
const MANY: [Step; 4] = [append(30, 5_500), Step::Idle, append(3, 400), Step::Respond];

#[test]
fn a_truncation_in_the_active_segment_is_whole_or_absent() {
    // Truncate at a batch boundary and inside a batch, dropping a little, and more than can be in flight.
    for (seed, back) in [(1, 4), (2, 5), (3, 1), (4, 38)] {
        let before = [append(10, 5_000), append(20, 60), Step::Respond];
        crash_everywhere(seed, &before, &[truncate(back), Step::Respond, append(2, 300), Step::Respond]);
    }
}

#[test]
fn a_truncation_right_after_appends_drops_them_or_none() {
    crash_everywhere(5, &[append(4, 900), Step::Respond], &[append(5, 700), truncate(3), Step::Respond, Step::Idle]);
}

#[test]
fn cr_15_cr_16_a_truncation_across_sealed_segments_leaves_the_cut_one_rewritten() {
    for (seed, back) in [(10, 40), (11, 41), (12, 25)] {
        crash_everywhere(seed, &MANY, &[truncate(back), Step::Respond, append(2, 900), Step::Respond, Step::Idle]);
    }
}

#[test]
fn a_truncation_to_the_very_start_leaves_an_empty_log() {
    let script = [op_step(LogOp::Truncate(At::Start)), Step::Respond, append(2, 900), Step::Respond, Step::Idle];
    crash_everywhere(20, &[append(3, 900), Step::Respond], &script);
    crash_everywhere(21, &MANY, &script);
}

#[test]
fn a_truncation_to_a_start_inside_a_batch_leaves_an_empty_log() {
    let trimmed = [append(4, 900), Step::Respond, op_step(LogOp::Trim(At::Back(3))), Step::Respond];
    let script = [op_step(LogOp::Truncate(At::Start)), Step::Respond, append(2, 900), Step::Respond, Step::Idle];
    crash_everywhere(22, &trimmed, &script);
    let trimmed = [append(30, 5_500), Step::Idle, op_step(LogOp::Trim(At::Back(31))), Step::Respond];
    crash_everywhere(23, &trimmed, &script);
}

#[test]
fn truncations_in_a_row_with_appends_between_never_bring_anything_back() {
    let before = [append(6, 3_000), Step::Respond];
    let twice = [truncate(3), Step::Respond, append(3, 300), Step::Respond, truncate(4), Step::Respond, append(1, 90)];
    crash_everywhere(24, &before, &twice);
    let again = [truncate(2), truncate(2), append(1, 50), truncate(1), Step::Respond, append(1, 50), Step::Respond];
    crash_everywhere(25, &before, &again);
}

#[test]
fn a_truncation_of_an_idle_log_reopens_it_first() {
    let mut config = small();
    config.idle_clean_after = Duration::from_millis(3);
    let before = [append(5, 900), Step::Idle];
    let script = [truncate(3), Step::Respond, append(1, 300), Step::Respond, Step::Idle];
    crash_everywhere_with(config.clone(), 26, &before, &script);
    // After a clean close and reopen, the active segment is not open.
    let before = [append(5, 900), Step::Idle, Step::Reopen];
    crash_everywhere_with(config, 27, &before, &script);
}

#[test]
fn an_acknowledged_trim_persists_and_its_segments_are_removed() {
    let script = [op_step(LogOp::Trim(At::PerMille(550))), Step::Respond, append(1, 100), Step::Idle];
    crash_everywhere(30, &MANY, &script);
    let all = [
        op_step(LogOp::Trim(At::Back(0))),
        Step::Respond,
        append(1, 100),
        Step::Respond,
        op_step(LogOp::Trim(At::Back(1))),
    ];
    crash_everywhere(31, &MANY, &all);
}

#[test]
fn a_seal_is_acknowledged_when_durable_and_is_idempotent() {
    let script = [
        op_step(LogOp::Seal),
        Step::Respond,
        op_step(LogOp::Seal),
        Step::Respond,
        append(1, 100),
        op_step(LogOp::Seal),
        Step::Idle,
    ];
    crash_everywhere(40, &[append(3, 900), Step::Respond], &script);
    crash_everywhere(41, &[], &script);
    crash_everywhere(42, &MANY, &script);
}

#[test]
fn a_seal_at_an_offset_drops_fences_and_seals() {
    let follow = Step::Follow { log: 0, records: 1, bytes: 90, off: 0 };
    for (seed, back) in [(43, 3), (44, 0), (45, 45)] {
        let script = [
            op_step(LogOp::SealAt(At::Back(back))),
            append(1, 90),
            Step::Respond,
            append(1, 90),
            follow,
            Step::Respond,
            op_step(LogOp::SealAt(At::Back(0))),
            op_step(LogOp::Unfence),
            Step::Respond,
            append(1, 90),
            Step::Idle,
        ];
        crash_everywhere(seed, &MANY, &script);
    }
}

#[test]
fn a_fenced_log_takes_repairs_only_and_stays_fenced() {
    let follow = |off| Step::Follow { log: 0, records: 2, bytes: 90, off };
    let script = [
        append(2, 300),
        op_step(LogOp::Fence(Some(At::Past(4)))),
        append(1, 300),
        Step::Respond,
        append(1, 300),
        follow(0),
        Step::Respond,
        follow(1),
        follow(0),
        Step::Respond,
        follow(0),
        Step::Respond,
        op_step(LogOp::Unfence),
        Step::Respond,
        append(1, 300),
        Step::Respond,
    ];
    crash_everywhere(50, &[append(1, 300), Step::Respond], &script);
}

#[test]
fn a_segment_is_deleted_only_when_it_is_the_oldest_and_sealed() {
    let script = [
        Step::DeleteSegment { log: 0, place: 1 },
        Step::DeleteSegment { log: 0, place: 0 },
        Step::DeleteSegment { log: 0, place: 2 },
        Step::Idle,
    ];
    crash_everywhere(55, &MANY, &script);
}

#[test]
fn a_deleted_log_stays_deleted_and_a_recreated_one_shows_none_of_its_data() {
    let again = [
        op_step(LogOp::Delete),
        Step::Respond,
        Step::OpenLog(0),
        Step::Respond,
        append(3, 900),
        Step::Respond,
        op_step(LogOp::Delete),
        Step::Respond,
        Step::Idle,
    ];
    crash_everywhere(60, &MANY, &again);
    crash_everywhere(61, &[], &again);
    crash_everywhere(
        62,
        &[append(30, 5_500)],
        &[op_step(LogOp::Delete), Step::Respond, Step::Idle, Step::OpenLog(0), Step::Idle],
    );
}

#[test]
fn an_index_built_again_is_what_it_was_also_after_a_crash() {
    crash_everywhere(70, &MANY, &[Step::RebuildIndex { log: 0, place: 1 }, Step::Idle]);
}
