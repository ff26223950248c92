//! Tests of the ring's restrictions, completion queue overflow and hold on the lock.

use super::super::descriptors::{Descriptors, Target};
use super::*;
use rustix::fd::{AsFd, OwnedFd};
use rustix::fs::{FlockOperation, Mode, OFlags};

/// `None` if the test has to be skipped.
fn open_from(first: usize, lock: &OwnedFd, entries: u32) -> Option<(Ring, Pool, capabilities::Ring)> {
    match Ring::open_from(first, &DiskOptions { entries, ..DiskOptions::default() }, 1 << 20, lock.as_fd()) {
        Err(error) if error.is_of_the_ring() => {
            strandline_testkit::skipped(format_args!("this tests io_uring: {error}"));
            None
        }
        opened => Some(opened.expect("a ring")),
    }
}

fn ring(lock: &OwnedFd, entries: u32) -> Option<(Ring, Pool)> {
    let (ring, pool, report) = open_from(0, lock, entries)?;
    assert!(report.restricted && report.files_registered, "{report:?}");
    Some((ring, pool))
}

fn lock_file(dir: &tempfile::TempDir) -> OwnedFd {
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC;
    rustix::fs::open(dir.path().join("lock"), flags, Mode::RUSR | Mode::WUSR).expect("a file")
}

fn push(ring: &mut Ring, entry: squeue::Entry) {
    // SAFETY: the entries of these tests point to no memory, or to statics.
    unsafe { ring.push(&entry) }.expect("the entry is queued");
}

/// Takes `count` completions, sorted by `user_data`, and checks that there are no more.
fn take(ring: &mut Ring, count: usize, waits: bool) -> Vec<Completion> {
    let mut taken = Vec::new();
    let deadline = boot_ns() + 5_000_000_000;
    while taken.len() < count && boot_ns() < deadline {
        ring.cycle(if waits { Wait::Until(deadline) } else { Wait::No }).expect("a cycle");
        taken.append(&mut ring.reaped);
    }
    ring.cycle(Wait::No).expect("a cycle");
    assert!(ring.reaped.is_empty());
    taken.sort_by_key(|completion| completion.user_data);
    taken
}

#[test]
fn an_unlisted_opcode_is_rejected() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some((mut ring, _pool)) = ring(&lock_file(&dir), 8) else { return };
    let path = c"/etc/hostname".as_ptr();
    push(&mut ring, opcode::Nop::new().build().user_data(7));
    push(&mut ring, opcode::OpenAt::new(io_uring::types::Fd(libc::AT_FDCWD), path).build().user_data(8));
    let flagged = opcode::Timeout::new(&TIME).build().flags(squeue::Flags::SKIP_SUCCESS).user_data(9);
    push(&mut ring, flagged);
    push(&mut ring, opcode::Timeout::new(&TIME).build().user_data(10));
    let results: Vec<i32> = take(&mut ring, 4, true).into_iter().map(|completion| completion.result).collect();
    assert_eq!(results, [-libc::EACCES, -libc::EACCES, -libc::EACCES, -libc::ETIME]);
    let registered = ring.io.submitter().register_personality().expect_err("refused");
    assert_eq!(registered.raw_os_error(), Some(libc::EACCES));
}

static TIME: Timespec = Timespec::new();

#[test]
fn completions_beyond_the_queue_are_not_lost() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some((mut ring, _pool)) = ring(&lock_file(&dir), 4) else { return };
    assert_eq!(ring.io.params().cq_entries(), 16);
    for round in 0..10_u64 {
        for index in 0..4 {
            let entry = opcode::PollAdd::new(io_uring::types::Fd(-1), 1).build().user_data(100 + round * 4 + index);
            // SAFETY: a poll points to no memory; this one fails at once.
            unsafe { ring.io.submission().push(&entry) }.expect("free space");
        }
        // Bypass `cycle`, which would reap the completions.
        ring.io.submit().expect("submitted");
    }
    assert!(ring.io.submission().cq_overflow(), "the queue is too small on purpose");
    let seen: Vec<u64> = take(&mut ring, 40, false).into_iter().map(|completion| completion.user_data).collect();
    assert_eq!(seen, (100..140).collect::<Vec<_>>());
}

#[test]
fn the_ring_keeps_the_lock_when_its_descriptor_is_gone() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let lock = lock_file(&dir);
    rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive).expect("free");
    let Some((ring, _pool)) = ring(&lock, 8) else { return };
    drop(lock);
    let other = lock_file(&dir);
    let taken = rustix::fs::flock(&other, FlockOperation::NonBlockingLockExclusive);
    assert_eq!(taken, Err(Errno::WOULDBLOCK));
    ring.unregister();
    rustix::fs::flock(&other, FlockOperation::LockExclusive).expect("free soon");
}

#[test]
fn closing_a_file_also_unregisters_it() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some((ring, _pool)) = ring(&lock_file(&dir), 8) else { return };
    let mut descriptors = Descriptors::new(ring.files());
    for round in 0..3 {
        let (reader, writer) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::NONBLOCK).expect("a pipe");
        let number = descriptors.insert_file(writer, &ring);
        assert_eq!(descriptors.target(number), Some(Target::Slot(1)), "round {round}");
        let read = || rustix::io::read(&reader, &mut [0_u8; 1]);
        assert_eq!(read(), Err(Errno::AGAIN), "the writing end is open");
        descriptors.close(number, &ring);
        assert_eq!(descriptors.target(number), None);
        assert_eq!(read(), Ok(0), "the writing end is closed");
    }
}

#[test]
fn rings_of_older_kernels_wait_and_poll_alike() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for first in 0..3 {
        let Some((mut ring, _pool, report)) = open_from(first, &lock_file(&dir), 4) else { return };
        println!("{:?}", report.flags);
        assert_eq!(report.flags.contains(&"DEFER_TASKRUN".to_owned()), first == 0);
        assert_eq!(report.flags.contains(&"COOP_TASKRUN".to_owned()), first == 1);
        for waits in [true, false] {
            // Slot 0 is the lock file. Syncing it needs a kernel worker, so the completion is asynchronous.
            for number in 100..110 {
                let sync = opcode::Fsync::new(io_uring::types::Fixed(0)).build();
                push(&mut ring, sync.user_data(number));
            }
            let taken = take(&mut ring, 10, waits);
            assert_eq!(taken.len(), 10, "flag set {first}, waits: {waits}");
            assert!(taken.iter().all(|completion| completion.result == 0), "{taken:?}");
        }
    }
}
