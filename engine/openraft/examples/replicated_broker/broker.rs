//! One member: it serves clients and replicas, and fetches from the other members.

use crate::metadata::{Command, Machine, Metadata, PartitionId, Types};
use crate::network::{Addresses, Network, Peer, Request, TIMEOUT, call_any, read_frame, write_frame};
use crate::{Result, partition};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};
use strandline_embed::{Log, Policy, Record, Strandline};
use strandline_openraft::Groups;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// A partition's values, and the offset of each group.
pub type Contents = (Vec<String>, BTreeMap<String, u64>);

pub struct Broker {
    pub id: u64,
    /// Distinguishes this process from the member's earlier incarnations.
    pub process: u128,
    pub addresses: Addresses,
    pub metadata: watch::Receiver<Metadata>,
    /// When a fetch to or from each member has last succeeded.
    pub contacts: BTreeMap<u64, watch::Sender<Instant>>,
    store: Strandline,
    raft: openraft::Raft<Types>,
}

pub async fn run(id: u64, directory: PathBuf, addresses: Addresses) -> Result<()> {
    let builder = Strandline::builder(directory.join("store")).replica_timeout(TIMEOUT);
    let store = builder.options(|options| options.journal_bytes(1 << 20)).open_async().await?;
    let (runtime, topic) = (tokio::runtime::Handle::current(), strandline_embed::engine::Topic::new("raft")?);
    let groups = tokio::task::block_in_place(|| {
        store.with_drive_of("raft", 0, |drive, _| {
            runtime.block_on(Groups::<Types>::open(drive, &topic, Default::default()))
        })
    })??;
    let machine = Machine::open(&directory.join("snapshots"))?;
    let metadata = machine.metadata.subscribe();
    let config = openraft::Config {
        heartbeat_interval: 100,
        election_timeout_min: 300,
        election_timeout_max: 600,
        ..Default::default()
    };
    let raft = openraft::Raft::new(id, Arc::new(config), Network(addresses.clone()), groups.group(1), machine).await?;
    // This is refused after the first start.
    _ = raft.initialize(BTreeSet::from_iter(addresses.keys().copied())).await;
    let listener = TcpListener::bind(addresses[&id]).await?;
    let contacts = addresses.keys().map(|id| (*id, watch::Sender::new(Instant::now()))).collect();
    let process = UNIX_EPOCH.elapsed()?.as_nanos();
    let broker = Arc::new(Broker { id, process, addresses, metadata, contacts, store, raft });
    for leader in broker.addresses.keys().filter(|other| **other != id) {
        tokio::spawn(broker.clone().fetch_from(*leader));
    }
    let accept = async {
        loop {
            tokio::spawn(broker.clone().serve(listener.accept().await?.0));
        }
    };
    tokio::select! { failed = accept => failed, failed = broker.clone().open_topics() => failed }
}

impl Broker {
    /// Creates the topics listed in the Raft metadata, and starts a task for each partition.
    async fn open_topics(self: Arc<Self>) -> Result<()> {
        let (mut metadata, mut opened) = (self.metadata.clone(), BTreeSet::new());
        loop {
            let topics = metadata.borrow_and_update().topics.clone();
            for (name, partitions) in topics.into_iter().filter(|(name, _)| opened.insert(name.clone())) {
                for log in self.store.create_topic_async(&name, partitions.len() as u32, &Policy::default()).await? {
                    tokio::spawn(partition::follow_assignments(self.clone(), log));
                }
            }
            metadata.changed().await?;
        }
    }

