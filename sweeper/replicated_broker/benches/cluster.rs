//! `faults [MINUTES [SEED]]` measures how long writes pause after each fault, with five members in network namespaces.
//! Meanwhile one member is added and another removed. It needs root. `rate` compares the jobs per second of three members
//! and of one.

#[allow(dead_code, reason = "only the tests use the rest")]
#[path = "../tests/cluster/harness/mod.rs"]
mod harness;

use harness::cluster::{Cluster, NAMES, WAIT_MAX};
use harness::faults::{FAULTS, Fault, inject};
use harness::hosts;
use harness::workload::{PLACEMENTS, Pace, Workload};
use replicated_broker::Partition;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};
use strandline_cluster::TopicConfig;
use strandline_testkit::Random;

const MEMBERS: usize = 5;
const ARCHIVE_MIB: usize = 64;
/// For the files of a copy that has just moved.
const DELETION_TIME: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(10);
const RATE_TIME: Duration = Duration::from_secs(10);
const RATE_ROUNDS: usize = 5;

/// The queues are drained at the end, so each placement group also gets a topic that keeps its records.
async fn fill_archives(cluster: &Cluster) {
    let mut client = cluster.client(None, WAIT_MAX);
    for placement in PLACEMENTS {
        let topic = format!("archive-{placement}");
        client.cluster().create_topic(&topic, &TopicConfig::new(1).with_placement(placement)).await.expect("created");
        for _ in 0..ARCHIVE_MIB * 2 {
            let append = (Partition(topic.clone(), 0), vec![vec![7; 1 << 10]; 512]);
            client.write(vec![append], None).await.expect("acknowledged");
        }
    }
}

/// The share of one copy of all archives that each member has on its disk.
fn shares(cluster: &Cluster) -> Vec<(&'static str, f64)> {
    let mut bytes = BTreeMap::new();
    for index in &cluster.active {
        let list = |path| std::fs::read_dir(path).into_iter().flatten().flatten();
        let mut segments = Vec::from_iter(list(cluster.directory(*index).join("data")));
        segments.retain(|entry| entry.file_name().to_string_lossy().starts_with("archive-"));
        let files = segments.iter().flat_map(|segment| list(segment.path()));
        bytes.insert(NAMES[*index], files.map(|file| file.metadata().map_or(0, |own| own.blocks() * 512)).sum::<u64>());
    }
    let one_copy = bytes.values().sum::<u64>() as f64 / 3.0;
    assert!((1.0..1.5).contains(&(one_copy / ((PLACEMENTS.len() * ARCHIVE_MIB) << 20) as f64)), "{bytes:?}");
    bytes.into_iter().map(|(name, bytes)| (name, bytes as f64 / one_copy)).collect()
}

async fn faults(mut cluster: Cluster, minutes: u64, seed: u64) {
    let workload =
        Workload::start(&mut cluster, &PLACEMENTS, Pace { batch: 10, pause: Duration::from_millis(20) }).await;
    fill_archives(&cluster).await;
    let mut random = Random::new(seed);
    let mut pauses = BTreeMap::<Fault, Vec<Duration>>::new();
    let started = Instant::now();
    let time = Duration::from_secs(minutes * 60);
    for fault in FAULTS.into_iter().cycle() {
        if started.elapsed() >= time {
            break;
        }
        if cluster.members.len() == MEMBERS && started.elapsed() >= time / 3 {
            println!("member {} is added", NAMES[cluster.add().await]);
        } else if cluster.active.len() > MEMBERS && started.elapsed() >= time * 2 / 3 {
            let index = random.below(MEMBERS);
            cluster.remove(index).await;
            println!("member {} is being removed", NAMES[index]);
        }
        let leader = cluster.leader(random.pick(&PLACEMENTS)).await;
        let any = random.pick(&Vec::from_iter(cluster.active.iter().copied()));
        let index = if random.one_in(2) && cluster.active.contains(&leader) { leader } else { any };
        let duration = Duration::from_millis(1_000 + random.below_u64(12_000));
        let pause = inject(&mut cluster, &workload, fault, index, duration).await;
        println!(
            "{:>5} s: {fault:?} of member {} paused writes for {pause:.1?}",
            started.elapsed().as_secs(),
            NAMES[index]
        );
        pauses.entry(fault).or_default().push(pause);
    }
    cluster.balance().await;
    println!("{} jobs have exactly one result each, and none was lost", workload.finish(&mut cluster).await);
    tokio::time::sleep(DELETION_TIME).await;
    let shares = shares(&cluster);
    for (name, share) in &shares {
        println!("member {name} has {:.0} % of the data", share * 100.0);
    }
    println!("{:<16}{:>6}{:>10}{:>10}", "fault", "count", "median", "longest");
    for (fault, own) in &mut pauses {
        own.sort();
        println!(
            "{:<16}{:>6}{:>10.1?}{:>10.1?}",
            format!("{fault:?}"),
            own.len(),
            own[own.len() / 2],
            own[own.len() - 1]
        );
    }
    assert!(pauses.values().flatten().all(|pause| *pause <= PAUSE_MAX), "writes have paused for over {PAUSE_MAX:?}");
    assert!(
        shares.len() == MEMBERS && shares.iter().all(|(_, share)| (0.5..=0.7).contains(share)),
        "the data is uneven"
    );
}

async fn jobs_per_second(members: usize) -> f64 {
    let mut cluster = Cluster::on_loopback(members);
    let workload = Workload::start(&mut cluster, &PLACEMENTS[..2], Pace { batch: 1_000, pause: Duration::ZERO }).await;
    cluster.settle().await;
    let before = workload.done();
    tokio::time::sleep(RATE_TIME).await;
    let rate = (workload.done() - before) as f64 / RATE_TIME.as_secs_f64();
    workload.finish(&mut cluster).await;
    rate
}

async fn rate() {
    let mut ratios = Vec::new();
    for _ in 0..RATE_ROUNDS {
        let one = jobs_per_second(1).await;
        let three = jobs_per_second(3).await;
        println!("one member: {one:.0} jobs/s, three: {three:.0} jobs/s");
        ratios.push(three / one);
    }
    ratios.sort_by(f64::total_cmp);
    println!("ratio {:.2} ({:.2} to {:.2})", ratios[RATE_ROUNDS / 2], ratios[0], ratios[RATE_ROUNDS - 1]);
}

#[tokio::main]
async fn main() {
    let arguments = Vec::from_iter(std::env::args().skip(1).filter(|argument| argument != "--bench"));
    let number = |at: usize, default| arguments.get(at).map_or(default, |text| text.parse().expect("a number"));
    match arguments.first().map(String::as_str) {
        None | Some("rate") => rate().await,
        Some("faults") => {
            assert_eq!(hosts::obstacle(), None);
            if let Some(place) = hosts::enter(&arguments) {
                faults(Cluster::on_hosts(place, MEMBERS), number(1, 20), number(2, 0)).await;
            }
        }
        Some(other) => panic!("{other:?} is neither `faults` nor `rate`"),
    }
}
