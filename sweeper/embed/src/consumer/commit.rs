//! Commits a consumer's positions, alone or with the application's output.

use super::Consumer;
use super::resume::Patience;
use super::state::{Output, State};
use crate::{AtomicWrite, Error, ErrorKind, Result};
use std::ops::Range;
use strandline::pending::block_on;

/// One commit records the start of at most this many partitions that have delivered nothing.
const STARTS_MAX: usize = 256;

impl Consumer {
    /// Durably commits past the records that it has delivered. On a leader, this waits for the replicas.
    ///
    /// After an error or a cancellation, the consumer goes on where it was, and the next commit covers these records too.
    /// They are delivered again only if the process ends or another node takes over first.
    ///
    /// # Errors
    ///
    /// Those of [`Strandline::commit`](crate::Strandline::commit), and [`Conflict`](ErrorKind::Conflict) if something
    /// else has committed for the group. It is also a conflict directly after a failed [`Consumer::commit_with`], since
    /// those records lack their output.
    #[inline]
    pub fn commit(&mut self) -> Result<()> {
        block_on(self.commit_async())
    }

    /// The non-blocking form of [`Consumer::commit`].
    pub async fn commit_async(&mut self) -> Result<()> {
        self.check_claim()?;
        if self.output.is_unwritten() {
            return Err(self.conflict("the write of their output has failed"));
        }
        self.settle().await?;
        // A partition that cannot commit holds up no other.
        let mut result = Ok(());
        let mut partitions = Vec::new();
        for partition in self.with_uncommitted() {
            let Err(error) = self.prepare(partition).await else {
                partitions.push(partition);
                continue;
            };
            if error.kind() == ErrorKind::NotLeader {
                self.position(partition).rewind();
            }
            result = result.and(Err(error));
        }
        self.commit_partitions(partitions, None).await?;
        self.output = Output::default();
        result
    }

    /// Makes `write` and commits past the records that it has delivered, both or neither. So each record has its output
    /// exactly once. Returns the offsets of the appends.
    ///
    /// After an error or a cancellation, just receive again: the consumer finds out whether the write took effect, and
    /// otherwise delivers its records again. Repeating this call instead is safe too, since it is a conflict if the first
    /// has taken effect.
    ///
    /// ```
    /// # use strandline_embed::{AtomicWrite, Record, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// store.log("orders", 0)?.append("order 7")?;
    /// let invoices = store.log("invoices", 0)?;
    /// let mut consumer = store.consumer("billing", "orders")?;
    /// while let Some(order) = consumer.try_recv()? {
    ///     let mut invoice = invoices.batch();
    ///     invoice.push(&Record::new(order.value().unwrap_or_default()))?;
    ///     let mut write = AtomicWrite::default();
    ///     write.append(&invoices, invoice);
    ///     consumer.commit_with(write)?;
    /// }
    /// assert_eq!(invoices.offsets(), 0..1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`Strandline::write`](crate::Strandline::write), and [`Conflict`](ErrorKind::Conflict) if some of the
    /// records were truncated or committed since they were delivered.
    #[inline]
    pub fn commit_with(&mut self, write: AtomicWrite) -> Result<Vec<Range<u64>>> {
        block_on(self.commit_with_async(write))
    }

    /// The non-blocking form of [`Consumer::commit_with`].
    pub fn commit_with_async(&mut self, write: AtomicWrite) -> impl Future<Output = Result<Vec<Range<u64>>>> + Send {
        // Not in the future, which may be dropped with the output before it is polled.
        self.output.note_write();
        async move {
            self.check_claim()?;
            self.settle().await?;
            let partitions = self.with_uncommitted();
            for partition in &partitions {
                self.prepare(*partition).await?;
            }
            if self.output == Output::Void {
                return Err(self.conflict("some were truncated, committed or rewound since they were delivered"));
            }
            let offsets = self.commit_partitions(partitions, Some(write)).await?;
            self.output = Output::default();
            Ok(offsets)
        }
    }

    fn conflict(&self, why: &str) -> Error {
        let Consumer { group, topic, .. } = self;
        Error::Conflict(format!(
            "group {group:?} cannot commit its records of topic {topic:?}, since {why}: receive again"
        ))
    }

    /// Brings a position up to date, if it has anything to commit.
    async fn prepare(&mut self, partition: u32) -> Result<()> {
        let position = self.position(partition);
        if !position.has_uncommitted() {
            return Ok(());
        }
        if !position.is_current() || !position.log.inner.is_available() {
            self.pause(partition);
        }
        if !self.state(partition).is_read() {
            self.resume(partition, Patience::Wait).await?;
        }
        Ok(())
    }

    /// Commits positions that are up to date.
    async fn commit_partitions(
        &mut self,
        mut partitions: Vec<u32>,
        output: Option<AtomicWrite>,
    ) -> Result<Vec<Range<u64>>> {
        partitions.retain(|partition| self.partitions[partition].has_uncommitted());
        let is_alone = output.is_none();
        if is_alone && partitions.is_empty() {
            return Ok(Vec::new());
        }
        let mut write = output.unwrap_or_default();
        self.begin_commit(partitions, &mut write, is_alone);
        let result = self.store.write_async(write).await;
        match &result {
            Ok(_) => {
                for partition in Vec::from_iter(self.in_state(State::InDoubt)) {
                    self.position(partition).note_committed();
                    self.set_state(partition, State::Committed);
                }
            }
            Err(error) if error.kind() == ErrorKind::Unconfirmed => {}
            Err(_) => self.pause_doubted(),
        }
        result
    }

    /// The partitions without a commit that have delivered nothing. Without a commit there, the next consumer could not
    /// tell what was deleted unread.
    fn starts_to_record(&self) -> Vec<u32> {
        let is_due = |partition: &u32| {
            let position = &self.partitions[partition];
            position.is_current() && position.log.inner.is_available() && position.committed.is_none()
        };
        self.in_state(State::Unrecorded).filter(is_due).take(STARTS_MAX).collect()
    }

    /// Adds the commits of these partitions to `write`, and puts them in doubt. `is_alone` says that it has no output.
    pub(super) fn begin_commit(&mut self, mut partitions: Vec<u32>, write: &mut AtomicWrite, is_alone: bool) {
        let mut starts = self.starts_to_record();
        starts.retain(|start| !partitions.contains(start));
        partitions.extend(starts);
        for partition in &partitions {
            assert!(self.state(*partition).is_read(), "only a position that is up to date is committed");
            self.set_state(*partition, State::InDoubt);
            let position = self.partitions.get_mut(partition).expect("partitions are never removed");
            position.attempted = is_alone.then_some(position.next);
            write.expect_committed(&self.group, &position.log, position.committed);
            write.commit(&self.group, &position.log, position.next);
            // If the store is closed, the write fails too.
            if let Some(clean_end) = position.clean_end
                && let Ok(node) = self.store.node()
            {
                node.announce_clean_end(&self.group, &position.log.inner, position.next, clean_end);
            }
        }
    }
}
