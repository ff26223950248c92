//! What very many small topics cost, and how they affect the appends to another.
//!
//! `cargo bench -p strandline-embed --bench many_logs [-- SCENARIO [TOPICS]]`, with `restart`, `roll`, `changes`,
//! `churn` or `groups`. The stores are in `TMPDIR`. Each topic has one partition with three records of 100 bytes.

use futures_util::future::try_join_all;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};
use strandline_embed::engine::pending::block_on;
use strandline_embed::{Builder, Log, Policy, Strandline};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

const AT_ONCE: usize = 1_000;

fn builder(root: &Path) -> Builder {
    Strandline::builder(root).configure(|config| config.logs_max = 1_000_000)
}

fn field(path: &str, index: usize) -> Outcome<f64> {
    Ok(std::fs::read_to_string(path)?.split_whitespace().nth(index).ok_or("a short file")?.parse()?)
}

fn cpu_seconds() -> Outcome<f64> {
    Ok((field("/proc/self/stat", 13)? + field("/proc/self/stat", 14)?) / 100.0)
}

fn resident_bytes() -> Outcome<f64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let kib = status.split_whitespace().skip_while(|word| *word != "VmRSS:").nth(1).ok_or("no VmRSS")?;
    Ok(kib.parse::<f64>()? * 1024.0)
}

/// The bytes of the directories that are named after these topics.
fn disk_bytes(root: &Path) -> Outcome<u64> {
    let mut blocks = 0;
    for entry in
        std::fs::read_dir(root)?.flatten().filter(|entry| entry.file_name().to_string_lossy().starts_with("small"))
    {
        blocks += entry.metadata()?.blocks();
        for file in std::fs::read_dir(entry.path())? {
            blocks += file?.metadata()?.blocks();
        }
    }
    Ok(512 * blocks)
}

fn timed<T>(what: &str, work: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
    let started = Instant::now();
    let cpu = cpu_seconds()?;
    let result = work()?;
    let memory = resident_bytes()? / f64::from(1 << 20);
    println!("{what}: {:.1?}, {:.1} CPU-seconds, then {memory:.0} MiB", started.elapsed(), cpu_seconds()? - cpu);
    Ok(result)
}

fn names(numbers: std::ops::Range<usize>) -> Vec<String> {
    numbers.map(|number| format!("small{number}")).collect()
}

fn fill(node: &Strandline, topics: usize) -> Outcome {
    for some in names(0..topics).chunks(AT_ONCE) {
        let logs = block_on(try_join_all(some.iter().map(|name| node.log_async(name, 0))))?;
        for _ in 0..3 {
            block_on(try_join_all(logs.iter().map(|log| log.append_async([7; 100]))))?;
        }
    }
    Ok(())
}

/// Appends every 10 ms.
fn probe(what: &str, log: &Log, time: Duration) -> Outcome {
    let started = Instant::now();
    let mut slowest = (Duration::ZERO, Duration::ZERO);
    while started.elapsed() < time {
        let before = Instant::now();
        log.append([7; 100])?;
        slowest = slowest.max((before.elapsed(), before - started));
        std::thread::sleep(Duration::from_millis(10));
    }
    println!("slowest append {what}: {:.1?}, after {:.1?}", slowest.0, slowest.1);
    Ok(())
}

fn restart(root: &Path, topics: usize) -> Outcome {
    let filled =
        std::process::Command::new(std::env::current_exe()?).args(["fill", &topics.to_string()]).arg(root).status()?;
    assert!(filled.success(), "the store was not filled");
    let node = timed("open after a kill", || Ok(builder(root).open()?))?;
    probe("after that", &node.log("other", 0)?, Duration::from_secs(5))?;
    timed("append to each", || fill(&node, topics))?;
    timed("close", || Ok(node.close()?))?;
    println!("disk: {} KiB for each topic", disk_bytes(root)? / topics as u64 / 1024);
    Ok(())
}

fn roll(root: &Path, topics: usize) -> Outcome {
    // Segments roll at a quarter of the retention.
    let node = builder(root).retention(Duration::from_secs(240)).open()?;
    let started = Instant::now();
    fill(&node, topics)?;
    std::thread::sleep(Duration::from_secs(45).saturating_sub(started.elapsed()));
    fill(&node, topics)?;
    timed("roll", || probe("while they reach their roll age", &node.log("other", 0)?, Duration::from_secs(35)))?;
    println!("{} segments have rolled", node.with(|store, _| store.counters().rolls)?.saturating_sub(topics as u64));
    Ok(())
}

