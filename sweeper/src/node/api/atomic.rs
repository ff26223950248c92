//! Plans an atomic write, runs it, and says what its replicas have to confirm.

use super::offsets::{Change, check_group_name};
use super::{Node, Table};
use crate::node::atomic::Credit;
use crate::node::atomic::{Addition, CheckError, Write, WriteError, WriteResult};
use crate::node::drive::{Author, Committed, Drive};
use crate::node::error::{NodeError, Reason, Result};
use crate::node::replication::{Confirmation, Linker, Member, Replication};
use crate::node::rows::{Row, batch_of, batches_of};
use crate::node::topic::{check_leader, check_undeleted};
use futures_channel::oneshot;
use futures_util::FutureExt;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use strandline::outlined::boxed_send;
use strandline::pending::block_on;
use strandline::{AppendError, Batch, Log, Offset, StoredRole};

const RETRY_DELAY: Duration = Duration::from_millis(2);

/// A group, a partition and the offset that it must have there.
type ExpectedCommit = (String, Log, Option<u64>);

/// The changes and conditions of an atomic write. A row without a value is absent.
#[derive(Debug, Default)]
pub struct AtomicChanges {
    /// The batches to append.
    pub appends: Vec<(Log, Batch)>,
    /// The rows to put or delete.
    pub rows: Vec<(Table, Row)>,
    /// The offsets to commit, each with its group.
    pub commits: Vec<(String, Log, i64)>,
    /// The offsets at which logs must end.
    pub expected_ends: Vec<(Log, u64)>,
    /// The rows that tables must have.
    pub expected_rows: Vec<(Table, Row)>,
    /// The offsets that groups must have committed.
    pub expected_commits: Vec<ExpectedCommit>,
    /// The epochs in which the node must lead logs that the write changes.
    pub expected_epochs: Vec<(Log, u64)>,
    /// Rows of one table that record where the appends went.
    pub receipts: Option<(Table, Vec<Receipt>)>,
    /// The job that the write finishes. Like a commit, that pays for output to a full queue or disk.
    pub finished_job: Option<FinishedJob>,
}

/// A job that a worker has finished.
#[derive(Clone, Debug)]
pub struct FinishedJob {
    /// The worker's group.
    pub group: String,
    /// The job's partition.
    pub log: Log,
    /// The size of its record.
    pub bytes: u64,
}

/// A row whose value is `prefix`, followed by the first offset of each of some appends as 8 big-endian bytes.
#[derive(Clone, Debug)]
pub struct Receipt {
    /// The row's key.
    pub key: Vec<u8>,
    /// The start of the row's value.
    pub prefix: Vec<u8>,
    /// Its indexes among the write's appends.
    pub appends: Range<usize>,
}

/// Receipts with their table's log and its index.
struct PlannedReceipts {
    receipts: Vec<Receipt>,
    log: Log,
    index: usize,
    /// For each append: the index of its log, and how many of the write's records precede it there.
    appends: Vec<(usize, u64)>,
}

impl PlannedReceipts {
    /// Returns their part of the write, and adds that to the `spans`.
    fn part(&self, spans: &mut [Range<u64>]) -> Result<(usize, Batch)> {
        let mut rows = Vec::new();
        for Receipt { key, prefix, appends } in &self.receipts {
            let mut value = prefix.clone();
            for (index, preceding) in &self.appends[appends.clone()] {
                value.extend((spans[*index].start + preceding).to_be_bytes());
            }
            rows.push((key.clone(), Some(value)));
        }
        let batch = self.log.prepare_reserved(batch_of(&self.log, &rows)?)?;
        spans[self.index].end += rows.len() as u64;
        Ok((self.index, batch))
    }
}

impl AtomicChanges {
    fn logs(&self) -> impl Iterator<Item = &Log> {
        let appended = self.appends.iter().map(|(log, _)| log);
        let tables = self.rows.iter().chain(&self.expected_rows).map(|(table, _)| table.log());
        let committed = self.commits.iter().map(|(_, log, _)| log);
        let ends = self.expected_ends.iter().map(|(log, _)| log);
        let tables = tables.chain(self.receipts.iter().map(|(table, _)| table.log()));
        appended.chain(tables).chain(committed).chain(ends).chain(self.expected_commits.iter().map(|(_, log, _)| log))
    }
}

