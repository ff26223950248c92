//! With the default configuration, disk usage follows the amount of data.

use strandline::{Config, Log, Stage};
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
