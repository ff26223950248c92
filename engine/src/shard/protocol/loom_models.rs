//! Loom models of the command queue, including shard exit.

use super::model_support::{append, serve_all, take};
use super::{Admitted, Class, Command, Queue, Refused};
use super::{LogInfo, OperationResult};
use crate::config::Config;
use crate::error::{AppendError, OperationError};
use crate::log::acks::Ledger;
use crate::pending::{Pending, pair};
use loom::sync::atomic::{AtomicUsize, Ordering};
use loom::thread;
use std::sync::Arc;
use strandline_disk::Doorbell;

type Response = OperationResult<Vec<LogInfo>>;

fn queue(outstanding_max: usize) -> Arc<Queue> {
    let config = Config { outstanding_max, ..Config::new("nowhere") }.check().expect("a configuration that works");
    Queue::new(&config, Doorbell::silent())
}

/// Bounds preemptions, because the event listener list makes the full state space too large.
fn bounded(preemptions: usize, model: impl Fn() + Send + Sync + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(preemptions);
    builder.max_branches = 20_000;
    builder.check(model);
}

fn request(queue: &Queue, admitted: Admitted) -> Pending<Response> {
    let (reply, pending) = pair();
    queue.push(Command::Inventory { reply, admitted });
    pending
}

#[test]
fn loom_admission_respects_the_limit_and_admits_one_caller() {
    bounded(4, || {
        let queue = queue(1);
        let inside = Arc::new(AtomicUsize::new(0));
        let caller = || {
            let (queue, inside) = (queue.clone(), inside.clone());
            move || match queue.admit(Class::Control) {
                Ok(admitted) => {
                    assert_eq!(inside.fetch_add(1, Ordering::Relaxed), 0, "two within a limit of one");
                    inside.fetch_sub(1, Ordering::Relaxed);
                    drop(admitted);
                    true
                }
                Err(refused) => {
                    assert!(matches!(refused, Refused::Overloaded(..)));
                    false
                }
            }
        };
        let other = thread::spawn(caller());
        let admitted = [caller()(), other.join().expect("the other caller")];
        assert!(admitted.contains(&true));
        assert_eq!(queue.outstanding(), (0, 0));
    });
}

#[test]
fn loom_a_command_that_races_with_shard_exit_gets_a_response() {
    bounded(4, || {
        let queue = queue(1);
        let ending = queue.clone();
        let shard = thread::spawn(move || ending.abandon());
        let pending = request(&queue, queue.admit(Class::Control).expect("capacity"));
        assert!(matches!(pending.wait(), Err(OperationError::ShardGone)));
        shard.join().expect("the shard");
        assert_eq!(queue.outstanding(), (0, 0));
    });
}

/// Negative control: a push that skips the shard-exit check deadlocks. Runs in a child process, since loom aborts.
#[test]
fn loom_a_push_without_the_shard_exit_check_is_detected() {
    const CHILD: &str = "STRANDLINE_LOOM_BROKEN";
    const NAME: &str = "shard::protocol::loom_models::loom_a_push_without_the_shard_exit_check_is_detected";
    if std::env::var_os(CHILD).is_none() {
        let program = std::env::current_exe().expect("this program");
        let child = std::process::Command::new(program).args([NAME, "--exact", "--nocapture"]).env(CHILD, "1").output();
        let child = child.expect("a child");
        let stderr = String::from_utf8_lossy(&child.stderr).into_owned();
        assert!(!child.status.success() && stderr.contains("deadlock"), "{}: {stderr}", child.status);
        return;
    }
    crate::sync::set_broken(true);
    bounded(4, || {
        let queue = queue(1);
        let ending = queue.clone();
        let shard = thread::spawn(move || ending.abandon());
        let pending = request(&queue, queue.admit(Class::Control).expect("capacity"));
        assert!(pending.wait().is_err());
        shard.join().expect("the shard");
    });
}

#[test]
fn loom_a_command_is_either_served_or_fails_with_shard_gone() {
    bounded(4, || {
        let queue = queue(1);
        let serving = queue.clone();
        let shard = thread::spawn(move || {
            serve_all(&serving, &mut Ledger::default());
            serving.abandon();
        });
        let pending = request(&queue, queue.admit(Class::Control).expect("capacity"));
        assert!(matches!(pending.wait(), Ok(_) | Err(OperationError::ShardGone)));
        shard.join().expect("the shard");
        assert_eq!(queue.outstanding(), (0, 0));
    });
}