/// The offsets of the appends or a conflict. Either holds only once the replicas have confirmed it.
pub(crate) type Written = (Result<Vec<Range<u64>>>, Confirmation);

/// Distinct logs, each with an index.
#[derive(Default)]
struct Logs {
    all: Vec<Log>,
    indexes: BTreeMap<usize, usize>,
}

impl Logs {
    fn index(&mut self, log: &Log) -> usize {
        *self.indexes.entry(log.handle_id()).or_insert_with(|| {
            self.all.push(log.clone());
            self.all.len() - 1
        })
    }
}

#[derive(Default)]
struct Plan {
    /// The logs to reserve, and the partitions that have a role.
    logs: Logs,
    replicated: Logs,
    parts: Vec<(usize, Batch)>,
    read_keys: Vec<(usize, Vec<u8>)>,
    changed_keys: Vec<(usize, Vec<u8>)>,
    /// The partitions whose offsets or links it reads or changes.
    offsets: Vec<(Drive, Change)>,
    /// One for each replicated partition, if the write needs links.
    members: Vec<Member>,
    only_deletes: bool,
    receipts: Option<PlannedReceipts>,
}

/// What is checked while nothing else can change the tables or the offsets.
struct Conditions {
    replication: Arc<Replication>,
    offsets: Vec<(Drive, Change)>,
    rows: Vec<(Table, Row)>,
    commits: Vec<(Drive, ExpectedCommit)>,
    epochs: Vec<(Log, u64)>,
}

impl Node {
    /// The drive of a log, which must be of this node and online.
    pub(super) fn online_drive_of(&self, log: &Log) -> Result<Drive> {
        check_undeleted(log)?;
        let drive = self.controller.drives().iter().find(|drive| drive.store.owns(log)).cloned();
        let drive = drive.ok_or_else(|| match log.is_available() {
            true => Reason::NoSuchTopic
                .because(format!("no topic matches: partition {} is not of this store; open it again", log.id())),
            false => Reason::DriveOffline.because(format!("the drive of partition {} is offline", log.id())),
        })?;
        if !drive.store.is_available() {
            return Err(drive.offline());
        }
        Ok(drive)
    }

    /// Durably makes all changes or none. The batches are built and encrypted on the caller's thread.
    pub async fn write(&self, mut changes: AtomicChanges) -> Result<Written> {
        let appends = changes.appends.len();
        changes.logs().try_for_each(check_undeleted)?;
        self.check_placement(changes.logs())?;
        let effects = Vec::from_iter(
            changes.commits.iter().map(|(group, log, offset)| self.queue_effect(group, log, Some(*offset))),
        );
        let mut plan = plan_records(&mut changes)?;
        let mut confirmation = self.replication().confirmation();
        for log in &plan.replicated.all {
            confirmation.add(log)?;
        }
        if !plan.only_deletes {
            confirmation.require_copies()?;
        }
        let has_one_part = plan.has_one_replicated_part(&changes);
        if !has_one_part && !plan.replicated.all.is_empty() {
            boxed_send(self.plan_links(&mut plan, &changes)).await?;
        }
        self.plan_commits(&mut plan, &changes).await?;
        let members = std::mem::take(&mut plan.members);
        let linker = if members.is_empty() { None } else { Some(Linker::new(self.replication().clone(), members)?) };
        match self.run_write(plan, changes, linker.clone()).await {
            Ok(mut offsets) => {
                self.apply_queue_effects(effects).await?;
                offsets.truncate(appends);
                let confirmation = match linker {
                    Some(linker) => linker.complete(confirmation),
                    None if has_one_part => confirmation.of_records(),
                    None => confirmation.of_everything(),
                };
                Ok((Ok(offsets), confirmation))
            }
            // The next read has to show the cause of a conflict.
            conflict @ Err(NodeError::Refused(Reason::Conflict, _)) => Ok((conflict, confirmation.of_everything())),
            Err(error) => Err(error),
        }
    }

