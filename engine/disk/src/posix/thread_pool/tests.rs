//! Tests that every call completes and that thread pools do not block each other.

use super::*;
use crate::disk::Operation;
use crate::host_clock::boot_ns;
use crate::posix::call::Reply;
use crate::slot::Slots;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

fn tokens(count: usize) -> Vec<Token> {
    let slots = Slots::default();
    let sleep = || Operation::Sleep { duration: Duration::ZERO };
    let begun: Vec<_> = (0..count).map(|_| slots.begin(sleep())).collect();
    begun.iter().map(|(token, _)| *token).collect()
}

/// Takes `count` completions in arrival order.
fn take(completions: &CompletionQueue, count: usize) -> Vec<(Token, Result<Reply, Errno>)> {
    let (mut taken, deadline) = (Vec::new(), boot_ns() + 10_000_000_000);
    while taken.len() < count && boot_ns() < deadline {
        let mut batch = Vec::new();
        completions.take(&mut batch);
        taken.append(&mut batch);
        std::thread::sleep(Duration::from_millis(1));
    }
    taken
}

#[test]
fn a_panicking_call_fails_and_its_worker_continues() {
    let completions = Arc::new(CompletionQueue::new().expect("an eventfd"));
    let workers = ThreadPool::start("panics").expect("threads");
    let tokens = tokens(3);
    let mut calls = vec![
        (tokens[0], Call::Try(|| panic!("a deliberate panic"))),
        (tokens[1], Call::Try(|| Ok(Reply::Done))),
        (tokens[2], Call::Try(|| Err(Errno::NOSPC))),
    ];
    workers.submit(&mut calls, &completions);
    let taken = take(&completions, 3);
    assert!(matches!(taken[0], (token, Err(Errno::IO)) if token == tokens[0]), "{taken:?}");
    assert!(matches!(taken[1], (token, Ok(Reply::Done)) if token == tokens[1]), "{taken:?}");
    assert!(matches!(taken[2], (token, Err(Errno::NOSPC)) if token == tokens[2]), "{taken:?}");
}

#[test]
fn dropping_a_pool_completes_its_queued_calls() {
    static DONE: AtomicUsize = AtomicUsize::new(0);
    let completions = Arc::new(CompletionQueue::new().expect("an eventfd"));
    let workers = ThreadPool::start("dropped").expect("threads");
    workers.allow(2);
    let slow = || {
        std::thread::sleep(Duration::from_millis(2));
        DONE.fetch_add(1, Ordering::Relaxed);
        Ok(Reply::Done)
    };
    workers.submit(&mut tokens(40).into_iter().map(|token| (token, Call::Try(slow))).collect(), &completions);
    drop(workers);
    assert_eq!((DONE.load(Ordering::Relaxed), take(&completions, 40).len()), (40, 40));
}

#[test]
fn a_blocked_pool_does_not_delay_another() {
    static IS_UNBLOCKED: AtomicBool = AtomicBool::new(false);
    let completions = Arc::new(CompletionQueue::new().expect("an eventfd"));
    let (quick, slow) = (ThreadPool::start("quick"), ThreadPool::start("slow"));
    let (quick, slow) = (quick.expect("threads"), slow.expect("threads"));
    let tokens = tokens(9);
    let blocks = || {
        while !IS_UNBLOCKED.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(Reply::Done)
    };
    slow.submit(&mut vec![(tokens[0], Call::Try(blocks))], &completions);
    quick.submit(&mut tokens[1..].iter().map(|token| (*token, Call::Try(|| Ok(Reply::Done)))).collect(), &completions);
    assert_eq!(take(&completions, 8).len(), 8);
    IS_UNBLOCKED.store(true, Ordering::Relaxed);
    assert_eq!(take(&completions, 1).len(), 1);
}

#[test]
fn workers_block_signals() {
    static SIGUSR1_BLOCKED: AtomicBool = AtomicBool::new(false);
    let completions = Arc::new(CompletionQueue::new().expect("an eventfd"));
    let workers = ThreadPool::start("signals").expect("threads");
    let check_mask = || {
        // SAFETY: the set is written by the call before it is read; nothing is changed.
        let blocked = unsafe {
            let mut mask = std::mem::MaybeUninit::<libc::sigset_t>::zeroed();
            libc::pthread_sigmask(libc::SIG_BLOCK, std::ptr::null(), mask.as_mut_ptr());
            libc::sigismember(mask.as_ptr(), libc::SIGUSR1) == 1
        };
        SIGUSR1_BLOCKED.store(blocked, Ordering::Relaxed);
        Ok(Reply::Done)
    };
    workers.submit(&mut vec![(tokens(1)[0], Call::Try(check_mask))], &completions);
    assert_eq!(take(&completions, 1).len(), 1);
    assert!(SIGUSR1_BLOCKED.load(Ordering::Relaxed));
}
