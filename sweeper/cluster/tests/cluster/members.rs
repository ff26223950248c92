//! Three members in this process.

use std::time::{Duration, Instant};
use strandline_cluster::{
    Address, Client, Cluster, Error, ErrorKind, Health, Response, Service, Tls, WriteId, generate_certificates,
};
use strandline_embed::{Batch, Log, Record, Strandline};
use tempfile::TempDir;
use tokio::net::TcpSocket;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The limits of every member.
pub(crate) const LOGS_MAX: usize = 40;
pub(crate) const GROUPS_MAX: usize = 12;
pub(crate) const CONNECTIONS_MAX: usize = 8;

pub(crate) const NAMES: [&str; 3] = ["a", "b", "c"];

/// A cluster takes up to 200 descriptors, and an ordinary user's process may have only 1,024.
static CLUSTERS: Semaphore = Semaphore::const_new(3);

pub(crate) struct Members {
    pub all: Vec<Cluster>,
    pub addresses: Vec<Address>,
    /// While these are bound, no other test gets the ports.
    _reserved: Vec<TcpSocket>,
    pub place: TempDir,
    _turn: SemaphorePermit<'static>,
}

/// Appends a record to the topic that the request names. Without one, it responds with the name of its caller.
struct Append;

impl Service for Append {
    type Request = String;

    async fn respond(&self, cluster: &Cluster, topic: String) -> Result<Response, Error> {
        if topic.is_empty() {
            return Response::new(cluster.caller().map(|caller| caller.name()));
        }
        let log = cluster.log(&topic, 0).await?;
        Response::new(cluster.append_once(WriteId::first(), vec![(log.clone(), batch(&log, "job"))]).await?)
    }
}

impl Members {
    pub(crate) async fn start() -> Members {
        Members::start_with(|_, _| {}).await
    }

    /// `prepare` gets each member's store before that joins.
    pub(crate) async fn start_with(prepare: impl Fn(&str, &Strandline)) -> Members {
        let turn = CLUSTERS.acquire().await.expect("it is never closed");
        let place = tempfile::tempdir().expect("a directory");
        generate_certificates(
            &place.path().join("tls"),
            &Vec::from_iter(NAMES.into_iter().chain(["client", "producer"]).map(str::to_owned)),
        )
        .expect("generated");
        let mut addresses = Vec::new();
        let mut reserved = Vec::new();
        for name in NAMES {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.set_reuseaddr(true).and_then(|()| socket.bind(([127, 0, 0, 1], 0).into())).expect("bound");
            addresses.push(format!("{name}={}", socket.local_addr().expect("bound")).parse().expect("valid"));
            reserved.push(socket);
        }
        let mut members = Members { all: Vec::new(), addresses, _reserved: reserved, place, _turn: turn };
        for name in NAMES {
            let store = members.open(name).await;
            // The application has a topic of its own, whose name looks like one of the cluster's.
            store.log_async("local.1", 0).await.expect("created").append_async(name).await.expect("appended");
            prepare(name, &store);
            members.all.push(members.join(&store, name).await);
        }
        // Together, since the others would wait for ever for one that has failed.
        futures_util::future::try_join_all(members.all.iter().map(Cluster::ready)).await.expect("they join");
        members
    }

    pub(crate) async fn open(&self, name: &str) -> Strandline {
        let store = Strandline::builder(self.place.path().join(name)).groups_max(GROUPS_MAX).configure(|config| {
            config.shards = 1;
            config.segment_bytes = 2 << 20;
            config.manifest_bytes = 1 << 20;
            config.logs_max = LOGS_MAX;
        });
        store.options(|options| options.journal_bytes(1 << 20)).open_async().await.expect("opened")
    }

    /// Stops a member and closes its store. Start it again with [`Members::resume`].
    pub(crate) async fn close(&self, index: usize) {
        self.all[index].stop().await.expect("stopped");
        self.all[index].store().clone().close_async().await.expect("closed");
    }

    pub(crate) async fn resume(&mut self, index: usize) {
        self.all[index] = self.join(&self.open(NAMES[index]).await, NAMES[index]).await;
        self.all[index].ready().await.expect("it joins");
    }

    pub(crate) fn tls(&self, name: &str) -> Tls {
        Tls::load(&self.place.path().join("tls"), name).expect("loaded")
    }

    pub(crate) fn client(&self, name: &str) -> Client {
        Client::new(&self.addresses, &self.tls(name), Duration::from_secs(60))
    }

    pub(crate) async fn join(&self, store: &Strandline, name: &str) -> Cluster {
        Cluster::builder(store, &self.addresses, &self.tls(name))
            .connections_max(CONNECTIONS_MAX)
            .service(Append)
            .start()
            .await
            .expect("started")
    }

    /// The position of a topic's leader, once the cluster is whole and no leader has yet to move.
    pub(crate) async fn leader(&self, topic: &str) -> usize {
        until(async || {
            let status = self.all[0].status().await;
            status.health == Health::Whole && status.is_balanced
        })
        .await;
        let leader = self.all[0].leader(topic, 0).expect("it has a leader");
        self.addresses.iter().position(|address| *address == leader).expect("a member")
    }

    pub(crate) async fn stop(self) {
        for member in &self.all {
            member.stop().await.expect("stopped");
            member.store().clone().close_async().await.expect("closed");
        }
    }
}

#[track_caller]
pub(crate) fn until(is_done: impl AsyncFn() -> bool) -> impl Future<Output = ()> {
    let caller = std::panic::Location::caller();
    let started = Instant::now();
    async move {
        while !is_done().await {
            assert!(started.elapsed() < Duration::from_secs(120), "timed out at {caller}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

/// The kind of a call's error.
pub(crate) fn kind<T>(result: Result<T, Error>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

pub(crate) fn batch(log: &Log, value: &str) -> Batch {
    let mut batch = log.batch();
    batch.push(&Record::new(value)).expect("it fits");
    batch
}