    async fn plan_links(&self, plan: &mut Plan, changes: &AtomicChanges) -> Result<()> {
        if plan.parts.is_empty() && changes.commits.is_empty() {
            return Ok(());
        }
        for log in plan.replicated.all.clone() {
            let Some(term) = self.replication().term_of(&log)? else { continue };
            let drive = self.online_drive_of(&log)?;
            let offsets = plan.add_offsets_of(&drive, &log).await?;
            let index = plan.logs.indexes.get(&log.handle_id()).copied();
            plan.members.push(Member {
                term,
                drive,
                index,
                offsets: (offsets, plan.logs.all[offsets].clone()),
                groups: Vec::new(),
            });
        }
        Ok(())
    }

    async fn plan_commits(&self, plan: &mut Plan, changes: &AtomicChanges) -> Result<()> {
        let commits = changes.commits.iter().map(|(group, log, offset)| (group, log, Some(*offset)));
        let reads = changes.expected_commits.iter().map(|(group, log, _)| (group, log, None));
        let mut rows = BTreeMap::<usize, Vec<Row>>::new();
        // A consumer expects and commits the same position, which needs these checks once.
        let mut last: Option<(&String, &Log, usize)> = None;
        for (group, log, offset) in Vec::from_iter(reads.chain(commits)) {
            if last.is_none_or(|(other, ..)| other != group) {
                check_group_name(group)?;
                self.check_group_limit(group)?;
            }
            let drive = self.check_change(group, log, offset.is_some())?;
            let index = match last {
                Some((_, other, index)) if other.is_same(log) => index,
                _ => plan.add_offsets_of(&drive, log).await?,
            };
            last = Some((group, log, index));
            let change = (log.clone(), offset.map(Committed::new));
            let row = drive.position_row(group, &change, Author::Consumer).await;
            let keys = if offset.is_some() { &mut plan.changed_keys } else { &mut plan.read_keys };
            keys.push((index, row.0.clone()));
            let member = plan.replicated.indexes.get(&log.handle_id()).and_then(|index| plan.members.get_mut(*index));
            if let Some(member) = member {
                member.groups.push((group.clone(), change.1.map(|new| drive.corrected(group, log, new).offset)));
            } else if offset.is_some() {
                rows.entry(index).or_default().push(row);
            }
        }
        for (index, rows) in rows {
            let log = &plan.logs.all[index];
            for batch in batches_of(log, &rows)? {
                plan.parts.push((index, log.prepare_reserved(batch)?));
            }
        }
        Ok(())
    }

    async fn run_write(
        &self,
        mut plan: Plan,
        changes: AtomicChanges,
        linker: Option<Arc<Linker>>,
    ) -> Result<Vec<Range<u64>>> {
        let expected_ends =
            changes.expected_ends.iter().map(|(log, end)| (plan.logs.index(log), Offset(*end))).collect();
        let Plan { logs, replicated, parts, read_keys, changed_keys, offsets, only_deletes, receipts, .. } = plan;
        self.open_intent_logs(&logs.all).await?;
        let mut commits = Vec::new();
        for expected in changes.expected_commits {
            commits.push((self.controller.drive_of(expected.1.id())?, expected));
        }
        let notified = if linker.is_none() && !changes.commits.is_empty() { replicated.all } else { Vec::new() };
        let conditions = Arc::new(Conditions {
            replication: self.replication().clone(),
            offsets,
            rows: changes.expected_rows,
            commits,
            epochs: changes.expected_epochs,
        });
        let own = conditions.clone();
        let holds_now = move || matches!(own.check().now_or_never(), Some(Ok(true)));
        // Replicas must not learn of a commit before it is applied.
        let may_run_alone = linker.is_none() && receipts.is_none() && notified.is_empty();
        let own = conditions.clone();
        let is_combined = receipts.as_ref().is_some_and(|planned| planned.receipts.len() > 1);
        let check = move |spans: Option<&[Range<u64>]>| -> std::result::Result<_, CheckError> {
            if !block_on(own.check())? {
                return Ok(None);
            }
            let Some(spans) = spans else { return Ok(Some(Addition::default())) };
            let mut spans = spans.to_vec();
            // Nothing may fail after the links are made.
            let receipts = receipts.as_ref().map(|receipts| receipts.part(&mut spans)).transpose()?;
            let mut addition = match &linker {
                Some(linker) => linker.link(&spans)?,
                None => Some(Addition::default()),
            };
            if let Some(addition) = &mut addition {
                addition.parts.splice(..0, receipts);
            }
            Ok(addition)
        };
        let waiting = Arc::new(());
        let caller = Arc::downgrade(&waiting);
        let write = Write {
            logs: logs.all,
            consumed: changes.commits.iter().map(|(_, log, _)| log.clone()).collect(),
            parts,
            expected_ends,
            read_keys,
            changed_keys,
            check: Box::new(check),
            holds_now: may_run_alone.then(|| Box::new(holds_now) as _),
            credit: Credit::default(),
            only_deletes,
            is_combined,
            done: Box::new(drop),
            caller,
        };
        self.submit_write(write, &conditions, &changes.commits, changes.finished_job.as_ref(), &notified).await
    }

