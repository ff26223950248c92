//! Creates, lists and deletes topics. A topic exists while it has a partition.

use super::log::Log;
use super::operations::PendingOperation;
use super::store::Store;
use crate::error::{LogError, OperationError};
use crate::id::{LogId, RangeNumber, SegmentId, Topic};
use crate::pending::{Answer, block_on};

use crate::outlined;
use crate::shard::protocol::{Admitted, Class, Command, LogInfo};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The logs of each topic, ordered by partition.
pub type Inventory = BTreeMap<Topic, Vec<LogInfo>>;

/// Logs that are created together share a manifest commit.
const CREATED_AT_ONCE: usize = 512;

fn by_topic(logs: Vec<LogInfo>) -> Inventory {
    let mut inventory = Inventory::new();
    for log in logs {
        inventory.entry(log.id.topic.clone()).or_insert_with(|| Vec::with_capacity(1)).push(log);
    }
    inventory
}

impl Store {
    /// Opens partitions `0..ranges` of a topic, durably creating any that are missing.
    ///
    /// # Errors
    /// [`LogError`]. Partitions already created remain, so the call can be retried.
    pub fn create_topic(&self, topic: &Topic, partitions: u32) -> Result<Vec<Log>, LogError> {
        block_on(self.create_topic_async(topic, partitions))
    }

    /// The non-blocking form of [`Store::create_topic`].
    ///
    /// # Errors
    /// As [`Store::create_topic`].
    pub async fn create_topic_async(&self, topic: &Topic, partitions: u32) -> Result<Vec<Log>, LogError> {
        if partitions.checked_sub(1).is_some_and(|last| RangeNumber::new(last).is_none()) {
            return Err(LogError::TooManyPartitions { partitions });
        }
        let mut logs = Vec::new();
        let limit = self.queues().map(|queue| queue.limit() / 2).min().unwrap_or(1).clamp(1, CREATED_AT_ONCE);
        for first in (0..partitions).step_by(limit) {
            let numbers = (first..partitions).take(limit).filter_map(RangeNumber::new);
            for log in futures_util::future::join_all(numbers.map(|number| self.log_async(topic, number))).await {
                logs.push(log?);
            }
        }
        Ok(logs)
    }

    /// Lists all logs and their segments from memory, without disk I/O.
    ///
    /// # Errors
    /// [`OperationError`].
    pub fn inventory(&self) -> Result<Inventory, OperationError> {
        block_on(self.inventory_async())
    }

    /// The non-blocking form of [`Store::inventory`].
    ///
    /// # Errors
    /// As [`Store::inventory`].
    pub async fn inventory_async(&self) -> Result<Inventory, OperationError> {
        self.list_logs().await.map(by_topic)
    }

    /// Like [`Store::inventory_async`], as one ordered list, which takes less memory.
    pub async fn list_logs(&self) -> Result<Vec<LogInfo>, OperationError> {
        // Sweeps and metrics scrapes call this, so even an idle store notices when other programs fill the disk.
        self.common().services.note_space_use(false);
        self.collect_inventory(|reply, admitted| Command::Inventory { reply, admitted }).await
    }

    /// Like [`Store::inventory`], for those of `logs` that exist.
    pub fn inventory_of(&self, logs: Arc<[LogId]>) -> Result<Inventory, OperationError> {
        block_on(self.collect_inventory(|reply, admitted| Command::InventoryOf { logs: logs.clone(), reply, admitted }))
            .map(by_topic)
    }

    async fn collect_inventory(
        &self,
        command: impl Fn(Answer<Result<Vec<LogInfo>, OperationError>>, Admitted) -> Command,
    ) -> Result<Vec<LogInfo>, OperationError> {
        let mut logs = Vec::new();
        let requests: Vec<_> = self.queues().map(|queue| queue.request(Class::Maintenance, &command)).collect();
        for pending in requests {
            let mut more = pending.await?;
            more.append(&mut logs);
            logs = more;
        }
        logs.sort_unstable_by(|one, other| one.id.cmp(&other.id));
        Ok(logs)
    }

