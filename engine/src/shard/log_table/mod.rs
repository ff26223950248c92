//! The logs of a shard: lookup, creation, deletion, and the queue of logs that have work.

mod handover;

use crate::config::LogOptions;
use crate::error::{AppendError, LogError, OperationError};
use crate::format::manifest::Edit;
use crate::id::{Epoch, LogId, Offset, RangeNumber, Seq, Topic};
use crate::log::lineage::Origin;
use crate::log::{Log, Meta, SharedLog};
use crate::manifest::ManifestError;
use crate::pending::Answer;
use crate::shard::context::{Context, Mailbox};
use crate::shard::protocol::{Admitted, LogNumber, LogResponse, OpenedLog};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::num::NonZeroU64;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use strandline_disk::Disk;

/// How many deleted logs are examined per turn.
const REAPED_PER_TURN: usize = 4;
/// More creations than this in a row, each within `BURST_GAP_NS` of the last, are a burst.
const BURST_LOGS: u32 = 16;
/// Concurrent creations of more logs than this count towards a burst too.
const BULK_LOGS: usize = 64;
const BURST_GAP_NS: u64 = 20_000_000;

/// The outcome of recording a new log in the manifest, with its incarnation.
pub(crate) type Created = (LogId, Result<NonZeroU64, ManifestError>);

struct Slot {
    /// That of its present or last log.
    number: LogNumber,
    log: Option<Box<Log<Admitted>>>,
    scheduled: bool,
}

/// Slots are reused, but numbers are not: a late request for a freed log finds a deleted placeholder.
pub(crate) struct LogTable {
    slots: Vec<Slot>,
    /// The next number of each free slot.
    free: Vec<LogNumber>,
    placeholder: Box<Log<Admitted>>,
    numbers: BTreeMap<LogId, LogNumber>,
    creating: HashMap<LogId, (LogOptions, Vec<Answer<LogResponse>>)>,
    /// Consecutive creations, and the time of the last.
    streak: (u32, u64),
    /// Consecutive creations, however many were concurrent.
    recent: usize,
    /// Deleted logs, with the state that callers' handles keep alive.
    deleted: VecDeque<(LogNumber, Weak<SharedLog>)>,
    /// The scheduled slots.
    ready: VecDeque<usize>,
    mailbox: Mailbox<Created>,
}

impl std::ops::Index<LogNumber> for LogTable {
    type Output = Log<Admitted>;

    #[inline]
    fn index(&self, number: LogNumber) -> &Log<Admitted> {
        match &self.slots[number.slot()] {
            Slot { number: own, log: Some(log), .. } if *own == number => log,
            _ => &self.placeholder,
        }
    }
}

impl std::ops::IndexMut<LogNumber> for LogTable {
    #[inline]
    fn index_mut(&mut self, number: LogNumber) -> &mut Log<Admitted> {
        match &mut self.slots[number.slot()] {
            Slot { number: own, log: Some(log), .. } if *own == number => log,
            _ => &mut self.placeholder,
        }
    }
}

impl LogTable {
    pub(crate) fn new() -> LogTable {
        let id = LogId { topic: Topic::new("deleted").expect("a valid name"), partition: RangeNumber::default() };
        let mut placeholder = Box::new(Log::new(id, Meta::default(), None));
        placeholder.delete();
        let (slots, numbers, creating, streak, deleted, ready, mailbox) = Default::default();
        LogTable { slots, free: Vec::new(), recent: 0, placeholder, numbers, creating, streak, deleted, ready, mailbox }
    }

    /// The number of each slot. This visits them all.
    pub(crate) fn numbers(&self) -> std::vec::IntoIter<LogNumber> {
        Vec::from_iter(self.slots.iter().map(|slot| slot.number)).into_iter()
    }

