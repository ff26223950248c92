//! Takes snapshots, which hard-link each log's segments as of one point in time.

use super::audited::{AuditEvent, Audited};
use super::store::Store;
use crate::Log;
use crate::error::{OperationError, SnapshotError};
use crate::id::{Generation, LogId, Offset, SegmentId};
use crate::layout;
use crate::manifest::segment_map::SegmentMap;
use crate::manifest::state::{LogRecord, Stage};
use crate::pending::{Answer, Pending, block_on, pair};
use crate::remote::Location;
use crate::shard::protocol::{Class, Command, Operation, OperationResult, SnapshotRequest, SnapshotResponse};
use futures_util::future::join_all;
use std::collections::{BTreeMap, HashSet};
use strandline_disk::Name;

/// The longest name of a snapshot, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// How many logs are sealed and linked at once, and so share flushes.
const LOGS_AT_ONCE: usize = 128;

/// A snapshot whose logs are linked, and can still be linked again. It has no manifest yet.
#[derive(Debug)]
pub struct SnapshotDraft {
    name: Name,
    logs: BTreeMap<LogId, Captured>,
    /// Every file that was linked, including those that a later capture no longer has.
    files: HashSet<(SegmentId, Generation)>,
}

#[derive(Debug)]
struct Captured {
    /// It closes if the log is deleted, which tells the log from a later one of its name.
    handle: Option<Log>,
    record: OperationResult<LogRecord>,
    cut_short: Option<(Offset, OperationError)>,
}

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
        by_node.unwrap_or_else(|| self.finish_snapshot(name, self.begin_snapshot(name), actor))
    }

    /// The first step of [`Store::snapshot`], which links all logs.
    pub fn begin_snapshot(&self, name: &str) -> Result<SnapshotDraft, SnapshotError> {
        let name = parse_name(name)?;
        self.snapshot_request(|reply| SnapshotRequest::Begin { name: name.clone(), reply })?;
        self.update_snapshot(SnapshotDraft { name, logs: BTreeMap::new(), files: HashSet::new() }, &|_| false)
    }

    /// Drops the logs that were deleted since, and links the new ones and those for which `has_changed` holds.
    pub fn update_snapshot(
        &self,
        mut draft: SnapshotDraft,
        has_changed: &dyn Fn(&LogId) -> bool,
    ) -> Result<SnapshotDraft, SnapshotError> {
        draft.logs.retain(|_, captured| captured.record.is_ok() && captured.handle.as_ref().is_some_and(Log::is_open));
        let mut due = Vec::from_iter(block_on(self.list_logs())?.into_iter().map(|log| log.id));
        due.retain(|log| !draft.logs.contains_key(log) || has_changed(log));
        for chunk in due.chunks((self.config().outstanding_max / 4).clamp(1, LOGS_AT_ONCE)) {
            self.capture(chunk, &mut draft)?;
        }
        Ok(draft)
    }

    /// The last step of [`Store::snapshot`]. It also audits the failure of an earlier one.
    pub fn finish_snapshot(
        &self,
        name: &str,
        draft: Result<SnapshotDraft, SnapshotError>,
        actor: &str,
    ) -> Result<Audited<Snapshot>, SnapshotError> {
        self.audited(
            actor,
            || self.write_snapshot(draft?),
            |_, base| AuditEvent::SnapshotTaken { name: name.to_owned() }.record(base),
        )
    }

    fn write_snapshot(&self, draft: SnapshotDraft) -> Result<Snapshot, SnapshotError> {
        let SnapshotDraft { name, logs: captured, mut files } = draft;
        let path = format!("{}/{}", layout::SNAPSHOTS_DIRECTORY, name.as_str());
        let mut snapshot = Snapshot { path, ..Snapshot::default() };
        let mut logs = BTreeMap::new();
        for (log, Captured { record, cut_short, .. }) in captured {
            snapshot.cut_short.extend(cut_short.map(|(end, why)| (log.clone(), end, why)));
            match record {
                Ok(record) => {
                    snapshot.count(&record);
                    linked_files(&log, &record).for_each(|file| _ = files.remove(&file));
                    logs.insert(log, record);
                }
                Err(error) => snapshot.left_out.push((log, error)),
            }
        }
        let mut stale = Vec::from_iter(files);
        crate::outlined::sort(&mut stale);
        self.snapshot_request(|reply| SnapshotRequest::End { name, logs, stale, reply })?;
        Ok(snapshot)
    }

    /// Seals each log's active segment and then links its rolled segments.
    fn capture(&self, logs: &[LogId], draft: &mut SnapshotDraft) -> OperationResult<()> {
        let handles = block_on(join_all(logs.iter().map(|log| self.find_for_reading(&log.topic, log.partition))));
        let seal = |log: &LogId| self.log_request(log, |reply| Operation::Seal { at: None, reply });
        let sealing = logs.iter().map(seal).collect::<OperationResult<Vec<_>>>()?;
        let mut linking = Vec::new();
        for (log, sealed) in logs.iter().zip(sealing) {
            let sealed = sealed.wait();
            if let Err(error) = &sealed
                && is_shortage(error)
            {
                return Err(error.clone());
            }
            let earlier = draft.logs.remove(log).and_then(|captured| captured.record.ok());
            let earlier = earlier.map_or_else(SegmentMap::default, |record| record.segments);
            let link = |reply| Operation::Link { snapshot: draft.name.clone(), earlier, reply };
            linking.push((sealed, self.log_request(log, link)?));
        }
        for ((log, handle), (sealed, linked)) in logs.iter().zip(handles).zip(linking) {
            let handle = handle.ok().flatten();
            let captured = match linked.wait() {
                Ok(linked) => {
                    draft.files.extend(linked_files(log, &linked.record));
                    let cut_short = linked.incomplete_reason(sealed).map(|why| (linked.end, why));
                    if let Some((_, error)) = cut_short.as_ref().filter(|(_, why)| is_shortage(why)) {
                        return Err(error.clone());
                    }
                    Captured { handle, record: Ok(linked.record), cut_short }
                }
                Err(OperationError::NoSuchLog { .. }) => continue, // It was deleted meanwhile.
                Err(error @ (OperationError::Closed | OperationError::ShardGone)) => return Err(error),
                Err(error) if is_shortage(&error) => return Err(error),
                Err(error) => Captured { handle, record: Err(error), cut_short: None },
            };
            draft.logs.insert(log.clone(), captured);
        }
        Ok(())
    }

    /// Submits an operation to a log without creating the log.
    fn log_request<T>(
        &self,
        log: &LogId,
        operation: impl FnOnce(Answer<OperationResult<T>>) -> Operation,
    ) -> OperationResult<Pending<OperationResult<T>>> {
        let queue = self.queue_of(log);
        let (admitted, (reply, pending)) = (queue.try_admit(Class::Control)?, pair());
        queue.push(Command::OfLog { log: log.clone(), operation: operation(reply), admitted });
        Ok(pending)
    }

    fn snapshot_request(&self, build: impl FnOnce(Answer<SnapshotResponse>) -> SnapshotRequest) -> SnapshotResponse {
        let queue = self.manifest_queue();
        let (admitted, (reply, pending)) = (queue.try_admit(Class::Control)?, pair());
        queue.push(Command::Snapshot { request: build(reply), admitted });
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

/// A lack of descriptors says nothing about the log, so it fails the snapshot instead of leaving the log out.
fn is_shortage(error: &OperationError) -> bool {
    match error {
        OperationError::TooManyOpen { .. } => true,
        OperationError::LogFailed { failure, .. } => failure.source.is_out_of_descriptors(),
        _ => false,
    }
}

fn linked_files(log: &LogId, record: &LogRecord) -> impl Iterator<Item = (SegmentId, Generation)> {
    let local = record.segments.iter().filter(|(_, segment)| segment.tier.location != Location::Remote);
    local.map(|(seq, segment)| (SegmentId { log: log.clone(), seq: *seq }, segment.generation))
}

fn parse_name(text: &str) -> Result<Name, SnapshotError> {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let refused = || SnapshotError::Name { name: text.to_owned() };
    let is_plain = text.len() <= NAME_BYTES_MAX && !text.starts_with('.') && text.bytes().all(fits);
    Name::new(text).ok().filter(|_| is_plain).ok_or_else(refused)
}
