//! The handle of a running member.

use crate::address::Address;
use crate::caller::Caller;
use crate::error::{Attempts, invalid, is_final, not_found, unavailable};
use crate::member::Member;
use crate::member::host::{Host, Order};
use crate::member::receipts::{self, WriteId};
use crate::metadata::{Assignments, Command, Limits, Metadata, Topic, TopicChange, TopicConfig, declaration};
use crate::rules::status::ClusterStatus;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline_embed::{Batch, Consumer, Error, ErrorKind, Log, Policy, Strandline, Table};
use strandline_embed::{Queue, QueueConfig};
use strandline_sweeper::node::ClusterMark;
use strandline_sweeper::node::jobs::{self, DEAD_LETTERS_GROUP};
use tokio::sync::watch;

const PATIENCE: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// A member that stops waits this long for the end of its jobs' leases to be stored.
const RELEASE_TIME: Duration = Duration::from_secs(1);

/// One member of a cluster. Cheap to clone.
///
/// A call that needs the other members waits up to 20 s for them, and then fails with [`ErrorKind::Unavailable`].
/// A change [may still take effect](Error::may_have_taken_effect) after that, and can be repeated. Bad input changes
/// nothing, and gives `Invalid`, `NotFound` or `Limit`. A member that has stopped gives `Closed`.
#[derive(Clone)]
pub struct Cluster {
    host: Arc<Host>,
    patience: Duration,
    caller: Option<Caller>,
}

/// Waits for changes to the topics, leaders and members.
#[derive(Clone, Debug)]
pub struct Changes {
    cluster: Cluster,
    changes: watch::Receiver<()>,
}

impl Changes {
    /// Returns once this member has acted on a change since the last call, or with `false` once it has stopped. Several
    /// changes can be reported as one. Cancel-safe.
    pub async fn changed(&mut self) -> bool {
        let is_running = || self.cluster.host.outcome.borrow().is_none();
        is_running() && self.changes.changed().await.is_ok() && is_running()
    }
}

/// Running a member.
impl Cluster {
    pub(crate) fn new(host: Arc<Host>) -> Cluster {
        Cluster { host, patience: PATIENCE, caller: None }
    }

    /// The client has its own patience. A change that this member kept retrying could overtake the client's next one.
    pub(crate) fn for_request(host: Arc<Host>, caller: Caller) -> Cluster {
        Cluster { host, patience: Duration::ZERO, caller: Some(caller) }
    }

