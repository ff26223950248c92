//! With the default configuration, disk usage follows the amount of data.

use strandline::{Config, Log, Stage, Store, WriteRoute};
use strandline_testkit::mounted::Mounted;
use strandline_tests::real::{log_of, one, open, values};

#[test]
fn thousand_nearly_empty_logs_fit_in_2_gib_at_256_kib_each() {
    const LOGS: u64 = 1_000;
    for mkfs in [["mkfs.ext4", "-q", "-F"], ["mkfs.xfs", "-q", "-f"]] {
        let Some(image) = Mounted::new(2_048, &mkfs, &[], "defaults") else { return };
        let free = || rustix::fs::statvfs(image.root()).map(|found| found.f_bfree * found.f_frsize).expect("mounted");
        let store = open(Config::new(image.root()));
        let before = free();
        let logs: Vec<Log> = std::thread::scope(|scope| {
            let store = &store;
            let create = move |first| (first..first + 20).map(|n| log_of(store, format!("t{n}"))).collect::<Vec<_>>();
            let threads: Vec<_> = (0..LOGS).step_by(20).map(|first| scope.spawn(move || create(first))).collect();
            threads.into_iter().flat_map(|thread| thread.join().expect("created")).collect()
        });
        let appends: Vec<_> = logs.iter().map(|log| log.append(one(log, b"v")).expect("queued")).collect();
        for (append, log) in appends.into_iter().zip(&logs) {
            append.wait().expect("durable");
            assert_eq!(values(log), [b"v"]);
        }
        assert_eq!(store.pressure().stage, Stage::Calm, "{mkfs:?}");
        let while_open = free();
        store.close().expect("a clean close");
        let per_log = (before - free().min(while_open)) / LOGS;
        assert!(per_log <= 256 << 10, "{mkfs:?}: {per_log} bytes per log");
    }
}

#[test]
fn logs_that_grow_evenly_fill_most_of_a_small_disk() {
    // XFS keeps 90 MiB of this disk for itself.
    for (mkfs, least_mib) in [(["mkfs.ext4", "-q", "-F"], 350), (["mkfs.xfs", "-q", "-f"], 315)] {
        let Some(image) = Mounted::new(512, &mkfs, &[], "defaults") else { return };
        // Fix the write route and the journal's size. With automatic routing, the padding would depend on timing.
        let options = Config::new(image.root()).write_route(WriteRoute::Journal).journal_bytes(8 << 20);
        let store = Store::open(options).expect("a store");
        let (logs, value) = (Vec::from_iter((0..60).map(|n| log_of(&store, format!("t{n}")))), vec![7; 64 << 10]);
        let mut taken = 0;
        loop {
            let appends = Vec::from_iter(logs.iter().map(|log| log.append(one(log, &value)).expect("queued")));
            let stored = appends.into_iter().filter_map(|append| append.wait().ok()).count();
            taken += stored * value.len();
            if stored < logs.len() {
                break;
            }
        }
        assert!(taken >> 20 >= least_mib, "{mkfs:?}: {} MiB", taken >> 20);
    }
}

#[test]
fn a_quiet_store_takes_less_than_32_mib() {
    let Some(image) = Mounted::new(16_384, &["mkfs.xfs", "-q", "-f"], &[], "defaults") else { return };
    let free = || rustix::fs::statvfs(image.root()).map(|found| found.f_bfree * found.f_frsize).expect("mounted");
    std::fs::create_dir(image.root()).expect("a directory");
    let (before, store) = (free(), open(Config::new(image.root())));
    let log = log_of(&store, "t");
    log.append(one(&log, b"v")).expect("queued").wait().expect("durable");
    assert!(before - free() < 32 << 20, "{} bytes", before - free());
}
