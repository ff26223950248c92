//! Files that are not recycled are removed in steps and batches, despite crashes and individual files that fail.

use crate::cases::direct;
use std::cell::Cell;
use std::rc::Rc;
use strandline::config::Config;
use strandline::simulation::AppendPosition;
use strandline::{AppendError, Level, Removal};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Times};
use strandline_disk::{Errno, OperationKind};
use strandline_tests::harness::files::Disk;
use strandline_tests::harness::images::crash_at_every_turn;
use strandline_tests::harness::machine::{batch_of, small};
use strandline_tests::harness::seeds::outcome;
use strandline_tests::harness::{At, Checked, LogOp, Machine, Step};

const TRIM: Step = Step::Operation { log: 0, op: LogOp::Trim(At::Back(2)) };

/// No spare pool, and segments large enough to be removed in several steps.
fn config() -> Config {
    let mut config = small();
    config.segment_bytes = 1 << 20;
    config.batch_bytes_max = 60 << 10;
    config.commit_bytes_max = 128 << 10;
    config.spare_bytes_max = 0;
    config.arena_bytes = 4 << 20;
    config
}

/// A log of about three segments.
fn filled(seed: u64, config: Config) -> Machine {
    let mut machine = Machine::new(seed, config);
    let append = Step::Append { log: 0, batches: 10, records: 1, bytes: 50_000 };
    let run = machine.open().and_then(|()| machine.run(&[Step::OpenLog(0), Step::Idle]));
    run.and_then(|()| (0..6).try_for_each(|_| machine.run(&[append, Step::Idle]))).expect("a fault-free run");
    machine
}

fn trim(machine: &mut Machine) -> Checked {
    machine.world.keep_trace(true);
    machine.run(&[TRIM, Step::Respond, Step::Idle])
}

/// The trace lines that contain all of `parts`, in order.
fn trace_lines(machine: &Machine, parts: &[&str]) -> Vec<String> {
    let trace = machine.world.trace();
    trace.into_iter().filter(|line| parts.iter().all(|part| line.contains(part))).collect()
}

fn released(machine: &Machine) -> usize {
    Disk::inspect(&machine.world, &machine.config).expect("a manifest").state().released.len()
}

fn exists(machine: &Machine, path: &str) -> bool {
    machine.world.read_file(path).is_some()
}

#[test]
fn dl_03_a_file_is_shrunk_in_steps_before_it_is_unlinked() {
    let mut machine = filled(1, config());
    trim(&mut machine).expect("a trim");
    let steps = trace_lines(&machine, &["start", "Truncate", "t0-r0-s0/data.0"]);
    assert!(!steps.is_empty());
    assert_eq!(trace_lines(&machine, &["start", "Unlink", "t0-r0-s0/data.0"]).len(), 1);
    assert!(!exists(&machine, "t0-r0-s0/data.0") && !exists(&machine, "t0-r0-s1/data.0"));
    assert_eq!(released(&machine), 0);
}

#[test]
fn without_pacing_files_are_unlinked_at_once() {
    let mut machine = filled(2, Config { removal: Removal::Unpaced, ..config() });
    trim(&mut machine).expect("a trim");
    assert_eq!(trace_lines(&machine, &["Truncate", "data.0"]), [""; 0]);
    assert!(!exists(&machine, "t0-r0-s0/data.0") && !exists(&machine, "t0-r0-s1/data.0"));
}

#[test]
fn os_11_enoent_counts_as_removed() {
    for what in [OperationKind::Unlink, OperationKind::RemoveDirectory, OperationKind::OpenDirectory] {
        let mut machine = filled(3, config());
        let absent = FaultEffect::Errno(Errno::NOENT);
        let when = FaultTrigger::KindOnPath(what, "t0-r0-s0".to_owned());
        machine.world.inject(Fault { when, what: absent, times: Times::Once });
        trim(&mut machine).expect("a trim");
        assert_eq!(released(&machine), 0, "{what:?}");
    }
}

