//! What an application does with the library, with all members in one process.

use std::time::{Duration, Instant};
use strandline_cluster::{Address, Cluster, Failure, Health, Tls, TopicConfig, WriteId, generate_certificates};
use strandline_embed::{AtomicWrite, Batch, Bound, Cleanup, Log, Policy, Record, Strandline};
use tempfile::TempDir;
use tokio::net::TcpSocket;

const NAMES: [&str; 3] = ["a", "b", "c"];

struct Members {
    all: Vec<Cluster>,
    addresses: Vec<Address>,
    /// While these are bound, no other test gets the ports.
    _reserved: Vec<TcpSocket>,
    place: TempDir,
}

impl Members {
    async fn start() -> Members {
        let place = tempfile::tempdir().expect("a directory");
        generate_certificates(&place.path().join("tls"), &NAMES.map(str::to_owned)).expect("generated");
        let mut addresses = Vec::new();
        let mut reserved = Vec::new();
        for name in NAMES {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.set_reuseaddr(true).and_then(|()| socket.bind(([127, 0, 0, 1], 0).into())).expect("bound");
            addresses.push(format!("{name}={}", socket.local_addr().expect("bound")).parse().expect("valid"));
            reserved.push(socket);
        }
        let mut members = Members { all: Vec::new(), addresses, _reserved: reserved, place };
        for name in NAMES {
            let store = Strandline::builder(members.place.path().join(name)).configure(|config| {
                config.shards = 1;
                config.segment_bytes = 2 << 20;
                config.manifest_bytes = 1 << 20;
            });
            let store = store.options(|options| options.journal_bytes(1 << 20)).open_async().await.expect("opened");
            // The application has a topic of its own, whose name looks like one of the cluster's.
            store.log_async("local.1", 0).await.expect("created").append_async(name).await.expect("appended");
            members.all.push(members.join(&store, name).await);
        }
        for member in &members.all {
            member.ready().await.expect("it joins");
        }
        members
    }

    async fn join(&self, store: &Strandline, name: &str) -> Cluster {
        let tls = Tls::load(&self.place.path().join("tls"), name).expect("loaded");
        Cluster::builder(store, &self.addresses, &tls).start().await.expect("started")
    }

    /// The position of a topic's leader, once the cluster is whole.
    async fn leader(&self, topic: &str) -> usize {
        until(async || self.all[0].status().await.health == Health::Whole).await;
        let leader = self.all[0].leader(topic, 0).expect("it has a leader");
        self.addresses.iter().position(|address| *address == leader).expect("a member")
    }

    async fn stop(self) {
        for member in &self.all {
            member.stop().await.expect("stopped");
            member.store().clone().close_async().await.expect("closed");
        }
    }
}

