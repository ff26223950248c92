//! Media corruption is visible at once and survives every crash.

use crate::support::*;
use strandline_disk::sim::{Loss, SimWorld};
use strandline_disk::{Access, BLOCK, Disk, OpenFile};

/// Checks the bytes of `f` now and after each kind of power failure.
fn assert_survives_crashes(world: &SimWorld, expected: &[u8]) {
    assert_eq!(world.read_file("f").as_deref(), Some(expected));
    for (seed, loss) in LOSSES.into_iter().enumerate() {
        assert_eq!(world.crash_image(seed as u64, loss).read_file("f").as_deref(), Some(expected), "{loss:?}");
    }
}

#[test]
fn corruption_flips_the_given_bits() {
    let world = world_with(1, &[0x0f; 2 * BLOCK]);
    world.corrupt("f", 5_000, 0x81);
    let mut expected = [0x0f; 2 * BLOCK];
    expected[5_000] = 0x8e;
    assert_survives_crashes(&world, &expected);
}

#[test]
fn corruption_also_affects_unsynced_data() {
    let world = world_with(1, &[b'o'; BLOCK]);
    let disk = world.open();
    write(&disk, &open_f(&disk), b'n', 0, BLOCK, false);
    world.corrupt("f", 0, 1);
    assert_eq!(world.crash_image(1, Loss::DropAll).read_file("f").expect("it exists")[0], b'o' ^ 1);
    assert_eq!(world.crash_image(1, Loss::KeepAll).read_file("f").expect("it exists")[0], b'n' ^ 1);
}

#[test]
fn stale_and_zeroed_ranges_survive_crashes() {
    let world = world_with(1, &[b'o'; 3 * BLOCK]);
    world.stale("f", 4_000, &[b's'; 200]);
    world.zero("f", 8_000..9_000);
    let mut expected = [b'o'; 3 * BLOCK];
    expected[4_000..4_200].fill(b's');
    expected[8_000..9_000].fill(0);
    assert_survives_crashes(&world, &expected);
}

#[test]
fn files_can_be_cut_copied_and_removed() {
    let world = world_with(1, &[b'o'; 2 * BLOCK]);
    world.copy_file("f", "d/e/copy");
    world.truncate_file("f", 100);
    assert_survives_crashes(&world, &[b'o'; 100]);
    assert_eq!(world.durable_file("d/e/copy").expect("it exists"), [b'o'; 2 * BLOCK]);
    world.remove_file("f");
    world.power_failure(Loss::Random);
    assert_eq!(world.files(), [("d/e/copy".to_owned(), 2 * BLOCK as u64)]);
}

#[test]
fn put_file_does_not_sync_other_entries() {
    let world = SimWorld::new(1);
    let disk = world.open();
    open(&disk, &disk.root(), "loose", OpenFile::New, Access::Auto);
    world.put_file("placed", b"x");
    world.power_failure(Loss::DropAll);
    assert_eq!(world.files(), [("placed".to_owned(), 1)]);
}