    /// The topics, with the partitions of each.
    ///
    /// # Errors
    /// [`OperationError`].
    pub fn topics(&self) -> Result<BTreeMap<Topic, Vec<RangeNumber>>, OperationError> {
        block_on(self.topics_async())
    }

    /// The non-blocking form of [`Store::topics`].
    ///
    /// # Errors
    /// As [`Store::topics`].
    pub async fn topics_async(&self) -> Result<BTreeMap<Topic, Vec<RangeNumber>>, OperationError> {
        self.list(None).await
    }

    /// The partitions of one topic. The cost does not depend on the number of topics.
    pub async fn partitions(&self, topic: &Topic) -> Result<Vec<RangeNumber>, OperationError> {
        Ok(self.list(Some(topic)).await?.remove(topic).unwrap_or_default())
    }

    async fn list(&self, only: Option<&Topic>) -> Result<BTreeMap<Topic, Vec<RangeNumber>>, OperationError> {
        let mut topics = BTreeMap::<Topic, Vec<RangeNumber>>::new();
        for queue in self.queues() {
            for LogId { topic, partition } in queue
                .request(Class::Control, |reply, admitted| Command::ListLogs { topic: only.cloned(), reply, admitted })
                .await?
            {
                topics.entry(topic).or_default().push(partition);
            }
        }
        topics.values_mut().for_each(|partitions| outlined::sort(partitions));
        Ok(topics)
    }

    /// Durably deletes a log and its records, if it exists. Open handles to it then return errors.
    ///
    /// # Errors
    /// [`OperationError`].
    pub fn delete_log(&self, topic: &Topic, partition: RangeNumber) -> Result<(), OperationError> {
        block_on(self.delete_log_async(topic, partition))
    }

    /// The non-blocking form of [`Store::delete_log`].
    ///
    /// # Errors
    /// As [`Store::delete_log`].
    pub async fn delete_log_async(&self, topic: &Topic, partition: RangeNumber) -> Result<(), OperationError> {
        match self.find_async(topic, partition).await? {
            Some(log) => log.delete_with_keys(self.manifest_queue()).await,
            None => Ok(()),
        }
    }

    /// Deletes all partitions of a topic, if it exists, and destroys its encryption keys. On an encrypted store,
    /// opening one of its logs waits until that is done.
    ///
    /// # Errors
    /// [`OperationError`]. Partitions already deleted stay deleted, so the call can be retried.
    pub fn delete_topic(&self, topic: &Topic) -> Result<(), OperationError> {
        block_on(self.delete_topic_async(topic))
    }

    /// The non-blocking form of [`Store::delete_topic`]. Do not block its thread on opening a log of the same topic.
    ///
    /// # Errors
    /// As [`Store::delete_topic`].
    pub async fn delete_topic_async(&self, topic: &Topic) -> Result<(), OperationError> {
        let _deleting = self.reopen_state.keyring.topics.delete(topic).await;
        let partitions = self.partitions(topic).await?;
        // Deleting the first log marks the topic's keys for destruction. The other deletions share manifest commits,
        // and leave capacity for other callers.
        let (first, rest) = partitions.split_at(partitions.len().min(1));
        for chunk in std::iter::once(first).chain(rest.chunks((self.config().outstanding_max / 4).clamp(1, 512))) {
            let deletions = Vec::from_iter(chunk.iter().map(|partition| self.delete_log_async(topic, *partition)));
            futures_util::future::join_all(deletions).await.into_iter().collect::<Result<(), _>>()?;
        }
        self.destroy_keys(topic).await
    }

    /// Durably deletes a segment, if it exists. It must be the oldest in its log.
    ///
    /// # Errors
    /// [`OperationError`].
    pub fn delete_segment(&self, segment: &SegmentId) -> Result<(), OperationError> {
        match self.find(&segment.log.topic, segment.log.partition)? {
            Some(log) => log.delete_segment(segment.seq).wait(),
            None => Ok(()),
        }
    }

