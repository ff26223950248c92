//! What a barrier makes durable in files other than its own, and what it does not cover.

use crate::support::*;
use std::collections::BTreeSet;
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Lie, Loss, SimDisk, SimWorld, Times, drive};
use strandline_disk::{Access, BLOCK, Disk, DiskError, File, OpenFile, Operation, OperationKind, transfer};

/// A world with durable files `f` and `g`, of two blocks of `o` each.
fn two_files(seed: u64) -> (SimWorld, SimDisk, File, File) {
    let world = world_with(seed, &[b'o'; 2 * BLOCK]);
    world.put_file("g", &[b'o'; 2 * BLOCK]);
    let disk = world.open();
    let (file, other) = (open_f(&disk), open_g(&disk, Access::Auto));
    (world, disk, file, other)
}

fn open_g(disk: &SimDisk, access: Access) -> File {
    open(disk, &disk.root(), "g", OpenFile::Existing, access)
}

fn barrier(disk: &SimDisk, file: &File) -> Result<(), DiskError> {
    drive(disk, transfer::barrier(disk, file))
}

/// The first byte of each of a file's first two blocks after a worst-case power failure.
fn after_power_failure(world: &SimWorld, path: &str) -> Vec<u8> {
    let bytes = world.crash_image(1, Loss::DropAll).read_file(path).expect("its name is durable");
    bytes.chunks(BLOCK).take(2).map(|block| *sectors(block).first().expect("not empty")).collect()
}

#[test]
fn an_overwrite_survives_every_power_failure_after_a_barrier_through_another_file() {
    for (seed, loss) in (0..4).flat_map(|seed| LOSSES.map(|loss| (seed, loss))) {
        let (world, disk, file, other) = two_files(seed);
        write(&disk, &other, b'n', 0, 2 * BLOCK, false);
        barrier(&disk, &file).expect("flushed");
        assert_eq!(world.loose_changes(), 0);
        world.power_failure(loss);
        assert_eq!(world.read_file("g").expect("it exists"), [b'n'; 2 * BLOCK], "seed {seed}, {loss:?}");
    }
}

#[test]
fn a_write_into_an_unwritten_extent_is_not_covered() {
    let (world, disk, file, _) = two_files(1);
    let fresh = open(&disk, &disk.root(), "fresh", OpenFile::New, Access::Auto);
    drive(&disk, transfer::allocate(&disk, &fresh, 2 * BLOCK as u64)).expect("free space");
    sync(&disk, &fresh);
    sync_directory(&disk, &disk.root());
    write(&disk, &fresh, b'n', 0, BLOCK, false);
    barrier(&disk, &file).expect("flushed");
    assert_eq!(after_power_failure(&world, "fresh"), [0, 0]);
}

#[test]
fn a_file_whose_blocks_have_moved_is_not_covered_until_it_is_synced() {
    let (world, disk, file, other) = two_files(1);
    strandline_disk::files::use_barriers(&disk, &other);
    sync(&disk, &other);
    write(&disk, &other, b'a', 0, BLOCK, false);
    assert!(other.is_covered_by_barriers());
    barrier(&disk, &file).expect("flushed");
    world.relocate("g");
    write(&disk, &other, b'b', 0, BLOCK, false);
    assert!(!other.is_covered_by_barriers());
    barrier(&disk, &file).expect("flushed");
    assert_eq!(after_power_failure(&world, "g"), *b"ao");
    sync(&disk, &other);
    write(&disk, &other, b'c', 0, BLOCK, false);
    assert!(other.is_covered_by_barriers());
    barrier(&disk, &file).expect("flushed");
    assert_eq!(after_power_failure(&world, "g"), *b"co");
}

#[test]
fn a_buffered_overwrite_is_not_covered() {
    let (world, disk, file, _) = two_files(1);
    write(&disk, &open_g(&disk, Access::Buffered), b'n', 0, BLOCK, false);
    barrier(&disk, &file).expect("flushed");
    assert_eq!(after_power_failure(&world, "g"), *b"oo");
    world.set_direct(false);
    let cached = world.open();
    assert!(!cached.capabilities().barrier.allowed);
    write(&cached, &open_g(&cached, Access::Auto), b'n', 0, BLOCK, false);
    barrier(&cached, &open_f(&cached)).expect("flushed");
    assert_eq!(after_power_failure(&world, "g"), *b"oo");
}

