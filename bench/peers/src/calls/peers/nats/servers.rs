//! One NATS server or a cluster of them, with a connection to each.

use super::client::{Connection, Inbox};
use crate::calls::part::Part;
use crate::calls::process::{Server, free_ports};
use anyhow::Result;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Stdio;

pub struct Servers {
    processes: Vec<Server>,
    connections: Vec<Connection>,
}

impl Servers {
    /// Without `syncs_always`, they sync every two minutes.
    pub async fn start(directory: &Path, count: usize, syncs_always: bool) -> Result<Servers> {
        let mut ports = free_ports(2 * count)?;
        let routes = ports.split_off(count);
        let mut processes = Vec::new();
        let mut connections = Vec::new();
        for (number, port) in ports.into_iter().enumerate() {
            let store = directory.join(number.to_string());
            let sync = if syncs_always { ", sync_interval: always" } else { "" };
            let mut config = format!("server_name: n{number}\nlisten: 127.0.0.1:{port}\n");
            config += &format!("jetstream {{ store_dir: {store:?}{sync} }}\n");
            if count > 1 {
                let own = routes[number];
                let all = Vec::from_iter(routes.iter().map(|route| format!("nats://127.0.0.1:{route}")));
                config += &format!("cluster {{ name: peers, listen: 127.0.0.1:{own}, routes: {all:?} }}\n");
            }
            let file = store.with_extension("conf");
            std::fs::write(&file, config)?;
            let program = Part::program("nats-server", [Path::new("-c"), &file]);
            processes.push(Server::start("NATS", &program, Stdio::null())?);
            connections.push(Connection::open(port).await?);
        }
        Ok(Servers { processes, connections })
    }

    /// Lets them shut down in order.
    pub fn stop(self) -> Result<()> {
        self.processes.into_iter().try_for_each(Server::stop)
    }

    pub fn ids(&self) -> Vec<u32> {
        self.processes.iter().map(Server::id).collect()
    }

    /// A new inbox on the connection to one server.
    pub fn inbox(&self, server: usize) -> Inbox {
        self.connections[server].inbox()
    }

    /// Creates a stream with a copy on each server, unless it exists. It takes the subject of its own name.
    pub async fn create_stream(&self, name: &str, retention: &str) -> Result<()> {
        let copies = self.processes.len();
        let config = json!({"name": name, "storage": "file", "num_replicas": copies, "retention": retention});
        self.connections[0].request(&format!("STREAM.CREATE.{name}"), &config.to_string(), |_| Some(())).await
    }

    /// Creates a durable pull consumer with the copies of its stream, unless it exists. Returns its leader.
    pub async fn create_consumer(&self, stream: &str, name: &str) -> Result<usize> {
        let body = json!({"stream_name": stream, "config": {"durable_name": name, "ack_policy": "explicit"}});
        let connection = &self.connections[0];
        connection.request(&format!("CONSUMER.CREATE.{stream}.{name}"), &body.to_string(), |_| Some(())).await?;
        connection.request(&format!("CONSUMER.INFO.{stream}.{name}"), "", |info| self.leader_if_whole(info)).await
    }

    /// Waits until all copies of a stream are current, and returns its leader.
    pub async fn stream_leader(&self, stream: &str) -> Result<usize> {
        self.connections[0].request(&format!("STREAM.INFO.{stream}"), "", |info| self.leader_if_whole(info)).await
    }

    /// Waits until all copies of a stream are current, and returns its number of messages.
    pub async fn messages(&self, stream: &str) -> Result<u64> {
        let pick = |info: &Value| self.leader_if_whole(info).and(info["state"]["messages"].as_u64());
        self.connections[0].request(&format!("STREAM.INFO.{stream}"), "", pick).await
    }

    /// The number of a stream's messages up to which a consumer has acknowledged all.
    pub async fn acknowledged(&self, stream: &str, consumer: &str) -> Result<u64> {
        let pick = |info: &Value| info["ack_floor"]["stream_seq"].as_u64();
        self.connections[0].request(&format!("CONSUMER.INFO.{stream}.{consumer}"), "", pick).await
    }

    /// The leader in the description of a stream or a consumer, if all other copies are current.
    fn leader_if_whole(&self, info: &Value) -> Option<usize> {
        let followers = self.processes.len() - 1;
        if followers == 0 {
            return Some(0);
        }
        let replicas = info["cluster"]["replicas"].as_array()?;
        if replicas.iter().filter(|replica| replica["current"] == true).count() != followers {
            return None;
        }
        info["cluster"]["leader"].as_str()?.strip_prefix('n')?.parse().ok()
    }
}
