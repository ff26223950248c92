//! Writes that are still in flight on a throttled device after their process was killed.

use crate::support::{create_file, filled, open_at, open_file, options, run};
use rustix::process::{Signal, getpid, kill_process};
use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};
use strandline_disk::host::{DiskOptions, SetupError};
use strandline_disk::real::RealDisk;
use strandline_disk::{BLOCK, Disk, Operation, Position, Wait, transfer};
use strandline_testkit::child::{child_at, root_of_child};
use strandline_testkit::control_group::{self, ControlGroup, Limit};
use strandline_testkit::mounted::Mounted;

const LENGTH: usize = 256 * BLOCK;

/// Makes the whole write take two seconds.
const BYTES_PER_SECOND: u64 = LENGTH as u64 / 2;

/// Runs in the child, which starts writing and is killed midway.
#[test]
fn child_with_a_slow_write() {
    let Some(root) = root_of_child() else { return };
    control_group::enter();
    let disk = open_at(&root, &options());
    let file = open_file(&disk, &disk.root(), "x").expect("it exists");
    // Most of these writes have not started when the process dies.
    let piece = LENGTH / 8;
    let write = |index: usize| {
        let mut buffer = disk.pool().take(piece).expect("free space");
        buffer.fill(2);
        let position = Position((index * piece) as u64);
        disk.start(Operation::Write { file: file.clone(), buffer, span: 0..piece, position, durable: false })
    };
    let writes: Vec<_> = (0..8).map(write).collect();
    disk.turn(Wait::No).expect("a turn");
    // On the POSIX backend, a worker has to pick up the writes first.
    std::thread::sleep(Duration::from_millis(100));
    assert!(disk.in_flight() > 0, "the device is fast: {} writes", writes.len());
    kill_process(getpid(), Signal::KILL).expect("the signal is sent");
}

#[test]
fn the_lock_outlives_the_slow_writes_of_a_process_that_was_killed() {
    let Some(image) = Mounted::new(64, &["mkfs.ext4", "-q", "-F", "-b", "4096"], &[], "defaults") else { return };
    let root = image.root();
    std::fs::create_dir(&root).expect("created");
    let disk = open_at(&root, &options());
    let file = create_file(&disk, &disk.root(), "x").expect("created");
    run(&disk, transfer::write(&disk, &file, filled(&disk, LENGTH, 1), Position(0), true)).1.expect("written");

    drop((file, disk));
    let Some(group) = ControlGroup::for_child(Limit::Writes(image.device(), BYTES_PER_SECOND)) else { return };
    let ended = child_at("killed::child_with_a_slow_write", &root, false, |child| group.pass_to(child));
    let (status, killed) = (ended.expect("root can run the child"), Instant::now());
    assert_eq!(status.signal(), Some(libc::SIGKILL), "{status}");
    // The ring outlives its process. Whether it is gone by now depends on the machine, so the reads below decide.
    if let Err(refused) = RealDisk::open(&root, &options()) {
        assert!(matches!(refused, SetupError::LockHeld { .. }), "{refused}");
    }
    let disk = open_at(&root, &DiskOptions { lock_wait: Duration::from_secs(60), ..options() });
    println!("the lock was free {:?} after the process had gone", killed.elapsed());
    let file = open_file(&disk, &disk.root(), "x").expect("it exists");
    let read = || {
        let (buffer, moved) = run(&disk, transfer::read(&disk, &file, filled(&disk, LENGTH, 0), Position(0)));
        assert_eq!(moved.expect("a read"), LENGTH);
        buffer.to_vec()
    };
    let found = read();
    assert!(found.contains(&2) && found[..BLOCK].iter().all(|&byte| byte == 2), "part of the data was written");
    std::thread::sleep(Duration::from_secs(3));
    assert!(read() == found, "a write of the dead process completed after the lock was released");
}
