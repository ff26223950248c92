//! The workarounds for ext4 without a journal.

use crate::support::{create_file, filled, name, open_at, options, run};
use std::process::Command;
use std::task::{Context, Waker};
use strandline_disk::real::RealDisk;
use strandline_disk::{BLOCK, Disk, DiskError, File, Name, Operation, Position, Wait, files, transfer};
use strandline_testkit::mounted::{EXT4_NO_JOURNAL, Mounted};
use strandline_testkit::seccomp;

/// The personality under which `uname` reports Linux 2.6.
const UNAME26: libc::c_ulong = 0x2_0000;

/// Whether an operation on an old kernel depends on syncfs, seen by making that fail.
fn needs_syncfs(mounted: &Mounted, case: &str) -> bool {
    let probe = || {
        // SAFETY: takes no pointer, and changes only what `uname` reports to this thread.
        assert!(unsafe { libc::personality(UNAME26) } >= 0);
        let disk = open_at(&mounted.root(), &options());
        let file = create_file(&disk, &disk.root(), case).expect("a file");
        run(&disk, transfer::write(&disk, &file, filled(&disk, BLOCK, 1), Position(0), true)).1.expect("a write");
        seccomp::refuse(libc::SYS_syncfs as u32, libc::EIO);
        let (buffer, position) = (filled(&disk, BLOCK, 2), Position(0));
        let _operation = disk.start(match case {
            "sync" => Operation::Sync { file },
            "barrier" => Operation::Barrier { file },
            "directory" => Operation::SyncDirectory { directory: disk.root() },
            _ => Operation::Write { file, buffer, span: 0..BLOCK, position, durable: case == "durable" },
        });
        std::iter::from_fn(|| (disk.in_flight() > 0).then(|| disk.turn(Wait::Event))).any(|turn| turn.is_err())
    };
    std::thread::scope(|scope| scope.spawn(probe).join().expect("no panic"))
}

#[test]
fn old_kernels_follow_each_flush_with_syncfs_on_ext4_without_a_journal() {
    for (feature, affected) in [("^has_journal", true), ("has_journal", false)] {
        let Some(mounted) = Mounted::new(32, &["mkfs.ext4", "-q", "-F", "-O", feature], &[], "rw") else { return };
        for case in ["sync", "barrier", "directory", "durable", "plain"] {
            assert_eq!(needs_syncfs(&mounted, case), affected && case != "plain", "{feature}: {case}");
        }
    }
}

#[test]
fn changing_extents_reports_errors_only_where_it_is_needed() {
    let cases = [
        ("^has_journal", libc::ENOSPC, true),
        ("^has_journal", libc::EOPNOTSUPP, false),
        ("has_journal", libc::EIO, false),
    ];
    for (feature, errno, fails) in cases {
        let Some(mounted) = Mounted::new(32, &["mkfs.ext4", "-q", "-F", "-O", feature], &[], "rw") else { return };
        let pin = || {
            let disk = open_at(&mounted.root(), &options());
            let file = create_file(&disk, &disk.root(), "file").expect("a file");
            seccomp::refuse(libc::SYS_fallocate as u32, errno);
            [disk.pin_extent_tree(&file), disk.split_extent(&file, Position(0))]
        };
        let results = std::thread::scope(|scope| scope.spawn(pin).join().expect("no panic"));
        let errnos = results.map(|result| result.err().map(|error| error.errno.raw_os_error()));
        assert_eq!(errnos, [fails.then_some(errno); 2], "{feature}");
    }
}

#[test]
fn a_removal_frees_no_block_that_the_inode_on_disk_still_claims() {
    check_blocks_are_never_shared(async |disk, name, _| files::remove(disk, &disk.root(), name).await);
}

#[test]
fn a_discard_frees_no_block_that_the_inode_on_disk_still_claims() {
    check_blocks_are_never_shared(async |disk, name, file| files::discard(disk, &disk.root(), name, file).await);
}

/// Allocates another file after each step of `free`. e2fsck may delete a file that shares a block with a stale inode.
fn check_blocks_are_never_shared(free: impl AsyncFn(&RealDisk, &Name, &File) -> Result<(), DiskError>) {
    for steps in 1.. {
        let Some(mounted) = Mounted::new(32, &EXT4_NO_JOURNAL, &[], "rw") else { return };
        let disk = open_at(&mounted.root(), &options());
        let root = disk.root();
        let allocate = |file: &File| {
            run(&disk, files::reserve(&disk, file, BLOCK as u64)).expect("an allocation");
            run(&disk, transfer::sync(&disk, file)).expect("a file sync");
            run(&disk, transfer::sync_directory(&disk, &root)).expect("a directory sync");
        };
        // Syncing an inode writes its whole block, so the old one gets a block apart from the others.
        let pad = |prefix| {
            (0..32).for_each(|n| std::fs::write(mounted.root().join(format!("{prefix}{n}")), "").expect("padding"))
        };
        let new = create_file(&disk, &root, "new").expect("the new file");
        pad("before");
        let (old, old_name) = (create_file(&disk, &root, "old").expect("the old file"), name("old"));
        allocate(&old);
        pad("after");
        rustix::fs::syncfs(std::fs::File::open(mounted.root()).expect("the mount point")).expect("a full sync");

        let mut freeing = Box::pin(free(&disk, &old_name, &old));
        let is_freed = (0..steps).any(|_| {
            let polled = freeing.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            while disk.in_flight() > 0 {
                disk.turn(Wait::Event).expect("a turn");
            }
            polled.map(|freed| freed.expect("the blocks are freed")).is_ready()
        });
        allocate(&new);

        // The backing file holds what a power cut would leave.
        let image = std::fs::read_to_string(format!("/sys/block/{}/loop/backing_file", mounted.device()))
            .expect("the image's path");
        let report = Command::new("e2fsck").args(["-fn", image.trim()]).output().expect("e2fsck runs").stdout;
        let report = String::from_utf8_lossy(&report);
        assert!(report.contains("Pass 1") && !report.contains("Multiply-claimed"), "after {steps} steps: {report}");
        if is_freed {
            break;
        }
    }
}
