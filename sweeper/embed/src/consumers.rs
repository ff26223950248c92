//! Consumer offsets and lag.

use crate::Error;
use crate::{Log, Result, Strandline};
use strandline::pending::block_on;
use strandline_sweeper::node::{Committed, GroupOffset};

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
    /// The offset to store for a commit of `offset`.
    pub(crate) fn position(&self, offset: u64) -> Result<i64> {
        let offset = self.cursors.correct(&self.inner, offset);
        offset.try_into().map_err(|_| Error::Invalid(format!("offset {offset} is too large")))
    }
}

impl Strandline {
    /// Durably stores the next offset that a consumer group will read. It is deleted with its topic, and does not hold back
    /// retention. The first commit creates the topic `__consumer_offsets`. On a [leader](Log::become_leader), this waits for
    /// the replicas.
    ///
    /// If an open iterator, stream or subscription of `log` has read up to `offset` and those records were truncated since,
    /// the offset of the truncation is stored instead.
    #[inline]
    pub fn commit(&self, group: &str, log: &Log, offset: u64) -> Result<()> {
        block_on(self.commit_async(group, log, offset))
    }

    /// The non-blocking form of [`Strandline::commit`]. Concurrent commits share their disk writes.
    pub async fn commit_async(&self, group: &str, log: &Log, offset: u64) -> Result<()> {
        let confirmation = self.confirmation(&log.inner)?;
        let change = (log.inner.clone(), Some(Committed::new(log.position(offset)?)));
        let group = group.to_owned();
        self.call(|node| async move { Ok(node.commit(&group, &[change]).await?) }).await?;
        let Some(confirmation) = confirmation else { return Ok(()) };
        Ok(confirmation.of_commits().wait().await?)
    }

    /// The offset that a group last committed. It is moved back if the records below it were truncated or lost in a
    /// restore. Blocks only on a replica, or if the offsets were unreadable when the store opened.
    pub fn committed(&self, group: &str, log: &Log) -> Result<Option<u64>> {
        let node = self.node()?;
        node.require_offsets_of(log.inner.id())?;
        Ok(node.committed(group, log.inner.id()).and_then(|committed| committed.offset.try_into().ok()))
    }

    /// Durably deletes the offsets that a group has committed, except in replicas, which follow their leaders. If it has
    /// no others, this fails with [`Error::NotLeader`].
    #[inline]
    pub fn delete_consumer_group(&self, group: &str) -> Result<()> {
        block_on(self.delete_consumer_group_async(group))
    }

    /// The non-blocking form of [`Strandline::delete_consumer_group`].
    pub async fn delete_consumer_group_async(&self, group: &str) -> Result<()> {
        let group = group.to_owned();
        let confirmation = self.call(|node| async move { Ok(node.delete_replicated_group(&group).await?) }).await?;
        Ok(confirmation.wait().await?)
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

    /// The current lag behind each committed or reported offset, ordered by group, topic and partition. Does not block.
    pub fn consumer_lag(&self) -> Result<Vec<Lag>> {
        let lag = |of: GroupOffset| {
            let log = Log::from(of.log.clone());
            Lag { lag: of.lag(), group: of.group, topic: log.topic(), partition: log.partition(), offset: of.offset }
        };
        Ok(self.node()?.group_offsets().into_iter().map(lag).collect())
    }
}
