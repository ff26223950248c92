//! Follows what moves a group or ends its consumer: a reset, a seek, a deletion and a newer consumer.

use super::Consumer;
use super::resume::drive_offline;
use super::state::{Output, State};
use crate::{Error, ErrorKind, Log, Result};
use std::time::{Instant, SystemTime};
use strandline::pending::block_on;
use strandline_sweeper::node::{Claim, Committed, Ending, Move};

/// Where [`Consumer::seek`] continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Seek {
    /// At the oldest record of each partition.
    Start,
    /// After the newest record of each partition.
    End,
    /// At the first record of each partition that was appended at or after this time.
    Time(SystemTime),
    /// At an offset of one partition. The others continue where they are.
    Offset {
        /// The partition.
        partition: u32,
        /// The offset of its next record.
        offset: u64,
    },
}

impl Seek {
    async fn resolve(self, log: &Log) -> Result<u64> {
        log.await_current().await?;
        if !log.inner.has_current_bounds() {
            return Err(drive_offline(&log.inner));
        }
        let offsets = log.offsets();
        match self {
            Seek::Start => Ok(offsets.start),
            Seek::End => Ok(offsets.end),
            Seek::Time(time) => log.offset_at_async(time).await,
            Seek::Offset { offset, .. } if (offsets.start..=offsets.end).contains(&offset) => Ok(offset),
            Seek::Offset { offset, .. } => Err(Error::new(
                ErrorKind::OutOfRange,
                format!("offset {offset} is outside {}: use {} to {}", log.inner.id(), offsets.start, offsets.end),
            )),
        }
    }
}

/// Fails permanently once a reader has lost its group.
#[inline]
pub(crate) fn check_claim(claim: &Claim, group: &str, topic: &str) -> Result<()> {
    match claim.ending() {
        None => Ok(()),
        Some(Ending::GroupDeleted) => Err(Error::Deleted(format!("group {group:?} was deleted from topic {topic:?}"))),
        Some(Ending::Fenced) => Err(Error::new(
            ErrorKind::Fenced,
            format!(
                "a newer consumer of group {group:?} has taken over topic {topic:?}: use a queue's workers to share a partition"
            ),
        )),
    }
}

impl Consumer {
    /// Durably moves its group, and continues there. **A queue then deletes the records that this skips.** On a
    /// replicated topic, it moves the partitions that this node leads.
    ///
    /// ```
    /// # use strandline_embed::{Seek, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// let log = store.log("events", 0)?;
    /// log.append("old")?;
    /// let mut consumer = store.consumer("alerts", "events")?;
    /// consumer.seek(Seek::End)?;
    /// log.append("new")?;
    /// assert_eq!(consumer.recv()?.value(), Some(&b"new"[..]));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`OutOfRange`](ErrorKind::OutOfRange) for an offset outside its partition, [`NotFound`](ErrorKind::NotFound) for a
    /// partition that it does not read, and those of [`Strandline::commit`](crate::Strandline::commit).
    #[inline]
    pub fn seek(&mut self, to: Seek) -> Result<()> {
        block_on(self.seek_async(to))
    }

    /// The non-blocking form of [`Consumer::seek`].
    pub async fn seek_async(&mut self, to: Seek) -> Result<()> {
        self.check_claim()?;
        self.settle().await?;
        self.list_partitions().await?;
        let mut logs = Vec::from_iter(self.partitions.values().map(|position| position.log.clone()));
        if let Seek::Offset { partition, .. } = to {
            logs.retain(|log| log.partition() == partition);
            if logs.is_empty() {
                return Err(Error::NotFound { topic: self.topic.clone(), partition });
            }
        } else if logs.iter().any(|log| log.inner.check_leader().is_ok()) {
            logs.retain(|log| log.inner.check_leader().is_ok());
        }
        let mut changes = Vec::new();
        for log in &logs {
            changes.push((log.inner.clone(), Some(Committed::new(to.resolve(log).await? as i64))));
        }
        if self.output.is_unwritten() {
            self.rewind();
        }
        for log in logs {
            if self.start_over(log.partition()) {
                self.output = Output::Rewound;
            }
        }
        let group = self.group.clone();
        self.store.call(|node| async move { Ok(node.reset(&group, &changes).await?) }).await
    }

    pub(super) fn check_claim(&self) -> Result<()> {
        check_claim(&self.claim, &self.group, &self.topic)
    }

    /// Continues a partition at its commit. Returns whether that takes back records that were delivered.
    pub(super) fn start_over(&mut self, partition: u32) -> bool {
        let position = self.position(partition);
        let had_uncommitted = position.has_uncommitted();
        position.rewind();
        self.pause(partition);
        had_uncommitted
    }

    /// Pauses the partitions that something else has changed.
    pub(super) fn follow_news(&mut self) -> Result<()> {
        self.check_claim()?;
        let Some(news) = self.claim.take_news() else { return Ok(()) };
        if news.has_topic_changed {
            self.check_at = Instant::now();
            for partition in Vec::from_iter(self.in_state(State::Replica)) {
                self.pause(partition);
            }
        }
        for (partition, kind) in news.moves {
            let Some(position) = self.partitions.get(&partition) else { continue };
            if kind == Move::Reset {
                if self.start_over(partition) {
                    self.output.note_outdated();
                }
                continue;
            }
            // An application may commit some of the delivered records by itself.
            let row = self.store.node()?.committed(&self.group, position.log.inner.id());
            let has_moved = row.is_some_and(|row| !position.has_passed(row.offset));
            if has_moved || !position.is_current() || !position.state.is_read() {
                self.pause(partition);
            }
        }
        Ok(())
    }
}
