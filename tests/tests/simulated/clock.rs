//! A wrong wall clock triggers no roll, and durable clock state changes atomically under a crash at any turn.

use super::cases::{response_of, send};
use std::time::Duration;
use strandline::config::Config;
use strandline::id::Seq;
use strandline::manifest::ManifestError;
use strandline::pending::Pending;
use strandline::simulation::{Command, Operation, OperationResult};
use strandline::{LogInfo, OperationError, Restamped, SegmentState};
use strandline_disk::Errno;
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, SimWorld, Times};
use strandline_tests::harness::files::Disk;
use strandline_tests::harness::machine::small;
use strandline_tests::harness::{At, LogOp, Machine, Step};

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
const YEAR: u64 = 365 * DAY;
const LOSSES: [Loss; 4] = [Loss::DropAll, Loss::KeepAll, Loss::Random, Loss::Prefix];

const APPEND: Step = Step::Append { log: 0, batches: 1, records: 2, bytes: 300 };
const SEAL: Step = Step::Operation { log: 0, op: LogOp::Seal };
const FORWARD: Step = Step::Jump(YEAR as i64);
const BACK: Step = Step::Jump(-(YEAR as i64));

pub(super) fn opened(seed: u64, config: Config) -> Machine {
    let mut machine = Machine::new(seed, config);
    machine.open().expect("an open");
    machine.run(&[Step::OpenLog(0), Step::Respond, APPEND, Step::Idle]).expect("an append");
    machine
}

/// The age at which segments roll here. It is long because an idle simulation skips minutes.
const AGE: u64 = 12 * HOUR;

/// A store whose segments roll by age. Its log is marked clean either soon or never.
fn rolling(seed: u64, goes_clean: bool) -> Machine {
    let idle_clean_after = if goes_clean { Duration::from_millis(3) } else { Duration::from_secs(86_400) };
    opened(seed, Config { segment_max_age: Some(Duration::from_millis(AGE)), idle_clean_after, ..small() })
}

fn info(machine: &mut Machine) -> LogInfo {
    machine.info(0).expect("a response").expect("statistics")
}

fn states(machine: &mut Machine) -> Vec<SegmentState> {
    info(machine).segments.iter().map(|segment| segment.state).collect()
}

/// Advances both clocks, and lets the store do the work that is due.
fn advance_ms(machine: &mut Machine, ms: u64) {
    machine.world.let_pass(ms);
    machine.run(&[Step::Turn(4), Step::Idle]).expect("time goes by");
}

fn begin_saving(machine: &mut Machine, wall_ms: u64) -> Pending<OperationResult<()>> {
    send(machine, 0, |_, reply, admitted| Command::SureTime { wall_ms, reply, admitted })
}

fn begin_restamping(machine: &mut Machine, seq: u32) -> Pending<OperationResult<Restamped>> {
    let seq = Seq::new(seq).expect("small");
    send(machine, 0, |log, reply, admitted| Command::Operation {
        log,
        operation: Operation::RestampSeal { seq, reply },
        admitted,
    })
}

fn save(machine: &mut Machine, wall_ms: u64) -> OperationResult<()> {
    let pending = begin_saving(machine, wall_ms);
    response_of(machine, pending)
}

fn restamp(machine: &mut Machine, seq: u32) -> OperationResult<Restamped> {
    let pending = begin_restamping(machine, seq);
    response_of(machine, pending)
}

/// Segment 0 was sealed while the clock was a year ahead, and segment 1 is active.
fn sealed_in_the_future(seed: u64) -> Machine {
    let mut machine = opened(seed, small());
    machine.run(&[FORWARD, SEAL, Step::Respond, BACK, APPEND, Step::Idle]).expect("a wrong clock");
    machine
}

fn sealed_at_ms(machine: &mut Machine) -> u64 {
    info(machine).segments[0].sealed_at_ms.expect("it is sealed")
}

/// The trusted time and the first segment's seal time, as stored in the manifest.
fn stored_times(world: &SimWorld, machine: &Machine) -> (Option<u64>, Option<u64>) {
    let disk = Disk::inspect(world, &machine.config).expect("a manifest");
    let sealed = disk.segments().first().and_then(|segment| match segment.record.stage {
        strandline::manifest::state::Stage::Sealed { closing, .. } => Some(closing.sealed_at_ms),
        _ => None,
    });
    (disk.state().clock_sure_ms, sealed)
}