    /// Repeats a write until a round has decided it. The replicas of the `notified` logs then get their offsets.
    async fn submit_write(
        &self,
        mut write: Write,
        conditions: &Conditions,
        commits: &[(String, Log, i64)],
        job: Option<&FinishedJob>,
        notified: &[Log],
    ) -> Result<Vec<Range<u64>>> {
        loop {
            let (sender, receiver) = oneshot::channel::<WriteResult>();
            let notified = notified.to_vec();
            let mut releases = Vec::new();
            for (_, log, _) in commits {
                releases.extend(self.controller.drive_of(log.id())?.release_later([log].into_iter()));
            }
            write.done = Box::new(move |result| {
                for log in notified {
                    log.note_commit();
                }
                for release in releases {
                    release();
                }
                _ = sender.send(result);
            });
            self.controller.write_atomically(write)?;
            write = match receiver.await.map_err(|_| AppendError::Closed)? {
                Ok(offsets) => {
                    for (drive, _) in &conditions.offsets {
                        // After an error, the drive's own thread reads them.
                        _ = drive.apply_offsets().await;
                    }
                    return Ok(offsets);
                }
                Err(WriteError::NotReady(write)) => *write,
                Err(WriteError::NoRoom(refused, error)) => {
                    write = *refused;
                    if write.credit.is_empty() {
                        let bytes = write.payload_bytes() as u64;
                        write.credit = boxed_send(self.credit_for(commits, job, bytes)).await;
                        if !write.credit.is_empty() {
                            continue;
                        }
                    }
                    return Err(error.into());
                }
                Err(WriteError::Refused(AppendError::OutOfSync { log, expected, end })) => {
                    return Err(Reason::Conflict.because(format!("log {log} ends at {end}, not at {expected}")));
                }
                Err(WriteError::Refused(error)) => return Err(error.into()),
                Err(WriteError::Check(error)) => return Err(*error.downcast().expect("the check's own error")),
                Err(WriteError::InDoubt(error)) => {
                    return Err(Reason::Unconfirmed.because(format!("an atomic write was interrupted ({error})")));
                }
            };
            // An ordinary commit of its group goes first, or a correction of the offsets has begun.
            self.replication().sleep(RETRY_DELAY).await;
            for (drive, change) in &conditions.offsets {
                offsets_log(drive, change).await?;
            }
        }
    }

    /// The first write on a drive creates that drive's intent log.
    async fn open_intent_logs(&self, logs: &[Log]) -> Result<()> {
        let mut checked: Vec<Drive> = Vec::new();
        for log in logs {
            if !checked.iter().any(|drive| drive.store.owns(log)) {
                checked.push(self.online_drive_of(log)?);
            }
        }
        for drive in checked.iter().filter(|drive| !drive.intents().is_open()) {
            boxed_send(drive.call_in_order(Drive::create_intent_log)).await?;
        }
        Ok(())
    }
}

/// Plans everything but the commits.
fn plan_records(changes: &mut AtomicChanges) -> Result<Plan> {
    let only_deletes = changes.appends.is_empty() && changes.rows.iter().all(|(_, (_, value))| value.is_none());
    let mut plan = Plan { only_deletes, ..Plan::default() };
    for (log, batch) in changes.appends.drain(..) {
        plan.parts.push((plan.logs.index(&log), log.prepare_reserved(batch)?));
    }
    if let Some((table, receipts)) = changes.receipts.take() {
        plan.add_receipts(table.log(), receipts);
    }
    let mut rows = BTreeMap::<usize, Vec<Row>>::new();
    for (table, row) in changes.rows.drain(..) {
        let index = plan.logs.index(table.log());
        plan.changed_keys.push((index, row.0.clone()));
        rows.entry(index).or_default().push(row);
    }
    // The rows of one table are one batch, so that they appear together.
    for (index, rows) in rows {
        let log = &plan.logs.all[index];
        plan.parts.push((index, log.prepare_reserved(batch_of(log, &rows)?)?));
    }
    for (table, (key, _)) in &changes.expected_rows {
        plan.read_keys.push((plan.logs.index(table.log()), key.clone()));
    }
    for (log, _) in &changes.expected_ends {
        plan.logs.index(log);
    }
    let inputs =
        changes.commits.iter().map(|(_, log, _)| log).chain(changes.expected_commits.iter().map(|(_, log, _)| log));
    for log in plan.logs.all.iter().chain(inputs).filter(|log| log.stored_role().is_some()) {
        plan.replicated.index(log);
    }
    Ok(plan)
}

