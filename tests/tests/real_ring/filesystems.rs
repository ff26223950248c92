//! The store's lifecycle and its direct I/O report on various file systems and sector sizes.

use crate::lifecycle::run_lifecycle;
use crate::warning_count;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use serde::Deserialize;
use std::os::unix::fs::chown;
use std::path::Path;
use strandline::Config;
use strandline_testkit::child::{NOBODY, child_at, root_of_child};
use strandline_testkit::mounted::Mounted;
use strandline_tests::real::{open, small};

const EXT4: [&str; 5] = ["mkfs.ext4", "-q", "-F", "-b", "4096"];
const XFS: [&str; 3] = ["mkfs.xfs", "-q", "-f"];
const BTRFS: [&str; 3] = ["mkfs.btrfs", "-q", "-f"];

/// The file next to the root in which the child saves the capability report.
const FOUND: &str = "found.json";

/// Runs the lifecycle as an unprivileged child.
#[test]
fn child_that_runs_the_lifecycle() {
    let Some(root) = root_of_child() else { return };
    assert!(!rustix::process::geteuid().is_root());
    let found = run_lifecycle(small(&root));
    std::fs::write(root.with_file_name(FOUND), serde_json::to_vec(&found).expect("plain data")).expect("written");
}

/// Runs the lifecycle on `image` without privileges, and returns the capability report.
fn lifecycle_on(image: &Mounted, kind: &str) -> Found {
    let root = image.root();
    if !root.exists() {
        std::fs::create_dir(&root).expect("made");
    }
    chown(image.at(""), Some(NOBODY), Some(NOBODY)).expect("chown");
    let status =
        child_at("filesystems::child_that_runs_the_lifecycle", &root, true, |child| child).expect("it was run");
    assert!(status.success(), "the child failed: {status}");
    let found = std::fs::read(root.with_file_name(FOUND)).expect("the child saved its report");
    let found: Found = serde_json::from_slice(&found).expect("a report");
    println!("{kind}: {found:?}");
    assert_eq!(found.filesystem.kind, kind);
    assert!(found.direct.alignment >= 4096 && !found.direct.reason.is_empty(), "{:?}", found.direct);
    found
}

/// The parts of the capability report that these tests check.
#[derive(Debug, Deserialize)]
struct Found {
    direct: Direct,
    filesystem: FileSystem,
    warnings: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct Direct {
    effective: bool,
    alignment: u32,
    reported: Option<u32>,
    reported_reads: Option<u32>,
    reason: String,
}

#[derive(Debug, Deserialize)]
struct FileSystem {
    kind: String,
    copies_on_write: Option<bool>,
}

/// Whether a direct write of this length at this position succeeds.
fn accepts_direct_write(path: &Path, length: usize, position: u64) -> bool {
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::DIRECT | OFlags::CLOEXEC;
    let file = rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR).expect("opened");
    let memory = vec![0; 4 * 16_384];
    let from = memory.as_ptr().align_offset(16_384);
    match rustix::io::pwrite(&file, &memory[from..from + length], position) {
        Ok(moved) => moved == length,
        Err(errno) => {
            assert_eq!(errno, Errno::INVAL);
            false
        }
    }
}

#[test]
fn od_02_a_device_of_4096_byte_sectors_is_written_directly_and_512_is_never_assumed() {
    for (kind, megabytes, mkfs) in [("ext4", 64, &EXT4[..]), ("xfs", 320, &XFS[..])] {
        let Some(image) = Mounted::on_sectors(4096, megabytes, mkfs, &[], "defaults") else { return };
        // Code that assumed 512-byte sectors would fail here.
        assert!(
            !accepts_direct_write(&image.at("probe"), 512, 512) && accepts_direct_write(&image.at("probe"), 4096, 4096),
            "{kind}"
        );
        let direct = lifecycle_on(&image, kind).direct;
        assert!(direct.effective, "{kind}: {direct:?}");
        assert_eq!((direct.alignment, direct.reported), (4096, Some(4096)), "{kind}");
        // Only newer kernels report a separate alignment for reads.
        assert!(direct.reported_reads.is_none_or(|bytes| bytes == 4096), "{direct:?}");
    }
}