/// Waits for a response. Also returns a snapshot of every turn until shortly after it, each with whether the response
/// had arrived.
pub(super) fn snapshots<T>(machine: &mut Machine, mut pending: Pending<T>) -> (T, Vec<(SimWorld, bool)>) {
    let (mut reply, mut behind, mut snapshots) = (None, 0, Vec::new());
    machine.world.keep_moments(true);
    while behind < 5 {
        for index in machine.running().next_round() {
            machine.world.keep_moments(true);
            machine.running().turn_shard(index).expect("the ring works");
            reply = reply.or_else(|| pending.try_take());
            let known = reply.is_some();
            snapshots.extend(machine.world.take_moment().map(|moment| (moment, known)));
            snapshots.push((machine.world.snapshot(), known));
        }
        behind += usize::from(reply.is_some());
        assert!(snapshots.len() < 1_000, "1,000 snapshots are enough");
    }
    machine.world.keep_moments(false);
    (reply.expect("a response"), snapshots)
}

/// Crashes each snapshot in every way, and recovers it twice. `is_right` receives the recovered machine, and whether
/// the response had arrived.
pub(super) fn crash_everywhere(
    machine: &Machine,
    seed: u64,
    snapshots: Vec<(SimWorld, bool)>,
    mut is_right: impl FnMut(&mut Machine, bool) -> bool,
) -> usize {
    let mut images = 0;
    for (turn, (world, responded)) in snapshots.into_iter().enumerate() {
        let killed = world.snapshot();
        killed.kill();
        let crashed = LOSSES.map(|loss| world.crash_image(seed + turn as u64, loss));
        for (which, image) in crashed.into_iter().chain([killed]).enumerate() {
            let mut found = Machine::on(image, machine.config.clone(), machine.model.clone());
            for _ in 0..2 {
                found.open().expect("it opens, and holds what it did");
                assert!(
                    is_right(&mut found, responded),
                    "seed {seed}, turn {turn}, way {which}, answered: {responded}"
                );
                found.crash(|world| world.power_failure(Loss::DropAll)).expect("every request has a response");
            }
            images += 1;
        }
    }
    images
}

/// Fails each I/O of `work` in turn, once or from then on. `work` checks its own result.
pub(super) fn fail_everywhere(begin: impl Fn(u64) -> Machine, work: impl Fn(&mut Machine, Option<u64>)) {
    let mut machine = begin(0);
    let start = machine.world.operations();
    work(&mut machine, None);
    let operations = machine.world.operations() - start;
    assert!(operations > 1, "{operations} operations");
    for k in 1..=operations + 1 {
        for errno in [Errno::IO, Errno::NOSPC] {
            for times in [Times::Once, Times::Forever] {
                let mut machine = begin(k);
                machine.tolerant = true;
                machine.world.inject(Fault {
                    when: FaultTrigger::KthOperation(k),
                    what: FaultEffect::Errno(errno),
                    times,
                });
                work(&mut machine, Some(k));
            }
        }
    }
}

#[test]
fn a_clock_that_jumped_a_year_suspends_rolls_until_it_is_corrected() {
    for goes_clean in [false, true] {
        let mut machine = rolling(1, goes_clean);
        machine.run(&[FORWARD, Step::Idle]).expect("a jump");
        assert_eq!(states(&mut machine), [SegmentState::Active], "marked clean: {goes_clean}");
        // An append meanwhile starts no new segment either, and the store does not busy-loop.
        machine.run(&[APPEND, Step::Idle]).expect("an append");
        let before_ns = machine.world.now().boot_ns;
        machine.apply(Step::Turn(10)).expect("turns");
        let waited_ns = machine.world.now().boot_ns - before_ns;
        assert!(waited_ns > 60_000_000_000, "10 turns took {waited_ns} ns");
        assert_eq!(states(&mut machine), [SegmentState::Active], "marked clean: {goes_clean}");
        machine.run(&[BACK, Step::Idle]).expect("it is right again");
        assert_eq!(states(&mut machine), [SegmentState::Active], "marked clean: {goes_clean}");
        advance_ms(&mut machine, AGE);
        assert_eq!(states(&mut machine), [SegmentState::Sealed], "marked clean: {goes_clean}");
        machine.run(&[APPEND, Step::Idle]).expect("an append");
        advance_ms(&mut machine, AGE);
        assert_eq!(states(&mut machine), [SegmentState::Sealed, SegmentState::Sealed], "rolls go on");
    }
}

