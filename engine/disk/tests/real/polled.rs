//! Documents the limits of IOPOLL rings, which the store does not use. Needs a drive with poll queues.

use crate::support::temp_dir;
use io_uring::{IoUring, opcode, squeue, types};
use std::fs::{File, OpenOptions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::time::{Duration, Instant};

const BYTES: usize = 4096;

/// A block aligned for direct I/O.
#[repr(align(4096))]
struct Block([u8; BYTES]);

/// Runs one operation and returns its result.
fn run_one(ring: &mut IoUring, operation: &squeue::Entry) -> i32 {
    // SAFETY: the caller keeps the operation's memory alive, and this function waits for its completion.
    unsafe { ring.submission().push(operation) }.expect("free space");
    let begun = Instant::now();
    loop {
        // Polling returns without a completion when another task needs the CPU.
        ring.submit_and_wait(1).expect("submitted");
        if let Some(completion) = ring.completion().next() {
            return completion.result();
        }
        assert!(begun.elapsed() < Duration::from_secs(20), "no completion arrived");
    }
}

#[test]
#[ignore = "needs a drive with queues to poll, as .ci/vm has"]
fn t4_ur_05_a_ring_that_polls_moves_bytes_and_can_neither_open_nor_sync() {
    let dir = temp_dir();
    let path = dir.path().join("polled");
    std::fs::write(&path, [0; BYTES]).expect("written");
    // With dirty pages cached, the request goes to a kernel worker, is never polled, and hits the 30 s driver timeout.
    File::open(&path).and_then(|file| file.sync_all()).expect("synced");
    let file = OpenOptions::new().read(true).write(true).custom_flags(libc::O_DIRECT).open(&path).expect("opened");
    let mut ring: IoUring = IoUring::builder().setup_iopoll().build(4).expect("a ring that polls");
    let (fd, written, mut read) = (types::Fd(file.as_raw_fd()), Block([7; BYTES]), Block([0; BYTES]));
    assert_eq!(run_one(&mut ring, &opcode::Write::new(fd, written.0.as_ptr(), BYTES as u32).build()), BYTES as i32);
    assert_eq!(run_one(&mut ring, &opcode::Read::new(fd, read.0.as_mut_ptr(), BYTES as u32).build()), BYTES as i32);
    assert_eq!(read.0, written.0);
    let open = opcode::OpenAt::new(types::Fd(libc::AT_FDCWD), c"/".as_ptr()).flags(libc::O_RDONLY).build();
    assert_eq!(run_one(&mut ring, &open), -libc::EINVAL);
    assert_eq!(run_one(&mut ring, &opcode::Fsync::new(fd).build()), -libc::EINVAL);
}
