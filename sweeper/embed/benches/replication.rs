//! Atomic writes against the same calls made together, and a replicated pair against one store.
//!
//! `cargo bench -p strandline-embed --bench replication [-- atomic|replicated [TASKS [SECONDS [ROUNDS]]]]`. The stores are
//! in `TMPDIR`. Tasks on one thread write 1 KiB records to 100 logs, which a consumer reads and size limits keep short.

use futures_util::future::try_join;
use futures_util::future::try_join3;
use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};
use strandline_embed::{AtomicWrite, Batch, Log, Policy, Record, Result, Strandline, Subscription};

const LOGS: usize = 100;
/// The fetches that a replica has in flight.
const LANES: usize = 2;
const IDLE_PARTITIONS: u32 = 10_000;
const WARM_UP: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq)]
enum Load {
    /// Three appends and a commit, awaited together.
    FourCalls,
    Atomic,
    Append,
    /// The same, while another task makes 100 atomic writes a second to these logs.
    AppendBesideAtomic,
    /// With `acks=all` and a replica.
    Replicated,
}

#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    load: Load,
    has_idle: bool,
    /// The index of the case that it is compared with, and the ratio to reach.
    target: Option<(usize, f64)>,
}

const fn case(name: &'static str, load: Load, has_idle: bool, target: Option<(usize, f64)>) -> Case {
    Case { name, load, has_idle, target }
}

const ATOMIC: &[Case] = &[
    case("three appends and a commit", Load::FourCalls, false, None),
    case("one atomic write", Load::Atomic, false, Some((0, 0.5))),
    case("with 10,000 idle partitions", Load::Atomic, true, Some((1, 0.9))),
];

const REPLICATED: &[Case] = &[
    case("appends to one store", Load::Append, false, None),
    case("beside 100 atomic writes a second", Load::AppendBesideAtomic, false, Some((0, 0.9))),
    case("leader and replica, acks=all", Load::Replicated, false, Some((0, 0.4))),
    case("with 10,000 idle partitions", Load::Replicated, true, Some((2, 0.9))),
];

/// Returns the store, its busy logs, and all logs.
fn open(directory: &std::path::Path, has_idle: bool) -> Result<(Strandline, Vec<Log>, Vec<Log>)> {
    let store = Strandline::builder(directory).configure(|config| config.logs_max = 20_000).open()?;
    let logs = store.create_topic("busy", LOGS as u32, &Policy::default().with_max_bytes(10 << 20))?;
    let idle = if has_idle { store.create_topic("idle", IDLE_PARTITIONS, &Policy::default())? } else { Vec::new() };
    Ok((store, logs.clone(), [logs, idle].concat()))
}

fn batch(log: &Log) -> Result<Batch> {
    let mut batch = log.batch();
    batch.push(&Record { value: Some(&[7; 1024]), ..Record::default() }).map(|()| batch)
}

async fn write(load: Load, store: &Strandline, logs: &[Log], random: u64) -> Result<()> {
    let [one, two, three, input] = [16, 28, 40, 52].map(|shift| &logs[(random >> shift) as usize % LOGS]);
    match load {
        Load::FourCalls => {
            let [one, two, three] = [one, two, three].map(async |log| log.append_batch_async(batch(log)?).await);
            try_join(try_join3(one, two, three), store.commit_async("group", input, input.offsets().end))
                .await
                .map(drop)
        }
        Load::Atomic => {
            let mut write = AtomicWrite::default();
            write.append(one, batch(one)?).append(two, batch(two)?).append(three, batch(three)?);
            write.commit("group", input, input.offsets().end);
            store.write_async(write).await.map(drop)
        }
        Load::Append | Load::AppendBesideAtomic => one.append_batch_async(batch(one)?).await.map(drop),
        Load::Replicated => one.append_replicated_async(batch(one)?, Duration::from_secs(60)).await.map(drop),
    }
}

async fn consume(logs: Vec<Log>, case: &str) -> Result<()> {
    let mut subscription = Subscription::new();
    logs.iter().enumerate().for_each(|(index, log)| subscription.insert(index, log, 0));
    let mut has_warned = false;
    loop {
        for index in subscription.ready_async().await {
            match subscription.read_async(&index).await {
                Err(error) if error.is_out_of_range() => {
                    if !std::mem::replace(&mut has_warned, true) {
                        println!("warning: in one round of \"{case}\", records expired before the consumer read them");
                    }
                    subscription.insert(index, &logs[index], logs[index].offsets().end);
                }
                read => _ = std::hint::black_box(read?.into_iter().flatten().count()),
            }
        }
        tokio::task::yield_now().await;
    }
}

