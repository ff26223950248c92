//! The names, addresses, certificates and directories of a cluster on loopback.

use crate::calls::process::START_TIMEOUT;
use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use strandline_cluster::{Address, Cluster, Health, Tls, generate_certificates};
use strandline_embed::Strandline;

/// The name in the certificate of clients.
pub const CLIENT: &str = "client";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Membership {
    directory: PathBuf,
    /// Where each member serves the cluster's own protocol.
    ports: Vec<u16>,
}

pub fn name(member: usize) -> String {
    format!("m{member}")
}

impl Membership {
    /// Creates the certificates of one member for each port.
    pub fn create(directory: &Path, ports: Vec<u16>) -> Result<Membership> {
        let mut names = Vec::from_iter((0..ports.len()).map(name));
        names.push(CLIENT.to_owned());
        generate_certificates(&directory.join("tls"), &names)?;
        Ok(Membership { directory: directory.to_owned(), ports })
    }

    pub fn addresses(&self) -> Result<Vec<Address>> {
        let mut addresses = Vec::new();
        for (member, port) in self.ports.iter().enumerate() {
            addresses.push(format!("{}=127.0.0.1:{port}", name(member)).parse()?);
        }
        Ok(addresses)
    }

    pub fn tls(&self, name: &str) -> Result<Tls> {
        Ok(Tls::load(&self.directory.join("tls"), name)?)
    }

    pub async fn open_store(&self, member: usize) -> Result<Strandline> {
        Ok(Strandline::builder(self.directory.join(name(member)).join("data")).open_async().await?)
    }
}

/// Waits until all copies are in sync, and no leadership is about to move.
pub async fn await_settled(cluster: &Cluster) -> Result<()> {
    let started = Instant::now();
    loop {
        let status = cluster.status().await;
        if status.health == Health::Whole && status.is_balanced {
            return Ok(());
        }
        ensure!(started.elapsed() < START_TIMEOUT, "the cluster has not settled: {:?}", status.problems);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
