//! Tests that blocking operations cannot occupy all kernel workers of a shard's ring.

use super::*;
use crate::host::lane::SYNCS_MAX;
use crate::{Access, BLOCK, Disk, InFlight, Name, OpenFile, Operation, Position, Success};
use futures_util::FutureExt;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::time::Duration;

const WORKERS: u32 = 2;

/// `None` if the test has to be skipped.
fn open(dir: &tempfile::TempDir) -> Option<UringDisk> {
    if !strandline_testkit::has_io_uring() {
        return None;
    }
    let lock = RootLock::acquire(dir.path(), Duration::ZERO).expect("the lock");
    let options = DiskOptions { arena_bytes: 1 << 20, workers: WORKERS, ..DiskOptions::default() };
    Some(UringDisk::open_locked(lock, &options, Workers::PerLane).expect("a disk"))
}

fn create(disk: &UringDisk, number: usize) -> InFlight {
    let name = Name::new(&format!("file-{number}")).expect("a name");
    disk.start(Operation::Open { directory: disk.root(), name, how: OpenFile::New, access: Access::Auto })
}

/// Turns the disk only when it is readable, as an application's event loop does.
fn finish_all(disk: &UringDisk) {
    let readiness = disk.readiness().expect("a descriptor");
    while disk.in_flight() > 0 {
        let ready = poll(&mut [PollFd::new(&readiness, PollFlags::IN)], Some(&Timespec { tv_sec: 60, tv_nsec: 0 }));
        assert_ne!(ready, Ok(0), "the disk hangs");
        disk.turn(Wait::No).expect("a turn");
    }
}

#[test]
fn the_worker_limits_of_a_thread_that_the_application_shares_are_never_lowered() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    if open(&dir).is_none() {
        return;
    }
    let theirs = io_uring::IoUring::new(1).expect("a ring");
    theirs.submitter().register_iowq_max_workers(&mut [500, 400]).expect("set");
    let lock = RootLock::acquire(&dir.path().join("shared"), std::time::Duration::ZERO).expect("locked");
    let options = DiskOptions { arena_bytes: 1 << 20, shares_thread: true, ..DiskOptions::default() };
    let disk = UringDisk::open_locked(lock, &options, Workers::PerLane).expect("a disk");
    disk.turn(Wait::No).expect("a turn");
    let mut limits = [0, 0];
    theirs.submitter().register_iowq_max_workers(&mut limits).expect("read");
    assert_eq!(limits, [500, 400]);
}

#[test]
fn a_write_overtakes_background_work_and_has_a_worker_left() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = open(&dir) else { return };
    let created = create(&disk, 0);
    finish_all(&disk);
    let Ok(Success::File(file)) = created.now_or_never().expect("complete").result else { panic!("no file") };

    let before = disk.base().counters.submitted();
    let mut operations = Vec::new();
    for number in 1..=100 {
        operations.push(create(&disk, number));
        operations.push(disk.start(Operation::Allocate { file: file.clone(), length: BLOCK as u64 }));
        operations.push(disk.start(Operation::Sync { file: file.clone() }));
        operations.push(disk.start(Operation::SyncDirectory { directory: disk.root() }));
    }
    let buffer = disk.pool().take(BLOCK).expect("free space");
    let write = Operation::Write { file, buffer, span: 0..BLOCK, position: Position(0), durable: true };
    operations.push(disk.start(write));
    disk.turn(Wait::No).expect("a turn");
    assert_eq!(disk.base().counters.submitted() - before, u64::from(WORKERS + SYNCS_MAX + 1));

    // The limit belongs to the thread, so another ring can read it. Zeros change nothing.
    let mut limits = [0, 0];
    let other = io_uring::IoUring::new(1).expect("a ring");
    other.submitter().register_iowq_max_workers(&mut limits).expect("the limits");
    assert!(limits[0] > WORKERS + SYNCS_MAX, "{limits:?}");

    finish_all(&disk);
    for operation in operations {
        operation.now_or_never().expect("complete").result.expect("successful");
    }
}

#[test]
fn dropping_the_disk_cancels_operations_that_wait_for_their_lane() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = open(&dir) else { return };
    let operations = Vec::from_iter((0..10).map(|number| create(&disk, number)));
    disk.turn(Wait::No).expect("a turn");
    drop(disk);
    for operation in operations.into_iter().skip(WORKERS as usize) {
        let error = operation.now_or_never().expect("complete").result.expect_err("cancelled");
        assert_eq!(error.errno, Errno::CANCELED);
    }
}

#[test]
fn both_of_the_kernels_pools_get_a_share_of_the_budget() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = open(&dir) else { return };
    let limits = disk.0.ring.borrow().worker_limits();
    // Other tests have rings too.
    assert!(limits.unbounded > 1 && limits.bounded > limits.unbounded, "{limits:?}");
    assert!(limits.bounded + limits.unbounded <= 384, "{limits:?}");
}
