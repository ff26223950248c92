//! Connections to the other members. A handshake takes several round trips, so they are reused.

use super::peers::Peers;
use crate::address::Address;
use crate::error::unavailable;
use crate::net::connection::Connection;
use crate::net::protocol::Request;
use antidote::Mutex;
use serde::de::DeserializeOwned;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline_embed::Error;

/// A network partition can break an idle connection without a sign, which then costs a call its timeout.
const IDLE_TIME: Duration = Duration::from_secs(10);
/// For each member.
const IDLE_MAX: usize = 8;

/// The open connections that no link is using, the oldest first.
#[derive(Default)]
pub(super) struct Idle(Mutex<VecDeque<(Instant, Connection)>>);

impl Idle {
    fn take(&self, address: &Address) -> Option<Connection> {
        let mut all = self.0.lock();
        all.retain(|(since, _)| since.elapsed() < IDLE_TIME);
        let last = all.iter().rposition(|(_, connection)| connection.address == *address)?;
        all.remove(last).map(|(_, connection)| connection)
    }

    fn put(&self, connection: Connection) {
        let mut all = self.0.lock();
        if all.iter().filter(|(_, other)| other.address == connection.address).count() < IDLE_MAX {
            all.push_back((Instant::now(), connection));
        }
    }

    /// Call it when a member does not respond.
    pub(super) fn forget(&self, name: &str) {
        self.0.lock().retain(|(_, connection)| connection.address.name != name);
    }
}

/// A connection to a member, which follows it to another address.
pub(crate) struct Link {
    pub name: String,
    peers: Arc<Peers>,
    connection: Option<Connection>,
}

impl Link {
    pub(super) fn new(peers: &Arc<Peers>, name: &str) -> Link {
        Link { name: name.to_owned(), peers: peers.clone(), connection: None }
    }

    pub(crate) async fn call<T: DeserializeOwned>(&mut self, request: &Request, limit: Duration) -> Result<T, Error> {
        let address = self.peers.address(&self.name).ok_or_else(|| unavailable("it is no member"))?;
        self.call_at(address, request, limit).await
    }

    pub(super) async fn call_at<T: DeserializeOwned>(
        &mut self,
        address: Address,
        request: &Request,
        limit: Duration,
    ) -> Result<T, Error> {
        self.connection.take_if(|connection| connection.address != address);
        let open =
            || self.peers.idle.take(&address).unwrap_or_else(|| Connection::new(address, self.peers.tls.clone()));
        self.connection.get_or_insert_with(open).call(request, limit).await
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take().filter(Connection::is_open) {
            self.peers.idle.put(connection);
        }
    }
}
