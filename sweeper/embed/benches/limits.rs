//! What a node takes of its process's threads, memory and descriptors, and what many logs cost other work.
//!
//! `cargo bench -p strandline-embed --bench limits -- SCENARIO [COUNT]`, with `threads`, `memory`, `descriptors`,
//! `snapshot` or `deletion` and a count of partitions, or `mixed` and a count of seconds. The stores are in `TMPDIR`.

use futures_util::future::{join_all, try_join_all};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use strandline::pending::block_on;
use strandline_embed::engine::Backend;
use strandline_embed::{AtomicWrite, Builder, Log, Policy, Record, Strandline};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// A name, the pause between rounds in ms, and one round.
type Work<'a> = (&'a str, u64, &'a (dyn Fn(u64) -> Outcome + Sync));

const AT_ONCE: usize = 1_000;
const VALUE: [u8; 100] = [7; 100];

#[derive(Debug, Default)]
struct Usage {
    threads: usize,
    descriptors: usize,
    resident_mib: u64,
}

impl Usage {
    fn now() -> Outcome<Usage> {
        Ok(Usage {
            threads: std::fs::read_dir("/proc/self/task")?.count(),
            descriptors: std::fs::read_dir("/proc/self/fd")?.count(),
            resident_mib: field("/proc/self/statm", 1)? as u64 / 256,
        })
    }

    /// Prints the highest usage while `work` runs.
    fn peak(work: impl FnOnce() -> Outcome + Send) -> Outcome<Usage> {
        let mut peak = Usage::default();
        std::thread::scope(|scope| {
            let working = scope.spawn(work);
            while !working.is_finished() {
                let now = Usage::now()?;
                peak.threads = peak.threads.max(now.threads);
                peak.descriptors = peak.descriptors.max(now.descriptors);
                peak.resident_mib = peak.resident_mib.max(now.resident_mib);
                std::thread::sleep(Duration::from_millis(50));
            }
            working.join().map_err(|_| "a panic")?
        })?;
        println!("peak: {peak:?}");
        Ok(peak)
    }
}

fn field(path: &str, index: usize) -> Outcome<f64> {
    Ok(std::fs::read_to_string(path)?.split_whitespace().nth(index).ok_or("a short file")?.parse()?)
}

fn cpu_seconds() -> Outcome<f64> {
    Ok((field("/proc/self/stat", 13)? + field("/proc/self/stat", 14)?) / 100.0)
}

fn one_drive(root: &Path, logs: usize) -> Builder {
    Strandline::builder(root.join("a")).configure(move |config| config.logs_max = logs + AT_ONCE)
}

fn three_drives(root: &Path, shards: usize) -> Builder {
    let builder = Strandline::builder(root.join("a")).drive(root.join("b")).drive(root.join("c"));
    builder.configure(move |config| config.shards = shards).options(|options| options.journal_bytes(8 << 20))
}

fn bound_mib(node: &Strandline) -> Outcome<u64> {
    let bounds = node.with_each_drive(|store, _| store.memory_bounds().total())?;
    Ok(bounds.into_iter().sum::<Result<u64, _>>()? >> 20)
}

fn create(node: &Strandline, partitions: usize) -> Outcome<Vec<Log>> {
    let mut logs = Vec::new();
    for first in (0..partitions).step_by(AT_ONCE) {
        let count = AT_ONCE.min(partitions - first) as u32;
        logs.extend(node.create_topic(&format!("t{first}"), count, &Policy::default())?);
    }
    Ok(logs)
}

fn append_to_all(logs: &[Log]) -> Outcome {
    block_on(try_join_all(logs.iter().map(|log| log.append_async(VALUE))))?;
    Ok(())
}

fn write_atomically(node: &Strandline, logs: &[Log]) -> Outcome {
    let mut write = AtomicWrite::default();
    for log in logs {
        let mut batch = log.batch();
        batch.push(&Record { value: Some(&VALUE), ..Record::default() })?;
        write.append(log, batch);
    }
    node.write(write)?;
    Ok(())
}

