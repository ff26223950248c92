//! The exchange of messages that copies a leader's partitions to a replica.

use crate::{Error, Log, Result, Strandline};
use std::time::Duration;
use strandline::pending::block_on;

impl Strandline {
    /// On the node `replica`: the next request to the node `leader`, for all partitions that [follow](Log::become_replica)
    /// it. Send it over any transport to [`Strandline::serve_fetch`], and pass the response to [`Strandline::apply_fetch`].
    /// Does not block.
    ///
    /// Run one fetch at a time with each leader. After a timeout or any error, just start the next: it then names all
    /// partitions again, whereas it otherwise names only those that have changed.
    pub fn fetch_request(&self, replica: u64, leader: u64) -> Result<Vec<u8>> {
        Ok(self.replication()?.fetch_request(replica, leader, None)?)
    }

    /// Like [`Strandline::fetch_request`], for several fetches in flight with one leader. Run one loop for each `lane`,
    /// from 0 to at most 7. Two keep the network and both drives busy. The responses of different lanes can be applied
    /// concurrently and in any order, and applying them does not wait for trims.
    pub fn pipelined_fetch_request(&self, replica: u64, leader: u64, lane: usize) -> Result<Vec<u8>> {
        Ok(self.replication()?.fetch_request(replica, leader, Some(lane))?)
    }

    /// On a leader: responds to a replica's [request](Strandline::fetch_request). It waits up to `max_wait` for a change,
    /// and returns about `max_bytes`, or one batch if that is larger. Partitions with a backlog take turns.
    ///
    /// The request also reports the replica's progress, which raises the high watermarks. A replica learns of its own new
    /// partitions only between two requests, so keep `max_wait` below a second.
    #[inline]
    pub fn serve_fetch(&self, request: &[u8], max_bytes: usize, max_wait: Duration) -> Result<Vec<u8>> {
        block_on(self.serve_fetch_async(request, max_bytes, max_wait))
    }

    /// The non-blocking form of [`Strandline::serve_fetch`].
    pub async fn serve_fetch_async(&self, request: &[u8], max_bytes: usize, max_wait: Duration) -> Result<Vec<u8>> {
        let request = request.to_vec();
        self.call(|node| async move { Ok(node.serve_fetch(&request, max_bytes, max_wait).await?) }).await
    }

    /// On a replica: durably applies the response to its last [request](Strandline::fetch_request), with the records,
    /// truncations, start offsets, high watermarks and consumer offsets of the leader.
    ///
    /// Returns the partitions that could not be copied, which later requests retry. [`Error::NotLeader`] is normal while
    /// roles change. After [`Error::Conflict`], the leader lacks records or commits that the replica knows to be acknowledged, as when
    /// its topic was recreated. To accept that, call [`Log::reset_replica`].
    #[inline]
    pub fn apply_fetch(&self, response: Vec<u8>) -> Result<Vec<(Log, Error)>> {
        block_on(self.apply_fetch_async(response))
    }

    /// The non-blocking form of [`Strandline::apply_fetch`].
    pub async fn apply_fetch_async(&self, response: Vec<u8>) -> Result<Vec<(Log, Error)>> {
        let failures = self.call(|node| async move { Ok(node.apply_fetch(response).await?) }).await?;
        Ok(failures.into_iter().map(|(log, error)| (self.wrap(log), error.into())).collect())
    }
}
