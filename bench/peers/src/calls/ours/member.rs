//! A server: a member of a cluster, or a store without replication.
//!
//! It serves `Client::call`, and also a pipelined protocol without TLS, as NATS has for its clients. There, a request
//! is three numbers (producer, group and length) and the values, and a response is the producer and the local end of
//! the log, or [`FAILED`]. A request without values appends nothing.

use super::batch_of;
use super::membership::{self, Membership, await_settled};
use crate::calls::wire;
use crate::calls::workloads::cluster::{RECORD_BYTES, Settings};
use anyhow::Result;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use strandline_cluster::{Cluster, Error, ErrorKind, Response, Service, TopicConfig, WriteId};
use strandline_embed::Log;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};

pub const FAILED: u64 = u64::MAX;
const REPLICA_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Serialize, Deserialize)]
pub struct Config {
    pub membership: Membership,
    pub member: usize,
    /// Where it serves the pipelined protocol.
    pub port: u16,
    pub is_replicated: bool,
    pub settings: Settings,
}

#[derive(Serialize, Deserialize)]
pub struct Append {
    pub group: usize,
    pub id: WriteId,
    pub values: ByteBuf,
}

#[derive(Clone)]
struct Groups {
    is_once: bool,
    /// The first partition of each group, once they all exist.
    logs: Arc<OnceLock<Vec<Log>>>,
}

impl Groups {
    async fn append(&self, cluster: Option<&Cluster>, request: Append) -> Result<u64, Error> {
        let logs = self.logs.get().ok_or_else(|| Error::new(ErrorKind::Unavailable, "the member is starting"))?;
        let log = &logs[request.group];
        let batch = batch_of(log, request.values.chunks(RECORD_BYTES))?;
        match cluster {
            _ if batch.is_empty() => {}
            None => {
                log.append_batch_async(batch).await?;
            }
            Some(cluster) if self.is_once => {
                cluster.append_once(request.id, vec![(log.clone(), batch)]).await?;
            }
            Some(_) => {
                log.append_replicated_async(batch, REPLICA_TIMEOUT).await?;
            }
        }
        Ok(log.engine().latest().0)
    }
}

impl Service for Groups {
    type Request = Append;

    async fn respond(&self, cluster: &Cluster, request: Append) -> Result<Response, Error> {
        Response::new(self.append(Some(cluster), request).await?)
    }
}

/// What the connections share.
struct Member {
    groups: Groups,
    cluster: Option<Cluster>,
}

/// Prints a line when it is ready, and serves until it is killed.
pub fn serve(config: &Config) -> Result<()> {
    tokio::runtime::Runtime::new()?.block_on(listen(config))
}

async fn listen(config: &Config) -> Result<()> {
    let Config { membership, settings, .. } = config;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, config.port)).await?;
    let store = membership.open_store(config.member).await?;
    let groups = Groups { is_once: settings.is_once, logs: Arc::default() };
    let topics = (0..settings.groups).map(|group| format!("group{group}"));
    let mut logs = Vec::new();
    let cluster = if config.is_replicated {
        let tls = membership.tls(&membership::name(config.member))?;
        let cluster = Cluster::builder(&store, &membership.addresses()?, &tls).service(groups.clone()).start().await?;
        cluster.ready().await?;
        for topic in topics {
            cluster.create_topic(&topic, &TopicConfig::new(1 + settings.idle_partitions)).await?;
            logs.push(cluster.log(&topic, 0).await?);
        }
        await_settled(&cluster).await?;
        Some(cluster)
    } else {
        for topic in topics {
            logs.push(store.log_async(&topic, 0).await?);
        }
        None
    };
    groups.logs.get_or_init(|| logs);
    let member = Arc::new(Member { groups, cluster });
    println!("ready");
    loop {
        let (stream, _) = listener.accept().await?;
        tokio::spawn(serve_connection(stream, member.clone()));
    }
}

async fn serve_connection(stream: TcpStream, member: Arc<Member>) -> Result<()> {
    stream.set_nodelay(true)?;
    let (mut reader, outbox) = wire::split(stream);
    let mut last_ids = HashMap::<u32, WriteId>::new();
    loop {
        let producer = reader.read_u32().await?;
        let group = reader.read_u32().await? as usize;
        let mut values = vec![0; reader.read_u32().await? as usize];
        reader.read_exact(&mut values).await?;
        let id = *last_ids.entry(producer).and_modify(|id| *id = id.next()).or_insert_with(WriteId::first);
        let member = member.clone();
        let outbox = outbox.clone();
        tokio::spawn(async move {
            let request = Append { group, id, values: values.into() };
            let end = member.groups.append(member.cluster.as_ref(), request).await.unwrap_or(FAILED);
            outbox.send(|bytes| {
                bytes.extend(producer.to_be_bytes());
                bytes.extend(end.to_be_bytes());
            });
        });
    }
}
