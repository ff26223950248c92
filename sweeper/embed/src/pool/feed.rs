//! Reads a queue's partitions for one group, and keeps its cursors and commits in line with the logs.

use super::JobId;
use super::book::Book;
use crate::consumer::{Basis, check_undeleted, drive_offline};
use crate::{Entries, Entry, Error, ErrorKind, Log, Result, Subscription};
use futures_util::FutureExt;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use strandline::{Offset, OperationError, ReadOptions};
use strandline_sweeper::node::jobs::{self, Cursor, Job, Key};
use strandline_sweeper::node::{AtomicChanges, Node};

const REREAD: ReadOptions = ReadOptions { bytes: 64 << 10, past_durable: false };

/// Where a group stands in a partition, as its commit and its log show it.
pub(super) struct Start {
    basis: Basis,
    committed: Option<u64>,
    /// The first offset that the group has not committed.
    first: u64,
    earliest: u64,
    /// The first offset that it has not begun, which may have been trimmed.
    next: u64,
}

/// Tells the driver to read the rows again.
pub(super) fn changed(log: &strandline::Log) -> Error {
    Error::Conflict(format!("partition {} has changed under its workers", log.id()))
}

impl Start {
    /// A group that `is_reset` continues at its commit, whatever it has begun.
    pub(super) async fn find(
        node: &Node,
        group: &str,
        log: &Log,
        cursor: Option<&Cursor>,
        is_reset: bool,
    ) -> Result<Start> {
        check_undeleted(log)?;
        let basis = Basis::of(log);
        let log = &log.inner;
        if !log.is_available() {
            return Err(drive_offline(log));
        }
        log.check_leader()?;
        if node.try_require_offsets_of(log.id()).transpose()?.is_none() {
            let (own, id) = (node.clone(), log.id().clone());
            node.unblock(move || own.require_offsets_of(&id)).await?;
        }
        if let Some(readable) = node.replication().until_readable(log) {
            readable.wait().await?;
        }
        node.replication().until_decided(log, group)?.wait().await?;
        let committed = node.committed(group, log.id()).and_then(|row| u64::try_from(row.offset).ok());
        let earliest = log.earliest().0;
        let first = node.first_unread(group, log).unwrap_or(earliest);
        if first > log.latest().0 {
            let message = format!("group {group:?} has committed {first}, past the end of {}: reset it", log.id());
            return Err(Error::new(ErrorKind::OutOfRange, message));
        }
        let mut next = first;
        if let Some(cursor) = cursor.filter(|cursor| !is_reset && committed >= Some(cursor.commit)) {
            let kept = if log.stored_role().is_none() && log.has_changed_since(&cursor.stamp, false) {
                Some(log.unless_offline(log.common_end(&cursor.stamp)).await.ok_or(OperationError::ShardGone)??)
            } else {
                // A copy that was made again is another log with the same records.
                log.resume_from(Offset(cursor.next), &cursor.stamp).or(log.stored_role().map(|_| log.latest()))
            };
            next = kept.map_or(0, |kept| kept.min(log.latest()).0.min(cursor.next)).max(first);
        }
        Ok(Start { basis, committed, first, earliest, next })
    }

    /// Whether a stored job is still unfinished. The others were passed by a commit or a trim, or will be read again.
    pub(super) fn keeps(&self, job: &Job) -> bool {
        job.offset < self.next.max(self.earliest) && (job.is_parked || job.offset >= self.first.max(self.earliest))
    }

    /// The offsets among which unfinished jobs were trimmed.
    pub(super) fn lost<'a>(&self, jobs: impl Iterator<Item = &'a Job>) -> Range<u64> {
        let needed = jobs.filter(|job| !job.is_parked && job.offset >= self.first).map(|job| job.offset);
        needed.fold(self.next, u64::min)..self.earliest
    }
}

struct Partition {
    log: Log,
    basis: Basis,
    committed: Option<u64>,
    next: u64,
    /// The `next` and `commit` of its row.
    stored: Option<(u64, u64)>,
}

impl Partition {
    fn check_current(&self) -> Result<()> {
        let log = &self.log.inner;
        let is_current = self.basis == Basis::of(&self.log) && log.is_available() && log.check_leader().is_ok();
        if is_current { Ok(()) } else { Err(changed(log)) }
    }
}

/// The records of one read.
#[derive(Default)]
struct Chunk {
    partition: u32,
    entries: Vec<Entry>,
}

impl Chunk {
    fn get(&self, (partition, offset): JobId) -> Option<Entry> {
        let index = self.entries.binary_search_by_key(&offset, Entry::offset).ok();
        index.filter(|_| partition == self.partition).map(|index| self.entries[index].clone())
    }
}

/// What [`Feed::next`] has found.
pub(super) enum Next {
    Job(u32, Entry),
    None,
    /// The partition is not read until [`Feed::resume`].
    Unreadable(Error),
}

#[derive(Default)]
pub(super) struct Feed {
    partitions: BTreeMap<u32, Partition>,
    /// Those whose cursor or commit may have to be written.
    touched: BTreeSet<u32>,
    unreadable: Vec<u32>,
    reader: Subscription<u32>,
    ready: VecDeque<u32>,
    fresh: Chunk,
    /// How many records of `fresh` are begun.
    begun: usize,
    reread: Chunk,
}