#[test]
fn a_failing_removal_is_retried_and_blocks_no_other() {
    let mut machine = filled(4, config());
    let when = FaultTrigger::KindOnPath(OperationKind::Unlink, "t0-r0-s0/data.0".to_owned());
    machine.world.inject(Fault { when, what: FaultEffect::Errno(Errno::ACCESS), times: Times::Forever });
    machine.world.keep_trace(true);
    machine.run(&[TRIM, Step::Respond]).expect("a trim");
    // The unlink is retried forever, so the disk never becomes idle.
    for _ in 0..300 {
        machine.turn().expect("a turn");
    }
    let attempts = trace_lines(&machine, &["start", "Unlink", "t0-r0-s0/data.0"]).len();
    assert!((2..60).contains(&attempts), "{attempts}");
    assert!(exists(&machine, "t0-r0-s0/data.0") && !exists(&machine, "t0-r0-s1/data.0"));
    assert_eq!(released(&machine), 1);
    machine.world.clear_faults();
    machine.run(&[Step::Idle]).expect("the background");
    assert!(!exists(&machine, "t0-r0-s0/data.0"));
    assert_eq!(released(&machine), 0);
}

#[test]
fn a_hard_linked_file_is_only_unlinked() {
    let mut machine = filled(5, Config { spare_bytes_max: 1 << 30, ..config() });
    let when = FaultTrigger::KindOnPath(OperationKind::Open, "t0-r0-s0/data.0".to_owned());
    machine.world.inject(Fault { when, what: FaultEffect::Errno(Errno::MLINK), times: Times::Once });
    trim(&mut machine).expect("a trim");
    for kind in ["Truncate", "Write", "Rename"] {
        assert_eq!(trace_lines(&machine, &[kind, "t0-r0-s0/data.0"]), [""; 0]);
    }
    assert!(!exists(&machine, "t0-r0-s0/data.0"));
    assert_eq!(released(&machine), 0);
}

#[test]
fn a_crash_at_any_turn_of_a_removal_in_steps_keeps_what_was_acknowledged() {
    let count = Rc::new(Cell::new(0));
    let mut machine = filled(6, config());
    let run = outcome(|| {
        machine.observer = Some(crash_at_every_turn(machine.config.clone(), 1, count.clone()));
        machine.run(&[TRIM, Step::Respond, Step::Idle])
    });
    if let Err(text) = run {
        panic!("{text}");
    }
    eprintln!("{} crash images", count.get());
    assert!(count.get() > 50);
}

#[test]
fn what_closing_interrupts_is_finished_after_the_next_open() {
    let mut machine = filled(7, config());
    let run = outcome(|| {
        machine.world.keep_trace(true);
        machine.apply(TRIM)?;
        machine.turn_until_in_flight(&["Truncate", "t0-r0-s0/data.0"])?;
        machine.crash(|world| world.kill())?;
        machine.open()?;
        machine.apply(Step::Idle)
    });
    run.unwrap_or_else(|text| panic!("{text}"));
    assert_eq!(released(&machine), 0);
    assert!(!exists(&machine, "t0-r0-s0/data.0"));
    let mut machine = filled(8, config());
    let run = outcome(|| {
        machine.run(&[TRIM, Step::Respond, Step::Reopen])?;
        assert!(released(&machine) > 0 || !exists(&machine, "t0-r0-s0/data.0"));
        machine.apply(Step::Idle)
    });
    run.unwrap_or_else(|text| panic!("{text}"));
    assert_eq!(released(&machine), 0);
}

/// Any failed flush may have lost the data of concurrent appends, so their logs fail. With the journal, the frame is
/// written again instead.
#[test]
fn a_failed_flush_of_the_remover_fails_logs_with_writes_in_flight() {
    for (config, fails) in [(direct(config()), true), (config(), false)] {
        let mut machine = filled(9, config);
        machine.tolerant = true;
        let when = FaultTrigger::KthOf(OperationKind::SyncDirectory, 1);
        machine.world.inject(Fault { when, what: FaultEffect::Errno(Errno::IO), times: Times::Once });
        let append = Step::Append { log: 0, batches: 1, records: 1, bytes: 100 };
        let run = outcome(|| {
            machine.apply(TRIM)?;
            while machine.world.faults_fired() == 0 {
                machine.run(&[append, Step::Turn(1)])?;
            }
            machine.run(&[append, Step::Respond])
        });
        run.unwrap_or_else(|text| panic!("{text}"));
        let queue = machine.running().queues[0].clone();
        let (log, batch) = (machine.running().opened[&0].1.number, batch_of(1 << 40, 1, 100));
        let mut pending = queue.append(log, batch, Level::Durable, AppendPosition::Next).expect("queue capacity");
        let reply = loop {
            machine.turn().expect("a turn");
            if let Some(reply) = pending.try_take() {
                break reply;
            }
        };
        assert!(
            matches!((fails, &reply), (true, Err(AppendError::Latched { .. })) | (false, Ok(_))),
            "{fails}: {reply:?}"
        );
    }
}
