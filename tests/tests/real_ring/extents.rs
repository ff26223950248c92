//! On ext4 without a journal, a power cut can empty a file whose extents are moving out of its inode.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use strandline::Config;
use strandline_testkit::mounted::Mounted;
use strandline_tests::real::{bytes_of, log_of, one, open, place, small};

const MKFS: [&str; 7] = ["mkfs.ext4", "-q", "-F", "-b", "4096", "-O", "^has_journal"];

/// The block that holds a file's extents, unless its inode does.
fn extent_block(mounted: &Mounted, file: &Path) -> Option<String> {
    let request = format!("stat <{}>", file.metadata().expect("a file").ino());
    let device = format!("/dev/{}", mounted.device());
    let output = Command::new("debugfs").args(["-c", "-R", &request, &device]).output().expect("debugfs runs");
    Some(String::from_utf8_lossy(&output.stdout).split_once("(ETB0):")?.1.split_once(',')?.0.to_owned())
}

#[test]
fn extents_do_not_move_once_a_file_has_live_data() {
    let Some(mounted) = Mounted::new(256, &MKFS, &[], "defaults") else { return };
    let root = mounted.root();
    let store = open(small(&root));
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
fn a_copied_manifest_is_pinned_when_it_grows() {
    let Some(mounted) = Mounted::new(256, &MKFS, &[], "defaults") else { return };
    let (original, root) = (place(), mounted.root());
    let config = |root| Config { manifest_bytes: 64 << 10, ..small(root) };
    open(config(original.path())).close().expect("closed");
    assert!(Command::new("cp").arg("-rT").args([original.path(), &root]).status().expect("cp runs").success());
    let (store, copies) = (open(config(&root)), ["manifest/a", "manifest/b"].map(|copy| root.join(copy)));
    assert_eq!(copies.each_ref().map(|copy| extent_block(&mounted, copy)), [None, None]);
    (0..100).for_each(|number| drop(log_of(&store, format!("{number:0231}"))));
    store.close().expect("closed");
    assert!(copies.iter().all(|copy| extent_block(&mounted, copy).is_some()));
}
