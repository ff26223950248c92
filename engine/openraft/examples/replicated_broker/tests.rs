//! Kills, pauses and disconnects the members under load. The seed chooses the faults, but not the timing of the processes.

use crate::broker::Contents;
use crate::network::{Addresses, Peer, Request};
use crate::{Member, run_member, send};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use strandline_testkit::Random;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The environment variable that passes a member's arguments to its process.
const MEMBER: &str = "STRANDLINE_TEST_MEMBER";
const PARTITIONS: u32 = 3;
const WAIT_MAX: Duration = Duration::from_secs(90);
/// The clusters mostly wait, so several run at once.
const CLUSTERS: usize = 4;

/// The pairs of members that cannot reach each other.
type Cuts = watch::Sender<Vec<(u64, u64)>>;

/// Forwards one member's connections to another, and drops them while that link is cut.
async fn forward(listener: TcpListener, to: SocketAddr, link: (u64, u64), cuts: Cuts) {
    let mut connections = JoinSet::new();
    while let Ok((mut from, _)) = listener.accept().await {
        let mut cuts = cuts.subscribe();
        connections.spawn(async move {
            let copy = async { tokio::io::copy_bidirectional(&mut from, &mut TcpStream::connect(to).await?).await };
            tokio::select! { biased; _ = cuts.wait_for(|cuts| cuts.contains(&link)) => {}, _ = copy => {} }
        });
        while connections.try_join_next().is_some() {}
    }
}

/// The value at each acknowledged offset in the order of the requests, and the acknowledged offset of each group.
type Acknowledged = (Vec<(u64, String)>, BTreeMap<String, u64>);

/// Each offset commit uses a new consumer group, so that a later commit cannot hide its loss.
async fn produce(
    members: Addresses,
    partition: u32,
    is_over: Arc<AtomicBool>,
    count: watch::Sender<u64>,
) -> Acknowledged {
    let id = ("t".to_owned(), partition);
    let (mut records, mut offsets) = Acknowledged::default();
    while !is_over.load(SeqCst) {
        let value = records.len().to_string();
        let offset: u64 = send(&members, &Request::Produce(id.clone(), value.clone())).await;
        if records.len() % 4 == 0 {
            send::<()>(&members, &Request::Commit(id.clone(), value.clone(), offset + 1)).await;
            offsets.insert(value.clone(), offset + 1);
        }
        records.push((offset, value));
        count.send_modify(|count| *count += 1);
        sleep(Duration::from_millis(15)).await;
    }
    (records, offsets)
}

async fn check(members: &Addresses, partition: u32, (records, offsets): &Acknowledged) -> Result<(), String> {
    let mut copies: Vec<Contents> = Vec::new();
    for address in members.values() {
        copies.push(
            Peer(*address, None)
                .call(&Request::Read(("t".to_owned(), partition)))
                .await
                .map_err(|error| error.to_string())?,
        );
    }
    let (values, committed) = &copies[0];
    let lost = records.iter().find(|(offset, value)| values.get(*offset as usize) != Some(value));
    let lost_offset = offsets.iter().find(|(group, offset)| committed.get(*group) != Some(offset));
    if copies.iter().any(|copy| *copy != copies[0]) {
        Err(format!("the members differ: {copies:?}"))
    } else if lost.is_some() || lost_offset.is_some() {
        Err(format!("record {lost:?} or offset {lost_offset:?} is lost"))
    } else {
        records.is_sorted_by(|one, next| one.0 < next.0).then_some(()).ok_or(format!("out of order: {records:?}"))
    }
}

/// Puts a proxy on every link. Returns the addresses as each member sees them, and the proxies' tasks.
async fn proxy_links(members: &Addresses, cuts: &Cuts) -> (BTreeMap<u64, Addresses>, JoinSet<()>) {
    let mut links = JoinSet::new();
    let mut views = BTreeMap::from_iter(members.keys().map(|id| (*id, members.clone())));
    for (from, view) in &mut views {
        for (to, address) in view.iter_mut().filter(|(to, _)| *to != from) {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let target = std::mem::replace(address, listener.local_addr().expect("bound"));
            links.spawn(forward(listener, target, (*from.min(to), *from.max(to)), cuts.clone()));
        }
    }
    (views, links)
}

