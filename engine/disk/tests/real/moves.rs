//! Writes to files whose blocks another program moves, on real file systems.

use crate::support::{create_file, filled, open_at, options, run};
use strandline_disk::real::RealDisk;
use strandline_disk::{BLOCK, Disk, File, Position, files, transfer};
use strandline_testkit::mounted::Mounted;
use strandline_testkit::moves;

fn write(disk: &RealDisk, file: &File, seed: u8, durable: bool) -> Vec<u8> {
    let (written, result) = run(disk, transfer::write(disk, file, filled(disk, 4 * BLOCK, seed), Position(0), durable));
    result.expect("written");
    written.to_vec()
}

/// A written and synced file with a durable name.
fn durable_file(disk: &RealDisk) -> File {
    let file = create_file(disk, &disk.root(), "file").expect("created");
    write(disk, &file, 1, false);
    files::use_barriers(disk, &file);
    assert!(!file.is_covered_by_barriers(), "its addresses are not durable yet");
    run(disk, transfer::sync(disk, &file)).expect("synced");
    run(disk, transfer::sync_directory(disk, &disk.root())).expect("synced");
    file
}

#[test]
fn a_write_after_a_defragmentation_survives_a_power_cut() {
    for feature in ["^fast_commit", "fast_commit"] {
        for durable in [false, true] {
            let mkfs = ["mkfs.ext4", "-q", "-F", "-b", "4096", "-O", feature];
            let Some(mounted) = Mounted::new(64, &mkfs, &[], "commit=300") else { return };
            let disk = open_at(&mounted.root(), &options());
            let file = durable_file(&disk);
            moves::defragment(&mounted.root().join("file"), &mounted.at("donor")).expect("moved");
            let written = write(&disk, &file, 2, durable);
            if !durable {
                assert!(!file.is_covered_by_barriers());
                run(&disk, transfer::sync(&disk, &file)).expect("synced");
            }
            let after = mounted.after_power_cut("rw").expect("mounted");
            assert!(std::fs::read(after.root().join("file")).expect("read") == written, "{feature}, {durable}");
        }
    }
}

#[test]
fn a_write_to_a_cloned_file_is_not_covered_by_barriers_even_if_the_clone_is_gone() {
    let Some(mounted) = Mounted::new(320, &["mkfs.xfs", "-q", "-m", "reflink=1"], &[], "rw") else { return };
    let disk = open_at(&mounted.root(), &options());
    let file = durable_file(&disk);
    write(&disk, &file, 2, false);
    assert!(file.is_covered_by_barriers());
    moves::clone(&mounted.root().join("file"), &mounted.at("clone")).expect("cloned");
    write(&disk, &file, 3, false);
    std::fs::remove_file(mounted.at("clone")).expect("removed");
    assert!(!file.is_covered_by_barriers());
    run(&disk, transfer::sync(&disk, &file)).expect("synced");
    write(&disk, &file, 4, false);
    assert!(file.is_covered_by_barriers(), "the sync has made the new addresses durable");
}

#[test]
fn files_on_xfs_are_marked_so_that_xfs_fsr_skips_them() {
    let Some(mounted) = Mounted::new(320, &["mkfs.xfs", "-q"], &[], "rw") else { return };
    std::fs::create_dir_all(mounted.root().join("segment")).expect("created");
    std::fs::write(mounted.root().join("segment/old"), "from before the mark").expect("written");
    durable_file(&open_at(&mounted.root(), &options()));
    for name in ["file", "segment/old"] {
        let mut list = std::process::Command::new("xfs_io");
        let listed = list.args(["-r", "-c", "lsattr -v"]).arg(mounted.root().join(name)).output().expect("xfs_io");
        assert!(String::from_utf8_lossy(&listed.stdout).contains("no-defrag"), "{listed:?}");
    }
}
