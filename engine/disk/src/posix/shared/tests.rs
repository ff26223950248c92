//! Tests that slow calls do not delay reads and writes.

use super::*;
use crate::host::Backend;
use crate::slot::InFlight;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

static IS_UNBLOCKED: AtomicBool = AtomicBool::new(false);

fn blocks() -> Result<Reply, Errno> {
    while !IS_UNBLOCKED.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(Reply::Done)
}

/// Unblocks the workers on drop, even if the test fails.
struct UnblockOnDrop;

impl Drop for UnblockOnDrop {
    fn drop(&mut self) {
        IS_UNBLOCKED.store(true, Ordering::Relaxed);
    }
}

/// Turns the disk until `future` is ready, or returns `None` after a timeout.
fn run<F: Future>(shared: &PosixState, future: F) -> Option<F::Output> {
    let (mut future, started) = (pin!(future), Instant::now());
    while started.elapsed() < Duration::from_secs(10) {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return Some(output);
        }
        shared.turn(Wait::Until(boot_ns() + 10_000_000)).expect("a turn");
    }
    None
}

#[test]
fn writes_continue_while_all_other_workers_are_blocked() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = DiskOptions { arena_bytes: 1 << 20, workers: 2, ..DiskOptions::default() };
    let lock = RootLock::acquire(dir.path(), Duration::ZERO).expect("the lock");
    let report = lock.host().report(Backend::Posix, options.access);
    let shared =
        PosixState::new(Pool::new(1 << 20).expect("a pool"), report, lock, &options, Workers::Shared).expect("a disk");
    let open = |name: &str| {
        let name = crate::Name::new(name).expect("a name");
        let (how, access) = (crate::OpenFile::New, Access::Auto);
        shared.base.start(Operation::Open { directory: shared.base.root.clone(), name, how, access })
    };
    let unblock = UnblockOnDrop;
    let opened = run(&shared, open("x")).and_then(|outcome| outcome.result.ok());
    let Some(Success::File(file)) = opened else { panic!("{opened:?}") };
    let stuck: Vec<InFlight> = (0..2)
        .map(|_| {
            let (token, in_flight) = shared.base.slots.begin(Operation::Sync { file: file.clone() });
            shared.pools.others.submit(&mut vec![(token, Call::Try(blocks))], &shared.completions);
            in_flight
        })
        .collect();
    let behind = open("y");
    for _ in 0..20 {
        let mut buffer = shared.base.pool.take(crate::BLOCK).expect("free space");
        buffer.fill(7);
        let (span, position) = (0..crate::BLOCK, crate::Position(0));
        let write = Operation::Write { file: file.clone(), buffer, span, position, durable: true };
        let written = run(&shared, shared.base.start(write)).and_then(|outcome| outcome.result.ok());
        assert!(matches!(written, Some(Success::Moved(crate::BLOCK))), "{written:?}");
    }
    drop(unblock);
    for in_flight in stuck {
        assert!(run(&shared, in_flight).is_some());
    }
    assert!(run(&shared, behind).is_some_and(|outcome| outcome.result.is_ok()));
}

#[test]
fn a_shard_commits_while_background_work_blocks_in_every_pool() {
    static GATE: std::sync::RwLock<()> = std::sync::RwLock::new(());
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = DiskOptions::default();
    let lock = RootLock::acquire(dir.path(), Duration::ZERO).expect("the lock");
    let report = lock.host().report(Backend::Posix, options.access);
    let pool = Pool::new(1 << 20).expect("a pool");
    let shared = PosixState::new(pool, report, lock, &options, Workers::PerLane).expect("a disk");
    let complete = |operation| run(&shared, shared.base.start(operation)).expect("a free worker").result;
    let name = crate::Name::new("x").expect("a name");
    let directory = shared.base.root.clone();
    let opened = complete(Operation::Open { directory, name, how: crate::OpenFile::New, access: Access::Auto });
    let Ok(Success::File(file)) = opened else { panic!("{opened:?}") };

    let _closed = GATE.write();
    let blocks = || GATE.read().map(|_| Reply::Done).map_err(|_| Errno::IO);
    for pool in [&shared.pools.transfers, &shared.pools.others].into_iter().chain(&shared.pools.syncs) {
        for _ in 0..32 {
            let (token, _) = shared.base.slots.begin(Operation::Sync { file: file.clone() });
            pool.submit(&mut vec![(token, Call::Try(blocks))], &shared.completions);
        }
    }
    let buffer = shared.base.pool.take(crate::BLOCK).expect("free space");
    let position = crate::Position(0);
    let write = Operation::Write { file: file.clone(), buffer, span: 0..crate::BLOCK, position, durable: true };
    complete(write).expect("written");
    complete(Operation::Sync { file }).expect("synced");
}
