//! Injected faults affect exactly the selected operations, with the documented effects.

use crate::support::*;
use rustix::io::Errno;
use std::collections::BTreeSet;
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, SimDisk, SimWorld, Times, drive};
use strandline_disk::{
    Access, BLOCK, Disk, File, OpenFile, Operation, OperationKind, Position, Success, Wait, transfer,
};

fn once(when: FaultTrigger, what: FaultEffect) -> Fault {
    Fault { when, what, times: Times::Once }
}

fn write_result(disk: &SimDisk, file: &File, length: usize) -> Result<usize, Errno> {
    match drive(disk, disk.start(write_operation(disk, file, b'n', 0, length))).result {
        Ok(Success::Moved(moved)) => Ok(moved),
        Ok(other) => panic!("a write returned {other:?}"),
        Err(error) => Err(error.errno),
    }
}

#[test]
fn the_kth_operation_fails_and_no_other() {
    for (k, times) in (1..=6).flat_map(|k| [(k, Times::Once), (k, Times::Forever)]) {
        let world = world_with(k, &[b'o'; BLOCK]);
        let disk = world.open();
        let file = open_f(&disk);
        world.inject(Fault { when: FaultTrigger::KthOperation(k), what: FaultEffect::Errno(Errno::IO), times });
        let failed: Vec<u64> = (1..=6).filter(|_| write_result(&disk, &file, BLOCK).is_err()).collect();
        let expected: Vec<u64> = (1..=6).filter(|n| *n == k || (times == Times::Forever && *n > k)).collect();
        assert_eq!(failed, expected);
        assert_eq!(world.faults_fired(), expected.len() as u64);
    }
}

#[test]
fn kth_of_counts_only_operations_of_its_kind() {
    let world = world_with(1, &[b'o'; BLOCK]);
    let disk = world.open();
    let file = open_f(&disk);
    world.inject(once(FaultTrigger::KthOf(OperationKind::Sync, 2), FaultEffect::Errno(Errno::IO)));
    sync(&disk, &file);
    write(&disk, &file, b'n', 0, BLOCK, false);
    assert!(drive(&disk, transfer::sync(&disk, &file)).is_err());
    sync(&disk, &file);
}

#[test]
fn a_fault_matches_by_path_and_operation_kind() {
    let world = world_with(1, &[b'o'; BLOCK]);
    world.put_file("other", &[b'o'; BLOCK]);
    let disk = world.open();
    let other = open(&disk, &disk.root(), "other", OpenFile::Existing, Access::Auto);
    let file = open_f(&disk);
    let what = FaultEffect::Errno(Errno::NOSPC);
    world.inject(Fault {
        when: FaultTrigger::KindOnPath(OperationKind::Write, "oth".into()),
        what,
        times: Times::Forever,
    });
    assert_eq!(write_result(&disk, &file, BLOCK), Ok(BLOCK));
    sync(&disk, &other);
    assert_eq!(write_result(&disk, &other, BLOCK), Err(Errno::NOSPC));
    assert_eq!(write_result(&disk, &other, BLOCK), Err(Errno::NOSPC));
    world.clear_faults();
    assert_eq!(write_result(&disk, &other, BLOCK), Ok(BLOCK));
    world.inject(once(FaultTrigger::PathContains("other".into()), FaultEffect::Errno(Errno::IO)));
    world.inject(once(FaultTrigger::Kind(OperationKind::List), FaultEffect::Errno(Errno::IO)));
    assert!(disk.list(&disk.root()).is_err() && disk.list(&disk.root()).is_ok());
    assert!(drive(&disk, transfer::sync(&disk, &other)).is_err());
}

#[test]
fn a_write_that_fails_with_eio_leaves_each_sector_old_or_new() {
    let mut found = BTreeSet::new();
    for seed in 0..30 {
        let world = world_with(seed, &[b'o'; BLOCK]);
        let disk = world.open();
        let file = open_f(&disk);
        world.inject(once(FaultTrigger::Kind(OperationKind::Write), FaultEffect::Errno(Errno::IO)));
        assert_eq!(write_result(&disk, &file, BLOCK), Err(Errno::IO));
        found.extend(sectors(&world.read_file("f").expect("it exists")));
    }
    assert_eq!(found, BTreeSet::from(*b"on"));
}