    /// This member's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.host.peers.name
    }

    /// In [`Service::respond`](crate::Service::respond): the client that has sent the request.
    #[must_use]
    pub fn caller(&self) -> Option<&Caller> {
        self.caller.as_ref()
    }

    /// This member's store, as for [atomic writes](Strandline::write). Its handles of the cluster's topics are the same as
    /// the cluster's.
    #[must_use]
    pub fn store(&self) -> &Strandline {
        &self.host.store
    }

    /// Waits until this member has joined, and its partitions have their roles. They may still be catching up.
    ///
    /// # Errors
    ///
    /// The member has stopped.
    pub async fn ready(&self) -> Result<(), Error> {
        let mut changes = self.changes();
        while !self.host.member().is_ok_and(|member| member.is_ready()) {
            if !changes.changed().await {
                self.outcome().await?;
                return Err(Error::new(ErrorKind::Closed, "the member has stopped"));
            }
        }
        Ok(())
    }

    /// Waits until the member was stopped, or was removed from its cluster.
    ///
    /// # Errors
    ///
    /// It has failed: its list of members is wrong, or Raft's storage has failed. The program should exit, so the
    /// [`Error`] is wrapped for `main` to return.
    pub async fn stopped(&self) -> anyhow::Result<()> {
        Ok(self.outcome().await?)
    }

    async fn outcome(&self) -> Result<(), Error> {
        let mut outcomes = self.host.outcome.subscribe();
        let outcome = outcomes.wait_for(Option::is_some).await.expect("the sender is in `self`").clone();
        outcome.expect("it was awaited").map_err(|cause| Error::new(ErrorKind::Closed, cause))
    }

    /// Hands the partitions that it leads over to other members, and stops the member. Its store stays open.
    ///
    /// Writes pause only briefly, and those in flight can fail as [`Unconfirmed`](ErrorKind::Unconfirmed). Without a
    /// majority, it stops after five seconds anyway.
    ///
    /// # Errors
    ///
    /// The member has failed before, as in [`Cluster::stopped`].
    pub async fn stop(&self) -> Result<(), Error> {
        _ = tokio::time::timeout(RELEASE_TIME, self.store().release_jobs()).await;
        self.host.order(Order::Stop);
        self.outcome().await
    }

    /// Watches for the changes from now on.
    #[must_use]
    pub fn changes(&self) -> Changes {
        Changes { cluster: self.clone(), changes: self.host.changes.subscribe() }
    }

    /// The state of the cluster, as this member sees it after a new round of pings.
    pub async fn status(&self) -> ClusterStatus {
        self.host.status().await
    }

    /// The raw metadata, for debugging.
    ///
    /// # Errors
    ///
    /// The member is starting, or has stopped.
    pub fn assignments(&self) -> Result<Assignments, Error> {
        let member = self.host.member()?;
        let metadata = member.metadata();
        Ok(Assignments {
            node: member.node,
            members: metadata.nodes.iter().map(|(node, name)| (name.clone(), *node)).collect(),
            topics: metadata.topics.iter().map(|(name, topic)| (name.clone(), topic.spec())).collect(),
            placements: metadata.placements.clone(),
        })
    }

    async fn retry<T, F>(&self, attempt: impl Fn(Arc<Member>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let started = Instant::now();
        let mut attempts = Attempts::default();
        loop {
            let result = match self.host.member() {
                Ok(member) => attempt(member).await,
                Err(error) => Err(error),
            };
            let result = result.map_err(|error| attempts.failed(error));
            let is_over = started.elapsed() >= self.patience || self.host.outcome.borrow().is_some();
            if is_over || result.as_ref().err().is_none_or(is_final) {
                return result;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Changing topics, on any member. Each call returns once this member has applied the change.
#[allow(clippy::missing_errors_doc, reason = "the type describes them")]
impl Cluster {
    async fn decide(&self, command: Command) -> Result<(), Error> {
        let command = &command;
        self.retry(|member| async move {
            let index = member.propose(command.clone()).await?;
            member.await_applied(index).await;
            Ok(())
        })
        .await
    }

    /// Creates a topic or a queue. Every member can call it at every start.
    ///
    /// An existing topic keeps what was changed since. Of the settings that differ from the last call's, further partitions,
    /// further groups and limits that keep more are applied. Another number of copies, or a limit that would delete more, is
    /// reported as the problem `policy_not_applied`. In a [`Service`](crate::Service), it is an error instead.
    ///
    /// If one running member has records in a topic of its own with this name, the cluster adopts that topic, with its
    /// offsets and commits. It takes writes once a second member has copied it.
    pub async fn create_topic(&self, name: &str, config: &TopicConfig) -> Result<(), Error> {
        if name.starts_with(strandline::JOBS_PREFIX) {
            return Err(invalid(format!("the name {name} is reserved for the unfinished jobs of a queue")));
        }
        self.declare_topic(name, config).await
    }

    async fn declare_topic(&self, name: &str, config: &TopicConfig) -> Result<(), Error> {
        let command = Command::create_topic(name, config);
        command.check()?;
        let metadata = self.retry(|member| async move { member.current_metadata().await }).await?;
        if let Some(topic) = metadata.topics.get(name) {
            let outcome = declaration::compare(&metadata, name, topic, config)?;
            if let Some(setting) = outcome.unapplied {
                if self.caller.is_some() {
                    return Err(invalid(format!(
                        "topic {name} exists with other settings ({setting}): change it instead"
                    )));
                }
                self.host.unapplied.lock().insert(name.to_owned(), config.clone());
            }
            if outcome.change.is_none() || !metadata.is_upgraded() {
                self.host.member()?.await_applied(metadata.index).await;
                return self.await_copies(name).await;
            }
        }
        self.decide(command).await?;
        self.await_copies(name).await
    }

    /// An adopted topic takes no write until it has enough copies. A large one is not waited for to its end.
    async fn await_copies(&self, name: &str) -> Result<(), Error> {
        let member = self.host.member()?;
        let has_copies = |metadata: &Arc<Metadata>| {
            let adopted = metadata.topics.get(name).filter(|topic| topic.origin.is_some());
            adopted.is_none_or(|topic| metadata.placements[&topic.placement].in_sync.len() >= metadata.copies_min)
        };
        _ = tokio::time::timeout(self.patience, member.consensus.metadata.clone().wait_for(has_copies)).await;
        Ok(())
    }

    /// Replaces a topic's policy. It is refused if it omits a field whose default would endanger the topic's records,
    /// such as the `cleanup` of a compacted topic.
    pub async fn set_policy(&self, topic: &str, policy: &Policy) -> Result<(), Error> {
        self.decide(Command::ChangeTopic(topic.to_owned(), TopicChange::Policy(policy.clone()))).await
    }

    /// Replaces the three limits of a topic's policy, and keeps the rest.
    pub async fn set_limits(&self, topic: &str, limits: Limits) -> Result<(), Error> {
        self.decide(Command::SetLimits(topic.to_owned(), limits)).await
    }

    /// Replaces a queue's consumer groups. **The queue then deletes the records that only a removed group had not read.**
    pub async fn set_groups(&self, topic: &str, groups: &[&str]) -> Result<(), Error> {
        let groups = groups.iter().copied().map(str::to_owned).collect();
        self.decide(Command::ChangeTopic(topic.to_owned(), TopicChange::Groups(groups))).await
    }

    /// Raises a topic's number of partitions.
    pub async fn set_partitions(&self, topic: &str, partitions: u32) -> Result<(), Error> {
        self.decide(Command::ChangeTopic(topic.to_owned(), TopicChange::Partitions(partitions))).await
    }

    /// Changes a placement group's number of copies. They are then made or deleted in the background.
    pub async fn set_copies(&self, placement: &str, copies: usize) -> Result<(), Error> {
        self.decide(Command::SetCopies(placement.to_owned(), copies)).await
    }

    /// Deletes a topic on every member, if it exists.
    pub async fn delete_topic(&self, name: &str) -> Result<(), Error> {
        self.decide(Command::DeleteTopic(name.to_owned())).await
    }
}

/// Using topics.
#[allow(clippy::missing_errors_doc, reason = "the type describes them")]
impl Cluster {
    /// The topics that this member knows of, by name.
    #[must_use]
    pub fn topics(&self) -> BTreeMap<String, TopicConfig> {
        let metadata = self.host.metadata();
        metadata.topics.iter().map(|(name, topic)| (name.clone(), metadata.config(topic))).collect()
    }

    /// One of the [`topics`](Cluster::topics).
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<TopicConfig> {
        let metadata = self.host.metadata();
        metadata.topics.get(name).map(|topic| metadata.config(topic))
    }

    /// The member that was last elected to lead a partition, as far as this one knows. It may have failed since.
    #[must_use]
    pub fn leader(&self, topic: &str, partition: u32) -> Option<Address> {
        let member = self.host.member().ok()?;
        let metadata = member.metadata();
        let topic = metadata.topics.get(topic).filter(|topic| partition < topic.partitions)?;
        Some(member.leader(&topic.placement)?.1)
    }

    /// A partition in this member's store. Every member has a handle, which stays valid across failovers. Only the
    /// leader's takes writes and serves reads, and the others fail with `NotLeader`. [`Log::local`] reads this member's
    /// [copy](Cluster::has_copy) instead.
    pub async fn log(&self, topic: &str, partition: u32) -> Result<Log, Error> {
        self.retry(|member| async move { find(&member, topic, partition).await }).await
    }

    /// Whether this member has or is getting a copy of a topic.
    #[must_use]
    pub fn has_copy(&self, topic: &str) -> bool {
        let metadata = self.host.metadata();
        metadata.topics.get(topic).map(|topic| &topic.placement).is_some_and(|placement| {
            metadata.holders(placement).contains(self.name()) || metadata.in_sync(placement).contains(self.name())
        })
    }

    /// A consumer of the partitions that this member leads, whenever it leads them. Run one on every member.
    ///
    /// For a queue, `group` has to be one of its groups.
    pub async fn consumer(&self, group: &str, topic: &str) -> Result<Consumer, Error> {
        let log = self.log(topic, 0).await?;
        self.store().consumer_async(group, &log.topic()).await
    }

    /// Like [`Strandline::queue`]. Every member can call it at every start, and run the queue's workers, which get jobs
    /// whenever their member leads it. The queue's table and its dead letters join its placement group.
    pub async fn queue(&self, name: &str, config: &QueueConfig) -> Result<Queue, Error> {
        let dead_letters = config.check(name)?;
        let metadata = self.retry(|member| async move { member.current_metadata().await }).await?;
        if !metadata.is_upgraded() {
            return Err(unavailable("a queue with workers needs every member to run this release"));
        }
        let known = metadata.topics.get(name).map(|topic| topic.placement.as_str());
        let placement = config.placement.as_deref().or(known).unwrap_or(name);
        let one = TopicConfig::new(1).with_placement(placement);
        let mut letters = one.clone().with_groups([DEAD_LETTERS_GROUP]);
        if let Some(existing) = metadata.topics.get(&dead_letters) {
            // Its limits are the application's.
            letters.policy = existing.declared.as_ref().map_or(&existing.policy, |declared| &declared.policy).clone();
            declaration::compare(&metadata, &dead_letters, existing, &letters)?;
        }
        let groups = config.groups.clone();
        let topic = TopicConfig { partitions: config.partitions, groups, policy: config.policy.clone(), ..one.clone() };
        self.create_topic(name, &topic).await?;
        self.create_topic(&dead_letters, &letters).await?;
        let stored = self.log(name, 0).await?.topic();
        let table = jobs::table_name(&stored);
        self.declare_topic(&table, &one.with_policy(jobs::table_policy())).await?;
        self.log(&table, 0).await?;
        self.store().existing_queue(&stored, &self.log(&dead_letters, 0).await?.topic(), config).await
    }

    /// Opens a topic as a table. It needs one partition, and a policy that compacts.
    pub async fn table(&self, topic: &str) -> Result<Table, Error> {
        let log = self.log(topic, 0).await?;
        self.store().table_async(&log.topic()).await
    }

    /// On their leader: atomically appends to [partitions](Cluster::log) of one placement group, and returns the first
    /// offset of each append.
    ///
    /// After `NotLeader`, `Unavailable` or `Unconfirmed`, repeat the call with the same `id` on whichever member
    /// [leads](Error::leader) by then. For a day, the write is stored at most once, and every attempt that succeeds
    /// returns the same offsets.
    pub async fn append_once(&self, id: WriteId, appends: Vec<(Log, Batch)>) -> Result<Vec<u64>, Error> {
        let member = self.host.member()?;
        let metadata = member.metadata();
        let mut placements = BTreeSet::new();
        for (log, batch) in &appends {
            placements.insert(&topic_of(&member, &metadata, log)?.placement);
            if batch.is_empty() {
                return Err(invalid("an append needs at least one record"));
            }
        }
        match Vec::from_iter(placements)[..] {
            [] => Ok(Vec::new()),
            [placement] => receipts::append_once(&member, placement, id, appends).await,
            _ => Err(invalid("the topics of one write must be in one placement group")),
        }
    }
}

fn topic_of<'a>(member: &Member, metadata: &'a Metadata, log: &Log) -> Result<&'a Topic, Error> {
    let deleted = || Error::new(ErrorKind::Deleted, format!("topic {:?} was deleted", log.topic()));
    if log.engine().is_deleted() {
        return Err(deleted());
    }
    let Some(ClusterMark { id, name: Some(name), .. }) = member.store.node()?.cluster_mark(&log.engine().id().topic)
    else {
        return Err(invalid(format!("topic {:?} is not the cluster's", log.topic())));
    };
    match metadata.topics.get(&name).filter(|topic| topic.id == id) {
        Some(topic) => Ok(topic),
        None if id <= metadata.index => Err(deleted()),
        None => Err(unavailable(format!("it does not know topic {name:?}"))),
    }
}

/// Fails until the partition has a role, since earlier writes would never be replicated.
async fn find(member: &Member, name: &str, partition: u32) -> Result<Log, Error> {
    let known = || member.metadata().topics.get(name).filter(|topic| partition < topic.partitions).cloned();
    if known().is_none() {
        // That may be due to outdated metadata.
        let current = member.current_metadata().await;
        current.map_err(|_| unavailable(format!("it does not know topic {name:?}")))?;
    }
    let topic = known().ok_or_else(|| not_found(format!("partition {partition} of topic {name:?} does not exist")))?;
    let log = member.logs.borrow().partition(&topic, partition).filter(|log| log.role().is_some()).cloned();
    log.ok_or_else(|| unavailable(format!("it has not opened topic {name:?} yet")))
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster").field("name", &self.name()).finish_non_exhaustive()
    }
}
