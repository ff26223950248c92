//! Creates queues, and manages the groups that they keep their records for.

use crate::policies::ACTOR;
use crate::topics::topic_of;
use crate::{Error, Log, Policy, Result, Strandline};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline::Fields;
use strandline::pending::block_on;

impl Strandline {
    /// Like [`Strandline::create_topic`], for a topic with [retention by consumption](Policy::with_expires_consumed)
    /// that keeps its records for `groups`. A new queue is created with them, or not at all.
    ///
    /// A program can call this at every start, on every node. It adds the groups that an existing queue lacks and
    /// removes none, and it needs no role, no replica and no particular drive. Like any change to a policy, adding a
    /// group needs most of the drives.
    ///
    /// ```
    /// # use strandline_embed::{Policy, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// let limit = Policy::default().with_backlog_max_bytes(64 << 20);
    /// let jobs = store.create_queue("jobs", 1, &limit, &["workers", "audit"])?.remove(0);
    /// jobs.append("resize")?;
    /// assert_eq!(store.consumer_groups()?["audit"], ["jobs"]);
    /// store.unregister_consumer_group("audit", "jobs")?;
    /// assert_eq!(store.consumer_groups()?.len(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if the policy compacts, or the topic exists and is not a queue. It is
    /// also invalid if a group's name is too long or reserved, and [`Limit`](crate::ErrorKind::Limit) if there are too
    /// many groups. Otherwise those of [`Strandline::create_topic`].
    #[inline]
    pub fn create_queue(&self, topic: &str, partitions: u32, policy: &Policy, groups: &[&str]) -> Result<Vec<Log>> {
        block_on(self.create_queue_async(topic, partitions, policy, groups))
    }

    /// The non-blocking form of [`Strandline::create_queue`].
    pub async fn create_queue_async(
        &self,
        topic: &str,
        partitions: u32,
        policy: &Policy,
        groups: &[&str],
    ) -> Result<Vec<Log>> {
        let groups = Vec::from_iter(BTreeSet::from_iter(groups.iter().copied().map(str::to_owned)));
        self.node()?.check_groups(&groups)?;
        let policy = policy.clone().with_expires_consumed(true);
        let name = self.lock_name(topic)?.await;
        let topic = topic.to_owned();
        let create = move |handle: &Strandline| {
            handle.check_queue(&topic, &policy)?;
            let node = handle.node()?;
            let id = topic_of(&topic)?;
            let queued = node.queue_creation(&id, partitions, &Fields::from(&policy).into(), &groups, ACTOR);
            let logs = node.ensure_queued(&queued)?;
            node.declare_groups(&id, &groups)?;
            Ok(logs)
        };
        Ok(self.unblock_locked(name, create).await?.into_iter().map(|log| self.wrap(log)).collect())
    }

    pub(crate) fn check_queue(&self, name: &str, policy: &Policy) -> Result<()> {
        let node = self.node()?;
        let topic = topic_of(name)?;
        if node.settings_with(&topic, policy.clone()).effective.cleanup.value.compacts() {
            return Err(Error::Invalid(format!("queue {name:?} cannot be compacted: set its cleanup to delete")));
        }
        if node.topic(&topic)?.is_some() && !node.policies()?.is_queue(&topic) {
            return Err(Error::Invalid(format!(
                "topic {name:?} exists and is not a queue: register its groups, and then set retention.consumed in its policy"
            )));
        }
        Ok(())
    }

    /// Every group that has committed or registered, with its topics in order.
    ///
    /// # Errors
    ///
    /// Fails if a drive is offline or its offsets cannot be loaded, since the list would be incomplete.
    pub fn consumer_groups(&self) -> Result<BTreeMap<String, Vec<String>>> {
        let node = self.node()?;
        node.require_all_offsets()?;
        let mut all = BTreeMap::new();
        for (group, topics) in node.topics_by_group() {
            all.insert(
                group,
                topics.iter().map(|topic| String::from_utf8_lossy(topic.as_bytes()).into_owned()).collect(),
            );
        }
        Ok(all)
    }

    /// The non-blocking form of [`Strandline::consumer_groups`].
    pub async fn consumer_groups_async(&self) -> Result<BTreeMap<String, Vec<String>>> {
        self.unblock(Strandline::consumer_groups).await
    }

    /// Durably removes a group and its offsets from one topic, if it has them. **A queue then deletes the records that
    /// only this group had not read.** The replicas of the partitions that this node leads remove it too. If other nodes
    /// lead some of the topic's partitions, call it on those as well.
    ///
    /// # Errors
    ///
    /// [`NotFound`](crate::ErrorKind::NotFound) if the topic does not exist, and those of [`Strandline::commit`].
    #[inline]
    pub fn unregister_consumer_group(&self, group: &str, topic: &str) -> Result<()> {
        block_on(self.unregister_consumer_group_async(group, topic))
    }

    /// The non-blocking form of [`Strandline::unregister_consumer_group`].
    pub async fn unregister_consumer_group_async(&self, group: &str, topic: &str) -> Result<()> {
        self.partitions_of(topic).await?;
        let group = group.to_owned();
        let topic = topic_of(topic)?;
        self.call(|node| async move { Ok(node.delete_offsets(&group, &topic).await?) }).await.map(drop)
    }
}

impl Log {
    /// Waits until the partition is below its [backlog limit](Policy::with_backlog_max_bytes) and its disk takes appends.
    /// It reserves nothing, so another producer can take the room first.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use strandline_embed::{ErrorKind, Policy, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// let limit = Policy::default().with_backlog_max_bytes(1 << 10);
    /// let jobs = store.create_queue("jobs", 1, &limit, &["workers"])?.remove(0);
    /// jobs.append([0; 2_000])?;
    /// assert_eq!(jobs.wait_for_room(Duration::ZERO).unwrap_err().kind(), ErrorKind::BacklogFull);
    /// store.commit("workers", &jobs, 1)?;
    /// jobs.wait_for_room(Duration::from_secs(60))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`BacklogFull`](crate::ErrorKind::BacklogFull) or [`Full`](crate::ErrorKind::Full) after `timeout`. Any other
    /// error of [`Log::append`] ends the wait, as when the topic is deleted or the store closes.
    #[inline]
    pub fn wait_for_room(&self, timeout: Duration) -> Result<()> {
        block_on(self.wait_for_room_async(timeout))
    }

    /// The non-blocking form of [`Log::wait_for_room`]. Cancel-safe.
    pub async fn wait_for_room_async(&self, timeout: Duration) -> Result<()> {
        let waiting = self.store()?.node()?.await_room(self.inner.clone(), timeout);
        waiting.await.map_err(|error| self.redirect(error))
    }
}
