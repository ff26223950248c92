//! A dry run sees its own changes, and leaves the files as they were.

use crate::support::*;
use std::time::Duration;
use strandline_disk::host::RootLock;
use strandline_disk::real::RealDisk;
use strandline_disk::{BLOCK, Disk, Errno, Position, transfer};

#[test]
fn changes_stay_in_memory_up_to_their_limit() {
    let dir = temp_dir();
    std::fs::create_dir(dir.path().join("old")).expect("created");
    std::fs::write(dir.path().join("old/file"), [7; 2 * BLOCK]).expect("written");
    let lock = RootLock::acquire(dir.path(), Duration::ZERO).expect("locked");
    let overlay = lock.divert_changes("out", BLOCK as u64);
    let disk = RealDisk::open_locked(lock, &options()).expect("a disk");
    let root = disk.root();
    let names = || Vec::from_iter(disk.list(&root).expect("listed").into_iter().map(|entry| entry.name));

    run(&disk, transfer::rename(&disk, &root, &name("old"), &name("new"))).expect("renamed");
    assert_eq!(names(), ["new", "strandline.id"]);
    let new = run(&disk, transfer::open_directory(&disk, &root, &name("new"))).expect("opened");
    let file = open_file(&disk, &new, "file").expect("opened");
    let write = |block: usize| {
        let at = Position((block * BLOCK) as u64);
        run(&disk, transfer::write(&disk, &file, filled(&disk, BLOCK, 1), at, true)).1.map_err(|error| error.errno)
    };
    write(1).expect("written");

    let out = run(&disk, transfer::open_or_create_directory(&disk, &root, &name("out"))).expect("created");
    run(&disk, transfer::link(&disk, (&new, &name("file")), (&out, &name("copy")))).expect("copied");
    assert!(
        std::fs::read(dir.path().join("out/copy")).expect("a copy")
            == [&[7; BLOCK], &filled(&disk, BLOCK, 1)[..]].concat()
    );

    let refused = run(&disk, transfer::remove_directory(&disk, &root, &name("new"))).expect_err("it has a file");
    assert_eq!(refused.errno, Errno::NOTEMPTY);
    run(&disk, transfer::unlink(&disk, &new, &name("file"))).expect("unlinked");
    assert!(disk.stat(&new, &name("file")).is_err_and(|error| error.is_absent()));

    assert!(!overlay.has_overflowed());
    write(2).expect("the write that passes the limit");
    assert!(overlay.has_overflowed());
    assert_eq!(disk.zeros_from(&file), None, "the drive has none of that write");
    assert_eq!(write(3).err(), Some(Errno::ROFS));
    assert!(std::fs::read(dir.path().join("old/file")).expect("still there") == [7; 2 * BLOCK]);
    assert!(!dir.path().join("new").exists());
}
