//! Three NATS servers, and one stream with three copies for each group.

use super::client::Inbox;
use super::servers::Servers;
use crate::calls::part::{Engine, Setup};
use crate::calls::workloads::cluster::{Cluster, MEMBERS, RECORD_BYTES, Settings};
use anyhow::Result;

struct Stream {
    name: String,
    leader: usize,
}

pub struct Streams {
    servers: Servers,
    streams: Vec<Stream>,
    is_once: bool,
}

pub struct Producer {
    /// One for each server.
    inboxes: Vec<Inbox>,
    number: usize,
    sequence: u64,
}

impl Cluster for Streams {
    type Producer = Producer;

    async fn start(setup: &Setup, settings: Settings) -> Result<Streams> {
        let servers = Servers::start(&setup.directory, MEMBERS, setup.engine == Engine::NatsSync).await?;
        let names = Vec::from_iter((0..settings.groups).map(|group| format!("group{group}")));
        for name in &names {
            servers.create_stream(name, "limits").await?;
        }
        let mut streams = Vec::new();
        for name in names {
            streams.push(Stream { leader: servers.stream_leader(&name).await?, name });
        }
        Ok(Streams { servers, streams, is_once: settings.is_once })
    }

    fn servers(&self) -> Vec<u32> {
        self.servers.ids()
    }

    fn producer(&self, number: usize) -> Producer {
        Producer { inboxes: (0..MEMBERS).map(|server| self.servers.inbox(server)).collect(), number, sequence: 0 }
    }

    /// A stream stores the messages of a connection in order, so only the last one requests an acknowledgement.
    async fn append(&self, producer: &mut Producer, group: usize, values: &[u8]) -> Result<()> {
        let stream = &self.streams[group];
        let inbox = &mut producer.inboxes[stream.leader];
        let mut records = values.chunks(RECORD_BYTES);
        while let Some(value) = records.next() {
            producer.sequence += 1;
            let id = self.is_once.then(|| format!("{}.{}", producer.number, producer.sequence));
            inbox.publish(&stream.name, records.len() == 0, id.as_deref(), value);
        }
        inbox.response().await.map(drop)
    }

    async fn stored(&self, group: usize) -> Result<usize> {
        Ok(self.servers.messages(&self.streams[group].name).await? as usize)
    }
}