impl Plan {
    /// Call it while the parts are only the appends.
    fn add_receipts(&mut self, log: &Log, receipts: Vec<Receipt>) {
        let mut counts = BTreeMap::<usize, u64>::new();
        let mut appends = Vec::new();
        for (index, batch) in &self.parts {
            let count = counts.entry(*index).or_default();
            appends.push((*index, *count));
            *count += u64::from(batch.record_count());
        }
        let index = self.logs.index(log);
        self.changed_keys.extend(receipts.iter().map(|receipt| (index, receipt.key.clone())));
        self.receipts = Some(PlannedReceipts { receipts, log: log.clone(), index, appends });
    }

    /// Whether the replicas get a single batch of it, which is whole or absent by itself.
    fn has_one_replicated_part(&self, changes: &AtomicChanges) -> bool {
        let [only] = &self.replicated.all[..] else { return false };
        let parts = self.parts.iter().filter(|(index, _)| self.logs.all[*index].is_same(only));
        parts.count() == 1
            && self.receipts.is_none()
            && changes.commits.is_empty()
            && changes.expected_commits.is_empty()
    }

    /// Returns the index of the log that holds a partition's offsets.
    async fn add_offsets_of(&mut self, drive: &Drive, log: &Log) -> Result<usize> {
        let change = (log.clone(), None);
        let index = self.logs.index(&offsets_log(drive, &change).await?);
        self.offsets.push((drive.clone(), change));
        Ok(index)
    }
}

/// A drive's log of offsets, once it can take a change.
async fn offsets_log(drive: &Drive, change: &Change) -> Result<Log> {
    loop {
        if let Some(log) = drive.offsets_log(std::slice::from_ref(change))? {
            return Ok(log);
        }
        boxed_send(drive.store.unless_offline(drive.prepare_offsets_async()))
            .await
            .ok_or_else(|| drive.offline())??;
    }
}

impl Conditions {
    /// Returns false if the offsets have to be corrected first.
    async fn check(&self) -> Result<bool> {
        for &(ref log, epoch) in &self.epochs {
            if log.stored_role() != Some(StoredRole { epoch, is_replica: false }) {
                return Err(Reason::NotLeader.because(format!("log {} does not lead epoch {epoch} here", log.id())));
            }
        }
        for rows in self.rows.chunk_by(|(one, _), (other, _)| one.log().is_same(other.log())) {
            let values = rows[0].0.latest(rows.iter().map(|(_, (key, _))| key.as_slice())).await?;
            if let Some((table, (key, _))) = rows.iter().find(|(_, (key, expected))| values[&key[..]] != *expected) {
                let topic = &table.log().id().topic;
                return Err(Reason::Conflict
                    .because(format!("key \"{}\" of table {topic} has another value", key.escape_ascii())));
            }
        }
        for (drive, change @ (log, _)) in &self.offsets {
            check_leader(log)?;
            if drive.offsets_log(std::slice::from_ref(change))?.is_none() {
                return Ok(false);
            }
        }
        for (drive, (group, log, expected)) in &self.commits {
            // In this order, a commit that takes effect meanwhile is seen.
            let pending = self.replication.last_commit(log, group);
            drive.apply_offsets().await?;
            let offset = pending.or_else(|| drive.committed(group, log.id()).map(|row| row.offset));
            if offset.and_then(|offset| u64::try_from(offset).ok()) != *expected {
                return Err(Reason::Conflict
                    .because(format!("group {group:?} has committed another offset in log {}", log.id())));
            }
        }
        Ok(true)
    }
}
