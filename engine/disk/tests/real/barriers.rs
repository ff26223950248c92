//! Barriers on real files, and their capability report on real file systems.

use crate::support::{create_file, filled, open_at, options, run, temp_dir, uses_io_uring};
use rustix::io::Errno;
use std::fs;
use strandline_disk::capabilities::{Capabilities, Journal};
use strandline_disk::host::{Backend, DirectMode, DiskOptions};
use strandline_disk::placement::SyncGap;
use strandline_disk::real::RealDisk;
use strandline_disk::{BLOCK, Disk, DiskError, File, OperationKind, Position, files, transfer};
use strandline_testkit::mounted::Mounted;
use strandline_testkit::seccomp;

/// Writes and syncs two files, overwrites both, and issues one barrier. Returns their expected contents.
fn overwrite_two(disk: &RealDisk) -> [Vec<u8>; 2] {
    let files = ["one", "two"].map(|name| create_file(disk, &disk.root(), name).expect("created"));
    let put = |file: &File, seed: u8| {
        let written = filled(disk, 4 * BLOCK, seed);
        let (written, result) = run(disk, transfer::write(disk, file, written, Position(0), false));
        result.expect("written");
        written.to_vec()
    };
    for file in &files {
        put(file, 1);
        run(disk, transfer::sync(disk, file)).expect("synced");
    }
    run(disk, transfer::sync_directory(disk, &disk.root())).expect("synced");
    let written = [put(&files[0], 2), put(&files[1], 3)];
    run(disk, transfer::barrier(disk, &files[0])).expect("flushed");
    written
}

#[test]
fn a_barrier_completes_and_preserves_written_data() {
    for access in [DirectMode::Auto, DirectMode::Off] {
        let dir = temp_dir();
        let disk = open_at(dir.path(), &DiskOptions { access, ..options() });
        let report = &disk.capabilities().barrier;
        assert!(!report.reason.is_empty());
        assert!(!report.allowed || disk.capabilities().direct.effective, "{report:?}");
        let written = overwrite_two(&disk);
        for (name, bytes) in ["one", "two"].into_iter().zip(written) {
            assert_eq!(fs::read(dir.path().join(name)).expect("it exists"), bytes);
        }
    }
}

#[test]
fn only_a_file_without_holes_and_unwritten_extents_is_fully_written() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    let file = create_file(&disk, &disk.root(), "file").expect("created");
    let put = |block: u64| {
        let at = Position(block * disk.block_bytes() as u64);
        run(&disk, transfer::write(&disk, &file, filled(&disk, disk.block_bytes(), 1), at, true)).1.expect("written");
    };
    put(0);
    put(2);
    assert!(!disk.is_written_below(&file, Position(u64::MAX)), "a hole");
    put(1);
    // Other file systems may not list extents.
    assert!(disk.is_written_below(&file, Position(u64::MAX)) || !disk.capabilities().barrier.allowed);
    files::use_barriers(&disk, &file);
    if run(&disk, transfer::allocate(&disk, &file, 4 * disk.block_bytes() as u64)).is_ok() {
        fs::read(dir.path().join("file")).expect("cached");
        assert!(!disk.is_written_below(&file, Position(u64::MAX)), "an unwritten extent");
    }
    assert!(!file.uses_barriers());
}

#[test]
fn a_failed_barrier_reports_its_operation_and_path() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    let other = open_at(&dir.path().join("other"), &options());
    let numbers: Vec<File> =
        (0..8).map(|number| create_file(&other, &other.root(), &format!("f{number}")).expect("created")).collect();
    let error = run(&disk, transfer::barrier(&disk, &numbers[7])).expect_err("this disk has no such file open");
    assert_eq!((error.kind, &*error.path), (OperationKind::Barrier, "f7"));
}