#[test]
fn loom_nothing_is_admitted_after_an_observed_close() {
    bounded(4, || {
        let queue = queue(2);
        let closing = queue.clone();
        let closer = thread::spawn(move || {
            closing.close();
            assert!(matches!(closing.admit(Class::Control), Err(Refused::Closed)));
        });
        let was_closed = queue.is_closed();
        let admitted = queue.admit(Class::Control);
        assert!(!(was_closed && admitted.is_ok()));
        drop(admitted);
        closer.join().expect("the closer");
        assert!(queue.is_closed());
        assert_eq!(queue.outstanding(), (0, 0));
    });
}

fn wait_for_admission(queue: &Arc<Queue>) -> Option<Admitted> {
    loom::future::block_on(queue.wait_for_admission(Class::Control))
}

#[test]
fn loom_a_waiter_is_admitted_when_capacity_is_released() {
    bounded(3, || {
        let queue = queue(1);
        let held = queue.admit(Class::Control).expect("capacity");
        let waiting = queue.clone();
        let waiter = thread::spawn(move || assert!(wait_for_admission(&waiting).is_some()));
        drop(held);
        waiter.join().expect("the waiter");
    });
}

#[test]
fn loom_a_close_wakes_a_waiter() {
    bounded(3, || {
        let queue = queue(1);
        let held = queue.admit(Class::Control).expect("capacity");
        let waiting = queue.clone();
        let waiter = thread::spawn(move || assert!(wait_for_admission(&waiting).is_none()));
        queue.close();
        waiter.join().expect("the waiter");
        drop(held);
    });
}

#[test]
fn loom_each_release_wakes_a_different_waiter() {
    bounded(2, || {
        let queue = queue(1);
        let held = queue.admit(Class::Control).expect("capacity");
        let waiters = [(); 2].map(|()| {
            let waiting = queue.clone();
            thread::spawn(move || assert!(wait_for_admission(&waiting).is_some()))
        });
        drop(held);
        for waiter in waiters {
            waiter.join().expect("a waiter");
        }
    });
}

/// Serves `count` appends, as a shard does.
fn spawn_shard(queue: &Arc<Queue>, count: usize) -> thread::JoinHandle<()> {
    let queue = queue.clone();
    thread::spawn(move || {
        let (mut ledger, mut served) = (Ledger::default(), 0);
        while served < count {
            served += serve_all(&queue, &mut ledger);
            thread::yield_now();
        }
        queue.abandon();
    })
}

#[test]
fn loom_a_receipt_is_whole_and_its_capacity_is_free_however_the_caller_waits() {
    bounded(2, || {
        let queue = queue(1);
        let shard = spawn_shard(&queue, 3);
        assert_eq!(append(&queue, 1).expect("capacity").wait().map(|receipt| receipt.first.0), Ok(1));
        let second = loom::future::block_on(append(&queue, 2).expect("capacity"));
        assert_eq!(second.map(|receipt| receipt.first.0), Ok(2));
        let calls = Arc::new(AtomicUsize::new(0));
        let called = calls.clone();
        append(&queue, 3).expect("capacity").on_ready(move |receipt| {
            called.fetch_add(receipt.expect("a receipt").first.0 as usize, Ordering::Relaxed);
        });
        shard.join().expect("the shard");
        assert_eq!(calls.load(Ordering::Relaxed), 3);
    });
}

#[test]
fn loom_an_append_that_races_with_shard_exit_gets_an_error() {
    bounded(3, || {
        let queue = queue(3);
        let first = append(&queue, 1).expect("capacity");
        let ending = queue.clone();
        let shard = thread::spawn(move || {
            let mut ledger = Ledger::default();
            drop(take(&ending, &mut ledger));
            ending.abandon();
        });
        // One shares the first append's block, and one starts another.
        for pending in [first, append(&queue, 2).expect("capacity"), append(&queue, 3).expect("capacity")] {
            assert_eq!(pending.wait(), Err(AppendError::ShardGone));
        }
        shard.join().expect("the shard");
        assert_eq!(queue.outstanding(), (0, 0));
    });
}
