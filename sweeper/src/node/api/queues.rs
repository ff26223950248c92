//! Orders commits with retention by consumption, and lets producers and workers into full queues.

use super::{FinishedJob, Node};
use crate::defect::Defect;
use crate::node::atomic::Credit;
use crate::node::drive::{Drive, may_be_queue};
use crate::node::error::Result;
use crate::node::{clock, members};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use strandline::Log;
use strandline::Offset;
use strandline::outlined::boxed_send;
use strandline::{ReadOptions, StoredBatch, Topic};

const CREDIT_READ: ReadOptions = ReadOptions { bytes: 16 << 10, past_durable: false };
const ROOM_POLL_MIN: Duration = Duration::from_millis(1);
const ROOM_POLL_MAX: Duration = Duration::from_millis(50);

/// What a commit means for a topic with retention by consumption.
pub(super) struct QueueEffect {
    group: String,
    log: Log,
    is_deletion: bool,
    /// Its group is new, or moves back.
    holds: bool,
}

impl QueueEffect {
    pub(crate) fn is_in(&self, log: &Log) -> bool {
        self.log.is_same(log)
    }
}

/// The sizes of a batch's records at these offsets. Those of a foreign batch are taken to be equal.
fn record_sizes(batch: &StoredBatch, offsets: &Range<Offset>) -> Vec<u64> {
    let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let mut sizes = Vec::new();
    for record in batch.records() {
        let Ok(record) = record else {
            let count = offsets.end.min(batch.end()).0.saturating_sub(offsets.start.max(batch.first()).0);
            return vec![batch.payload().len() as u64 / batch.end().since(batch.first()).max(1); count as usize];
        };
        if offsets.contains(&record.offset) {
            let headers: usize = record.headers().map(|header| header.name.len() + length(header.value)).sum();
            sizes.push((length(record.key) + length(record.value) + headers) as u64);
        }
    }
    sizes
}

/// Whether no other group is behind this one.
fn is_slowest(drive: &Drive, group: &str, log: &Log) -> bool {
    drive.committed(group, log.id()).map_or(0, |row| row.offset)
        <= (drive.consumed_records(log) + log.earliest().0) as i64
}

impl Node {
    /// Call it before the commit. `offset` is `None` for a deletion.
    pub(super) fn queue_effect(&self, group: &str, log: &Log, offset: Option<i64>) -> QueueEffect {
        let old = self.controller.drive_of(log.id()).ok().and_then(|drive| drive.committed(group, log.id()));
        let holds = offset.is_some_and(|new| old.is_none_or(|old| new < old.offset));
        QueueEffect { group: group.to_owned(), log: log.clone(), is_deletion: offset.is_none(), holds }
    }

    /// Call it after the commit, since its topic may have become a queue meanwhile. When it returns, the groups are
    /// members, and no pass acts on the offsets from before.
    pub(super) async fn apply_queue_effects(&self, mut effects: Vec<QueueEffect>) -> Result<()> {
        if effects.is_empty() {
            return Ok(());
        }
        let mut joined = Ok(());
        for QueueEffect { group, log, .. } in effects.iter().filter(|effect| !effect.is_deletion) {
            joined = joined.and(self.join_by_commit(group, log).await);
        }
        // The store does not know the bindings that an application keeps.
        if self.store().config().host.is_none() {
            let policies = self.stored_policies();
            effects.retain(|effect| policies.is_queue(&effect.log.id().topic));
        }
        if effects.is_empty() {
            return joined;
        }
        for drive in self.controller.drives().iter() {
            // The group has also held the partitions in which it had no row.
            if effects.iter().any(|effect| effect.is_deletion)
                && let Some(sweeper) = drive.sweeper()
            {
                sweeper.retention().nudge();
            }
            let own = effects.iter().map(|effect| &effect.log).filter(|log| drive.store.owns(log));
            drive.release(own.cloned().collect()).await;
        }
        if effects.iter().any(|effect| effect.holds) {
            boxed_send(self.controller.await_passes()).await;
        }
        joined
    }

    /// Measures what these commits and this job would consume, up to about `bytes_max` of each partition.
    pub(super) async fn credit_for(
        &self,
        commits: &[(String, Log, i64)],
        job: Option<&FinishedJob>,
        bytes_max: u64,
    ) -> Credit {
        let mut credit = Credit::default();
        if let Some(FinishedJob { group, log, bytes }) = job
            && let Ok(drive) = self.controller.drive_of(log.id())
        {
            credit.add(&log.id().topic, &[*bytes], is_slowest(&drive, group, log), drive.store.pressure().stage);
        }
        // A partition counts once, by its last commit.
        let last = BTreeMap::from_iter(commits.iter().map(|commit| (commit.1.id(), commit)));
        for (id, (group, log, offset)) in last {
            if !self.stored_policies().is_queue(&id.topic) {
                continue;
            }
            let Ok(drive) = self.controller.drive_of(id) else { continue };
            let stored = drive.committed(group, id).map_or(0, |row| row.offset);
            let is_slowest = is_slowest(&drive, group, log);
            let old = self.replication().last_commit(log, group).unwrap_or(stored);
            let mut sizes = Vec::new();
            let mut offsets = Offset(old.max(0) as u64).max(log.earliest())..Offset((*offset).max(0) as u64);
            let mut total = 0;
            while total < bytes_max
                && !offsets.is_empty()
                && let Some(Ok(read)) = log.unless_offline(log.read_when_room(offsets.start, CREDIT_READ)).await
                && read.next > offsets.start
            {
                for bytes in read.batches.iter().flat_map(|batch| record_sizes(batch, &offsets)) {
                    sizes.push(bytes);
                    total += bytes.max(1);
                }
                offsets.start = read.next;
            }
            credit.add(&id.topic, &sizes, is_slowest, drive.store.pressure().stage);
        }
        credit
    }

    /// Waits until a log would take an append. After `timeout`, it fails as that would. It does not keep the node open.
    pub fn await_room(&self, log: Log, timeout: Duration) -> impl Future<Output = Result<()>> + Send + use<> {
        let replication = self.replication().clone();
        async move {
            let started = clock::now();
            loop {
                let waited = clock::since(started);
                match log.check_room().await {
                    Err(error) if waited < timeout && (error.is_backlog_full() || error.is_out_of_space()) => {}
                    result => return Ok(result?),
                }
                replication.sleep((waited / 4).clamp(ROOM_POLL_MIN, ROOM_POLL_MAX).min(timeout - waited)).await;
            }
        }
    }

    /// Adds the group that holds a drive's queues, if it has lost offsets. The background work does that too.
    pub fn hold_queues(&self) -> Result<()> {
        self.try_each(Drive::hold_queues)
    }

    /// Whether a topic has retention by consumption, or an undefined policy that may turn out to. Does not block.
    #[must_use]
    pub fn may_be_queue(&self, topic: &Topic) -> bool {
        may_be_queue(&self.stored_policies(), topic)
    }

    /// Whether a group reads a topic with retention by consumption, and so must not expire. Does not block.
    #[must_use]
    pub fn holds_queue(&self, group: &str) -> bool {
        if Defect::ExpireIdleGroups.is_injected() {
            return false;
        }
        let policies = self.stored_policies();
        self.committed_by(group).iter().any(|(log, _)| may_be_queue(&policies, &log.id().topic))
            || members::topics_of(&policies, group).any(|topic| may_be_queue(&policies, &topic))
    }

    /// A future that ends after `time`, on any runtime. It does not keep the node open.
    pub fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send + use<> {
        let replication = self.replication().clone();
        async move { replication.sleep(time).await }
    }
}
