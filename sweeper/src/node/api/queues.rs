//! Registers consumer groups, and orders their commits with retention by consumption.

use super::{AtomicChanges, Node};
use crate::defect::Defect;
use crate::node::atomic::Credit;
use crate::node::clock;
use crate::node::drive::Drive;
use crate::node::error::{NodeError, Reason, Result};
use crate::node::replication::Confirmation;
use crate::node::topic::check_leader;
use crate::passes::inputs::node_link::NodeLink;
use crate::sync::lock;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use strandline::Log;
use strandline::Offset;
use strandline::{ReadOptions, StoredBatch};

/// The offset of a group that has read nothing, as in Kafka.
const NO_OFFSET: i64 = -1;

const CREDIT_READ: ReadOptions = ReadOptions { bytes: 16 << 10, past_durable: false };
const ROOM_POLL_MIN: Duration = Duration::from_millis(1);
const ROOM_POLL_MAX: Duration = Duration::from_millis(50);

/// What a commit means for a topic with retention by consumption.
pub(super) struct QueueEffect {
    log: Log,
    is_deletion: bool,
    /// Its group is new, or moves back.
    holds: bool,
}

/// Deletes the consumed records of the queues that are near their limits. A small share is left to a pass, so that not
/// every commit of a long backlog waits for a trim.
async fn release(drive: &Drive, queues: &[&Log]) {
    let mut urgent = Vec::new();
    for log in queues {
        if is_urgent(drive, log) {
            urgent.push(Log::clone(log));
        } else {
            drive.note_consumption(log);
        }
    }
    if urgent.is_empty() {
        return;
    }
    let delete = move |drive: &Drive| {
        // A concurrent commit may have released them meanwhile.
        let logs = Vec::from_iter(urgent.iter().filter(|log| is_urgent(drive, log)).map(|log| log.id().clone()));
        if let Some(sweeper) = drive.sweeper() {
            sweeper.delete_from(&logs);
        }
        for log in &urgent {
            drive.note_consumption(log);
        }
        Ok(())
    };
    // The commit has succeeded, even if the drive goes offline now.
    _ = drive.call_async(delete).await;
}