#[test]
fn a_failed_sync_drops_what_was_dirty_and_the_next_one_succeeds() {
    for durable in [false, true] {
        let world = world_with(1, &[b'o'; 2 * BLOCK]);
        let disk = world.open();
        let file = open_f_buffered(&disk);
        write(&disk, &file, b'n', 0, BLOCK, false);
        let kind = if durable { OperationKind::Write } else { OperationKind::Sync };
        world.inject(once(FaultTrigger::Kind(kind), FaultEffect::FailedSyncDropsDirty));
        if durable {
            let buffer = filled(&disk, b'n', BLOCK);
            let at = Position(BLOCK as u64);
            assert!(drive(&disk, transfer::write(&disk, &file, buffer, at, true)).1.is_err());
        } else {
            assert!(drive(&disk, transfer::sync(&disk, &file)).is_err());
        }
        sync(&disk, &file);
        assert_eq!(read(&disk, &file, 0, BLOCK), [b'n'; BLOCK], "the page cache still shows the dropped data");
        let direct = open_f(&disk);
        assert_eq!(read(&disk, &direct, 0, 2 * BLOCK), [b'o'; 2 * BLOCK], "a direct read shows the medium");
        world.kill();
        assert_eq!(world.read_file("f").expect("it exists")[..BLOCK], [b'n'; BLOCK], "the cache outlives the process");
        let image = world.crash_image(1, Loss::KeepAll);
        assert_eq!(image.read_file("f").expect("it exists"), [b'o'; 2 * BLOCK]);
        world.drop_caches();
        assert_eq!(world.read_file("f").expect("it exists"), [b'o'; 2 * BLOCK]);
    }
}

#[test]
fn a_failed_sync_of_a_direct_file_shows_at_once() {
    let world = world_with(1, &[b'o'; BLOCK]);
    let disk = world.open();
    let file = open_f(&disk);
    write(&disk, &file, b'n', 0, BLOCK, false);
    world.inject(once(FaultTrigger::Kind(OperationKind::Sync), FaultEffect::FailedSyncDropsDirty));
    assert!(drive(&disk, transfer::sync(&disk, &file)).is_err());
    assert_eq!(read(&disk, &file, 0, BLOCK), [b'o'; BLOCK]);
}

#[test]
fn rewriting_a_page_that_a_failed_sync_dropped_writes_all_of_it() {
    let world = world_with(1, &[b'o'; BLOCK]);
    let disk = world.open();
    let file = open_f_buffered(&disk);
    write(&disk, &file, b'n', 0, BLOCK, false);
    world.inject(once(FaultTrigger::Kind(OperationKind::Sync), FaultEffect::FailedSyncDropsDirty));
    assert!(drive(&disk, transfer::sync(&disk, &file)).is_err());
    write(&disk, &file, b'm', 100, 1, true);
    sync(&disk, &file);
    let durable = world.durable_file("f").expect("it exists");
    assert!(durable[100] == b'm' && durable[..100] == [b'n'; 100] && durable[101..] == [b'n'; BLOCK - 101]);
}

#[test]
fn a_failed_flush_can_drop_unsynced_data_of_every_file() {
    let world = world_with(1, &[b'o'; BLOCK]);
    world.put_file("g", &[b'o'; BLOCK]);
    let disk = world.open();
    let file = open_f(&disk);
    let other = open(&disk, &disk.root(), "g", OpenFile::Existing, Access::Auto);
    write(&disk, &other, b'n', 0, BLOCK, false);
    world.inject(once(FaultTrigger::Kind(OperationKind::Sync), FaultEffect::FailedSyncDropsDevice));
    assert!(drive(&disk, transfer::sync(&disk, &file)).is_err());
    sync(&disk, &other);
    assert_eq!(read(&disk, &other, 0, BLOCK), [b'o'; BLOCK]);
}

