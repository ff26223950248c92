//! The broker's client.

use crate::protocol::{Commit, Partition, Records, Request};
use serde_bytes::ByteBuf;
use std::time::Duration;
use strandline_cluster::{Address, Assignments, Error, Limits, Tls, TopicSpec, WriteId};

/// Repeats each request until a member accepts it. A write is stored at most once all the same.
pub struct Client {
    cluster: strandline_cluster::Client,
    next_write: WriteId,
}

impl Client {
    /// After `patience`, a request fails with the last error of each member.
    pub fn new(members: &[Address], tls: &Tls, patience: Duration) -> Client {
        Client { cluster: strandline_cluster::Client::new(members, tls, patience), next_write: WriteId::first() }
    }

    /// The requests that operate the cluster.
    pub fn cluster(&mut self) -> &mut strandline_cluster::Client {
        &mut self.cluster
    }

    /// Succeeds too if the topic exists with the same specification.
    pub async fn create_topic(&mut self, name: &str, spec: TopicSpec) -> Result<(), Error> {
        self.cluster.call(&Request::CreateTopic(name.to_owned(), spec)).await
    }

    /// Replaces all limits of a topic.
    pub async fn set_limits(&mut self, name: &str, limits: Limits) -> Result<(), Error> {
        self.cluster.call(&Request::SetLimits(name.to_owned(), limits)).await
    }

    /// Deletes a topic on every member, if it exists.
    pub async fn delete_topic(&mut self, name: &str) -> Result<(), Error> {
        self.cluster.call(&Request::DeleteTopic(name.to_owned())).await
    }

    /// Atomically appends and commits within one placement group. Returns the first offset of each append.
    pub async fn write(
        &mut self,
        appends: Vec<(Partition, Vec<Vec<u8>>)>,
        commit: Option<Commit>,
    ) -> Result<Vec<u64>, Error> {
        let id = self.next_write;
        self.next_write = id.next();
        let encoded = |(partition, values): (_, Vec<_>)| (partition, values.into_iter().map(ByteBuf::from).collect());
        let appends = appends.into_iter().map(encoded).collect();
        self.cluster.call(&Request::Write { appends, commit, id }).await
    }

    /// Reads up to `count` records from the leader. Without `from`, it starts at the group's offset or the first record.
    pub async fn read(
        &mut self,
        partition: &Partition,
        group: Option<&str>,
        from: Option<u64>,
        count: usize,
    ) -> Result<Records, Error> {
        let group = group.map(str::to_owned);
        self.cluster.call(&Request::Read { partition: partition.clone(), group, from, count, is_local: false }).await
    }

    /// Like [`Client::read`], from the copy of whichever member responds. That can be outdated.
    pub async fn read_copy(
        &mut self,
        partition: &Partition,
        group: Option<&str>,
        from: Option<u64>,
        count: usize,
    ) -> Result<Records, Error> {
        let group = group.map(str::to_owned);
        self.cluster
            .call_given(&Request::Read { partition: partition.clone(), group, from, count, is_local: true })
            .await
    }

    /// The metadata of whichever member responds.
    pub async fn status(&mut self) -> Result<Assignments, Error> {
        self.cluster.call_given(&Request::Status).await
    }
}