fn is_urgent(drive: &Drive, log: &Log) -> bool {
    log.has_long_backlog() && drive.consumed_records(log) > log.latest().0.saturating_sub(log.earliest().0) / 8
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

impl Node {
    /// Call it before the commit. `offset` is `None` for a deletion.
    pub(super) fn queue_effect(&self, group: &str, log: &Log, offset: Option<i64>) -> QueueEffect {
        let old = self.controller.drive_of(log.id()).ok().and_then(|drive| drive.committed(group, log.id()));
        let holds = offset.is_some_and(|new| old.is_none_or(|old| new < old.offset));
        QueueEffect { log: log.clone(), is_deletion: offset.is_none(), holds }
    }

    /// Call it after the commit, since its topic may have become a queue meanwhile. When it returns, no pass acts on
    /// the offsets from before.
    pub(super) async fn apply_queue_effects(&self, mut effects: Vec<QueueEffect>) {
        // The store does not know the bindings that an application keeps.
        if !effects.is_empty() && self.store().config().host.is_none() {
            let policies = self.stored_policies();
            effects.retain(|effect| policies.is_queue(&effect.log.id().topic));
        }
        if effects.is_empty() {
            return;
        }
        for drive in self.controller.drives().iter() {
            // The group has also held the partitions in which it had no row.
            if effects.iter().any(|effect| effect.is_deletion)
                && let Some(sweeper) = drive.sweeper()
            {
                sweeper.retention().nudge();
            }
            let own = effects.iter().map(|effect| &effect.log).filter(|log| drive.store.owns(log));
            release(drive, &Vec::from_iter(own)).await;
            if effects.iter().any(|effect| effect.holds) {
                drive.store.unless_offline(NodeLink::of(&drive.store).await_passes()).await;
            }
        }
    }

    /// Measures what these commits would consume, up to about `bytes_max` of each partition.
    pub(super) async fn credit_for(&self, commits: &[(String, Log, i64)], bytes_max: u64) -> Credit {
        let mut credit = Credit::default();
        // A partition counts once, by its last commit.
        let last = BTreeMap::from_iter(commits.iter().map(|commit| (commit.1.id(), commit)));
        for (id, (group, log, offset)) in last {
            if !self.stored_policies().is_queue(&id.topic) {
                continue;
            }
            let Ok(drive) = self.controller.drive_of(id) else { continue };
            let stored = drive.committed(group, id).map_or(0, |row| row.offset);
            let is_slowest = stored <= (drive.consumed_records(log) + log.earliest().0) as i64;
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
    #[doc(hidden)]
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

    /// Durably gives groups a row without an offset in a partition, all at once, unless they have committed there.
    #[doc(hidden)]
    pub async fn register_groups(&self, groups: &[String], log: &Log) -> Result<Confirmation> {
        check_leader(log)?;
        loop {
            let mut changes = AtomicChanges::default();
            for group in groups.iter().filter(|group| self.committed(group, log.id()).is_none()) {
                changes.commits.push((group.clone(), log.clone(), NO_OFFSET));
                // Conditional, so that it cannot undo the commit of another member.
                changes.expected_commits.push((group.clone(), log.clone(), None));
            }
            if changes.commits.is_empty() {
                break;
            }
            match self.write(changes).await? {
                (Ok(_), confirmation) => return Ok(confirmation),
                (Err(NodeError::Refused(Reason::Conflict, _)), confirmation) => confirmation.wait().await?,
                (Err(error), _) => return Err(error),
            }
        }
        // The call that stored them may have been cancelled, or may still wait.
        self.apply_queue_effects(vec![QueueEffect { log: log.clone(), is_deletion: false, holds: true }]).await;
        let mut confirmation = self.replication().confirmation();
        confirmation.add(log)?;
        Ok(confirmation.of_everything())
    }

    /// Registers a group in those of a member's partitions that belong to queues, so that it outlasts its members.
    #[doc(hidden)]
    pub async fn register_assignment(&self, group: &str, logs: Vec<Log>) -> Result<()> {
        let groups = [group.to_owned()];
        let is_new =
            |log: &&Log| self.stored_policies().is_queue(&log.id().topic) && self.committed(group, log.id()).is_none();
        let new = Vec::from_iter(logs.iter().filter(is_new).cloned());
        let mut result = Ok(());
        for some in new.chunks(256) {
            let calls = Vec::from_iter(some.iter().map(|log| self.register_groups(&groups, log)));
            // One partition is enough to make it a group of the topic, so a failure stops no other.
            for registered in join_all(calls).await {
                result = result.and(registered.map(drop));
            }
        }
        result
    }

    /// Registers the groups whose topics have become queues since their assignment, or whose registration has failed.
    pub(super) fn register_assigned(&self) {
        let policies = self.stored_policies();
        let mut assigned = Vec::new();
        for (group, topics) in &*lock(&self.controller.assigned) {
            assigned.extend(
                topics.iter().filter(|topic| policies.is_queue(topic)).map(|topic| (group.clone(), topic.clone())),
            );
        }
        drop(policies);
        for (group, topic) in assigned {
            let Some(entry) = self.catalog().ok().and_then(|catalog| catalog.get(&topic).cloned()) else { continue };
            if entry.partitions.values().all(|log| self.committed(&group, log.id()).is_none()) {
                let registration = self.register_assignment(&group, entry.partitions.values().cloned().collect());
                // The next call repeats what fails or takes long.
                if clock::block_for(registration, Duration::from_secs(1)).is_none() {
                    return;
                }
            }
        }
    }

    /// Adds the group that holds a drive's queues, if it has lost offsets. The background work does that too.
    #[doc(hidden)]
    pub fn hold_queues(&self) -> Result<()> {
        self.try_each(Drive::hold_queues)
    }

    /// Whether a group reads a topic with retention by consumption, and so must not expire. Does not block.
    #[must_use]
    pub fn holds_queue(&self, group: &str) -> bool {
        let mut policies = self.stored_policies();
        if Defect::ExpireIdleGroups.is_injected() {
            std::sync::Arc::make_mut(&mut policies).levels = crate::node::layout::policies::LEVELS;
        }
        self.committed_by(group).iter().any(|(log, _)| {
            let topic = &log.id().topic;
            // An undefined policy may be that of a queue.
            policies.is_queue(topic) || policies.get(topic).undefined
        })
    }
}