fn threads(root: &Path, partitions: usize) -> Outcome {
    let node = three_drives(root, 8).configure(|config| config.backend = Backend::Posix).open()?;
    let logs = create(&node, partitions)?;
    Usage::peak(|| (0..20).try_for_each(|_| append_to_all(&logs)))?;
    std::thread::sleep(Duration::from_secs(20));
    println!("20 s later: {:?}", Usage::now()?);
    Usage::peak(|| Ok(node.close()?)).map(drop)
}

fn memory(root: &Path, partitions: usize) -> Outcome {
    let node = one_drive(root, partitions).open()?;
    let logs = create(&node, partitions)?;
    let burst = |log: &Log| block_on(try_join_all((0..500).map(|_| log.append_async(VALUE)))).map(drop);
    Usage::peak(|| Ok(logs.iter().try_for_each(burst)?))?;
    println!("bound: {} MiB", bound_mib(&node)?);
    Ok(())
}

/// Run it beside other writes to the drive.
fn descriptors(root: &Path, partitions: usize) -> Outcome {
    let node = one_drive(root, partitions).open()?;
    let logs = create(&node, partitions)?;
    let started = Instant::now();
    let results = block_on(join_all(logs.iter().map(|log| log.append_async(VALUE))));
    println!(
        "{} first appends failed, in {:.1?}",
        results.into_iter().filter(Result::is_err).count(),
        started.elapsed()
    );
    Ok(())
}

