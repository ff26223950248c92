//! Consumer offsets and lag.

use crate::Error;
use crate::{Log, Result, Strandline};
use strandline::pending::block_on;
use strandline_sweeper::node::{Committed, GroupOffset, Node};

/// How far a consumer group is behind in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lag {
    /// The consumer group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The next offset that the group will read.
    pub offset: u64,
    /// The readable offsets from there to the end of the log. Expired offsets do not count.
    pub lag: u64,
}

impl Log {
    /// How many readable offsets follow a group's commit, or all of them if it has none.
    ///
    /// # Errors
    ///
    /// Those of [`Strandline::committed`].
    #[inline]
    pub fn lag(&self, group: &str) -> Result<u64> {
        block_on(self.lag_async(group))
    }

    /// The non-blocking form of [`Log::lag`].
    pub async fn lag_async(&self, group: &str) -> Result<u64> {
        self.await_current().await?;
        let committed = self.store()?.committed_async(group, self).await?;
        let readable = self.offsets();
        Ok(readable.end.saturating_sub(committed.unwrap_or(0).max(readable.start)))
    }

    /// The offset to store for a commit of `offset`.
    pub(crate) fn position(&self, offset: u64) -> Result<i64> {
        let offset = self.cursors.correct(&self.inner, offset);
        offset.try_into().map_err(|_| Error::Invalid(format!("offset {offset} is too large")))
    }
}

impl Strandline {
    /// Durably stores the next offset that a consumer group will read. It is deleted with its topic, and does not hold
    /// back the age and size limits. The first commit creates the topic `__consumer_offsets`. On a
    /// [leader](Log::become_leader), this waits for the replicas.
    ///
    /// This is for a broker whose clients keep their own positions. A [`Consumer`](crate::Consumer) reads and commits by
    /// itself.
    ///
    /// If `log` or a clone of it has read up to `offset` and those records were truncated since, the offset of the
    /// truncation is stored instead, until the handle has read again from there. So give each group its own handle.
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # let log = store.log("events", 0)?;
    /// let offset = log.append("order")?;
    /// assert_eq!(store.committed("billing", &log)?, None);
    /// store.commit("billing", &log, offset + 1)?;
    /// assert_eq!(store.committed("billing", &log)?, Some(1));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// - [`Invalid`](crate::ErrorKind::Invalid) if the group's name is too long or reserved.
    /// - [`Limit`](crate::ErrorKind::Limit) if a new group would exceed [`groups_max`](crate::Builder::groups_max).
    /// - [`Full`](crate::ErrorKind::Full) if the disk has no space left at all. Commits may use what appends must leave.
    /// - [`NotLeader`](crate::ErrorKind::NotLeader) on a replica.
    /// - [`Unconfirmed`](crate::ErrorKind::Unconfirmed) if the replicas do not confirm it in time.
    #[inline]
    pub fn commit(&self, group: &str, log: &Log, offset: u64) -> Result<()> {
        block_on(self.commit_async(group, log, offset))
    }

    /// The non-blocking form of [`Strandline::commit`]. Concurrent commits share their disk writes.
    pub async fn commit_async(&self, group: &str, log: &Log, offset: u64) -> Result<()> {
        let change = [(log.inner.clone(), Some(Committed::new(log.position(offset)?)))];
        let group = group.to_owned();
        let is_local = log.is_local;
        let commit = |node: Node| async move {
            let committed =
                if is_local { node.store_commit(&group, &change).await } else { node.commit(&group, &change).await };
            Ok(committed?)
        };
        self.call(commit).await.map_err(|error| self.redirect(&log.inner, error))
    }

    /// The offset that a group last committed. It is moved back if the records below it were truncated or lost in a
    /// restore.
    ///
    /// A leader waits until its replicas have confirmed that offset, so no failover takes it back. A
    /// [local](Log::local) handle gives this node's copy of the offset instead, even on a replica.
    ///
    /// # Errors
    ///
    /// [`NotLeader`](crate::ErrorKind::NotLeader) on a replica, and [`Unavailable`](crate::ErrorKind::Unavailable) if the
    /// replicas take too long. It also fails if the offsets on the partition's drive cannot be loaded. A deleted topic gives
    /// `None`.
    pub fn committed(&self, group: &str, log: &Log) -> Result<Option<u64>> {
        self.load_offsets(log)?;
        block_on(self.confirmed_offset(group, log))
    }

    /// The non-blocking form of [`Strandline::committed`].
    pub async fn committed_async(&self, group: &str, log: &Log) -> Result<Option<u64>> {
        self.load_offsets_async(log).await?;
        self.confirmed_offset(group, log).await
    }

    /// The offsets must be loaded.
    async fn confirmed_offset(&self, group: &str, log: &Log) -> Result<Option<u64>> {
        if log.is_local || log.inner.stored_role().is_none() || log.inner.is_deleted() {
            return self.decided_offset(group, log).await;
        }
        // The term is that in which the offset is read, and the update that its replicas confirm is read after the offset.
        let confirmation = log.begin_write()?;
        let offset = self.decided_offset(group, log).await?;
        if let Some(confirmation) = confirmation {
            log.finish_read(confirmation.of_new_commits()).await?;
        }
        Ok(offset)
    }

    pub(crate) async fn load_offsets_async(&self, log: &Log) -> Result<()> {
        if !log.inner.is_deleted()
            && let Some(result) = self.node()?.try_require_offsets_of(log.inner.id())
        {
            return Ok(result?);
        }
        let log = log.clone();
        self.unblock(move |handle| handle.load_offsets(&log)).await
    }

