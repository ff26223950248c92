//! What a member knows of the others, from pings. These need no quorum, so they also work before Raft starts.

use crate::identity::Identity;
use crate::network::{Address, CONNECT_TIMEOUT, Connection};
use crate::protocol::{Pong, Request, Verdict};
use crate::tls::Tls;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::timeout;

pub const PING_INTERVAL: Duration = Duration::from_millis(200);
pub const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// A member that has not responded for this long counts as failed.
const SILENCE: Duration = Duration::from_millis(1_500);

type Pongs = BTreeMap<String, (Instant, Pong)>;

pub struct Peers {
    pub name: String,
    pub identity: Identity,
    /// The other members.
    pub addresses: Vec<Address>,
    /// The last ID of this member that another has rejected.
    pub rejected: watch::Sender<Option<u64>>,
    pub tls: Tls,
    pongs: watch::Sender<Pongs>,
}

impl Peers {
    pub fn start(name: String, identity: Identity, addresses: Vec<Address>, tls: Tls) -> Arc<Peers> {
        let peers =
            Arc::new(Peers { name, identity, addresses, tls, rejected: Default::default(), pongs: Default::default() });
        for address in &peers.addresses {
            tokio::spawn(peers.clone().ping(address.clone()));
        }
        peers
    }

    pub fn is_member(&self, name: &str) -> bool {
        self.name == name || self.addresses.iter().any(|address| address.name == name)
    }

    pub fn connect(&self, name: &str) -> Option<Connection> {
        let address = self.addresses.iter().find(|address| address.name == name)?;
        Some(Connection::new(address.clone(), self.tls.clone()))
    }

    async fn ping(self: Arc<Self>, address: Address) {
        let name = address.name.clone();
        let mut connection = Connection::new(address, self.tls.clone());
        let mut was_reachable = None;
        loop {
            let ping = self.identity.ping();
            let node = ping.node;
            let response = connection.call::<Pong>(&Request::Ping(ping), CONNECT_TIMEOUT).await;
            if was_reachable.replace(response.is_ok()) != Some(response.is_ok()) {
                match &response {
                    Ok(pong) => tracing::info!("member {name} is reachable, as node {}", pong.node),
                    Err(failure) => tracing::warn!("member {name} is unreachable: {failure}"),
                }
            }
            if let Ok(pong) = response {
                if pong.verdict == Verdict::Rejected {
                    self.rejected.send_replace(Some(node));
                }
                self.pongs.send_modify(|pongs| _ = pongs.insert(name.clone(), (Instant::now(), pong)));
            }
            tokio::time::sleep(PING_INTERVAL).await;
        }
    }

    /// The last response of each member that has not failed.
    pub fn alive(&self) -> BTreeMap<String, Pong> {
        let pongs = self.pongs.borrow();
        pongs
            .iter()
            .filter(|(_, (at, _))| at.elapsed() < SILENCE)
            .map(|(name, (_, pong))| (name.clone(), *pong))
            .collect()
    }

    /// Waits for the others' verdict on this member's disk: that of all, or after a while of enough for a quorum. Only
    /// those count then that have seen this member stop.
    pub async fn await_verdict(&self) {
        let has_all = |pongs: &Pongs| pongs.len() == self.addresses.len();
        let has_quorum = |pongs: &Pongs| {
            let known = pongs.values().filter(|(_, pong)| pong.verdict != Verdict::Unknown);
            known.count() >= self.addresses.len().div_ceil(2)
        };
        let mut pongs = self.pongs.subscribe();
        _ = timeout(SILENCE, pongs.wait_for(has_all)).await;
        while timeout(WARNING_INTERVAL, pongs.wait_for(|pongs| has_all(pongs) || has_quorum(pongs))).await.is_err() {
            tracing::warn!("waiting for a member that has seen this one stop, or for all members");
        }
    }
}
