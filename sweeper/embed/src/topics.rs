//! Creates, opens, lists and deletes topics.

use crate::policies::ACTOR;
use crate::{Error, Log, Result, Strandline};
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline::Fields;
use strandline::pending::block_on;
use strandline::{Policy, RangeNumber, Topic};
use strandline_sweeper::node::{NameGuard, QueuedCreation, QueuedDeletion};
use strandline_sweeper::node::{NodeError, Reason};

pub(crate) fn topic_of(name: &str) -> Result<Topic> {
    Topic::new(name).map_err(|error| Error::Invalid(error.to_string()))
}

pub(crate) fn partition_of(partition: u32) -> Result<RangeNumber> {
    RangeNumber::new(partition).ok_or_else(|| Error::Invalid(format!("partition number {partition} is too large")))
}

impl Strandline {
    /// Opens one partition of a topic, creating it durably if it is missing.
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// let log = store.log("events", 0)?;
    /// assert_eq!(log.offsets(), 0..0);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) for an invalid name or number. Creating a partition can fail with
    /// [`Limit`](crate::ErrorKind::Limit) or [`Full`](crate::ErrorKind::Full).
    #[inline]
    pub fn log(&self, topic: &str, partition: u32) -> Result<Log> {
        block_on(self.log_async(topic, partition))
    }

    /// The non-blocking form of [`Strandline::log`].
    pub async fn log_async(&self, topic: &str, partition: u32) -> Result<Log> {
        let (partition, id) = (partition_of(partition)?, topic_of(topic)?);
        self.lock_name(topic)?.await;
        Ok(self.wrap(self.call(|node| async move { Ok(node.log(&id, partition).await?) }).await?))
    }

    /// Opens one partition of a topic, or fails with [`Error::NotFound`].
    ///
    /// ```
    /// # use strandline_embed::{ErrorKind, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// assert_eq!(store.existing_log("missing", 0).unwrap_err().kind(), ErrorKind::NotFound);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`NotFound`](crate::ErrorKind::NotFound) for a missing partition, and [`Invalid`](crate::ErrorKind::Invalid) for
    /// an invalid name or number.
    #[inline]
    pub fn existing_log(&self, topic: &str, partition: u32) -> Result<Log> {
        block_on(self.existing_log_async(topic, partition))
    }

    /// The non-blocking form of [`Strandline::existing_log`].
    pub async fn existing_log_async(&self, topic: &str, partition: u32) -> Result<Log> {
        let number = partition_of(partition)?;
        let id = topic_of(topic)?;
        self.lock_name(topic)?.await;
        let found = self.call(|node| async move { Ok(node.find(&id, number).await?) }).await?;
        Ok(self.wrap(found.ok_or_else(|| Error::NotFound { topic: topic.to_owned(), partition })?))
    }

    /// Opens partitions `0..partitions` of a topic, durably creating any that are missing. The policy applies from the
    /// first record on. A program can call this at every start.
    ///
    /// An existing topic keeps its policy, apart from the limits that differ from the last call's. One that keeps more
    /// is applied. One that would delete more is reported as the problem `policy_not_applied`, and needs
    /// [`Strandline::update_policy`].
    ///
    /// After an error, a cancellation or a crash, a new topic is whole or absent. Concurrent calls share their commits.
    ///
    /// ```
    /// # use strandline_embed::{Policy, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// let day = Policy::default().with_max_age(std::time::Duration::from_secs(86_400));
    /// let partitions = store.create_topic("orders", 4, &day)?;
    /// partitions[3].append("placed")?;
    /// assert_eq!(store.topics()?["orders"], [0, 1, 2, 3]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) for an invalid name or policy, [`Limit`](crate::ErrorKind::Limit) for too
    /// many partitions, and [`Full`](crate::ErrorKind::Full) if the manifest has no space.
    pub fn create_topic(&self, topic: &str, partitions: u32, policy: &Policy) -> Result<Vec<Log>> {
        let _name = block_on(self.lock_name(topic)?);
        let queued = self.queue_creation(topic, partitions, policy)?;
        Ok(self.node()?.ensure_queued(&queued)?.into_iter().map(|log| self.wrap(log)).collect())
    }

