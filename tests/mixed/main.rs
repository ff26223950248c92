//! Fails over between a node of an earlier release and one of this release. `.ci/mixed` builds it against both.

#[cfg(feature = "queues")]
mod queues;

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

const WRITES: u64 = 20;
const WAIT: Duration = Duration::from_millis(20);

/// Makes `$leader` lead an epoch, checks what it has inherited, and writes. It leaves a tail for the next to truncate.
macro_rules! lead {
    ($release:ident, $leader:ident, $replica:ident, $epoch:expr, $request:expr, $lanes:expr) => {{
        let epoch: u64 = $epoch;
        let logs = $leader.create_topic("t", 2, &Default::default())?;
        for (log, copy) in logs.iter().zip($replica.create_topic("t", 2, &Default::default())?) {
            copy.become_replica(epoch, 1)?;
            log.become_leader(epoch, &[2])?;
        }
        let is_done = AtomicBool::new(false);
        let fetch = |lane: usize| -> Outcome {
            while !is_done.load(SeqCst) {
                let response = $leader.serve_fetch(&$request(lane)?, 1 << 20, WAIT)?;
                let failures = $replica.apply_fetch(response)?;
                assert!(failures.is_empty(), "{failures:?}");
            }
            Ok(())
        };
        let write = || -> Outcome {
            let inherited = (epoch - 1) * WRITES;
            assert_eq!($leader.committed("g", &logs[0])?.unwrap_or(0), inherited);
            for offset in inherited..inherited + WRITES {
                let mut write = $release::AtomicWrite::default();
                for log in &logs {
                    let mut batch = log.batch();
                    batch.push(&$release::Record { value: Some(b"kept"), ..Default::default() })?;
                    write.expect_end(log, offset).append(log, batch);
                }
                write.commit("g", &logs[0], offset + 1);
                $leader.write(write)?;
                logs[0].trim(offset)?;
            }
            assert!(logs[1].records(0).all(|record| record.is_ok_and(|record| record.value() == Some(b"kept"))));
            Ok(())
        };
        std::thread::scope(|scope| -> Outcome {
            let lanes = Vec::from_iter((0..$lanes).map(|lane| scope.spawn(move || fetch(lane))));
            let written = scope.spawn(write).join();
            is_done.store(true, SeqCst);
            lanes.into_iter().try_for_each(|lane| lane.join().expect("no panic"))?;
            written.expect("no panic")
        })?;
        assert_eq!($replica.consumer_lag()?.len(), 1);
        logs[1].append("lost")?;
    }};
}

fn main() -> Outcome {
    let directory = tempfile::tempdir()?;
    let upgraded = directory.path().join("upgraded");
    let older = old::Strandline::builder(directory.path().join("old")).open()?;
    for epoch in [1, 3, 5, 7] {
        // Until it is finalized, the old release opens it too.
        assert_eq!(old::Strandline::builder(&upgraded).open().is_ok(), epoch <= 5);
        let newer = new::Strandline::builder(&upgraded).open()?;
        lead!(old, older, newer, epoch, |lane| newer.pipelined_fetch_request(2, 1, lane), 2);
        if epoch == 5 {
            newer.with(|store, _| store.policies().finalize(new::engine::policy::Gate::Definitions, "test"))??;
        }
        lead!(new, newer, older, epoch + 1, |_| older.fetch_request(2, 1), 1);
        newer.close()?;
    }
    println!("eight epochs between the releases: ok");
    #[cfg(feature = "queues")]
    queues::run(directory.path())?;
    Ok(())
}
