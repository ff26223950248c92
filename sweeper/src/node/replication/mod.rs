//! Leader-follower replication, without a network.
//!
//! `roles` makes a [`Partition`] a leader or a replica. A leader has a [`Term`], which tracks its replicas. Each replica has
//! a `session` on the leader and a `fetcher` of its own, which exchange `messages`. The `resolver` finishes atomic writes
//! as their parts are replicated. What may be applied, truncated or committed is decided in `rules`.

mod apply;
mod confirm;
mod consumed;
mod copies;
mod fetcher;
mod ledger;
mod linker;
mod links;
mod membership;
mod messages;
mod offsets;
mod partition;
mod policies;
mod read;
mod resolver;
mod roles;
mod rules;
mod serve;
mod session;
mod snapshot;
mod status;
mod term;
mod timers;
mod turns;
mod versions;

pub use confirm::Confirmation;
pub(super) use copies::Afterwards;
pub(super) use linker::{Linker, Member};
pub(super) use links::is_reserved_group;
pub use messages::reencode_fetch_message;
pub use roles::Promotion;
pub use status::{PartitionRole, ReplicaStatus, ReplicationStatus};
pub(super) use term::Term;
pub(super) use versions::next_version_rows;

use super::drive::Drive;
use super::error::{NodeError, Reason, Result};
use super::topic::{check_leader, no_such_topic};
use crate::passes::decide::DeletionPolicy;
use antidote::Mutex;
use futures_util::future::BoxFuture;
use partition::Partition;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use strandline::{Log, LogId, OperationError, Policies, ReplicationError};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// What replication needs of the rest of its node.
pub(super) trait Host: Send + Sync {
    fn drive_of(&self, log: &LogId) -> Result<Drive>;

    /// Opens a partition if it exists. Blocks.
    fn find(&self, log: &LogId) -> Result<Option<Log>>;

    /// `None` if that is unknown. Does not block.
    fn policy_of(&self, topic: &strandline::Topic) -> Option<DeletionPolicy>;

    /// Takes the policies that leaders have sent for these partitions. Does not block.
    fn note_leaders_policies(&self, sent: Vec<(LogId, DeletionPolicy)>);

    /// If this node's policy deletes more than that of the partition's last leader: that policy, and the field. Does not
    /// block.
    fn outdated(&self, log: &LogId) -> Option<(DeletionPolicy, &'static str)>;

    /// Changes whenever a topic's policy may have.
    fn policy_version(&self) -> [u64; 2];

    /// The policies, with the members of the topics. Does not block.
    fn policies(&self) -> Arc<Policies>;

    /// Durably makes groups members of a partition's topic.
    fn add_members(&self, log: &Log, groups: Vec<String>) -> BoxFuture<'static, Result<()>>;

    fn remove_member(&self, log: &Log, group: &str) -> BoxFuture<'static, Result<()>>;

    /// Wakes the readers of a partition that has begun to lead.
    fn note_promotion(&self, log: &Log);

    /// Ends the reader of a group that a partition's leader has deleted.
    fn note_deletion(&self, log: &Log, group: &str);

    /// Runs `work` between two rounds of atomic writes.
    fn between_rounds(&self, work: &mut dyn FnMut());
}

/// A node's roles, terms and fetch sessions. A handle does not keep the node open.
#[derive(Default)]
pub struct Replication {
    host: OnceLock<Box<dyn Host>>,
    /// How long tables, commits and atomic writes wait for replicas.
    timeout: OnceLock<Duration>,
    /// How many copies have to be in sync for a write of records that waits for replicas.
    copies_min: Mutex<Option<usize>>,
    /// Whether the application gives a node the latest policies before it elects that node.
    has_agreed_policies: AtomicBool,
    partitions: Mutex<HashMap<LogId, Arc<Partition>>>,
    /// On a leader: the latest session of each replica, by node ID.
    sessions: Mutex<HashMap<u64, serve::Latest>>,
    /// On a replica: the fetcher for each leader, by node ID.
    fetchers: Mutex<HashMap<u64, fetcher::Fetcher>>,
    /// The ordinary commits in flight on leaders, counted by log handle and group.
    committing: Mutex<HashMap<(usize, String), usize>>,
    /// How often partitions have begun terms.
    promotions: AtomicU64,
    /// How often a leader has stopped suspending its policy.
    resumed_policies: AtomicU64,
    resolver: resolver::Resolver,
    timers: timers::Timers,
}

impl std::fmt::Debug for Replication {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Replication")
    }
}

