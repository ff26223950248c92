//! Appends trigger retention and compaction passes, however long the scheduled interval is.

use std::sync::Arc;
use std::time::Duration;
use strandline::{Cleanup, Config, Policy, Record};
use strandline_sweeper::schedule::{Schedule, Sweeper};
use strandline_tests::real;

#[test]
fn appends_start_retention_and_compaction_between_scheduled_passes() {
    let dir = real::temp_dir();
    let store = Arc::new(real::open(Config { segment_bytes: 2 << 20, ..Config::new(dir.path().join("store")) }));
    let policies = [
        ("aged", Policy::default().with_max_age(Duration::ZERO)),
        ("table", Policy::default().with_cleanup(Cleanup::Compact)),
    ];
    let logs = policies.map(|(name, policy)| {
        let log = real::log_of(&store, name);
        store.policies().define(name, &policy, "test").expect("defined");
        store.policies().bind(&real::topic(name), name, "test").expect("bound");
        log
    });
    let mut schedule = Schedule::default();
    schedule.retention.interval *= 1_000;
    schedule.compaction.iter_mut().for_each(|every| every.interval *= 1_000);
    let sweeper = Sweeper::start(store.clone(), schedule).expect("a sweeper");
    real::eventually("the first passes end", || {
        sweeper.retention().health().passes > 0 && sweeper.compaction().is_some_and(|worker| worker.health().passes > 0)
    });
    for log in logs.iter().cycle().take(80) {
        let mut batch = log.batch();
        batch.push(&Record { key: Some(b"k"), value: Some(&[7; 500_000]), ..Record::default() }).expect("fits");
        log.append_blocking(batch.build().expect("a batch")).expect("durable");
    }
    real::eventually("both logs shrink", || {
        logs.iter().all(|log| log.stats().wait().expect("statistics").byte_size() < 15_000_000)
    });
}