fn own_policy() -> Policy {
    Policy { max_age_ms: strandline_embed::engine::Bound::Is(3_600_000), ..Policy::default() }
}

fn create_all(node: &Strandline, names: &[String]) -> Outcome {
    let policy = own_policy();
    block_on(try_join_all(names.iter().map(|name| node.create_topic_async(name, 1, &policy))))?;
    Ok(())
}

fn delete_all(node: &Strandline, names: &[String]) -> Outcome {
    block_on(try_join_all(names.iter().map(|name| node.delete_topic_async(name))))?;
    Ok(())
}

/// Counts the flushes of the whole drive, which needs a write cache and no other load.
fn changes(root: &Path, topics: usize) -> Outcome {
    let device = root.parent().ok_or("no parent")?.metadata()?.dev();
    let statistics = format!("/sys/dev/block/{}:{}/stat", device >> 8 & 0xfff, device & 0xff | device >> 12 & !0xff);
    for drives in [1, 3] {
        let path = |drive: usize| root.join(format!("{drives}-{drive}"));
        let node = (1..drives).fold(builder(&path(0)), |builder, drive| builder.drive(path(drive))).open()?;
        for (what, change) in
            [("creation", create_all as fn(&Strandline, &[String]) -> Outcome), ("deletion", delete_all)]
        {
            let before = field(&statistics, 15)?;
            change(&node, &names(0..AT_ONCE))?;
            println!(
                "{drives} drives: {:.2} flushes for each concurrent {what}",
                (field(&statistics, 15)? - before) / AT_ONCE as f64
            );
        }
        for beside in [0, topics] {
            create_all(&node, &names(0..beside))?;
            fill(&node, beside)?;
            // Lets their write-back end.
            std::thread::sleep(Duration::from_secs(if beside > 0 { 45 } else { 1 }));
            let cpu = cpu_seconds()?;
            for number in 0..200 {
                node.create_topic(&format!("{beside}-{number}"), 1, &own_policy())?;
            }
            println!(
                "{drives} drives: {:.1} ms of CPU to create a topic beside {beside}",
                (cpu_seconds()? - cpu) * 1e3 / 200.0
            );
        }
    }
    Ok(())
}

fn churn(root: &Path, topics: usize) -> Outcome {
    let node = builder(root).open()?;
    let mut before = 0.0;
    for first in (0..2 * topics).step_by(AT_ONCE) {
        if first <= topics {
            before = resident_bytes()?;
        }
        let names = names(first..first + AT_ONCE);
        create_all(&node, &names)?;
        delete_all(&node, &names)?;
    }
    println!(
        "memory: {:.0} bytes for each further topic that was created and deleted",
        (resident_bytes()? - before) / topics as f64
    );
    Ok(())
}

fn groups(root: &Path, groups: usize) -> Outcome {
    let node = builder(root).groups_max(groups).open()?;
    let log = node.log("input", 0)?;
    log.append([7; 100])?;
    timed("a commit by each group", || {
        for some in names(0..groups).chunks(AT_ONCE) {
            block_on(try_join_all(some.iter().map(|group| node.commit_async(group, &log, 1))))?;
        }
        Ok(())
    })?;
    node.close()?;
    let node = timed("open", || Ok(builder(root).groups_max(groups).open()?))?;
    assert_eq!(timed("list their lag", || Ok(node.consumer_lag()?))?.len(), groups, "groups are missing");
    Ok(())
}

fn main() -> Outcome {
    let arguments = Vec::from_iter(std::env::args().skip(1).filter(|argument| argument != "--bench"));
    let topics = arguments.get(1).map_or(Ok(10_000), |text| text.parse())?;
    if let Some(root) = arguments.get(2) {
        let node = builder(Path::new(root)).open()?;
        timed("fill", || fill(&node, topics))?;
        // As a kill, this closes nothing.
        std::process::exit(0);
    }
    let scenarios = [
        ("restart", restart as fn(&Path, usize) -> Outcome),
        ("roll", roll),
        ("changes", changes),
        ("churn", churn),
        ("groups", groups),
    ];
    for (name, scenario) in scenarios {
        if arguments.first().is_none_or(|only| only == name) {
            scenario(&tempfile::tempdir()?.path().join("store"), topics)?;
        }
    }
    Ok(())
}