async fn run_seed(seed: u64) -> usize {
    let mut random = Random::new(seed);
    let place = tempfile::tempdir().expect("a directory");
    // While these are bound, no other socket gets a member's port.
    let reserved = [(); 3].map(|()| TcpSocket::new_v4().expect("a socket"));
    reserved.iter().for_each(|socket| {
        socket.set_reuseaddr(true).and_then(|()| socket.bind(([127, 0, 0, 1], 0).into())).expect("bound")
    });
    let members = Addresses::from_iter((1..).zip(reserved.iter().map(|socket| socket.local_addr().expect("bound"))));
    let cuts = Cuts::default();
    let (views, _links) = proxy_links(&members, &cuts).await;
    let start = |id: u64| {
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command.args(["--exact", "--nocapture", "tests::no_fault_loses_or_reorders_what_was_acknowledged"]);
        command.env(
            MEMBER,
            serde_json::to_string(&(id, place.path().join(id.to_string()), &views[&id])).expect("plain data"),
        );
        Member(command.stdout(Stdio::null()).spawn().expect("a process"))
    };
    let mut processes = BTreeMap::from_iter((1..=3).map(|id| (id, start(id))));
    let creation = Request::CreateTopic { name: "t".to_owned(), partitions: PARTITIONS };
    timeout(WAIT_MAX, send::<()>(&members, &creation)).await.unwrap_or_else(|_| panic!("seed {seed}: no topic"));
    let is_over = Arc::new(AtomicBool::new(false));
    let progress = watch::Sender::new(0);
    let producers = Vec::from_iter(
        (0..PARTITIONS)
            .map(|partition| tokio::spawn(produce(members.clone(), partition, is_over.clone(), progress.clone()))),
    );
    for _ in 0..3 {
        let wanted = *progress.borrow() + 10 + random.below_u64(40);
        let mut progress = progress.subscribe();
        assert!(
            timeout(WAIT_MAX, progress.wait_for(|count| *count >= wanted)).await.is_ok(),
            "seed {seed}: no progress"
        );
        let (id, outage) = (1 + random.below_u64(3), Duration::from_millis(random.below_u64(1_300)));
        let signal = |process: &Member, signal| kill_process(Pid::from_child(&process.0), signal).expect("it is ours");
        match random.below(8) {
            0 => processes.clear(),
            1..3 => drop(processes.remove(&id)),
            3..5 => signal(&processes[&id], Signal::STOP),
            5..7 => drop(cuts.send_replace((1..=3).map(|other| (id.min(other), id.max(other))).collect())),
            _ => drop(cuts.send_replace(vec![random.pick(&[(1, 2), (1, 3), (2, 3)])])),
        }
        sleep(outage).await;
        cuts.send_replace(Vec::new());
        (1..=3).for_each(|id| signal(processes.entry(id).or_insert_with(|| start(id)), Signal::CONT));
    }
    is_over.store(true, SeqCst);
    let mut count = 0;
    for (partition, producer) in (0..).zip(producers) {
        let ended = timeout(WAIT_MAX, producer)
            .await
            .unwrap_or_else(|_| panic!("seed {seed}: partition {partition} takes no write"));
        let acknowledged = ended.expect("no panic");
        let started = std::time::Instant::now();
        while let Err(error) = check(&members, partition, &acknowledged).await {
            assert!(started.elapsed() < WAIT_MAX, "seed {seed}, partition {partition}: {error}");
            sleep(Duration::from_millis(50)).await;
        }
        count += acknowledged.0.len();
    }
    count
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_fault_loses_or_reorders_what_was_acknowledged() {
    if let Ok(arguments) = std::env::var(MEMBER) {
        _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
        return run_member(&arguments).await.expect("it serves");
    }
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let mut seeds = number("STRANDLINE_SEED").map_or(0..number("STRANDLINE_SEEDS").unwrap_or(4), |seed| seed..seed + 1);
    let mut running = JoinSet::from_iter(seeds.by_ref().take(CLUSTERS).map(run_seed));
    let mut count = 0;
    while let Some(ended) = running.join_next().await {
        count += ended.expect("no violation");
        running.extend(seeds.next().map(run_seed));
    }
    eprintln!("{count} records were acknowledged");
    assert!(count > 0);
}

#[test]
fn the_example_stays_short() {
    let sources = [
        include_str!("main.rs"),
        include_str!("broker.rs"),
        include_str!("metadata.rs"),
        include_str!("network.rs"),
        include_str!("partition.rs"),
    ];
    assert!(sources.concat().lines().count() < 600);
}