    pub(crate) fn slots(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn number_in(&self, slot: usize) -> LogNumber {
        self.slots[slot].number
    }

    fn add_slot(&mut self) -> LogNumber {
        let number = LogNumber(self.slots.len());
        self.slots.push(Slot { number, log: None, scheduled: false });
        number
    }

    fn place(&mut self, number: LogNumber, log: Box<Log<Admitted>>) {
        self.numbers.insert(log.id.clone(), number);
        let slot = &mut self.slots[number.slot()];
        assert!(slot.log.replace(log).is_none(), "two logs share a slot");
        slot.number = number;
    }

    /// The number of live logs.
    pub(crate) fn len(&self) -> usize {
        self.numbers.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Log<Admitted>> {
        self.slots.iter().filter_map(|slot| slot.log.as_deref())
    }

    /// The logs of one topic, or all.
    pub(crate) fn ids(&self, topic: Option<Topic>) -> Vec<LogId> {
        let Some(topic) = topic else { return self.numbers.keys().cloned().collect() };
        let from = self.numbers.range(LogId { topic: topic.clone(), partition: RangeNumber::default() }..);
        from.map(|(id, _)| id).take_while(|id| id.topic == topic).cloned().collect()
    }

    pub(crate) fn find(&self, id: &LogId) -> Result<LogNumber, OperationError> {
        self.numbers.get(id).copied().ok_or_else(|| OperationError::NoSuchLog { log: id.clone() })
    }

    pub(crate) fn insert(&mut self, log: Box<Log<Admitted>>) -> LogNumber {
        log.shared.set_end_known(log.health.unreadable().is_none());
        let number = self.free.pop().unwrap_or_else(|| self.add_slot());
        self.place(number, log);
        number
    }

    /// Queues a log for the event loop to run its operations and stage its appends.
    #[inline]
    pub(crate) fn schedule(&mut self, number: LogNumber) {
        if !std::mem::replace(&mut self.slots[number.slot()].scheduled, true) {
            self.ready.push_back(number.slot());
        }
    }

    /// Schedules a log if an operation is waiting on it.
    pub(crate) fn wake_operations(&mut self, number: LogNumber) {
        if self[number].gate.has_waiting() {
            self.schedule(number);
        }
    }

    pub(crate) fn scheduled(&self) -> usize {
        self.ready.len()
    }

    pub(crate) fn all_scheduled(&self) -> Vec<LogNumber> {
        self.ready.iter().map(|slot| self.number_in(*slot)).collect()
    }

    pub(crate) fn pop_scheduled(&mut self) -> Option<LogNumber> {
        let slot = &mut self.slots[self.ready.pop_front()?];
        slot.scheduled = false;
        Some(slot.number)
    }

    /// Rejects a log's queued appends after the first `kept`.
    pub(crate) fn reject_queued<D>(&mut self, cx: &Context<D>, number: LogNumber, kept: usize, error: &AppendError) {
        self[number].reject_queued(kept, error, &cx.queue.counters.lost, &mut cx.ledger());
        self.wake_operations(number);
    }

    /// Opens a log, or starts creating it. Returns its number if it exists.
    pub(crate) fn open<D: Disk>(
        &mut self,
        cx: &Context<D>,
        id: LogId,
        options: LogOptions,
        reply: Answer<LogResponse>,
    ) -> Option<LogNumber> {
        if let Err(error) = cx.config.check_log(&options) {
            reply.give(Err(LogError::Options(error)));
        } else if let Some(&number) = self.numbers.get(&id) {
            let log = &mut self[number];
            log.options.segment_bytes = options.segment_bytes.or(log.options.segment_bytes);
            log.options.segment_max_age = options.segment_max_age.or(log.options.segment_max_age);
            reply.give(Ok(OpenedLog { number, shared: log.shared.clone() }));
            return Some(number);
        } else if let Some((_, waiting)) = self.creating.get_mut(&id) {
            waiting.push(reply);
        } else if cx.common.reserve_log_slot(cx.config.logs_max) {
            self.creating.insert(id.clone(), (options, vec![reply]));
            let mut edits = vec![Edit::LogCreated { log: id.clone() }];
            if options.begins_at > Offset(0) {
                edits.push(Edit::StartOffset { log: id.clone(), start: options.begins_at, epoch: Epoch(0) });
            }
            let incarnation = NonZeroU64::MIN | cx.disk.random() as u64;
            edits.push(Edit::Incarnation { log: id.clone(), id: incarnation });
            // Must be durable first: the edit of the log's first segment refers to it.
            let durable = cx.edits.submit(edits);
            cx.spawn(&self.mailbox, async move { (id, durable.await.map(|()| incarnation)) });
        } else {
            reply.give(Err(LogError::TooManyLogs { limit: cx.config.logs_max }));
        }
        None
    }

    pub(crate) fn completion(&self) -> Option<Created> {
        self.mailbox.take()
    }

    /// Adds a log that the manifest has recorded. Its callers wait on until [`LogTable::finish_creation`].
    pub(crate) fn complete<D>(&mut self, cx: &Context<D>, (id, result): Created) -> Option<LogNumber> {
        let error = match result {
            Ok(incarnation) => {
                let options = self.creating.get(&id).map(|(options, _)| *options).unwrap_or_default();
                let log = Log::new(id, Meta::new(options.begins_at, Epoch(0), None, None), Seq::new(0));
                cx.common.log_changes.note(Some(&log.id.topic));
                let log_changes = cx.common.log_changes.count();
                log.shared.lineage.begin(
                    Origin {
                        store: cx.store,
                        store_incarnation: cx.store_incarnation,
                        incarnation: Some(incarnation),
                        log_changes,
                    },
                    Epoch(0),
                );
                return Some(self.insert(Box::new(Log { options, ..log })));
            }
            Err(ManifestError::Disk(source) | ManifestError::ReadOnly(source)) => LogError::Manifest(source),
            Err(ManifestError::Full { needed, room }) => LogError::ManifestFull { needed, room },
            Err(ManifestError::Gone) => LogError::ShardGone,
        };
        cx.common.release_log_slot(&id.topic);
        self.respond(&id, &Err(error));
        None
    }

    /// Counts a creation, and returns whether it is one of many that a caller makes.
    pub(crate) fn extends_burst(&mut self, number: LogNumber, now_ns: u64) -> bool {
        let topic = &self[number].id.topic;
        if (BURST_LOGS as usize..=BULK_LOGS).contains(&self.creating.len())
            && self.creating.keys().any(|id| id.topic != *topic)
        {
            self.streak = (BURST_LOGS + 1, now_ns);
        }
        let (count, last_ns) = self.streak;
        self.recent = if now_ns <= last_ns + BURST_GAP_NS { self.recent + 1 } else { 1 };
        let is_bulk = self.creating.len().max(self.recent) > BULK_LOGS || count > BURST_LOGS;
        let follows = now_ns <= last_ns + BURST_GAP_NS && (self.creating.len() == 1 || is_bulk);
        self.streak = (if follows { count.saturating_add(1) } else { 1 }, now_ns);
        self.streak.0 > BURST_LOGS
    }

    /// Hands a new log to its callers, normally once its first segment is prepared, so that their first append is fast.
    pub(crate) fn finish_creation(&mut self, number: LogNumber) {
        let shared = self[number].shared.clone();
        self.respond(&shared.id.clone(), &Ok(OpenedLog { number, shared }));
    }

    fn respond(&mut self, id: &LogId, result: &LogResponse) {
        for reply in self.creating.remove(id).into_iter().flat_map(|(_, waiting)| waiting) {
            reply.give(result.clone());
        }
    }

    /// Frees the name of a deleted log. Its memory is freed by [`LogTable::reap`].
    pub(crate) fn remove(&mut self, number: LogNumber) {
        let log = &mut self[number];
        // From here on only callers' handles hold the old shared state.
        let shared = std::mem::replace(&mut log.shared, Arc::new(SharedLog::new(log.id.clone())));
        log.shared.close();
        self.numbers.remove(&shared.id);
        self.deleted.push_back((number, Arc::downgrade(&shared)));
    }

    /// Frees a few deleted logs that have no handles and no work left, and returns their numbers.
    #[inline]
    pub(crate) fn reap(&mut self, is_in_use: impl Fn(LogNumber) -> bool) -> Vec<LogNumber> {
        let mut freed = Vec::new();
        for _ in 0..self.deleted.len().min(REAPED_PER_TURN) {
            let Some((number, handles)) = self.deleted.pop_front() else { break };
            let has_handles = handles.strong_count() > 0;
            // Makes commands visible that were queued through the last handle.
            std::sync::atomic::fence(Ordering::Acquire);
            if has_handles || self.has_work(number) || is_in_use(number) {
                self.deleted.push_back((number, handles));
            } else {
                self.slots[number.slot()].log = None;
                self.free.extend(number.successor());
                freed.push(number);
            }
        }
        freed
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn check_invariants(&self) {
        for (number, Slot { log, scheduled, .. }) in self.numbers().zip(&self.slots) {
            let queued = self.ready.iter().filter(|ready| **ready == number.slot()).count();
            assert_eq!(queued, usize::from(*scheduled), "log {} is not queued as marked", number.slot());
            let Some(log) = log else { continue };
            let is_named = self.numbers.get(&log.id) == Some(&number);
            let is_deleted = self.deleted.iter().any(|(deleted, _)| *deleted == number);
            assert!(is_named != is_deleted, "{} must be either named or awaiting its release", log.id);
            assert!(is_named || log.meta.is_deleted(), "{} has lost its name", log.id);
            let bounds = log.shared.bounds();
            assert!(bounds.end <= log.appends.durable_end(), "{} shows records that are not durable", log.id);
        }
        assert!(self.numbers.values().all(|number| self.slots[number.slot()].log.is_some()), "a named log was freed");
    }

    fn has_work(&self, number: LogNumber) -> bool {
        let Log { appends, gate, .. } = &self[number];
        let writes = appends.has_queued() || appends.has_waiters() || appends.has_io() || appends.expects_flush();
        writes
            || self[number].has_backlog()
            || gate.has_background_tasks()
            || gate.is_exclusive()
            || gate.has_waiting()
            || self.slots[number.slot()].scheduled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_freed_log_reads_as_deleted_and_its_number_is_not_reused() {
        let id = |name| LogId { topic: Topic::new(name).expect("a name"), partition: RangeNumber::default() };
        let (mut logs, log) = (LogTable::new(), |name| Box::new(Log::new(id(name), Meta::default(), None)));
        let [first, _] = ["a", "b"].map(|name| logs.insert(log(name)));
        assert_eq!(logs.reap(|_| false), [], "live logs stay");
        let handle = logs[first].shared.clone();
        logs[first].delete();
        logs.remove(first);
        assert_eq!(logs.reap(|_| false), [], "a caller holds it");
        drop(handle);
        assert_eq!(logs.reap(|_| false), [first]);
        assert!(logs[first].meta.is_deleted());
        assert_eq!((logs.iter().count(), logs.insert(log("a"))), (1, LogNumber(0).successor().expect("a number")));
    }
}
