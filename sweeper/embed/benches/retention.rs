//! What a large backlog costs retention, and whether a busy topic keeps its limit meanwhile.
//!
//! `cargo bench -p strandline-embed --bench retention [-- SCENARIO [DRIVES]]`, with `backlog`, `lowered` or `drained`.
//! The stores are in `TMPDIR`.

use futures_util::future::try_join_all;
use std::time::{Duration, Instant};
use strandline::pending::block_on;
use strandline_embed::{Log, Policy, Strandline};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

const AT_ONCE: usize = 250;
const TIMEOUT: Duration = Duration::from_secs(300);

fn with_node(drives: usize, run: impl FnOnce(&Strandline) -> Outcome) -> Outcome {
    let directory = tempfile::tempdir()?;
    let mut builder = Strandline::builder(directory.path().join("0"));
    for drive in 1..drives {
        builder = builder.drive(directory.path().join(drive.to_string()));
    }
    run(&builder.open()?)
}

fn append_to_all(logs: &[Log], seals: bool) -> Outcome {
    for some in logs.chunks(AT_ONCE) {
        block_on(try_join_all(some.iter().map(|log| log.append_async([7; 100]))))?;
        if seals {
            block_on(try_join_all(some.iter().map(|log| log.engine().seal())))?;
        }
    }
    Ok(())
}

/// Calls `meanwhile` until the logs have no segments left, and returns how long that took.
fn until_freed(logs: &[Log], mut meanwhile: impl FnMut() -> Outcome) -> Outcome<Duration> {
    let started = Instant::now();
    for log in logs {
        while !log.offsets().is_empty() || !log.engine().stats().wait()?.segments.is_empty() {
            if started.elapsed() > TIMEOUT {
                return Err("retention has not finished in time".into());
            }
            meanwhile()?;
            std::thread::sleep(Duration::from_millis(10));
        }
    }
    Ok(started.elapsed())
}

/// The CPU time of the retention workers.
fn cpu_seconds() -> Outcome<f64> {
    let mut ticks = 0.0;
    for task in std::fs::read_dir("/proc/self/task")? {
        let stat = std::fs::read_to_string(task?.path().join("stat")).unwrap_or_default();
        if stat.contains("(strandline-rete") {
            ticks += stat.split(' ').skip(13).take(2).map(str::parse::<f64>).sum::<Result<f64, _>>()?;
        }
    }
    Ok(ticks / 100.0)
}

fn backlog(drives: usize) -> Outcome {
    for segments in [9, 90] {
        with_node(drives, |node| {
            let logs = node.create_topic("old", 1_000, &Policy::default().with_max_bytes(100_000))?;
            for _ in 0..segments {
                append_to_all(&logs, true)?;
            }
            let before = cpu_seconds()?;
            node.set_policy("old", &Policy::default().with_max_bytes(0))?;
            let took = until_freed(&logs, || Ok(()))?;
            println!("{segments},000 segments expire in {took:.1?}, with {:.2} CPU-seconds", cpu_seconds()? - before);
            Ok(())
        })?;
    }
    Ok(())
}

fn lowered(drives: usize) -> Outcome {
    with_node(drives, |node| {
        let logs = node.create_topic("quiet", 15_000, &Policy::default())?;
        append_to_all(&logs, false)?;
        let busy = node.create_topic("busy", 1, &Policy::default().with_max_bytes(4 << 20))?.remove(0);
        // No segment rolls by age within its first minute.
        std::thread::sleep(Duration::from_secs(61));
        node.set_policy("quiet", &Policy::default().with_max_age(Duration::from_millis(1)))?;
        let record = vec![7; 512 << 10];
        let mut most = 0;
        let took = until_freed(&logs, || {
            busy.append(&record)?;
            most = most.max(busy.offsets().count() / 2);
            Ok(())
        })?;
        let rate = busy.offsets().end as f64 / 2.0 / took.as_secs_f64();
        println!("15,000 logs roll and expire in {took:.1?}; a limit of 4 MiB at {rate:.0} MiB/s peaks at {most} MiB");
        Ok(())
    })
}

fn drained(drives: usize) -> Outcome {
    with_node(drives, |node| {
        let logs = node.create_queue("jobs", 10_000, &Policy::default(), &["workers"])?;
        append_to_all(&logs, false)?;
        for some in logs.chunks(AT_ONCE) {
            block_on(try_join_all(some.iter().map(|log| node.commit_async("workers", log, 1))))?;
        }
        println!("10,000 drained queues are freed in {:.1?}", until_freed(&logs, || Ok(()))?);
        Ok(())
    })
}

fn main() -> Outcome {
    let arguments = Vec::from_iter(std::env::args().skip(1).filter(|argument| argument != "--bench"));
    let drives = arguments.get(1).map_or(Ok(1), |text| text.parse())?;
    for (name, scenario) in [("backlog", backlog as fn(usize) -> Outcome), ("lowered", lowered), ("drained", drained)] {
        if arguments.first().is_none_or(|only| only == name) {
            scenario(drives)?;
        }
    }
    Ok(())
}