impl Feed {
    pub(super) fn add(&mut self, log: Log, start: &Start, cursor: Option<&Cursor>) {
        let partition = log.partition();
        let next = start.next.max(start.earliest);
        self.reader.insert(partition, &log, next);
        let stored = cursor.map(|cursor| (cursor.next, cursor.commit));
        if stored.is_some() || next != start.first {
            self.touched.insert(partition);
        }
        self.partitions
            .insert(partition, Partition { log, basis: start.basis, committed: start.committed, next, stored });
    }

    pub(super) fn log(&self, partition: u32) -> &strandline::Log {
        &self.partitions[&partition].log.inner
    }

    pub(super) fn next_offset(&self, partition: u32) -> u64 {
        self.partitions[&partition].next
    }

    /// Call it when a job leaves the log.
    pub(super) fn touch(&mut self, partition: u32) {
        self.touched.insert(partition);
    }

    pub(super) fn has_unreadable(&self) -> bool {
        !self.unreadable.is_empty()
    }

    /// Tries the unreadable partitions again.
    pub(super) fn resume(&mut self) -> Result<()> {
        for partition in self.unreadable.drain(..) {
            let own = &self.partitions[&partition];
            own.check_current()?;
            self.reader.insert(partition, &own.log, own.next);
        }
        Ok(())
    }

    /// Waits until a partition has a job that is not begun.
    pub(super) async fn until_ready(&mut self) {
        let ready = self.reader.ready_async().await;
        self.ready.extend(ready);
    }

    /// Moves a cursor past its next job, taking the partitions in turn.
    pub(super) async fn next(&mut self) -> Result<Next> {
        let mut has_refilled = false;
        loop {
            if let Some(entry) = self.fresh.entries.get(self.begun) {
                let partition = self.fresh.partition;
                let own = self.partitions.get_mut(&partition).expect("it was read");
                if own.next < own.log.inner.earliest().0 {
                    return Err(changed(&own.log.inner));
                }
                assert!(entry.offset() >= own.next, "a job is begun once");
                own.next = entry.offset() + 1;
                self.begun += 1;
                self.touched.insert(partition);
                return Ok(Next::Job(partition, entry.clone()));
            }
            if self.ready.is_empty() && !std::mem::replace(&mut has_refilled, true) {
                self.until_ready().now_or_never();
            }
            let Some(partition) = self.ready.pop_front() else { return Ok(Next::None) };
            match self.reader.read_async(&partition).await {
                Ok(batches) => self.fresh = Chunk { partition, entries: batches.into_iter().flatten().collect() },
                Err(error) if error.is_out_of_range() => return Err(changed(self.log(partition))),
                Err(error) => {
                    self.reader.remove(&partition);
                    self.unreadable.push(partition);
                    return Ok(Next::Unreadable(error));
                }
            }
            self.begun = 0;
        }
    }

    /// The record of a job that is not parked. `None` if compaction has removed it.
    pub(super) async fn record(&mut self, id @ (partition, offset): JobId) -> Result<Option<Entry>> {
        let log = &self.partitions[&partition].log.inner;
        if offset < log.earliest().0 {
            return Err(changed(log));
        }
        if let Some(entry) = self.fresh.get(id).or_else(|| self.reread.get(id)) {
            return Ok(Some(entry));
        }
        let reading = log.unless_offline(log.read_when_room(Offset(offset), REREAD));
        let read = reading.await.ok_or(OperationError::ShardGone)?.map_err(Error::from);
        let read = read.map_err(|error| if error.is_out_of_range() { changed(log) } else { error })?;
        if read.next.0 <= offset {
            return Err(changed(log));
        }
        self.reread = Chunk { partition, entries: Vec::new() };
        for batch in read.batches {
            self.reread.entries.extend(Entries::decode(batch, &(offset..u64::MAX))?);
        }
        Ok(self.reread.get(id))
    }

    /// Adds the cursors that have moved to `rows`, and the commits to `write`. The feed is void if that write fails.
    pub(super) fn store(
        &mut self,
        group: &str,
        book: &Book,
        rows: &mut BTreeMap<Key, Option<Vec<u8>>>,
        write: &mut AtomicChanges,
    ) -> Result<()> {
        for partition in std::mem::take(&mut self.touched) {
            let own = self.partitions.get_mut(&partition).expect("it was added");
            let log = &own.log.inner;
            let commit = book.first_needed(partition, own.next);
            assert!(own.committed <= Some(commit) && commit <= own.next, "a commit of {} only advances", log.id());
            // In this order, the stamp is that of the records that were read.
            let stamp = log.stamp_at(Offset(own.next));
            own.check_current()?;
            if own.stored.replace((own.next, commit)) != Some((own.next, commit)) {
                rows.insert(Key::Cursor(partition), Some(jobs::encode(&Cursor { next: own.next, commit, stamp })));
            }
            if own.committed != Some(commit) {
                write.expected_commits.push((group.to_owned(), log.clone(), own.committed.replace(commit)));
                write.commits.push((group.to_owned(), log.clone(), commit as i64));
            }
        }
        Ok(())
    }
}
