//! Workarounds for ext4 without a journal, where a power cut can lose extents and directory entries that are moving.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use strandline::{Config, OpenError, Store};
use strandline_testkit::mounted::{EXT4_NO_JOURNAL, Mounted, assert_has_room};
use strandline_tests::real::{bytes_of, log_of, one, open, small, temp_dir};

/// The block that holds a file's extents, unless its inode does.
fn extent_block(mounted: &Mounted, file: &Path) -> Option<String> {
    let request = format!("stat <{}>", file.metadata().expect("a file").ino());
    let device = format!("/dev/{}", mounted.device());
    let output = Command::new("debugfs").args(["-c", "-R", &request, &device]).output().expect("debugfs runs");
    Some(String::from_utf8_lossy(&output.stdout).split_once("(ETB0):")?.1.split_once(',')?.0.to_owned())
}

#[test]
fn extents_do_not_move_once_a_file_has_live_data() {
    let Some(mounted) = Mounted::new(256, &EXT4_NO_JOURNAL, &[], "defaults") else { return };
    let root = mounted.root();
    let store = Store::open(small(&root).journal_bytes(4 << 20)).expect("a store");
    let log = log_of(&store, "t");
    let list = |directory| root.join(directory).read_dir().expect("a directory").flatten().map(|entry| entry.path());
    let files: Vec<_> = ["manifest", "journal", "t-r0-s0"].into_iter().flat_map(list).collect();
    let blocks = || Vec::from_iter(files.iter().filter_map(|file| extent_block(&mounted, file)));
    let before = blocks();
    assert_eq!(before.len(), 4, "{files:?}");
    for seed in 0..100 {
        log.append_blocking(one(&log, &bytes_of(seed, 3000))).expect("durable");
    }
    store.close().expect("closed");
    assert_eq!(blocks(), before);
}

#[test]
fn a_copied_manifest_gets_an_extent_block_when_it_grows() {
    let Some(mounted) = Mounted::new(256, &EXT4_NO_JOURNAL, &[], "defaults") else { return };
    let (original, root) = (temp_dir(), mounted.root());
    let config = |root| Config { manifest_bytes: 64 << 10, ..small(root) };
    open(config(original.path())).close().expect("closed");
    assert!(Command::new("cp").arg("-rT").args([original.path(), &root]).status().expect("cp runs").success());
    let (store, copies) = (open(config(&root)), ["manifest/a", "manifest/b"].map(|copy| root.join(copy)));
    assert_eq!(copies.each_ref().map(|copy| extent_block(&mounted, copy)), [None, None]);
    (0..100).for_each(|number| drop(log_of(&store, format!("{number:0231}"))));
    store.close().expect("closed");
    assert!(copies.iter().all(|copy| extent_block(&mounted, copy).is_some()));
}

fn padding(root: &Path) -> usize {
    let names = root.read_dir().expect("a directory").flatten().map(|entry| entry.file_name());
    names.filter(|name| name.to_string_lossy().starts_with("strandline.padding.")).count()
}

#[test]
fn the_root_takes_ten_thousand_segments_without_moving_an_entry() {
    let Some(mounted) = Mounted::new(256, &EXT4_NO_JOURNAL, &[], "defaults") else { return };
    let root = mounted.root();
    open(small(&root)).close().expect("closed");
    assert_eq!(padding(&root), 0);
    assert_has_room(&root, 10_000);
}

#[test]
fn a_creation_that_was_interrupted_or_ran_out_of_space_while_growing_the_root_can_be_repeated() {
    let mkfs = [&EXT4_NO_JOURNAL[..], &["-m", "0"]].concat();
    let Some(mounted) = Mounted::new(128, &mkfs, &[], "defaults") else { return };
    let (root, ballast) = (mounted.root(), mounted.root().with_file_name("ballast"));
    std::fs::create_dir_all(&root).expect("a directory");
    let leave_padding = || File::create(root.join(format!("strandline.padding.{:0236}", 0))).expect("a file");

    leave_padding();
    File::create(root.join("foreign")).expect("a file");
    assert!(matches!(Store::open(small(&root)), Err(OpenError::NotAStore { entry, .. }) if entry == "foreign"));
    assert_eq!(padding(&root), 1, "a refused directory is left alone");
    std::fs::remove_file(root.join("foreign")).expect("removed");

    let space = rustix::fs::statvfs(&root).expect("a file system");
    let bytes = space.f_bavail * space.f_frsize - (512 << 10);
    rustix::fs::fallocate(File::create(&ballast).expect("a file"), rustix::fs::FallocateFlags::empty(), 0, bytes)
        .expect("allocated");
    let error = Store::open(small(&root)).expect_err("there is no space").to_string();
    assert!(error.contains("space"), "{error}");
    assert_eq!(padding(&root), 0);
    std::fs::remove_file(ballast).expect("removed");

    leave_padding();
    assert_eq!(open(small(&root)).report().strays, Vec::<String>::new());
    assert_eq!(padding(&root), 0);
}

/// Unless the old file is truncated and synced, its stale inode may claim a later file's extent block after a crash.
#[test]
fn a_leftover_segment_file_is_emptied_when_it_is_replaced_unless_it_has_another_link() {
    let Some(mounted) = Mounted::new(256, &EXT4_NO_JOURNAL, &[], "defaults") else { return };
    let root = mounted.root();
    let store = open(small(&root));
    for (topic, is_shared, left) in [("alone", false, 0), ("shared", true, 8_192)] {
        let path = root.join(format!("{topic}-r0-s0/data.0"));
        std::fs::create_dir(path.parent().expect("a parent")).expect("a directory");
        std::fs::write(&path, [0; 8_192]).expect("written");
        if is_shared {
            std::fs::hard_link(&path, root.with_file_name("link")).expect("a link");
        }
        let (leftover, log) = (File::open(&path).expect("a file"), log_of(&store, topic));
        log.append_blocking(one(&log, b"new")).expect("durable");
        assert_eq!(leftover.metadata().expect("a file").len(), left, "{topic}");
    }
}
