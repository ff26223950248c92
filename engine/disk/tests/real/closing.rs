//! Operations whose futures are dropped, or that are in flight when their disk is dropped.

use crate::support::{
    create_file, descriptors_below, filled, name, open_at, options, ready, run, temp_dir, uses_io_uring,
};
use rustix::io::Errno;
use std::collections::VecDeque;
use std::fs;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use strandline_disk::host::{Backend, DiskOptions, SetupError};
use strandline_disk::real::RealDisk;
use strandline_disk::{Access, BLOCK, Disk, OpenFile, Operation, Position, SharedBuffer, Success, Wait, transfer};
use strandline_testkit::child::{end_fork, fork};

const PIECE: usize = 16 * BLOCK;

#[test]
fn an_operation_dropped_in_flight_completes_and_gives_back_what_it_owned() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    let all = disk.pool().free_bytes();
    let file = create_file(&disk, &disk.root(), "x").expect("created");
    let mut written = Vec::new();
    for index in 0..200_u64 {
        let Some(mut buffer) = disk.pool().take(PIECE) else {
            disk.turn(Wait::Event).expect("a turn");
            continue;
        };
        buffer.fill(index as u8);
        written.push(index);
        let position = Position(index * PIECE as u64);
        let write = Operation::Write { file: file.clone(), buffer, span: 0..PIECE, position, durable: index % 3 == 0 };
        drop(disk.start(write));
        if index % 5 == 0 {
            disk.turn(Wait::No).expect("a turn");
            // A buffer allocated while writes are in flight must not overlap their memory.
            if let Some(mut other) = disk.pool().take(PIECE) {
                other.fill(0xee);
            }
        }
    }
    // A file whose open was abandoned is closed again.
    let open = OpenFile::Existing;
    drop(disk.start(Operation::Open { directory: disk.root(), name: name("x"), how: open, access: Access::Buffered }));
    while disk.in_flight() > 0 {
        disk.turn(Wait::Event).expect("a turn");
    }
    disk.turn(Wait::No).expect("a turn");
    assert_eq!(disk.pool().free_bytes(), all);
    assert_eq!(descriptors_below(&dir.path().join("x")), 1);
    let bytes = fs::read(dir.path().join("x")).expect("it exists");
    for (index, piece) in bytes.chunks(PIECE).enumerate() {
        let expected = if written.contains(&(index as u64)) { index as u8 } else { 0 };
        assert!(piece.iter().all(|&byte| byte == expected), "piece {index} holds something else");
    }
}

#[test]
fn ur_09_a_disk_dropped_with_operations_in_flight_drains_first() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    let pool = disk.pool().clone();
    let all = pool.free_bytes();
    let file = create_file(&disk, &disk.root(), "x").expect("created");
    let write = |index: u64| {
        let mut buffer = disk.pool().take(PIECE).expect("free space");
        buffer.fill(index as u8 + 1);
        let position = Position(index * PIECE as u64);
        disk.start(Operation::Write { file: file.clone(), buffer, span: 0..PIECE, position, durable: true })
    };
    let mut writes: Vec<_> = (0..24).map(write).collect();
    let mut sleep = disk.start(Operation::Sleep { duration: Duration::from_secs(3600) });
    disk.turn(Wait::No).expect("a turn");
    let mut never_submitted = write(24);
    drop(file);
    let started = Instant::now();
    drop(disk);
    assert!(started.elapsed() < Duration::from_secs(20));
    for in_flight in &mut writes {
        let outcome = ready(in_flight).expect("complete");
        assert!(matches!(outcome.result, Ok(Success::Moved(PIECE))), "{:?}", outcome.result);
    }
    for in_flight in [&mut sleep, &mut never_submitted] {
        let error = ready(in_flight).expect("complete").result.expect_err("cancelled");
        assert_eq!(error.errno, Errno::CANCELED);
    }
    assert_eq!(pool.free_bytes(), all);
    let bytes = fs::read(dir.path().join("x")).expect("it exists");
    assert_eq!(bytes.len(), 24 * PIECE);
    for (index, piece) in bytes.chunks(PIECE).enumerate() {
        assert!(piece.iter().all(|&byte| byte == index as u8 + 1), "piece {index}");
    }
    assert_eq!(descriptors_below(dir.path()), 0);
    open_at(dir.path(), &options());
}

