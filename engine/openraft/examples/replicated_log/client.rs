//! A client that finds the leader and retries while there is none.

use crate::http::Http;
use crate::node::Written;
use axum::BoxError;
use openraft::BasicNode;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::time::Duration;

/// The timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before trying another node.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A client of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    client: Http,
    /// The address of each node.
    pub nodes: BTreeMap<u64, BasicNode>,
    leader: u64,
}

impl Client {
    /// A client of these nodes.
    pub(crate) fn new(ports: impl IntoIterator<Item = (u64, u16)>) -> Client {
        let nodes = ports.into_iter().map(|(number, port)| (number, BasicNode::new(format!("127.0.0.1:{port}"))));
        Client { client: Http::default(), nodes: nodes.collect(), leader: 1 }
    }

    /// Sends a request to a node.
    ///
    /// # Errors
    /// The node does not respond.
    pub(crate) async fn call<A: DeserializeOwned>(
        &self,
        number: u64,
        route: &str,
        request: &impl Serialize,
    ) -> Result<A, BoxError> {
        let address = self.nodes.get(&number).map_or("", |node| &node.addr);
        self.client.post(format!("http://{address}/{route}"), request, REQUEST_TIMEOUT).await
    }

    /// The lines that a node has applied.
    ///
    /// # Errors
    /// The node does not respond.
    pub(crate) async fn lines(&self, number: u64) -> Result<Vec<String>, BoxError> {
        self.call(number, "lines", &()).await
    }

    /// The last known leader.
    pub(crate) fn leader(&self) -> u64 {
        self.leader
    }

    /// Appends a line, retrying until it is acknowledged. A lost response can cause a duplicate.
    pub(crate) async fn append(&mut self, line: &str) -> u64 {
        loop {
            let response = self.call::<Written>(self.leader, "append", &line).await;
            let hint = match response {
                Ok(Ok(count)) => return count,
                Ok(Err(refused)) => refused.forward_to_leader().and_then(|to| to.leader_id),
                Err(_) => None,
            };
            self.leader = hint.filter(|hint| *hint != self.leader).unwrap_or_else(|| {
                let next = self.nodes.range(self.leader + 1..).next();
                next.or_else(|| self.nodes.first_key_value()).map_or(1, |(number, _)| *number)
            });
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}