    /// One loop copies all partitions that a member leads, with their consumer offsets.
    async fn fetch_from(self: Arc<Self>, leader: u64) {
        let mut peer = Peer(self.addresses[&leader], None);
        loop {
            let exchange = async {
                let response = peer.call(&Request::Fetch(self.id, self.store.fetch_request(self.id, leader)?)).await?;
                self.contacts[&leader].send_replace(Instant::now());
                Result::Ok(self.store.apply_fetch_async(response).await?)
            };
            match exchange.await {
                Ok(failures) => {
                    failures.iter().filter(|(_, error)| error.is_conflict()).for_each(|(_, error)| eprintln!("{error}"))
                }
                Err(_) => tokio::time::sleep(partition::TICK).await,
            }
        }
    }

    async fn serve(self: Arc<Self>, mut stream: TcpStream) -> Result<()> {
        loop {
            let response = self.respond(read_frame(&mut stream).await?).await;
            write_frame(&mut stream, &response.or_else(|error| rmp_serde::to_vec(&Err::<(), _>(error.to_string())))?)
                .await?;
        }
    }

    async fn respond(&self, request: Request) -> Result<Vec<u8>> {
        fn ok(response: impl serde::Serialize) -> Result<Vec<u8>> {
            Ok(rmp_serde::to_vec(&Ok::<_, ()>(response))?)
        }
        match request {
            Request::CreateTopic { name, partitions } => {
                if !(1..=100).contains(&partitions)
                    || !(1..=100).contains(&name.len())
                    || !name.bytes().all(|byte| byte.is_ascii_alphanumeric())
                    || name == "raft"
                {
                    return Err(
                        "a topic needs 1 to 100 partitions, and a name of up to 100 letters and digits other than raft"
                            .into(),
                    );
                }
                self.raft.client_write(Command::CreateTopic { name, partitions }).await.map(|_| ok(()))?
            }
            Request::Produce(partition, value) => {
                let log = self.log(&partition).await?;
                let mut batch = log.batch();
                batch.push(&Record { value: Some(value.as_bytes()), ..Record::default() })?;
                ok(log.append_replicated_async(batch, TIMEOUT).await?.start)
            }
            Request::Commit(partition, group, offset) => {
                ok(self.store.commit_async(&group, &self.log(&partition).await?, offset).await?)
            }
            Request::Read(partition) => ok(self.read(&partition).await?),
            Request::Fetch(replica, request) => {
                self.contacts.get(&replica).ok_or("no such member")?.send_replace(Instant::now());
                ok(self.store.serve_fetch_async(&request, 1 << 20, Duration::from_millis(100)).await?)
            }
            Request::Propose(command) => self.raft.client_write(command).await.map(|_| ok(()))?,
            Request::AppendEntries(request) => ok(self.raft.append_entries(request).await?),
            Request::Vote(request) => ok(self.raft.vote(request).await?),
            Request::InstallSnapshot(request) => ok(self.raft.install_snapshot(request).await?),
        }
    }

    /// Fails until the partition is a leader or a replica, since earlier writes would never be replicated.
    async fn log(&self, (topic, partition): &PartitionId) -> Result<Log> {
        Ok(Some(self.store.existing_log_async(topic, *partition).await?)
            .filter(|log| log.role().is_some())
            .ok_or("not assigned yet")?)
    }

    /// Any member serves what it has below the high watermark.
    async fn read(&self, partition: &PartitionId) -> Result<Contents> {
        let log = self.log(partition).await?;
        let (mut records, mut values) = (log.records_async(log.offsets().start), Vec::new());
        while let Some(record) = records.next().await {
            values.push(String::from_utf8(record?.value().unwrap_or_default().to_vec())?);
        }
        let own = self
            .store
            .consumer_lag()?
            .into_iter()
            .filter(|lag| (&lag.topic, lag.partition) == (&partition.0, partition.1));
        Ok((values, own.map(|lag| (lag.group, lag.offset)).collect()))
    }

    /// The command may take effect even after an error.
    pub async fn propose(&self, command: Command) -> Result<()> {
        let leader = self.raft.current_leader().await.ok_or("Raft has no leader")?;
        call_any(&[(leader, self.addresses[&leader])].into(), &Request::Propose(command)).await
    }
}