/// A seccomp filter, which the workers inherit, fails one sync call at a time to show which operations use it.
#[test]
fn the_posix_backend_uses_the_right_sync_calls() {
    const REFUSED: Errno = Errno::NOTRECOVERABLE;
    let errno = REFUSED.raw_os_error();
    let filtered = move |filter: fn(i32), durable: bool, sync: bool, names: bool| {
        let check = move || {
            let dir = temp_dir();
            filter(errno);
            let disk = open_at(dir.path(), &DiskOptions { backend: Backend::Posix, ..options() });
            if uses_io_uring(&disk) {
                return; // The environment overrules the options.
            }
            if disk.sync_gap() != SyncGap::None {
                return; // A new file needs more than these calls here. `moves.rs` covers that.
            }
            let file = create_file(&disk, &disk.root(), "x").expect("created");
            let write =
                |durable| run(&disk, transfer::write(&disk, &file, filled(&disk, BLOCK, 1), Position(0), durable));
            write(false).1.expect("a plain write makes no sync call");
            let refused = |result: Result<(), DiskError>| result.is_err_and(|error| error.errno == REFUSED);
            assert_eq!(refused(write(true).1), durable);
            assert_eq!(refused(run(&disk, transfer::sync(&disk, &file))), sync);
            assert_eq!(refused(run(&disk, transfer::barrier(&disk, &file))), sync);
            assert_eq!(refused(run(&disk, transfer::sync_directory(&disk, &disk.root()))), names);
        };
        std::thread::spawn(check).join().expect("no panic");
    };
    filtered(
        |errno| seccomp::refuse_flagged(libc::SYS_pwritev2 as u32, libc::RWF_DSYNC as u32, errno),
        true,
        false,
        false,
    );
    filtered(|errno| seccomp::refuse(libc::SYS_fdatasync as u32, errno), false, true, false);
    filtered(|errno| seccomp::refuse(libc::SYS_fsync as u32, errno), false, false, true);
}

/// Mounts a new file system and checks the capability report of a disk on it. Drops the disk before unmounting.
fn with_mounted(megabytes: u64, mkfs: &[&str], tune: &[&str], mount: &str, check: impl FnOnce(&Capabilities)) {
    if let Some(mounted) = Mounted::new(megabytes, mkfs, tune, mount) {
        check(&open_at(&mounted.root(), &options()).capabilities());
    }
}

fn refused(named: &'static str) -> impl FnOnce(&Capabilities) {
    move |report| {
        let barrier = &report.barrier;
        assert!(!barrier.allowed && barrier.reason.contains(named), "{named}: {barrier:?} {:?}", report.filesystem);
    }
}

#[test]
fn ext4_barrier_support_follows_its_options() {
    let ext4 = ["mkfs.ext4", "-q", "-F"];
    let with = |more: &'static [&'static str]| [&ext4[..], more].concat();
    with_mounted(32, &with(&["-O", "^has_journal"]), &[], "rw", |report| {
        assert_eq!(report.filesystem.journal, Some(Journal::Absent));
        assert_eq!(report.filesystem.fast_commit, Some(false));
        assert!(report.barrier.allowed, "{:?}", report.barrier);
    });
    with_mounted(32, &ext4, &[], "rw", |report| {
        assert_eq!(report.filesystem.journal, Some(Journal::Internal { mode: "ordered".into() }));
        assert!(report.barrier.allowed, "{:?}", report.barrier);
    });
    with_mounted(32, &ext4, &[], "nobarrier", refused("without barriers"));
    with_mounted(32, &ext4, &["tune2fs", "-o", "nobarrier"], "rw", refused("without barriers"));
    with_mounted(32, &ext4, &[], "data=writeback", refused("`writeback`"));
    with_mounted(32, &ext4, &[], "data=journal", refused("page cache"));
    with_mounted(32, &with(&["-O", "fast_commit"]), &[], "rw", refused("`fast_commit`"));
    with_mounted(32, &with(&["-b", "4096", "-J", "device=JOURNAL"]), &[], "rw", refused("another device"));
}

#[test]
fn xfs_allows_a_barrier_with_and_without_reflinks() {
    with_mounted(320, &["mkfs.xfs", "-q", "-m", "reflink=0"], &[], "rw", |report| {
        assert_eq!((report.filesystem.reflink, report.filesystem.zoned), (Some(false), Some(false)));
        assert!(report.barrier.allowed, "{:?}", report.barrier);
    });
    with_mounted(320, &["mkfs.xfs", "-q", "-m", "reflink=1"], &[], "rw", |report| {
        assert!(report.barrier.allowed, "{:?}", report.barrier);
    });
}