impl Replication {
    pub(super) fn attach(&self, host: impl Host + 'static) {
        assert!(self.host.set(Box::new(host)).is_ok(), "it belongs to one node");
        // The first deadline tries again.
        _ = self.timers.start();
    }

    /// Only the first call counts.
    pub fn set_timeout(&self, timeout: Duration) {
        self.timeout.get_or_init(|| timeout);
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout.get().copied().unwrap_or(DEFAULT_TIMEOUT)
    }

    /// Applies to the writes that begin afterwards.
    pub fn set_copies_min(&self, copies: usize) {
        *self.copies_min.lock() = Some(copies);
    }

    fn copies_min(&self) -> usize {
        self.copies_min.lock().unwrap_or(1)
    }

    /// Whether any partition was given a role since the node opened.
    pub(super) fn is_used(&self) -> bool {
        !self.partitions.lock().is_empty()
    }

    fn open_partitions(&self) -> Vec<Arc<Partition>> {
        Vec::from_iter(self.partitions.lock().values().filter(|partition| partition.log.is_open()).cloned())
    }

    pub(super) async fn sleep(&self, time: Duration) {
        self.timers.within(time, std::future::pending::<()>()).await;
    }

    fn host(&self) -> &dyn Host {
        &**self.host.get().expect("it is attached when its node is created")
    }

    fn drive_of(&self, log: &LogId) -> Result<Drive> {
        self.host().drive_of(log)
    }

    fn partition(&self, log: &Log) -> Arc<Partition> {
        let mut all = self.partitions.lock();
        if let Some(known) = all.get(log.id()).filter(|known| known.log.is_same(log)) {
            return known.clone();
        }
        let new = Arc::new(Partition::new(log.clone()));
        // The handle of a deleted log must not displace its successor.
        if log.is_open()
            && let Some(deleted) = all.insert(log.id().clone(), new.clone())
        {
            drop(all);
            self.resign(&deleted);
        }
        new
    }

    fn term(&self, id: &LogId) -> Option<Arc<Term>> {
        self.partitions.lock().get(id)?.state().term.clone()
    }

    /// The term of a leader, or `None` for a log without a role.
    pub(super) fn term_of(&self, log: &Log) -> Result<Option<Arc<Term>>> {
        if log.stored_role().is_none() {
            return Ok(None);
        }
        check_leader(log)?;
        self.term(log.id()).filter(|term| term.log.is_same(log)).map(Some).ok_or_else(|| changing_role(log))
    }

    /// Fails the calls that wait for the replicas of deleted partitions.
    pub(super) fn forget(&self, deleted: &[Log]) {
        for log in deleted {
            let partition = self.partitions.lock().remove(log.id());
            partition.inspect(|partition| self.resign(partition));
        }
    }

    /// Ends all terms and sessions, so that nothing waits for a replica or keeps a drive open.
    pub(super) fn close(&self) {
        self.save_confirmed();
        let partitions = std::mem::take(&mut *self.partitions.lock());
        for partition in partitions.values() {
            let term = partition.state().term.take();
            term.inspect(|term| term.end());
        }
        self.resolver.close();
        let _sessions = std::mem::take(&mut *self.sessions.lock());
        self.fetchers.lock().clear();
    }
}

fn changing_role(log: &Log) -> NodeError {
    if log.is_deleted() {
        return no_such_topic(&log.id().topic);
    }
    Reason::NotLeader.because(format!("log {} is changing its role: try again", log.id()))
}

fn engine_error(error: ReplicationError) -> NodeError {
    match error {
        ReplicationError::Read(error) => error.into(),
        ReplicationError::Append(error) => error.into(),
        ReplicationError::Operation(error) => error.into(),
        ReplicationError::StaleEpoch { .. } => Reason::NotLeader.because(error.to_string()),
        error => Reason::BadReplication.because(error.to_string()),
    }
}

/// Fails if the log's drive goes offline first.
async fn unless_offline<T>(log: &Log, work: std::pin::Pin<&mut (dyn Future<Output = Result<T>> + Send)>) -> Result<T> {
    log.unless_offline(work).await.unwrap_or(Err(OperationError::ShardGone.into()))
}
