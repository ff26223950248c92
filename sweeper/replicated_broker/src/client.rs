//! A client that finds the right member by trying them in turn.

use crate::metadata::{Limits, TopicSpec};
use crate::network::{Address, CALL_TIMEOUT, Connection};
use crate::protocol::{ClientRequest, Commit, Failure, Partition, Records, Request, Status};
use crate::tls::Tls;
use serde::de::DeserializeOwned;
use serde_bytes::ByteBuf;
use std::time::{Duration, Instant};

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Repeats each request until a member accepts it. An append whose response was lost is then stored twice, unless it
/// comes with a [`Commit`].
pub struct Client {
    /// The first is the one that has last responded.
    connections: Vec<Connection>,
    patience: Duration,
}

impl Client {
    /// After `patience`, a request fails with the last error of each member.
    pub fn new(members: &[Address], tls: &Tls, patience: Duration) -> Client {
        let connections = members.iter().map(|address| Connection::new(address.clone(), tls.clone())).collect();
        Client { connections, patience }
    }

    async fn call<T: DeserializeOwned>(&mut self, request: ClientRequest) -> Result<T, Failure> {
        let names = self.connections.iter().map(|connection| connection.address.name.clone()).collect();
        let request = Request::Client(names, request);
        let started = Instant::now();
        loop {
            let mut causes = Vec::new();
            for _ in 0..self.connections.len() {
                match self.connections[0].call(&request, CALL_TIMEOUT).await {
                    Err(Failure::Unavailable(cause)) => {
                        causes.push(format!("{}: {cause}", self.connections[0].address.name))
                    }
                    result => return result,
                }
                self.connections.rotate_left(1);
            }
            if started.elapsed() >= self.patience {
                return Err(Failure::Unavailable(causes.join("; ")));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Succeeds too if the topic exists with the same specification.
    pub async fn create_topic(&mut self, name: &str, spec: TopicSpec) -> Result<(), Failure> {
        self.call(ClientRequest::CreateTopic(name.to_owned(), spec)).await
    }

    /// Replaces all limits of a topic.
    pub async fn set_limits(&mut self, name: &str, limits: Limits) -> Result<(), Failure> {
        self.call(ClientRequest::SetLimits(name.to_owned(), limits)).await
    }

    /// Deletes a topic on every member, if it exists.
    pub async fn delete_topic(&mut self, name: &str) -> Result<(), Failure> {
        self.call(ClientRequest::DeleteTopic(name.to_owned())).await
    }

    /// Atomically appends and commits within one placement group. Returns the first offset of each append.
    pub async fn write(
        &mut self,
        appends: Vec<(Partition, Vec<Vec<u8>>)>,
        commit: Option<Commit>,
    ) -> Result<Vec<u64>, Failure> {
        let encoded = |(partition, values): (_, Vec<_>)| (partition, values.into_iter().map(ByteBuf::from).collect());
        self.call(ClientRequest::Write { appends: appends.into_iter().map(encoded).collect(), commit }).await
    }

    /// Reads up to `count` records from the leader. Without `from`, it starts at the group's offset or the first record.
    pub async fn read(
        &mut self,
        partition: &Partition,
        group: Option<&str>,
        from: Option<u64>,
        count: usize,
    ) -> Result<Records, Failure> {
        let group = group.map(str::to_owned);
        self.call(ClientRequest::Read { partition: partition.clone(), group, from, count, is_local: false }).await
    }

    /// Like [`Client::read`], from the copy of whichever member responds. That can be outdated.
    pub async fn read_copy(
        &mut self,
        partition: &Partition,
        group: Option<&str>,
        from: Option<u64>,
        count: usize,
    ) -> Result<Records, Failure> {
        let group = group.map(str::to_owned);
        self.call(ClientRequest::Read { partition: partition.clone(), group, from, count, is_local: true }).await
    }

    /// The metadata of whichever member responds.
    pub async fn status(&mut self) -> Result<Status, Failure> {
        self.call(ClientRequest::Status).await
    }
}
