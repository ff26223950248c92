//! `faults [MINUTES [SEED]]` measures how long writes pause after each fault, with the members in network namespaces. It
//! needs root. `rate` compares the jobs per second of three members and of one.

#[path = "../tests/cluster/harness/mod.rs"]
mod harness;

use harness::cluster::{Cluster, NAMES};
use harness::faults::{FAULTS, Fault, inject};
use harness::hosts;
use harness::workload::{PLACEMENTS, Pace, Workload};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use strandline_testkit::Random;

const PAUSE_MAX: Duration = Duration::from_secs(10);
const RATE_TIME: Duration = Duration::from_secs(10);
const RATE_ROUNDS: usize = 5;

async fn faults(mut cluster: Cluster, minutes: u64, seed: u64) {
    let workload = Workload::start(&mut cluster, Pace { batch: 10, pause: Duration::from_millis(5) }).await;
    let mut random = Random::new(seed);
    let mut pauses = BTreeMap::<Fault, Vec<Duration>>::new();
    let started = Instant::now();
    for fault in FAULTS.into_iter().cycle() {
        if started.elapsed() >= Duration::from_secs(minutes * 60) {
            break;
        }
        let leader = cluster.leader(random.pick(&PLACEMENTS)).await;
        let index = if random.one_in(2) { leader } else { random.below(NAMES.len()) };
        let duration = Duration::from_millis(1_000 + random.below_u64(12_000));
        let pause = inject(&mut cluster, &workload, fault, index, duration).await;
        println!(
            "{:>5} s: {fault:?} of member {} paused writes for {pause:.1?}",
            started.elapsed().as_secs(),
            NAMES[index]
        );
        pauses.entry(fault).or_default().push(pause);
    }
    println!("{} jobs have exactly one result each, and none was lost", workload.finish(&mut cluster).await);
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
}

async fn jobs_per_second(members: usize) -> f64 {
    let mut cluster = Cluster::on_loopback(members);
    let workload = Workload::start(&mut cluster, Pace { batch: 1_000, pause: Duration::ZERO }).await;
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
                faults(Cluster::on_hosts(place), number(1, 20), number(2, 0)).await;
            }
        }
        Some(other) => panic!("{other:?} is neither `faults` nor `rate`"),
    }
}