async fn replicate(leader: Strandline, replica: Strandline, lane: usize) -> Result<()> {
    loop {
        let request = replica.pipelined_fetch_request(2, 1, lane)?;
        let response = leader.serve_fetch_async(&request, 4 << 20, Duration::from_millis(500)).await?;
        replica.apply_fetch_async(response).await?;
    }
}

async fn assign_roles(on_leader: &[Log], on_replica: &[Log]) -> Result<()> {
    use futures_util::future::try_join_all;
    for (leaders, replicas) in on_leader.chunks(500).zip(on_replica.chunks(500)) {
        try_join_all(leaders.iter().map(|log| log.become_leader_async(1, &[2]))).await?;
        try_join_all(replicas.iter().map(|log| log.become_replica_async(1, 1))).await?;
    }
    Ok(())
}

/// Returns the writes per second.
async fn measure(case: Case, tasks: u64, time: Duration) -> Result<f64> {
    let directory = tempfile::tempdir()?;
    let (store, logs, all) = open(&directory.path().join("leader"), case.has_idle)?;
    let mut stores = vec![store.clone()];
    let mut running = tokio::task::JoinSet::new();
    if case.load == Load::Replicated {
        let (replica, _, copies) = open(&directory.path().join("replica"), case.has_idle)?;
        assign_roles(&all, &copies).await?;
        for lane in 0..LANES {
            running.spawn_local(replicate(store.clone(), replica.clone(), lane));
        }
        stores.push(replica);
        for log in &all {
            log.append_replicated_async(log.batch(), Duration::from_secs(60)).await?;
        }
    }
    running.spawn_local(consume(logs.clone(), case.name));
    let count = Rc::new(Cell::new(0u64));
    for task in 0..tasks + u64::from(case.load == Load::AppendBesideAtomic) {
        let (store, logs, count) = (store.clone(), logs.clone(), count.clone());
        running.spawn_local(async move {
            let mut random = task;
            let mut interval = tokio::time::interval(Duration::from_millis(10));
            loop {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(2 * task + 1);
                if task < tasks {
                    write(case.load, &store, &logs, random).await?;
                    count.set(count.get() + 1);
                } else {
                    interval.tick().await;
                    write(Load::Atomic, &store, &logs, random).await?;
                }
            }
        });
    }
    tokio::time::sleep(WARM_UP).await;
    let (started, before) = (Instant::now(), count.get());
    tokio::time::sleep(time).await;
    let rate = (count.get() - before) as f64 / started.elapsed().as_secs_f64();
    // A task ends only with an error.
    running.try_join_next().map_or(Ok(()), |ended| ended.expect("no panic"))?;
    running.shutdown().await;
    stores.into_iter().try_for_each(Strandline::close).map(|()| rate)
}

/// The median, with the range.
fn summary(mut values: Vec<f64>, decimals: usize) -> String {
    values.sort_by(f64::total_cmp);
    let [low, median, high] = [0, values.len() / 2, values.len() - 1].map(|index| values[index]);
    format!("{median:.decimals$} ({low:.decimals$} to {high:.decimals$})")
}

fn main() -> std::result::Result<(), Box<dyn std::error::Error>> {
    let arguments = Vec::from_iter(std::env::args().skip(1).filter(|argument| argument != "--bench"));
    let number = |index: usize, default: u64| arguments.get(index).map_or(Ok(default), |text| text.parse());
    let task_counts = if arguments.len() > 1 { vec![number(1, 0)?] } else { vec![256, 1_024] };
    let (time, rounds) = (Duration::from_secs(number(2, 4)?), number(3, 3)?.max(1));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    let groups = [("atomic", ATOMIC), ("replicated", REPLICATED)];
    for (tasks, (name, cases)) in task_counts.into_iter().flat_map(|tasks| groups.map(|group| (tasks, group))) {
        if arguments.first().is_some_and(|only| only != name && only != "all") {
            continue;
        }
        println!("{tasks} writes in flight");
        let round = |_| {
            cases
                .iter()
                .map(|case| tokio::task::LocalSet::new().block_on(&runtime, measure(*case, tasks, time)))
                .collect()
        };
        let rates: Vec<Vec<f64>> = (0..rounds).map(round).collect::<Result<_>>()?;
        for (index, case) in cases.iter().enumerate() {
            let ratio = case.target.map_or(String::new(), |(base, target)| {
                let ratios = rates.iter().map(|round| round[index] / round[base]).collect();
                format!(", {} of \"{}\", target {target}", summary(ratios, 2), cases[base].name)
            });
            println!("{}: {} writes/s{ratio}", case.name, summary(rates.iter().map(|round| round[index]).collect(), 0));
        }
    }
    Ok(())
}