/// Direct I/O needs an alignment larger than a block here, so the store must not attempt it.
#[test]
fn od_03_od_04_an_alignment_above_a_block_falls_back_to_buffered_io_with_a_reason() {
    let mkfs = ["mkfs.xfs", "-q", "-f", "-b", "size=16384", "-s", "size=16384"];
    let Some(image) = Mounted::on_sectors(16_384, 400, &mkfs, &[], "defaults") else { return };
    assert!(
        !accepts_direct_write(&image.at("probe"), 4096, 4096)
            && accepts_direct_write(&image.at("probe"), 16_384, 16_384)
    );
    let direct = lifecycle_on(&image, "xfs").direct;
    assert_eq!((direct.effective, direct.reported), (false, Some(16_384)), "{direct:?}");
    assert!(direct.reason.contains("alignment of 16384 bytes"), "{direct:?}");
}

#[test]
fn od_01_tmpfs_and_an_overlay_on_it_use_buffered_io_with_a_reason() {
    let Some(memory) = Mounted::in_memory(64) else { return };
    let direct = lifecycle_on(&memory, "tmpfs").direct;
    assert!(!direct.effective && direct.reason.contains("is in memory"), "{direct:?}");
    let Some(overlay) = memory.overlay() else { return };
    let direct = lifecycle_on(&overlay, "overlay").direct;
    assert!(!direct.effective, "{direct:?}");
}

#[test]
fn od_01_buffered_io_is_reported_and_causes_one_warning() {
    let Some(root) = root_of_child() else {
        let Some(memory) = Mounted::in_memory(64) else { return };
        let test = "filesystems::od_01_buffered_io_is_reported_and_causes_one_warning";
        let status = child_at(test, &memory.root(), false, |command| command).expect("it was run");
        return assert!(status.success(), "the child failed: {status:?}");
    };
    warning_count::count("files are opened buffered");
    let store = open(Config { shards: 2, ..small(&root) });
    assert!(!store.capabilities().direct.effective);
    store.close().expect("a clean close");
    assert_eq!(warning_count::counted(), 1);
}

#[test]
fn od_01_an_overlay_over_a_drive_passes_direct_io_on() {
    let Some(image) = Mounted::new(64, &EXT4, &[], "defaults") else { return };
    let Some(overlay) = image.overlay() else { return };
    let direct = lifecycle_on(&overlay, "overlay").direct;
    assert!(direct.effective && direct.reason.contains("bypassed the page cache"), "{direct:?}");
}

/// btrfs accepts direct writes to checksummed files, but from Linux 6.14 on routes them through the page cache. They
/// leave no pages behind, so the only evidence is whether the file is copy-on-write. Debian's 6.12 does the same, but
/// there the written pages stay cached.
#[test]
fn od_05_where_btrfs_copies_on_write_the_report_says_that_direct_writes_are_not_effective() {
    for (options, attribute, copies) in
        [("datacow", false, true), ("datacow", true, false), ("nodatacow", false, false)]
    {
        let Some(image) = Mounted::new(256, &BTRFS, &[], options) else { return };
        if attribute {
            std::fs::create_dir(image.root()).expect("made");
            assert!(image.run_tool("chattr", &["+C", &image.root().to_string_lossy()]));
        }
        let found = lifecycle_on(&image, "btrfs");
        assert!(found.direct.effective || copies, "{:?}", found.direct);
        assert_eq!(found.filesystem.copies_on_write, Some(copies), "{options}, chattr +C: {attribute}");
        let warned = found.warnings.iter().any(|warning| warning.contains("not effective for writes"));
        assert_eq!(warned || !found.direct.effective, copies, "{:?}, {:?}", found.direct, found.warnings);
    }
}