    fn load_offsets(&self, log: &Log) -> Result<()> {
        let node = self.node()?;
        if !log.inner.is_deleted() {
            node.require_offsets_of(log.inner.id())?;
        }
        Ok(())
    }

    /// The offsets must be loaded.
    pub(crate) async fn decided_offset(&self, group: &str, log: &Log) -> Result<Option<u64>> {
        let decision = self.replication()?.until_decided(&log.inner, group);
        let decided = async { decision?.wait().await }.await;
        let node = self.node()?;
        // The offsets under its name are now those of its successor.
        if log.inner.is_deleted() {
            return Ok(None);
        }
        if let Err(why) = decided {
            return Err(Error::NotReadable(format!("the last commit of group {group:?} is undecided: {why}")));
        }
        Ok(node.committed(group, log.inner.id()).and_then(|committed| committed.offset.try_into().ok()))
    }

    /// Durably makes a group a member of a topic before its first commit. With [retention by
    /// consumption](crate::Policy::with_expires_consumed), it holds every partition that it has not committed, until it
    /// is [removed](Strandline::unregister_consumer_group). Committed offsets stay, so a program can call this at every
    /// start.
    ///
    /// Like a policy, it applies to this node, whatever the partitions' roles are. The replicas of the partitions that
    /// this node leads get the group too, and the call waits for them. [`Strandline::create_queue`] does not wait.
    ///
    /// ```
    /// # use strandline_embed::{Policy, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// let queue = Policy::default().with_expires_consumed(true).with_backlog_max_bytes(64 << 20);
    /// let jobs = store.create_topic("jobs", 1, &queue)?.remove(0);
    /// store.register_consumer_group("workers", "jobs")?;
    /// store.register_consumer_group("audit", "jobs")?;
    /// jobs.append("resize")?;
    /// store.commit("workers", &jobs, 1)?;
    /// assert_eq!(jobs.offsets(), 0..1); // "audit" still holds the record
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`NotFound`](crate::ErrorKind::NotFound) if the topic does not exist, and those of [`Strandline::commit`].
    /// After [`Unconfirmed`](crate::ErrorKind::Unconfirmed), the group is a member on this node.
    #[inline]
    pub fn register_consumer_group(&self, group: &str, topic: &str) -> Result<()> {
        block_on(self.register_consumer_group_async(group, topic))
    }

    /// The non-blocking form of [`Strandline::register_consumer_group`].
    pub async fn register_consumer_group_async(&self, group: &str, topic: &str) -> Result<()> {
        self.partitions_of(topic).await?;
        let topic = crate::topics::topic_of(topic)?;
        let group = group.to_owned();
        let confirmation = self.unblock(move |handle| Ok(handle.node()?.register_group(&group, &topic)?)).await?;
        Ok(confirmation.wait().await?)
    }

    pub(crate) async fn partitions_of(&self, topic: &str) -> Result<Vec<strandline::Log>> {
        let id = crate::topics::topic_of(topic)?;
        let logs = self.call(|node| async move { Ok(node.open_partitions(&id).await?) }).await?;
        if logs.is_empty() {
            return Err(Error::NotFound { topic: topic.to_owned(), partition: 0 });
        }
        Ok(logs)
    }

    /// Durably removes a group from its topics and deletes its offsets, except in replicas, which follow their leaders.
    /// If it has only such topics, this fails with [`Error::NotLeader`].
    ///
    /// # Errors
    ///
    /// [`Unavailable`](crate::ErrorKind::Unavailable) while any drive is offline, and those of [`Strandline::commit`].
    #[inline]
    pub fn delete_consumer_group(&self, group: &str) -> Result<()> {
        block_on(self.delete_consumer_group_async(group))
    }

    /// The non-blocking form of [`Strandline::delete_consumer_group`].
    pub async fn delete_consumer_group_async(&self, group: &str) -> Result<()> {
        let group = group.to_owned();
        self.call(|node| async move { Ok(node.delete_group(&group).await?) }).await
    }

    /// Reports the next offset that a consumer group will read, for [`Strandline::consumer_lag`], the metrics and the
    /// dashboard. Does not block. **The offset is not stored**, and does not hold back retention.
    pub fn report_consumer_offset(&self, group: &str, log: &Log, offset: u64) -> Result<()> {
        self.node()?.report_offset(group, &log.inner, offset);
        Ok(())
    }

    /// Forgets the offsets that a consumer group has reported.
    pub fn forget_consumer_group(&self, group: &str) -> Result<()> {
        self.node()?.forget_reported(group);
        Ok(())
    }

    /// The current lag behind each committed or reported offset, ordered by group, topic and partition. A member of a
    /// queue is also listed at the start of each partition in which it has not committed. This waits for no disk.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](crate::ErrorKind::Unavailable) while a drive is offline, since its offsets and ends are unknown.
    /// [`NotLeader`](crate::ErrorKind::NotLeader) if this node has no copy of a replicated partition, or one that does not
    /// keep up. [`Log::lag`] then gives the lag on each leader.
    pub fn consumer_lag(&self) -> Result<Vec<Lag>> {
        self.node()?.require_all_drives()?;
        if let Some(log) = self.node()?.find_outdated_copy()? {
            let message = format!("this node has no current copy of log {}, so its lag is unknown here", log.id());
            return Err(self.redirect(&log, Error::NotLeader(message.into())));
        }
        let lag = |of: GroupOffset| {
            let log = Log::from(of.log.clone());
            Lag { lag: of.lag(), group: of.group, topic: log.topic(), partition: log.partition(), offset: of.offset }
        };
        Ok(self.node()?.member_offsets().into_iter().map(lag).collect())
    }
}
