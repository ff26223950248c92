//! Leader-follower replication, without a network.
//!
//! `roles` makes a partition a leader or a replica. A leader has a [`Term`], which tracks its replicas. Each replica has a
//! [`Session`](session::Session) on the leader and a [`Fetcher`](fetcher::Fetcher) of its own, which exchange [messages].

mod fetcher;
mod messages;
mod roles;
mod session;
mod term;
mod timers;

pub use messages::reencode_fetch_message;
pub use roles::Role;
pub(crate) use term::Term;

use crate::calls::lock;
use crate::{Error, Result, Strandline};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use strandline::{Log, LogId, StoredRole};

/// What a store knows of replication. None of it is durable.
#[derive(Default)]
pub(crate) struct Replication {
    /// How long tables, commits and atomic writes wait for replicas.
    timeout: Duration,
    partitions: Mutex<HashMap<LogId, Arc<Partition>>>,
    /// On a leader: the session of each replica, by node ID.
    sessions: Mutex<HashMap<u64, session::Latest>>,
    /// On a replica: the fetcher for each leader, by node ID.
    fetchers: Mutex<HashMap<u64, fetcher::Fetcher>>,
    timers: timers::Timers,
}

/// A partition that was given a role since the store opened.
struct Partition {
    log: Log,
    /// Held while its role changes or a leader's update is applied.
    changing: futures_util::lock::Mutex<()>,
    state: Mutex<PartitionState>,
}

#[derive(Default)]
struct PartitionState {
    /// The role that was last requested. It may not be durable, if the call failed or was cancelled.
    requested: Option<StoredRole>,
    term: Option<Arc<Term>>,
    following: Option<Following>,
}

#[derive(Clone, Copy)]
struct Following {
    leader: u64,
    epoch: u64,
    /// The incarnation of the leader's log, once the leader has responded.
    incarnation: Option<u64>,
}

/// Ends the terms when the store closes, so that nothing waits for their replicas.
pub(crate) struct OpenReplication(Arc<Replication>);

impl OpenReplication {
    pub fn new(timeout: Duration) -> OpenReplication {
        OpenReplication(Arc::new(Replication { timeout, ..Replication::default() }))
    }
}

impl Drop for OpenReplication {
    fn drop(&mut self) {
        let partitions = std::mem::take(&mut *lock(&self.0.partitions));
        partitions.values().filter_map(|partition| lock(&partition.state).term.take()).for_each(|term| term.end());
    }
}

impl std::fmt::Debug for OpenReplication {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Replication")
    }
}

impl Replication {
    fn partition(&self, log: &Log) -> Arc<Partition> {
        let mut all = lock(&self.partitions);
        if let Some(known) = all.get(log.id()).filter(|known| known.log.is_same(log)) {
            return known.clone();
        }
        if all.len() == all.capacity() {
            all.retain(|_, partition| partition.log.is_open());
        }
        let new = Arc::new(Partition { log: log.clone(), changing: Default::default(), state: Mutex::default() });
        // The handle of a deleted log must not displace its successor.
        if log.is_open() {
            all.insert(log.id().clone(), new.clone());
        }
        new
    }

    fn term(&self, id: &LogId) -> Option<Arc<Term>> {
        lock(&lock(&self.partitions).get(id)?.state).term.clone()
    }
}

impl Strandline {
    fn replication(&self) -> Result<Arc<Replication>> {
        Ok(self.services()?.replication.0.clone())
    }

    /// Fails the calls that wait for the replicas of deleted partitions.
    pub(crate) fn end_deleted_terms(&self) -> Result<()> {
        let replication = self.replication()?;
        let deleted = Vec::from_iter(lock(&replication.partitions).extract_if(|_, partition| !partition.log.is_open()));
        deleted.iter().for_each(|(_, partition)| replication.resign(partition));
        Ok(())
    }

    /// The term of a leader, or `None` for a log without a role.
    pub(crate) fn term_of(&self, log: &Log) -> Result<Option<Arc<Term>>> {
        if log.fence_limit().and_then(StoredRole::from_fence).is_none() {
            return Ok(None);
        }
        log.check_leader()?;
        let term = self.replication()?.term(log.id()).filter(|term| term.log.is_same(log));
        term.map(Some).ok_or_else(|| Error::NotLeader(format!("log {} is changing its role: try again", log.id())))
    }

    /// Waits until the replicas have the records and offsets that these leaders have now.
    pub(crate) async fn await_replicas(&self, terms: &[Arc<Term>]) -> Result<()> {
        if terms.is_empty() {
            return Ok(());
        }
        let replication = self.replication()?;
        let waits = Vec::from_iter(terms.iter().map(|term| term.confirm(term.current())));
        let confirmed = replication.timers.within(replication.timeout, async {
            for wait in waits {
                wait.await?;
            }
            Ok(())
        });
        let late = || terms.iter().find(|term| !term.is_confirmed(term.current())).unwrap_or(&terms[0]);
        confirmed.await.unwrap_or_else(|| Err(late().timed_out(replication.timeout)))
    }

    /// On a new leader, waits until every record that the previous leader acknowledged is readable.
    pub(crate) async fn await_readable(&self, log: &Log) -> Result<()> {
        let Ok(Some(term)) = self.term_of(log) else { return Ok(()) };
        let Some(inherited) = term.unreadable() else { return Ok(()) };
        let replication = self.replication()?;
        let readable = replication.timers.within(replication.timeout, term.confirm(inherited)).await;
        let late = || Error::NotLeader(format!("log {} cannot be read until its replicas have caught up", log.id()));
        readable.and_then(Result::ok).ok_or_else(late)
    }
}
