//! Stores with many small partitions or groups.

use crate::host::{Host, values};
use std::os::unix::fs::MetadataExt;
use strandline_embed::{Policy, Strandline};

#[test]
fn a_small_partition_among_many_takes_little_space_and_grows_for_any_record() {
    let host = Host::new();
    let open = || Strandline::builder(host.path("a")).configure(|config| config.shards = 1).open().expect("opened");
    let node = open();
    node.create_topic("idle", 300, &Policy::default()).expect("created");
    let mut expected = Vec::new();
    for bytes in [1, 3_900, 4_096, 8_000, 9_000, 200_000] {
        let log = node.log(&format!("t{bytes}"), 0).expect("created");
        let records = vec!["x".repeat(bytes); 3];
        for record in &records {
            log.append(record).expect("stored");
        }
        expected.push((bytes, records));
    }
    node.close().expect("closed");
    let files = std::fs::read_dir(host.path("a").join("t1-r0-s0")).expect("a segment");
    let blocks: u64 = files.map(|file| file.and_then(|file| file.metadata()).expect("a file").blocks()).sum();
    // Ext4 without a journal needs twice the 20 KiB.
    assert!((1..=40 << 10).contains(&(blocks * 512)), "{blocks} blocks");
    let node = open();
    for (bytes, records) in expected {
        assert_eq!(values(&node.log(&format!("t{bytes}"), 0).expect("opened")), records);
    }
}

#[test]
fn the_builder_sets_the_limit_on_groups() {
    let host = Host::new();
    for limit in [2, 3] {
        let node = Strandline::builder(host.path("a")).groups_max(limit).open().expect("opened");
        let log = node.log("t", 0).expect("created");
        for group in 0..limit {
            node.commit(&group.to_string(), &log, 0).expect("committed");
        }
        let error = node.commit("extra", &log, 0).expect_err("refused").to_string();
        assert!(error.contains(&format!("limit of {limit} consumer groups")), "{error}");
        node.close().expect("closed");
    }
}