#[test]
fn a_file_with_a_pending_change_of_length_or_allocation_is_not_covered() {
    let (world, disk, file, other) = two_files(1);
    drive(&disk, transfer::allocate(&disk, &other, 4 * BLOCK as u64)).expect("free space");
    write(&disk, &other, b'n', 0, BLOCK, false);
    barrier(&disk, &file).expect("flushed");
    assert_eq!(after_power_failure(&world, "g")[0], b'o');
}

#[test]
fn a_write_that_had_not_completed_when_the_barrier_started_is_not_covered() {
    for seed in 0..5 {
        let (world, disk, file, other) = two_files(seed);
        write(&disk, &other, b'1', 0, BLOCK, false);
        let late = disk.start(write_operation(&disk, &other, b'2', BLOCK as u64, BLOCK));
        let flush = disk.start(Operation::Barrier { file: file.clone() });
        drive(&disk, late).result.expect("it is written");
        drive(&disk, flush).result.expect("flushed");
        assert_eq!(after_power_failure(&world, "g"), *b"1o", "seed {seed}");
    }
}

#[test]
fn without_barrier_support_only_the_synced_file_is_covered() {
    let (world, disk, ..) = two_files(1);
    assert!(disk.capabilities().barrier.allowed);
    world.set_barrier_works(false);
    let disk = world.open();
    let report = &disk.capabilities().barrier;
    assert!(!report.allowed && !report.reason.is_empty());
    let file = open_f(&disk);
    write(&disk, &file, b'n', 0, BLOCK, false);
    write(&disk, &open_g(&disk, Access::Auto), b'n', 0, BLOCK, false);
    barrier(&disk, &file).expect("flushed");
    assert_eq!([after_power_failure(&world, "f"), after_power_failure(&world, "g")], [b"no", b"oo"]);
}

#[test]
fn a_failed_barrier_drops_unsynced_data_and_the_next_one_succeeds() {
    let mut found = BTreeSet::new();
    for what in [FaultEffect::FailedSyncDropsDirty, FaultEffect::FailedSyncDropsDevice] {
        let (world, disk, file, other) = two_files(1);
        write(&disk, &file, b'n', 0, BLOCK, false);
        write(&disk, &other, b'n', 0, BLOCK, false);
        world.inject(Fault { when: FaultTrigger::Kind(OperationKind::Barrier), what, times: Times::Once });
        assert!(barrier(&disk, &file).is_err());
        barrier(&disk, &file).expect("flushed");
        found.insert((read(&disk, &file, 0, 1)[0], read(&disk, &other, 0, 1)[0]));
    }
    assert_eq!(
        found,
        BTreeSet::from([(b'o', b'n'), (b'o', b'o')]),
        "one fault affects only its file, the other all files"
    );
}

#[test]
fn sabotaged_syncs_also_affect_barriers() {
    let contents_after_crash = |lie: Option<Lie>| {
        let (world, disk, file, other) = two_files(1);
        lie.into_iter().for_each(|lie| world.sabotage(lie));
        write(&disk, &file, b'n', 0, BLOCK, false);
        write(&disk, &other, b'n', 0, BLOCK, false);
        barrier(&disk, &file).expect("flushed");
        (after_power_failure(&world, "f")[0], after_power_failure(&world, "g")[0])
    };
    assert_eq!(contents_after_crash(None), (b'n', b'n'));
    assert_eq!(contents_after_crash(Some(Lie::SkipSync)), (b'o', b'o'));
    assert_eq!(contents_after_crash(Some(Lie::SkipBarrier)), (b'o', b'o'));
    assert_eq!(contents_after_crash(Some(Lie::SkipSyncOf("g".into()))), (b'n', b'o'));
    assert_eq!(contents_after_crash(Some(Lie::SkipSyncOf("f".into()))), (b'o', b'o'));
    assert_eq!(contents_after_crash(Some(Lie::SkipDirectorySync)), (b'n', b'n'));
}
