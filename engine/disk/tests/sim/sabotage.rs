//! Each [`Lie`] causes the data loss that a crash test must detect.

use crate::support::*;
use strandline_disk::sim::{Lie, Loss, SimWorld, drive};
use strandline_disk::{Access, BLOCK, Disk, OpenFile, Wait};

/// The contents of `f` after a successful write and sync under `lie`, followed by a power failure.
fn contents_after_crash(lie: Option<Lie>, durable: bool) -> Option<Vec<u8>> {
    let world = SimWorld::new(1);
    lie.into_iter().for_each(|lie| world.sabotage(lie));
    let disk = world.open();
    let file = open(&disk, &disk.root(), "f", OpenFile::New, Access::Auto);
    write(&disk, &file, b'n', 0, BLOCK, durable);
    if !durable {
        sync(&disk, &file);
    }
    sync_directory(&disk, &disk.root());
    world.power_failure(Loss::DropAll);
    world.read_file("f")
}

#[test]
fn a_skipped_sync_loses_acknowledged_data() {
    for durable in [false, true] {
        assert_eq!(contents_after_crash(None, durable), Some(vec![b'n'; BLOCK]));
        assert_eq!(contents_after_crash(Some(Lie::SkipSync), durable), Some(Vec::new()));
        assert_eq!(contents_after_crash(Some(Lie::SkipSyncOf("f".into())), durable), Some(Vec::new()));
        assert_eq!(contents_after_crash(Some(Lie::SkipSyncOf("g".into())), durable), Some(vec![b'n'; BLOCK]));
    }
}

#[test]
fn a_skipped_directory_sync_loses_the_name() {
    assert_eq!(contents_after_crash(Some(Lie::SkipDirectorySync), true), None);
}

#[test]
fn a_write_that_completes_early_can_be_lost_in_a_crash() {
    let (mut applied, mut lost) = (0, 0);
    for seed in 0..100 {
        let world = world_with(seed, &[b'o'; BLOCK]);
        world.sabotage(Lie::RespondBeforeCompletion);
        let disk = world.open();
        let file = open_f(&disk);
        let content = || world.read_file("f").expect("it exists");
        write(&disk, &file, b'n', 0, BLOCK, true);
        assert_eq!((disk.in_flight(), content()), (0, vec![b'o'; BLOCK]));
        let uncrashed = world.snapshot();
        let after = uncrashed.open();
        for _ in 0..200 {
            after.turn(Wait::No).expect("a turn");
        }
        assert_eq!(uncrashed.read_file("f").expect("it exists"), [b'n'; BLOCK], "without a crash it takes effect");
        world.kill();
        world.land_strays();
        if content() == [b'n'; BLOCK] { applied += 1 } else { lost += 1 }
    }
    assert!(applied > 20 && lost > 10, "applied {applied}, lost {lost}");
}

#[test]
fn ending_sabotage_restores_durability() {
    let world = world_with(1, &[b'o'; BLOCK]);
    world.sabotage(Lie::SkipSync);
    world.end_sabotage();
    let disk = world.open();
    let file = open_f(&disk);
    drive(&disk, disk.start(write_operation(&disk, &file, b'n', 0, BLOCK))).result.expect("it is written");
    sync(&disk, &file);
    assert_eq!(world.durable_file("f").expect("it exists"), [b'n'; BLOCK]);
}