#[test]
fn handles_and_futures_may_outlive_their_disk() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    let file = create_file(&disk, &disk.root(), "x").expect("created");
    let buffer = disk.pool().take(BLOCK).expect("free space");
    let waiting = disk.start(Operation::Sync { file: file.clone() });
    let root = disk.root();
    drop(disk);
    open_at(dir.path(), &options());
    drop((file, root, waiting, buffer));
}

#[test]
fn shared_buffers_outlive_the_disk_and_its_ring() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    let pool = disk.pool().clone();
    let file = create_file(&disk, &disk.root(), "x").expect("created");
    let (written, result) = run(&disk, transfer::write(&disk, &file, filled(&disk, PIECE, 5), Position(0), true));
    result.expect("written");
    let expected = written.to_vec();
    drop(written);
    let read = || {
        let buffer = disk.pool().take(PIECE).expect("free space");
        let (buffer, moved) = run(&disk, transfer::read(&disk, &file, buffer, Position(0)));
        assert_eq!(moved.expect("a read"), PIECE);
        buffer.share()
    };
    let (one, two) = (read(), read());
    assert_eq!(pool.lent_bytes(), 2 * PIECE);
    drop((file, disk));
    assert_eq!((&one[..], &two[..]), (&expected[..], &expected[..]));
    drop(one);
    assert_eq!(pool.lent_bytes(), PIECE);
    drop(pool);
    std::thread::spawn(move || assert_eq!(two[..], expected[..])).join().expect("no panic");
}

/// Another thread checks shared buffers while the ring reads into others, including those that it has dropped.
#[test]
fn a_ring_never_writes_to_shared_buffers() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    let file = create_file(&disk, &disk.root(), "x").expect("created");
    for index in 0..16_u8 {
        let mut buffer = disk.pool().take(PIECE).expect("free space");
        buffer.fill(index);
        let at = Position(u64::from(index) * PIECE as u64);
        run(&disk, transfer::write(&disk, &file, buffer, at, false)).1.expect("written");
    }
    // The arena is small if this user has little locked memory left.
    let most = (disk.pool().largest() / PIECE / 2).min(32);
    std::thread::scope(|scope| {
        let (sender, receiver) = mpsc::channel::<(u8, SharedBuffer)>();
        scope.spawn(move || {
            let mut held: VecDeque<(u8, SharedBuffer)> = VecDeque::new();
            for next in receiver {
                held.push_back(next);
                for (index, buffer) in &held {
                    assert!(buffer.iter().all(|byte| byte == index), "the bytes of {index} changed");
                }
                if held.len() > most {
                    held.drain(..most * 3 / 4 + 1);
                }
            }
        });
        for round in 0..1_500_u64 {
            let index = (round * 7 % 16) as u8;
            let buffer = run(&disk, transfer::take_buffer(&disk, PIECE));
            let at = Position(u64::from(index) * PIECE as u64);
            let (buffer, moved) = run(&disk, transfer::read(&disk, &file, buffer, at));
            assert_eq!(moved.expect("a read"), PIECE);
            sender.send((index, buffer.share())).expect("it reads");
        }
    });
    assert_eq!((disk.pool().lent_bytes(), disk.pool().free_bytes()), (0, disk.pool().largest()));
}

/// A forked child has no workers and no ring, so dropping its copy of the disk must do nothing.
#[test]
fn a_forked_child_leaves_its_parents_disk_alone() {
    for backend in [Backend::Posix, Backend::Auto] {
        check_forked_child(backend);
    }
}

fn check_forked_child(backend: Backend) {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &DiskOptions { backend, ..options() });
    let is_io_uring = uses_io_uring(&disk);
    let file = create_file(&disk, &disk.root(), "x").expect("created");
    let buffer = filled(&disk, PIECE, 9);
    let write = Operation::Write { file: file.clone(), buffer, span: 0..PIECE, position: Position(0), durable: true };
    let mut write = disk.start(write);
    disk.turn(Wait::No).expect("a turn");
    let Some(child) = fork() else {
        // On the POSIX backend, a turn reports the fork.
        let refused =
            is_io_uring || disk.turn(Wait::Event).expect_err("a forked child has no workers").errno == Errno::CHILD;
        std::mem::forget(write);
        drop((file, disk));
        end_fork(refused)
    };
    assert!(child.is_well(), "a check failed in the child");
    let outcome = run(&disk, &mut write);
    assert!(matches!(outcome.result, Ok(Success::Moved(PIECE))), "{:?}", outcome.result);
    let locked = RealDisk::open(dir.path(), &options()).expect_err("the parent keeps the lock");
    assert!(matches!(locked, SetupError::LockHeld { .. }), "{locked}");
}