/// Counts the flushes of the whole drive, which needs a write cache and no other load.
fn snapshot(root: &Path, partitions: usize) -> Outcome {
    let device = root.metadata()?.dev();
    let statistics = format!("/sys/dev/block/{}:{}/stat", device >> 8 & 0xfff, device & 0xff | device >> 12 & !0xff);
    let node = one_drive(root, partitions).open()?;
    let logs = create(&node, partitions)?;
    logs.chunks(AT_ONCE).try_for_each(append_to_all)?;
    write_atomically(&node, &logs[..3])?;
    let flushes = field(&statistics, 15).unwrap_or(f64::NAN);
    let started = Instant::now();
    let mut slowest = [Duration::ZERO; 2];
    let taken = std::thread::scope(|scope| -> Outcome<_> {
        let taking = scope.spawn(|| node.with(|store, _| store.snapshot("all", "benchmark")));
        for number in (0..).take_while(|_| !taking.is_finished()) {
            let before = Instant::now();
            write_atomically(&node, &logs[..3])?;
            slowest[0] = slowest[0].max(before.elapsed());
            let before = Instant::now();
            node.create_topic(&format!("new{}", number.min(AT_ONCE - 10)), 1, &Policy::default())?;
            slowest[1] = slowest[1].max(before.elapsed());
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(taking.join().map_err(|_| "a panic")???.done)
    })?;
    assert!(taken.logs >= partitions as u64 && taken.left_out.is_empty() && taken.cut_short.is_empty(), "{taken:?}");
    let flushes = (field(&statistics, 15).unwrap_or(f64::NAN) - flushes) / partitions as f64;
    println!("{:.1?}, {flushes:.1} flushes for each log", started.elapsed());
    println!("slowest atomic write and creation: {slowest:.1?}");
    Ok(())
}

fn deletion(root: &Path, partitions: usize) -> Outcome {
    let node = one_drive(root, partitions).open()?;
    let cost = || -> Outcome<f64> {
        let names = Vec::from_iter((0..500).map(|number| format!("old{number}")));
        for name in &names {
            node.commit("group", &node.log(name, 0)?, 0)?;
        }
        let before = cpu_seconds()?;
        names.iter().try_for_each(|name| node.delete_topic(name))?;
        Ok((cpu_seconds()? - before) * 1e3 / names.len() as f64)
    };
    let alone = cost()?;
    for logs in create(&node, partitions)?.chunks(AT_ONCE) {
        block_on(try_join_all(logs.iter().map(|log| node.commit_async("group", log, 0))))?;
    }
    let beside = cost()?;
    println!("CPU for each deletion: {alone:.2} ms alone, {beside:.2} ms beside them: {:.1} times", beside / alone);
    Ok(())
}

/// Reads and commits the new records of a queue, and checks that none is missing.
fn consume(node: &Strandline, log: &Log) -> Outcome {
    let from = node.committed("group", log)?.unwrap_or(0);
    let entries = log.read(from, 10_000, 1 << 20)?;
    assert!(entries.iter().zip(from..).all(|(entry, offset)| entry.offset() == offset), "a record is missing");
    Ok(node.commit("group", log, from + entries.len() as u64)?)
}

fn change_topics(node: &Strandline, round: u64) -> Outcome {
    let name = format!("short{round}");
    append_to_all(&node.create_topic(&name, 100, &Policy::default())?)?;
    Ok(node.delete_topic(&name)?)
}

fn take_snapshots(node: &Strandline) -> Outcome {
    let take = |store: &strandline_embed::engine::Store, _: &_| -> Outcome {
        let taken = store.snapshot("mixed", "benchmark")?.done;
        assert!(taken.left_out.is_empty() && taken.cut_short.is_empty(), "{taken:?}");
        Ok(std::fs::remove_dir_all(store.config().root.join(taken.path))?)
    };
    node.with_each_drive(take)?.into_iter().try_for_each(|taken| taken?)
}

/// Three drives with 32 shards each. Run it under the limits to be checked. It fails at the first error.
fn mixed(root: &Path, seconds: usize) -> Outcome {
    let node = three_drives(root, 32).open()?;
    let logs = node.create_queue("jobs", 3_000, &Policy::default(), &["group"])?;
    let at = |round: u64| round as usize * 7 % (logs.len() - 3);
    let works: [Work<'_>; 5] = [
        ("bursts on all partitions", 2_000, &|_| append_to_all(&logs)),
        ("atomic writes", 20, &|round| write_atomically(&node, &logs[at(round)..][..3])),
        ("reads with commits", 5, &|round| consume(&node, &logs[at(round)])),
        ("topics created and deleted", 2_000, &|round| change_topics(&node, round)),
        ("snapshots", 60_000, &|_| take_snapshots(&node)),
    ];
    let end = Instant::now() + Duration::from_secs(seconds as u64);
    let has_failed = AtomicBool::new(false);
    let repeat = |(name, pause_ms, work): Work<'_>| -> Outcome {
        let mut rounds = 0;
        while Instant::now() < end && !has_failed.load(Relaxed) {
            work(rounds).inspect_err(|_| has_failed.store(true, Relaxed))?;
            rounds += 1;
            std::thread::sleep(Duration::from_millis(pause_ms).min(end.saturating_duration_since(Instant::now())));
        }
        println!("{rounds} {name}");
        Ok(())
    };
    let peak = Usage::peak(|| {
        std::thread::scope(|scope| {
            let running = works.map(|work| scope.spawn(move || repeat(work)));
            running.into_iter().try_for_each(|thread| thread.join().map_err(|_| "a panic")?)
        })
    })?;
    let bound = bound_mib(&node)?;
    println!("bound: {bound} MiB; problems: {:?}", node.problems()?);
    assert!(peak.resident_mib <= bound, "the memory exceeds its bound");
    Ok(node.close()?)
}

fn main() -> Outcome {
    let arguments = Vec::from_iter(std::env::args().skip(1).filter(|argument| argument != "--bench"));
    let scenarios = [
        ("threads", threads as fn(&Path, usize) -> Outcome, 3_000),
        ("memory", memory, 10_000),
        ("descriptors", descriptors, 5_000),
        ("snapshot", snapshot, 10_000),
        ("deletion", deletion, 60_000),
        ("mixed", mixed, 600),
    ];
    let chosen = scenarios.into_iter().find(|(name, ..)| arguments.first().is_some_and(|first| first == name));
    let (_, scenario, count) =
        chosen.ok_or("name a scenario: threads, memory, descriptors, snapshot, deletion or mixed")?;
    scenario(tempfile::tempdir()?.path(), arguments.get(1).map_or(Ok(count), |text| text.parse())?)
}
