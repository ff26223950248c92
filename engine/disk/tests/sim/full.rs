//! A full disk.

use crate::support::*;
use rustix::io::Errno;
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, SimWorld, Times, drive};
use strandline_disk::{Access, BLOCK, Disk, OpenFile, OperationKind, Position, Space, Success, transfer};

#[test]
fn a_full_disk_rejects_allocations_but_allows_overwrites() {
    let world = world_with(1, &[b'o'; 2 * BLOCK]);
    world.set_capacity(4 * BLOCK as u64);
    let disk = world.open();
    let file = open_f(&disk);
    let full = |result: Result<(), strandline_disk::DiskError>| result.expect_err("it is full").errno;
    assert_eq!(full(drive(&disk, transfer::allocate(&disk, &file, 5 * BLOCK as u64))), Errno::NOSPC);
    drive(&disk, transfer::allocate(&disk, &file, 4 * BLOCK as u64)).expect("it just fits");
    assert_eq!(world.free_bytes(), 0);
    write(&disk, &file, b'n', 0, 4 * BLOCK, true);
    let more = filled(&disk, b'n', BLOCK);
    let end = Position(4 * BLOCK as u64);
    assert_eq!(full(drive(&disk, transfer::write(&disk, &file, more, end, false)).1), Errno::NOSPC);
    let other = open(&disk, &disk.root(), "g", OpenFile::New, Access::Auto);
    drive(&disk, transfer::truncate(&disk, &file, BLOCK as u64)).expect("truncating needs no free space");
    assert_eq!(world.free_bytes(), 3 * BLOCK as u64);
    write(&disk, &other, b'n', 0, 3 * BLOCK, true);
}

#[test]
fn free_space_is_reported_and_the_query_can_fail() {
    let world = world_with(1, &[b'o'; 2 * BLOCK]);
    world.set_capacity(10 * BLOCK as u64);
    let disk = world.open();
    assert_eq!(disk.space(), Ok(Space { free: 8 * BLOCK as u64, total: 10 * BLOCK as u64 }));
    let what = FaultEffect::Errno(Errno::IO);
    world.inject(Fault { when: FaultTrigger::Kind(OperationKind::Space), what, times: Times::Once });
    assert_eq!(disk.space().map_err(|error| error.errno), Err(Errno::IO));
    assert!(disk.space().is_ok());
}

#[test]
fn a_write_that_fills_the_disk_is_short() {
    let world = world_with(1, b"");
    world.set_capacity(2 * BLOCK as u64);
    let disk = world.open();
    let file = open_f(&disk);
    let outcome = drive(&disk, disk.start(write_operation(&disk, &file, b'n', 0, 5 * BLOCK)));
    assert!(matches!(outcome.result, Ok(Success::Moved(moved)) if moved == 2 * BLOCK));
}

#[test]
fn an_unlinked_file_frees_its_space_when_it_is_closed() {
    let world = world_with(1, &[b'o'; 2 * BLOCK]);
    world.set_capacity(2 * BLOCK as u64);
    let disk = world.open();
    let file = open_f(&disk);
    unlink(&disk, &disk.root(), "f");
    assert_eq!(world.free_bytes(), 0);
    drop(file);
    turn(&disk, 1);
    assert_eq!(world.free_bytes(), 2 * BLOCK as u64);
}

#[test]
fn an_overwrite_needs_free_space_only_with_copy_on_write() {
    let mut refused = 0;
    for (seed, copies) in (0..40).flat_map(|seed| [(seed, false), (seed, true)]) {
        let world = world_with(seed, &[b'o'; BLOCK]);
        world.set_capacity(BLOCK as u64);
        world.set_copy_on_write(copies);
        let disk = world.open();
        let file = open_f(&disk);
        let outcome = drive(&disk, disk.start(write_operation(&disk, &file, b'n', 0, BLOCK)));
        match outcome.result {
            Err(error) => {
                assert!(copies && error.is_full());
                refused += 1;
            }
            Ok(_) => assert_eq!(world.read_file("f").expect("it exists"), [b'n'; BLOCK]),
        }
    }
    assert!(refused > 5 && refused < 35, "refused {refused} of 40");
}

#[test]
fn the_reported_block_size_can_be_set() {
    let world = SimWorld::new(0);
    assert_eq!(world.open().block_bytes(), BLOCK);
    world.report_block_bytes(64 << 10);
    assert_eq!(world.open().block_bytes(), 64 << 10);
}