#[track_caller]
fn until(is_done: impl AsyncFn() -> bool) -> impl Future<Output = ()> {
    let caller = std::panic::Location::caller();
    let started = Instant::now();
    async move {
        while !is_done().await {
            assert!(started.elapsed() < Duration::from_secs(120), "timed out at {caller}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

fn batch(log: &Log, value: &str) -> Batch {
    let mut batch = log.batch();
    batch.push(&Record::new(value)).expect("it fits");
    batch
}

/// Repeats the write on each member, as a client would.
async fn append_once(members: &[Cluster], id: WriteId, topic: &str) -> Result<Vec<u64>, Failure> {
    let started = Instant::now();
    for member in members.iter().cycle() {
        let log = member.log(topic, 0).await?;
        match member.append_once(id, vec![(log.clone(), batch(&log, "job"))]).await {
            Err(Failure::Unavailable(_)) if started.elapsed() < Duration::from_secs(120) => {}
            result => return result,
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    unreachable!("there are members")
}

async fn work(cluster: Cluster) {
    let results = cluster.log("results", 0).await.expect("it exists");
    let mut consumer = cluster.consumer("workers", "jobs").await.expect("a consumer");
    while let Ok(job) = consumer.recv_async().await {
        let mut write = AtomicWrite::default();
        write.append(&results, batch(&results, &job.offset().to_string()));
        if consumer.commit_with_async(write).await.is_err() {
            consumer.rewind();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_continues_on_the_next_leader_with_one_result_for_each_job() {
    let mut members = Members::start().await;
    let topic = TopicConfig::new(1).with_placement("shop");
    let mut workers = tokio::task::JoinSet::new();
    for member in &members.all {
        member.create_topic("jobs", &topic.clone().with_groups(["workers"])).await.expect("created");
        member.create_topic("results", &topic).await.expect("created");
        assert!(matches!(member.consumer("wrokers", "jobs").await, Err(Failure::Refused(_))));
        workers.spawn(work(member.clone()));
    }
    let mut id = WriteId::first();
    for offset in 0..10 {
        id = id.next();
        assert_eq!(append_once(&members.all, id, "jobs").await.expect("acknowledged"), [offset]);
    }

    let stopped = members.all.remove(members.leader("jobs").await);
    let mut changes = members.all[0].changes();
    stopped.stop().await.expect("stopped");
    assert!(!stopped.changes().changed().await && stopped.ready().await.is_err());
    while members.all[0].leader("jobs", 0).is_some_and(|leader| leader.name() == stopped.name()) {
        assert!(changes.changed().await);
    }
    assert_eq!(append_once(&members.all, id, "jobs").await.expect("it is known"), [9]);
    assert_eq!(append_once(&members.all, id.next(), "jobs").await.expect("acknowledged"), [10]);
    assert!(matches!(append_once(&members.all, id, "jobs").await, Err(Failure::Refused(_))));

    // It joins again with the store that is still open, and with the consumer that it had.
    members.all.push(members.join(stopped.store(), stopped.name()).await);
    for member in &members.all {
        let results = member.log("results", 0).await.expect("it exists");
        until(async || results.offsets().end >= 11).await;
        let read = results.read_async(0, 100, 1 << 20).await.expect("read");
        let values = read.iter().map(|entry| String::from_utf8_lossy(entry.value().expect("a value")).into_owned());
        assert_eq!(Vec::from_iter(values), Vec::from_iter((0..11).map(|offset| offset.to_string())));
    }
    workers.shutdown().await;
    members.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_applies_the_changes_of_a_topic_and_keeps_its_own_topics() {
    let members = Members::start().await;
    let [a, b, c] = &members.all[..] else { panic!("there are three") };
    a.create_topic("jobs", &TopicConfig::new(1).with_groups(["old", "kept"])).await.expect("created");
    let hour = Policy::default().with_max_age(Duration::from_secs(3_600));
    b.set_policy("jobs", &hour).await.expect("changed");
    c.set_groups("jobs", &["kept", "new"]).await.expect("changed");
    a.set_partitions("jobs", 2).await.expect("changed");
    let contradictory =
        hour.clone().with_min_compaction_lag(Duration::from_secs(9)).with_max_compaction_lag(Duration::from_secs(1));
    assert!(matches!(a.set_policy("jobs", &contradictory).await, Err(Failure::Refused(_))));
    for member in &members.all {
        let stored = member.log("jobs", 1).await.expect("it exists").topic();
        let store = member.store();
        until(async || store.consumer_groups_async().await.is_ok_and(|groups| groups.keys().eq(["kept", "new"]))).await;
        // An operator's change on one member is reverted.
        store.update_policy_async(&stored, |policy| policy.with_max_bytes(1 << 20)).await.expect("changed");
        let limits = async || store.policy_async(&stored).await.map(|policy| (policy.max_age_ms, policy.max_bytes));
        until(async || limits().await.is_ok_and(|limits| limits == (hour.max_age_ms, Bound::Off))).await;
    }

    let compacted = TopicConfig::new(1).with_policy(Policy::default().with_cleanup(Cleanup::Compact));
    a.create_topic("owners", &compacted).await.expect("created");
    let leader = members.leader("owners").await;
    let table = members.all[leader].table("owners").await.expect("opened");
    table.put_async("key", "value").await.expect("acknowledged");
    let replica = members.all[(leader + 1) % 3].table("owners").await.expect("opened");
    until(async || replica.get_async("key").await.is_ok_and(|value| value.is_some())).await;

    for topic in ["jobs", "owners"] {
        b.delete_topic(topic).await.expect("deleted");
    }
    for member in &members.all {
        let topics = async || member.store().topics_async().await.expect("listed");
        until(async || topics().await.keys().filter(|name| name.contains('.')).eq(["cluster.metadata", "local.1"]))
            .await;
        assert!(matches!(member.log("jobs", 0).await, Err(Failure::Refused(_))));
    }
    members.stop().await;
}