    /// Deletes a directory under the root that is named like a segment but belongs to no known segment.
    ///
    /// # Errors
    /// [`OperationError::Known`], [`OperationError::Foreign`], or a disk error.
    pub fn delete_directory(&self, name: &str) -> Result<(), OperationError> {
        self.manifest_queue()
            .request(Class::Control, |reply, admitted| Command::DeleteDirectory {
                name: name.to_owned(),
                reply,
                admitted,
            })
            .wait()
    }

    /// Returns whether each log is fenced (false if it does not exist).
    ///
    /// # Errors
    /// [`OperationError`].
    pub fn fenced(&self, logs: &[LogId]) -> Result<Vec<bool>, OperationError> {
        self.test_each(logs, |log| log.fence.is_some())
    }

    /// Returns whether each log has failed and rejects appends (false if it does not exist).
    ///
    /// # Errors
    /// [`OperationError`].
    pub fn failed(&self, logs: &[LogId]) -> Result<Vec<bool>, OperationError> {
        self.test_each(logs, |log| log.failed.is_some())
    }

    /// The size of a segment's batches according to in-memory metadata, or `None` if it does not exist.
    ///
    /// # Errors
    /// [`OperationError`].
    pub fn stored_bytes(&self, segment: &SegmentId) -> Result<Option<u64>, OperationError> {
        let logs = self.inventory_of([segment.log.clone()].into())?.remove(&segment.log.topic).unwrap_or_default();
        let log = logs.into_iter().find(|log| log.id == segment.log);
        let found = log.and_then(|log| log.segments.into_iter().find(|info| info.seq == segment.seq));
        Ok(found.map(|info| info.byte_size))
    }

    fn test_each(&self, logs: &[LogId], test: impl Fn(&LogInfo) -> bool) -> Result<Vec<bool>, OperationError> {
        let inventory = self.inventory_of(logs.into())?;
        let find = |id: &LogId| inventory.get(&id.topic)?.iter().find(|log| log.id == *id);
        Ok(logs.iter().map(|id| find(id).is_some_and(&test)).collect())
    }

    /// Sets a log's segment roll age (at least 60 s; `None` disables it) until the store closes. Each sweep resets it
    /// from the topic's policy. Does not wait for other operations on the log. Fails with [`OperationError::NoSuchLog`] or
    /// [`OperationError::SegmentMaxAgeTooShort`].
    pub fn set_segment_max_age(&self, log: &LogId, age: Option<Duration>) -> PendingOperation<()> {
        self.queue_of(log).request(Class::Maintenance, |reply, admitted| Command::SegmentMaxAge {
            log: log.clone(),
            age,
            reply,
            admitted,
        })
    }

    /// Checkpoints the manifest of a format-2 store now, for benchmarks.
    pub fn checkpoint_manifest(&self) -> PendingOperation<()> {
        self.manifest_queue().request(Class::Control, |reply, admitted| Command::Checkpoint { reply, admitted })
    }

    /// Opens a log only if it already exists.
    ///
    /// # Errors
    /// [`OperationError`].
    pub fn find(&self, topic: &Topic, partition: RangeNumber) -> Result<Option<Log>, OperationError> {
        block_on(self.find_async(topic, partition))
    }

    /// The non-blocking form of [`Store::find`].
    ///
    /// # Errors
    /// As [`Store::find`].
    pub async fn find_async(&self, topic: &Topic, partition: RangeNumber) -> Result<Option<Log>, OperationError> {
        let Some(log) = self.find_for_reading(topic, partition).await? else { return Ok(None) };
        Ok(Some(log.with_key().await))
    }

    /// Like [`Store::find_async`], but creates no topic key.
    pub async fn find_for_reading(&self, topic: &Topic, partition: RangeNumber) -> Result<Option<Log>, OperationError> {
        let id = LogId { topic: topic.clone(), partition };
        let found = self.queue_of(&id).request(Class::Maintenance, |reply, admitted| Command::FindLog {
            log: id.clone(),
            reply,
            admitted,
        });
        Ok(found.await?.map(|opened| self.handle(id, opened)))
    }
}
