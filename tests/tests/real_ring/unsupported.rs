//! A file system without `fallocate`, and settings that an existing store cannot apply.

use std::os::unix::fs::MetadataExt;
use strandline::{Config, Offset, Policy};
use strandline_testkit::mounted::Mounted;
use strandline_tests::real::{append, bytes_of, eventually, log_of, open, small, temp_dir, values};

#[test]
fn ext3_works_with_one_warning() {
    let Some(mounted) = Mounted::new(128, &["mkfs.ext3", "-q", "-F", "-b", "4096"], &[], "defaults") else { return };
    let config = |root| Config { segment_bytes: 512 << 10, manifest_bytes: 64 << 10, root, ..small(&mounted.root()) };
    let (store, records) = (open(config(mounted.root())), Vec::from_iter((0..60).map(|seed| bytes_of(seed, 20_000))));
    assert_eq!(store.capabilities().warnings.iter().filter(|warning| warning.contains("fallocate")).count(), 1);
    let log = log_of(&store, "events");
    records.iter().for_each(|record| _ = append(&log, record));
    log.truncate_to(Offset(40)).wait().expect("a sealed segment is rewritten");
    assert!(store.policies().define("week", Policy::default(), "test").expect("defined").unaudited.is_none());
    (0..20).for_each(|number| _ = append(&log_of(&store, format!("{number:0200}")), b"the manifest grows"));
    let allocated = |name| mounted.root().join(name).metadata().map_or(0, |file| file.blocks() * 512);
    eventually("the reserve has blocks", || allocated(strandline::layout::RESERVE_FILE) >= 1 << 20);
    store.close().expect("closes");
    assert!(allocated("manifest/a") >= 128 << 10);
    let Some(after) = mounted.after_power_cut("defaults") else { return };
    assert_eq!(values(&log_of(&open(config(after.root())), "events")), records[..40]);
}

#[test]
fn a_size_that_a_reopen_cannot_apply_gets_a_warning() {
    let dir = temp_dir();
    let config = small(&dir.path().join("store"));
    open(config.clone()).policies().define("week", Policy::default(), "test").expect("defined");
    for (changed, expected) in [
        (config.clone(), &[][..]),
        (Config { manifest_bytes: 1 << 20, ..config.clone() }, &["manifest_bytes"]),
        (Config { manifest_bytes: 64 << 10, audit_bytes: 64 << 10, ..config }, &["manifest_bytes", "audit_bytes"]),
    ] {
        let store = open(changed);
        assert_eq!(
            Vec::from_iter(store.report().warnings.iter().filter_map(|warning| Some(warning.split_once(" = ")?.0))),
            expected
        );
    }
}
