//! Takes snapshots, which hard-link each log's segments as of one point in time.

use super::audited::{AuditEvent, Audited};
use super::store::Store;
use crate::error::{OperationError, SnapshotError};
use crate::id::{LogId, Offset};
use crate::layout;
use crate::manifest::state::{LogRecord, Stage};
use crate::pending::{Answer, Pending, pair};
use crate::shard::protocol::{
    Class, Command, Linked, Operation, OperationResult, Sealed, SnapshotAnswer, SnapshotRequest,
};
use std::collections::BTreeMap;
use strandline_disk::Name;

/// The longest name of a snapshot, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// How many logs are sealed and linked at once.
const LOGS_AT_ONCE: usize = 16;

/// A log, with the results of sealing its active segment and of linking its rolled segments.
type LinkedLog = (LogId, OperationResult<Sealed>, OperationResult<Linked>);

/// The result of [`Store::snapshot`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The snapshot directory, relative to the store root.
    pub path: String,
    /// The number of logs included.
    pub logs: u64,
    /// The number of segments included.
    pub segments: u64,
    /// Total segment bytes, excluding header blocks, preallocation and padding.
    pub logical_bytes: u64,
    /// Omitted logs, with the reason.
    pub left_out: Vec<(LogId, OperationError)>,
    /// Partly included logs, with the offset at which the copy ends and the reason.
    pub cut_short: Vec<(LogId, Offset, OperationError)>,
}

impl Store {
    /// Snapshots all logs by sealing their active segments and hard-linking the files under `snapshots/NAME`. Only a
    /// manifest takes extra space until the store deletes the originals. Each log is captured at its own point in time.
    /// The store never changes or deletes a snapshot. Audited under `actor`.
    ///
    /// A log that cannot be linked is listed in [`Snapshot::left_out`]. One that has failed, or has a segment that is
    /// unreadable or lacks a footer, is included up to that point and listed in [`Snapshot::cut_short`]. If its oldest
    /// segments are unreadable, the copy starts after them.
    ///
    /// # Errors
    /// [`SnapshotError`]. A partial snapshot may remain, without its marker file.
    pub fn snapshot(&self, name: &str, actor: &str) -> Result<Audited<Snapshot>, SnapshotError> {
        let by_node = self.node.snapshot.get().and_then(|take| take(self, name, actor));
        by_node.unwrap_or_else(|| self.snapshot_now(name, actor))
    }

    /// Like [`Store::snapshot`], for a node that has paused its atomic writes.
    #[doc(hidden)]
    pub fn snapshot_now(&self, name: &str, actor: &str) -> Result<Audited<Snapshot>, SnapshotError> {
        self.audited(actor, || self.take_snapshot(name), |_| AuditEvent::SnapshotTaken { name: name.to_owned() })
    }

    fn take_snapshot(&self, text: &str) -> Result<Snapshot, SnapshotError> {
        let name = parse_name(text)?;
        self.snapshot_request(|answer| SnapshotRequest::Begin { name: name.clone(), answer })?;
        let path = format!("{}/{text}", layout::SNAPSHOTS_DIRECTORY);
        let (mut snapshot, mut logs) = (Snapshot { path, ..Snapshot::default() }, BTreeMap::new());
        let all: Vec<LogId> = self.inventory()?.into_values().flatten().map(|log| log.id).collect();
        for chunk in all.chunks(LOGS_AT_ONCE) {
            for (log, sealed, linked) in self.link(chunk, &name)? {
                match linked {
                    Ok(linked) => {
                        snapshot.count(&linked.record);
                        snapshot
                            .cut_short
                            .extend(linked.incomplete_reason(sealed).map(|why| (log.clone(), linked.end, why)));
                        logs.insert(log, linked.record);
                    }
                    Err(OperationError::NoSuchLog { .. }) => {} // It was deleted meanwhile.
                    Err(error @ (OperationError::Closed | OperationError::ShardGone)) => return Err(error.into()),
                    Err(error) => snapshot.left_out.push((log, error)),
                }
            }
        }
        self.snapshot_request(|answer| SnapshotRequest::End { name, logs, answer })?;
        Ok(snapshot)
    }

    /// Seals each log's active segment and then links its rolled segments.
    fn link(&self, logs: &[LogId], name: &Name) -> OperationResult<Vec<LinkedLog>> {
        let seal = |log: &LogId| self.log_request(log, |answer| Operation::Seal { at: None, answer });
        let sealing = logs.iter().map(seal).collect::<OperationResult<Vec<_>>>()?;
        let sealed: Vec<OperationResult<Sealed>> = sealing.into_iter().map(Pending::wait).collect();
        let link = |log: &LogId| self.log_request(log, |answer| Operation::Link { snapshot: name.clone(), answer });
        let linking = logs.iter().map(link).collect::<OperationResult<Vec<_>>>()?;
        let each = logs.iter().cloned().zip(sealed).zip(linking);
        Ok(each.map(|((log, sealed), linked)| (log, sealed, linked.wait())).collect())
    }

    /// Submits an operation to a log without creating the log.
    fn log_request<T>(
        &self,
        log: &LogId,
        operation: impl FnOnce(Answer<OperationResult<T>>) -> Operation,
    ) -> OperationResult<Pending<OperationResult<T>>> {
        let queue = self.queue_of(log);
        let (admitted, (answer, pending)) = (queue.try_admit(Class::Control)?, pair());
        queue.push(Command::OfLog { log: log.clone(), operation: operation(answer), admitted });
        Ok(pending)
    }

    fn snapshot_request(&self, build: impl FnOnce(Answer<SnapshotAnswer>) -> SnapshotRequest) -> SnapshotAnswer {
        let queue = self.manifest_queue();
        let (admitted, (answer, pending)) = (queue.try_admit(Class::Control)?, pair());
        queue.push(Command::Snapshot { request: build(answer), admitted });
        pending.wait()
    }
}

impl Snapshot {
    fn count(&mut self, log: &LogRecord) {
        self.logs += 1;
        self.segments += log.segments.len() as u64;
        let bytes = log.segments.values().map(|segment| match segment.stage {
            Stage::Sealed { closing, .. } => closing.logical_bytes,
            _ => 0,
        });
        self.logical_bytes += bytes.sum::<u64>();
    }
}

fn parse_name(text: &str) -> Result<Name, SnapshotError> {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let refused = || SnapshotError::Name { name: text.to_owned() };
    let is_plain = text.len() <= NAME_BYTES_MAX && !text.starts_with('.') && text.bytes().all(fits);
    Name::new(text).ok().filter(|_| is_plain).ok_or_else(refused)
}