#[test]
fn a_short_transfer_moves_an_aligned_part() {
    for (access, length, unit) in
        [(Access::Auto, 5 * BLOCK, BLOCK), (Access::Buffered, 5 * 512, 512), (Access::Buffered, 300, 1)]
    {
        let world = world_with(1, b"");
        let disk = world.open();
        let file = open(&disk, &disk.root(), "f", OpenFile::Existing, access);
        world.inject(once(FaultTrigger::Kind(OperationKind::Write), FaultEffect::Short));
        let moved = write_result(&disk, &file, length).expect("short is no error");
        assert!(moved > 0 && moved < length && moved.is_multiple_of(unit), "{moved} of {length}");
        assert_eq!(world.files(), [("f".to_owned(), moved as u64)]);
        world.inject(once(FaultTrigger::Kind(OperationKind::Write), FaultEffect::Short));
        write(&disk, &file, b'x', 0, length, true);
        world.inject(once(FaultTrigger::Kind(OperationKind::Read), FaultEffect::Short));
        let expected = vec![b'x'; length];
        assert_eq!(read(&disk, &file, 0, length), expected);
        assert_eq!(world.durable_file("f"), Some(expected), "every part of a short durable write is durable");
        assert_eq!(world.faults_fired(), 3);
    }
}

#[test]
fn a_write_may_move_nothing() {
    let world = world_with(1, &[b'o'; BLOCK]);
    let disk = world.open();
    let file = open_f(&disk);
    world.inject(once(FaultTrigger::Kind(OperationKind::Write), FaultEffect::Nothing));
    assert_eq!(write_result(&disk, &file, BLOCK), Ok(0));
    assert_eq!(world.read_file("f").expect("it exists"), [b'o'; BLOCK]);
}

#[test]
fn a_misdirected_write_succeeds_but_goes_elsewhere() {
    let mut indexes = BTreeSet::new();
    for seed in 0..60 {
        let world = world_with(seed, &[b'o'; 3 * BLOCK]);
        world.put_file("g", &[b'o'; BLOCK]);
        let disk = world.open();
        let file = open_f(&disk);
        world.inject(once(FaultTrigger::Kind(OperationKind::Write), FaultEffect::Misdirected));
        write(&disk, &file, b'n', 0, BLOCK, true);
        let all = [world.durable_file("f").expect("it exists"), world.durable_file("g").expect("it exists")].concat();
        let written: Vec<usize> =
            all.chunks(BLOCK).enumerate().filter(|(_, block)| block[0] == b'n').map(|(index, _)| index).collect();
        assert_eq!(written.len(), 1);
        indexes.extend(written);
    }
    assert_eq!(indexes, BTreeSet::from([1, 2, 3]));
}

#[test]
fn a_delayed_operation_completes_after_its_turns() {
    let world = world_with(1, &[b'o'; BLOCK]);
    let disk = world.open();
    let file = open_f(&disk);
    world.inject(once(FaultTrigger::Kind(OperationKind::Write), FaultEffect::Delay(50)));
    let pending = disk.start(write_operation(&disk, &file, b'n', 0, BLOCK));
    for _ in 0..49 {
        disk.turn(Wait::No).expect("a turn");
        assert_eq!(disk.in_flight(), 1);
    }
    drive(&disk, pending).result.expect("it is written");
    assert_eq!(world.read_file("f").expect("it exists"), [b'n'; BLOCK]);
}

#[test]
fn an_inapplicable_fault_does_not_fire() {
    let world = SimWorld::new(1);
    let disk = world.open();
    world.inject(once(FaultTrigger::KthOperation(1), FaultEffect::Short));
    let file = open(&disk, &disk.root(), "f", OpenFile::New, Access::Auto);
    write(&disk, &file, b'n', 0, 2 * BLOCK, false);
    assert_eq!(world.faults_fired(), 0);
}

#[test]
fn sleeps_are_not_counted() {
    let world = world_with(1, &[b'o'; BLOCK]);
    let disk = world.open();
    let file = open_f(&disk);
    let before = world.operations();
    world.inject(once(FaultTrigger::KthOperation(1), FaultEffect::Errno(Errno::IO)));
    let wait = Operation::Sleep { duration: std::time::Duration::from_millis(1) };
    drive(&disk, disk.start(wait)).result.expect("it sleeps");
    assert_eq!(world.operations(), before);
    assert_eq!(write_result(&disk, &file, BLOCK), Err(Errno::IO));
}

#[test]
fn a_fault_can_fail_a_stat() {
    let world = world_with(1, b"x");
    let disk = world.open();
    let stat = || disk.stat(&disk.root(), &name("f"));
    world.inject(once(FaultTrigger::KindOnPath(OperationKind::Stat, "f".into()), FaultEffect::Errno(Errno::IO)));
    let error = stat().expect_err("the injected fault");
    assert_eq!((error.kind, &*error.path, error.errno), (OperationKind::Stat, "f", Errno::IO));
    assert!(stat().is_ok());
}