    /// The non-blocking form of [`Strandline::create_topic`].
    pub async fn create_topic_async(&self, topic: &str, partitions: u32, policy: &Policy) -> Result<Vec<Log>> {
        let name = self.lock_name(topic)?.await;
        let queued = self.queue_creation(topic, partitions, policy)?;
        let logs = self.unblock_locked(name, move |handle| Ok(handle.node()?.ensure_queued(&queued)?)).await?;
        Ok(logs.into_iter().map(|log| self.wrap(log)).collect())
    }

    /// The topics, each with its partition numbers in order. Omits names that are not UTF-8, which only the engine can
    /// create.
    #[inline]
    pub fn topics(&self) -> Result<BTreeMap<String, Vec<u32>>> {
        block_on(self.topics_async())
    }

    /// The non-blocking form of [`Strandline::topics`].
    pub async fn topics_async(&self) -> Result<BTreeMap<String, Vec<u32>>> {
        let topics = self.call(|node| async move { Ok(node.topics().await?) }).await?;
        let topics = topics.into_iter().filter_map(|(topic, partitions)| {
            Some((
                str::from_utf8(topic.as_bytes()).ok()?.to_owned(),
                partitions.iter().map(|partition| partition.get()).collect(),
            ))
        });
        Ok(topics.collect())
    }

    /// Durably deletes a topic, if it exists, with its own policy, keys and committed offsets. Once started, that
    /// completes after a cancellation or a crash too. Internal topics and Raft's are refused.
    ///
    /// ```
    /// # use strandline_embed::{ErrorKind, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// let log = store.log("events", 0)?;
    /// store.delete_topic("events")?;
    /// assert_eq!(log.append("late").unwrap_err().kind(), ErrorKind::Deleted);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) for an invalid name or a topic that is refused.
    pub fn delete_topic(&self, topic: &str) -> Result<()> {
        let _name = block_on(self.lock_name(topic)?);
        self.delete_queued(&self.node()?.queue_deletion(&topic_of(topic)?, ACTOR))
    }

    fn delete_queued(&self, queued: &QueuedDeletion) -> Result<()> {
        match self.node()?.delete_queued(queued) {
            Ok(_) | Err(NodeError::Refused(Reason::NoSuchTopic, _)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// The non-blocking form of [`Strandline::delete_topic`].
    pub async fn delete_topic_async(&self, topic: &str) -> Result<()> {
        let name = self.lock_name(topic)?.await;
        let queued = self.node()?.queue_deletion(&topic_of(topic)?, ACTOR);
        self.unblock_locked(name, move |handle| handle.delete_queued(&queued)).await
    }

    pub(crate) fn lock_name(&self, topic: &str) -> Result<impl Future<Output = NameGuard> + use<>> {
        Ok(self.node()?.lock_name(&topic_of(topic)?))
    }

    /// Keeps the name locked until the call ends, even if the future is dropped.
    pub(crate) async fn unblock_locked<T: Send + 'static>(
        &self,
        name: NameGuard,
        call: impl FnOnce(&Strandline) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.unblock(move |handle| {
            let _name = name;
            call(handle)
        })
        .await
    }

    pub(crate) fn queue_creation(&self, topic: &str, partitions: u32, policy: &Policy) -> Result<Arc<QueuedCreation>> {
        Ok(self.node()?.queue_creation(&topic_of(topic)?, partitions, &Fields::from(policy).into(), &[], ACTOR))
    }

    pub(crate) fn wrap(&self, inner: strandline::Log) -> Log {
        Log { _store: Some(self.clone()), ..Log::from(inner) }
    }
}