#[test]
fn a_clock_that_jumped_rolls_again_when_an_operator_has_confirmed_it() {
    for goes_clean in [false, true] {
        let mut machine = rolling(2, goes_clean);
        machine.run(&[FORWARD, Step::Idle]).expect("a jump");
        assert_eq!(states(&mut machine), [SegmentState::Active]);
        let now = machine.world.now();
        machine.running().clock().confirm(now);
        machine.apply(Step::Idle).expect("time for a roll");
        assert_eq!(states(&mut machine), [SegmentState::Sealed], "marked clean: {goes_clean}");
    }
}

#[test]
fn a_clock_that_jumped_by_five_minutes_rolls_and_one_that_jumped_by_more_does_not() {
    for (ahead_ms, state) in [(5 * MINUTE, SegmentState::Sealed), (5 * MINUTE + 1, SegmentState::Active)] {
        let mut machine = rolling(3, false);
        machine.apply(Step::Jump(ahead_ms as i64)).expect("a jump");
        advance_ms(&mut machine, AGE);
        assert_eq!(states(&mut machine), [state], "{ahead_ms} ms");
    }
}

#[test]
fn after_more_than_a_day_of_downtime_nothing_rolls_for_an_hour_unless_a_later_time_was_saved() {
    for kept in [false, true] {
        let mut machine = rolling(4, false);
        if kept {
            let wall_ms = machine.world.now().wall_ms;
            save(&mut machine, wall_ms + 2 * DAY).expect("saved");
        }
        machine.close().expect("a clean close");
        machine.world.jump_clock((2 * DAY + HOUR) as i64);
        let opened_ns = machine.world.now().boot_ns;
        machine.open().expect("an open");
        let until = |machine: &mut Machine, minutes: u64| {
            let passed_ms = (machine.world.now().boot_ns - opened_ns) / 1_000_000;
            machine.world.let_pass((minutes * MINUTE).saturating_sub(passed_ms));
            machine.apply(Step::Turn(4)).expect("turns");
            states(machine)
        };
        let state = if kept { SegmentState::Sealed } else { SegmentState::Active };
        if kept {
            machine.apply(Step::Idle).expect("time for a seal");
        }
        for minutes in [1, 30, 50] {
            assert_eq!(until(&mut machine, minutes), [state], "kept: {kept}, {minutes} minutes");
        }
        until(&mut machine, 60);
        machine.apply(Step::Idle).expect("time for a seal");
        assert_eq!(states(&mut machine), [SegmentState::Sealed], "kept: {kept}");
    }
}

/// A store whose clock has jumped this far, after a clean close and a reboot that took an hour.
fn rebooted_after_a_jump(jump_ms: i64) -> Machine {
    let mut machine = opened(5, small());
    advance_ms(&mut machine, HOUR);
    let wall_ms = machine.world.now().wall_ms;
    save(&mut machine, wall_ms).expect("saved");
    machine.apply(Step::Jump(jump_ms)).expect("a jump");
    machine.close().expect("a clean close");
    let before = machine.world.now();
    machine.world.power_failure(Loss::DropAll);
    let after = machine.world.now();
    assert!(after.boot_ns < before.boot_ns);
    machine.world.jump_clock((before.wall_ms + HOUR) as i64 - after.wall_ms as i64);
    machine
}

fn is_trusted(machine: &mut Machine) -> bool {
    let now = machine.world.now();
    machine.running().clock().believes(now)
}

#[test]
fn a_jump_outlasts_a_reboot_until_the_clock_returns() {
    for jump_ms in [10 * MINUTE as i64, 20 * HOUR as i64, -20 * HOUR as i64, YEAR as i64] {
        let mut machine = rebooted_after_a_jump(jump_ms);
        machine.open().expect("an open");
        advance_ms(&mut machine, 2 * HOUR);
        assert!(!is_trusted(&mut machine), "{jump_ms}");
        machine.apply(Step::Reopen).expect("an open");
        assert!(!is_trusted(&mut machine), "{jump_ms}");
        machine.world.jump_clock(-jump_ms);
        assert!(is_trusted(&mut machine), "{jump_ms}");
    }
}

