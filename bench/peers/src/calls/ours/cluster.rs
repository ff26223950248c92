//! The producers' side of [members](super::member).

use super::member::{Append, Config, FAILED};
use super::membership::{self, CLIENT, Membership};
use crate::calls::part::{Engine, Part, Setup};
use crate::calls::process::{START_TIMEOUT, Server, connect, free_ports};
use crate::calls::wire::{self, Outbox, Reader};
use crate::calls::workloads::cluster::{Cluster, MEMBERS, Settings};
use antidote::Mutex;
use anyhow::{Context as _, Result, ensure};
use std::cell::Cell;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline_cluster::{Address, Client, Tls, WriteId};
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// The senders of the producers' responses, by the producer's number.
type Responses = Arc<Mutex<Vec<UnboundedSender<u64>>>>;

pub struct Producer {
    number: usize,
    responses: UnboundedReceiver<u64>,
}

/// All producers share one connection to each member.
pub struct Pipelined {
    membership: Membership,
    servers: Vec<Server>,
    outboxes: Vec<Outbox>,
    responses: Responses,
    /// The member that has last taken a write of each group.
    leaders: Vec<Cell<usize>>,
}

async fn dispatch(mut reader: Reader, responses: Responses) {
    while let Ok(producer) = reader.read_u32().await
        && let Ok(end) = reader.read_u64().await
    {
        if let Some(sender) = responses.lock().get(producer as usize) {
            _ = sender.send(end);
        }
    }
    // This fails the calls that are waiting.
    responses.lock().clear();
}

impl Pipelined {
    async fn call(&self, member: usize, producer: &mut Producer, group: usize, values: &[u8]) -> Result<u64> {
        self.outboxes[member].send(|bytes| {
            for field in [producer.number, group, values.len()] {
                bytes.extend((field as u32).to_be_bytes());
            }
            bytes.extend(values);
        });
        producer.responses.recv().await.context("a member has closed its connection")
    }
}

impl Cluster for Pipelined {
    type Producer = Producer;

    async fn start(setup: &Setup, settings: Settings) -> Result<Pipelined> {
        let is_replicated = setup.engine != Engine::Node;
        let count = if is_replicated { MEMBERS } else { 1 };
        let mut ports = free_ports(2 * count)?;
        let membership = Membership::create(&setup.directory, ports.split_off(count))?;
        let mut servers = Vec::new();
        for (member, port) in ports.iter().enumerate() {
            let config = Config { membership: membership.clone(), member, port: *port, is_replicated, settings };
            servers.push(Server::start(&membership::name(member), &Part::Member(config), Stdio::inherit())?);
        }
        let responses = Arc::new(Mutex::new(Vec::new()));
        let mut outboxes = Vec::new();
        for (server, port) in servers.iter_mut().zip(ports) {
            server.await_ready()?;
            let (reader, outbox) = wire::split(connect(port).await?);
            tokio::spawn(dispatch(reader, responses.clone()));
            outboxes.push(outbox);
        }
        Ok(Pipelined { membership, servers, outboxes, responses, leaders: vec![Cell::new(0); settings.groups] })
    }

    fn servers(&self) -> Vec<u32> {
        self.servers.iter().map(Server::id).collect()
    }

    fn producer(&self, _number: usize) -> Producer {
        let (sender, responses) = unbounded_channel();
        let mut senders = self.responses.lock();
        senders.push(sender);
        Producer { number: senders.len() - 1, responses }
    }

    async fn append(&self, producer: &mut Producer, group: usize, values: &[u8]) -> Result<()> {
        let started = Instant::now();
        loop {
            let leader = self.leaders[group].get();
            if self.call(leader, producer, group, values).await? != FAILED {
                return Ok(());
            }
            ensure!(started.elapsed() < START_TIMEOUT, "no member takes the writes of group {group}");
            self.leaders[group].set((leader + 1) % self.outboxes.len());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    async fn stored(&self, group: usize) -> Result<usize> {
        let mut producer = self.producer(0);
        let mut least = u64::MAX;
        for member in 0..self.outboxes.len() {
            least = least.min(self.call(member, &mut producer, group, &[]).await?);
        }
        Ok(least as usize)
    }
}

/// Each producer has the library's `Client`, as those of the replicated broker do.
pub struct WithClient {
    pipelined: Pipelined,
    addresses: Vec<Address>,
    tls: Tls,
}

impl Cluster for WithClient {
    type Producer = (Client, WriteId);

    async fn start(setup: &Setup, settings: Settings) -> Result<WithClient> {
        let pipelined = Pipelined::start(setup, settings).await?;
        let addresses = pipelined.membership.addresses()?;
        let tls = pipelined.membership.tls(CLIENT)?;
        Ok(WithClient { pipelined, addresses, tls })
    }

    fn servers(&self) -> Vec<u32> {
        self.pipelined.servers()
    }

    fn producer(&self, _number: usize) -> Self::Producer {
        (Client::new(&self.addresses, &self.tls, START_TIMEOUT), WriteId::first())
    }

    async fn append(&self, (client, id): &mut Self::Producer, group: usize, values: &[u8]) -> Result<()> {
        *id = id.next();
        client.call::<u64>(&Append { group, id: *id, values: values.to_vec().into() }).await?;
        Ok(())
    }

    async fn stored(&self, group: usize) -> Result<usize> {
        self.pipelined.stored(group).await
    }
}
