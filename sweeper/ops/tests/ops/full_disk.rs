//! The runbook for a full disk, from docs/operations/repair.md.

use crate::common::cli;
use crate::server::topic;
use std::io::Write;
use strandline::{Config, RangeNumber, Record, Store};
use strandline_testkit::mounted::Mounted;

/// Appends to 12 partitions in turn. Returns false if an append is rejected.
fn append_to_all(store: &Store, value: &[u8]) -> bool {
    (0..12).all(|range| {
        let log = store.log(&topic("clicks"), RangeNumber::new(range).expect("a partition")).expect("a log");
        let mut batch = log.batch();
        batch.push(&Record { value: Some(value), ..Record::default() }).expect("pushed");
        log.append_blocking(batch.build().expect("a batch")).is_ok()
    })
}

#[test]
fn a_lower_size_limit_frees_a_disk_that_active_segments_fill() {
    for (mkfs, is_filled_to_the_last_block) in [(["mkfs.xfs", "-q", "-f"], false), (["mkfs.ext4", "-q", "-m0"], true)] {
        let Some(disk) = Mounted::new(512, &mkfs, &[], "rw") else { return };
        let root = disk.root();
        let store = Store::open(Config::new(&root)).expect("a store");
        while append_to_all(&store, &vec![7; 500_000]) {}
        assert!(store.inventory().expect("listed").values().flatten().all(|log| log.segments.len() == 1));
        store.close().expect("closed");
        if is_filled_to_the_last_block {
            let mut other = std::fs::File::create(disk.at("other")).expect("created");
            while other.write_all(&[1; 4_096]).is_ok() {}
        }

        let cli = |args: &[&str]| {
            let output = cli(&root, args);
            assert_eq!(output.code, 0, "{args:?}: {}{}", output.out, output.err);
            output.out
        };
        cli(&["policy", "define", "larger", "--set", "retention.max_bytes=60MiB"]);
        assert!(cli(&["policy", "preview", "clicks", "larger"]).contains("0 segments"));
        cli(&["policy", "define", "smaller", "--set", "retention.max_bytes=1MiB"]);
        let preview = cli(&["policy", "preview", "clicks", "smaller"]);
        cli(&["policy", "bind", "clicks", "smaller"]);
        let (dry_run, sweep) = (cli(&["sweep", "--dry-run"]), cli(&["sweep", "--once"]));
        assert!(
            [&preview, &dry_run, &sweep].iter().all(|out| out.contains("12 segments")),
            "{preview}{dry_run}{sweep}"
        );
        let store = Store::open(Config::new(&root)).expect("a store");
        assert!(append_to_all(&store, b"again"), "{mkfs:?}: {:?}", store.pressure());

        // With enough space, active segments stay.
        assert!((0..3).all(|_| append_to_all(&store, &vec![7; 500_000])));
        store.close().expect("closed");
        assert!(cli(&["sweep", "--once"]).contains("expired 0 segments"));
    }
}