#[test]
fn a_clock_that_a_reboot_has_corrected_is_trusted() {
    for jump_ms in [20 * HOUR as i64, -20 * HOUR as i64, YEAR as i64] {
        let mut machine = rebooted_after_a_jump(jump_ms);
        machine.world.jump_clock(-jump_ms);
        machine.open().expect("an open");
        assert!(is_trusted(&mut machine), "{jump_ms}");
    }
}

#[test]
fn the_correction_of_a_clock_that_was_wrong_at_open_is_not_remembered_as_a_jump() {
    let mut machine = opened(6, small());
    let wall_ms = machine.world.now().wall_ms;
    save(&mut machine, wall_ms).expect("saved");
    machine.close().expect("a clean close");
    machine.world.jump_clock(-(YEAR as i64));
    machine.open().expect("an open");
    machine.run(&[FORWARD, Step::Reopen]).expect("a correction");
    assert!(is_trusted(&mut machine));
}

#[test]
fn the_trusted_time_is_old_or_new_after_a_crash_at_any_turn() {
    for (seed, old) in [(10, None), (11, Some(1_000)), (12, Some(u64::MAX - 1))] {
        let mut machine = opened(seed, small());
        old.into_iter().for_each(|old| save(&mut machine, old).expect("saved"));
        let new = machine.world.now().wall_ms;
        let pending = begin_saving(&mut machine, new);
        let (reply, snapshots) = snapshots(&mut machine, pending);
        assert_eq!((reply, machine.running().clock().sure_ms()), (Ok(()), Some(new)));
        let mut seen = [false; 2];
        let images = crash_everywhere(&machine, seed, snapshots, |found, responded| {
            let kept = found.running().clock().sure_ms();
            seen[usize::from(kept == Some(new))] = true;
            kept == Some(new) || (!responded && kept == old)
        });
        assert!(images > 20 && seen == [true; 2], "{images} images, {seen:?}");
    }
}

#[test]
fn saving_the_trusted_time_reports_its_outcome_under_any_fault() {
    let begin = |seed| opened(seed, small());
    fail_everywhere(begin, |machine, k| {
        let new = machine.world.now().wall_ms;
        let kept = save(machine, new);
        let known = machine.running().clock().sure_ms();
        match &kept {
            Ok(()) => assert_eq!(known, Some(new), "operation {k:?}"),
            Err(OperationError::Manifest(ManifestError::Disk(_))) => assert_eq!(known, None, "operation {k:?}"),
            Err(error) => panic!("operation {k:?}: {error}"),
        }
        machine.world.clear_faults();
        machine.crash(|world| world.power_failure(Loss::DropAll)).expect("every request has a response");
        machine.open().expect("an open");
        let found = machine.running().clock().sure_ms();
        assert!(found == Some(new) || (kept.is_err() && found.is_none()), "operation {k:?}: {found:?}");
    });
}

#[test]
fn a_seal_time_that_was_restamped_is_the_old_or_the_new_one_after_a_crash_at_any_turn() {
    for seed in [20, 21] {
        let mut machine = sealed_in_the_future(seed);
        let old = sealed_at_ms(&mut machine);
        assert!(old > machine.world.now().wall_ms + 300 * DAY);
        let pending = begin_restamping(&mut machine, 0);
        let (reply, snapshots) = snapshots(&mut machine, pending);
        let restamped = reply.expect("restamped");
        let new = restamped.sealed_at_ms;
        let now_ms = machine.world.now().wall_ms;
        assert!(restamped.before_ms == old && (now_ms - HOUR..=now_ms).contains(&new), "{restamped:?}");
        assert_eq!(sealed_at_ms(&mut machine), new, "the inventory says so at once");
        assert_eq!(stored_times(&machine.world, &machine).1, Some(new), "and so does the manifest");
        let mut seen = [false; 2];
        let images = crash_everywhere(&machine, seed, snapshots, |found, responded| {
            let recovered_ms = sealed_at_ms(found);
            seen[usize::from(recovered_ms == new)] = true;
            recovered_ms == new || (!responded && recovered_ms == old)
        });
        assert!(images > 20 && seen == [true; 2], "{images} images, {seen:?}");
    }
}

#[test]
fn restamping_a_seal_reports_its_outcome_under_any_fault() {
    fail_everywhere(sealed_in_the_future, |machine, k| {
        let old = sealed_at_ms(machine);
        let reply = restamp(machine, 0);
        if !matches!(&reply, Ok(_) | Err(OperationError::Manifest(ManifestError::Disk(_)))) {
            panic!("operation {k:?}: {reply:?}");
        }
        machine.world.clear_faults();
        machine.crash(|world| world.power_failure(Loss::DropAll)).expect("every request has a response");
        machine.open().expect("an open");
        let found = sealed_at_ms(machine);
        match reply {
            Ok(restamped) => assert_eq!(found, restamped.sealed_at_ms, "operation {k:?}"),
            Err(_) => assert!(found == old || found < old - 300 * DAY, "operation {k:?}: {found}"),
        }
    });
}

/// An untrusted clock must not backdate a seal, or the segment would expire once the clock is corrected.
#[test]
fn a_clock_that_is_a_year_behind_does_not_backdate_seals_or_truncations() {
    const CUT: Step = Step::Operation { log: 0, op: LogOp::Truncate(At::PerMille(500)) };
    let hours: [&[Step]; 3] = [
        &[BACK, APPEND, SEAL, Step::Respond, FORWARD],
        &[BACK, Step::Reopen, APPEND, SEAL, Step::Respond, FORWARD],
        &[SEAL, Step::Respond, BACK, CUT, Step::Respond, FORWARD],
    ];
    for hour in hours {
        let mut machine = opened(40, small());
        machine.run(&[APPEND, Step::Idle]).expect("something to cut");
        let before_ms = machine.world.now().wall_ms;
        save(&mut machine, before_ms).expect("saved");
        machine.run(hour).expect("a wrong clock");
        machine.apply(Step::Idle).expect("it is right again");
        let (sealed_ms, now_ms) = (sealed_at_ms(&mut machine), machine.world.now().wall_ms);
        assert!((before_ms..=now_ms).contains(&sealed_ms), "{hour:?}: {before_ms} {sealed_ms} {now_ms}");
        machine.apply(Step::Reopen).expect("an open");
        assert_eq!(sealed_at_ms(&mut machine), sealed_ms);
    }
}

#[test]
fn an_invalid_restamp_is_rejected_with_the_seal_time_and_advice() {
    let mut machine = sealed_in_the_future(30);
    let old = sealed_at_ms(&mut machine);
    let refused = restamp(&mut machine, 1);
    assert!(matches!(refused, Err(OperationError::NotSealed { .. })), "{refused:?}");
    let refused = restamp(&mut machine, 7);
    assert!(matches!(refused, Err(OperationError::NoSuchSegment { .. })), "{refused:?}");
    // Restamping is rejected while the clock is untrusted.
    machine.apply(Step::Jump(6 * MINUTE as i64)).expect("a jump");
    let held = restamp(&mut machine, 0).expect_err("the clock is held");
    assert!(matches!(held, OperationError::ClockHeld { .. }), "{held:?}");
    machine.apply(Step::Jump(-6 * MINUTE as i64)).expect("it is back");
    for words in ["t0", &old.to_string(), "confirm"] {
        assert!(held.to_string().contains(words), "{held}");
    }
    assert_eq!(sealed_at_ms(&mut machine), old, "nothing was changed");
    let new = restamp(&mut machine, 0).expect("restamped").sealed_at_ms;
    let again = restamp(&mut machine, 0).expect_err("the seal time is correct now");
    assert!(matches!(again, OperationError::SealTimeNotAhead { .. }), "{again:?}");
    for words in ["t0", &new.to_string(), "nothing to restamp"] {
        assert!(again.to_string().contains(words), "{again}");
    }
    machine.apply(Step::Reopen).expect("an open");
    assert_eq!(sealed_at_ms(&mut machine), new);
}

#[test]
fn a_seal_time_is_restamped_only_if_it_is_more_than_ten_minutes_ahead() {
    for (ahead_ms, restamped) in [(10 * MINUTE, false), (10 * MINUTE + 1, true)] {
        let mut machine = opened(31, small());
        machine.run(&[SEAL, Step::Respond, Step::Idle]).expect("a seal");
        // Simulate a tolerated backward step of the clock, after larger ones that were confirmed.
        let sealed_ms = sealed_at_ms(&mut machine);
        let now = machine.world.now();
        machine.world.jump_clock(sealed_ms as i64 - ahead_ms as i64 - now.wall_ms as i64);
        let now = machine.world.now();
        machine.running().clock().confirm(now);
        assert_eq!(sealed_ms - now.wall_ms, ahead_ms);
        assert_eq!(restamp(&mut machine, 0).is_ok(), restamped, "{ahead_ms} ms");
    }
}
