//! A group's unfinished jobs: which one runs next, what its outcome makes of it, and which rows that changes.
//!
//! It does no I/O. Times are Unix milliseconds, which the caller passes in.

use super::{JobId, QueueConfig};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_sweeper::node::jobs::{self, Job, Key, Phase};

/// A job that runs longer is parked if it keeps finished ones in the log.
const PARK_AFTER_MS: u64 = 250;
/// Tables are kept in memory. Further jobs stay in the log, and so count against its backlog limit.
const PARKED_BYTES_MAX: u64 = 64 << 20;

struct Slot {
    number: u32,
    job: Job,
    /// When it is run or moved to the dead letters, if it waits for that.
    due_ms: u64,
    /// When it may be parked.
    park_ms: u64,
}

#[derive(Default)]
pub(super) struct Book {
    has_ordered_keys: bool,
    slots: BTreeMap<JobId, Slot>,
    /// The slots from `slot_count` on are free too.
    free: BTreeSet<u32>,
    slot_count: u32,
    /// The jobs that wait for nothing but their time and a worker.
    runnable: BTreeSet<(u64, JobId)>,
    failed: BTreeSet<(u64, JobId)>,
    /// Partition, key and offset of the jobs whose order matters.
    keys: BTreeSet<(u32, u64, u64)>,
    /// The offsets of the jobs that are not parked, by partition.
    in_log: BTreeMap<u32, BTreeSet<u64>>,
    parked_bytes: u64,
    /// The rows to write. `None` deletes one.
    changes: BTreeMap<Key, Option<Vec<u8>>>,
}

fn after(now_ms: u64, delay: Duration) -> u64 {
    // The current millisecond has partly passed.
    now_ms
        .saturating_add(u64::try_from(delay.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX))
        .saturating_add(u64::from(!delay.is_zero()))
}

/// Whether a job may be what ends its process, so that its next attempt has to show that. Sharing the process would cost
/// other jobs their attempts, and running every interrupted job alone would stall the queue after each failover.
pub(super) fn must_run_alone(job: &Job, config: &QueueConfig) -> bool {
    job.interruptions >= 2 || (job.interruptions == 1 && job.attempts.saturating_add(1) >= config.attempts)
}

impl Book {
    /// Has no job yet. The slots that are `used` stay reserved for [`Book::restore`].
    pub(super) fn new(has_ordered_keys: bool, used: &BTreeSet<u32>) -> Book {
        let slot_count = used.last().map_or(0, |last| last + 1);
        let free = (0..slot_count).filter(|slot| !used.contains(slot)).collect();
        Book { has_ordered_keys, free, slot_count, ..Book::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn get(&self, id: JobId) -> Option<&Job> {
        self.slots.get(&id).map(|slot| &slot.job)
    }

    /// The job, if it is leased with this token.
    pub(super) fn leased(&self, id: JobId, token: u64) -> Option<&Job> {
        self.get(id).filter(|job| matches!(job.phase, Phase::Leased { token: own, .. } if own == token))
    }

    pub(super) fn record_key(&self, id: JobId) -> Key {
        Key::Record(self.slots[&id].number)
    }

    /// The rows that a job has.
    pub(super) fn keys_of(&self, id: JobId) -> Vec<Key> {
        let Slot { number, job, .. } = &self.slots[&id];
        [Key::Job(*number)].into_iter().chain(job.is_parked.then_some(Key::Record(*number))).collect()
    }

    pub(super) fn is_changed(&self, id: JobId) -> bool {
        self.changes.contains_key(&Key::Job(self.slots[&id].number))
    }

    pub(super) fn take_changes(&mut self) -> BTreeMap<Key, Option<Vec<u8>>> {
        std::mem::take(&mut self.changes)
    }

    /// Adds a stored job.
    pub(super) fn restore(&mut self, number: u32, job: Job, now_ms: u64) {
        let id = (job.partition, job.offset);
        if job.is_parked {
            self.parked_bytes += u64::from(job.bytes);
        } else {
            self.in_log.entry(id.0).or_default().insert(id.1);
        }
        let key = self.ordered_key(&job);
        let replaced = self.slots.insert(id, Slot { number, job, due_ms: 0, park_ms: now_ms + PARK_AFTER_MS });
        assert!(replaced.is_none(), "job {id:?} is begun once");
        if let Some(key) = key {
            let later = self.first_with_key(id.0, key).filter(|first| *first > id);
            assert!(later.is_none(), "the jobs of a key are added in order");
            self.keys.insert((id.0, key, id.1));
        }
        self.schedule(id);
    }

    /// Deletes the rows of a stored job that is not restored.
    pub(super) fn discard(&mut self, number: u32, job: &Job) {
        self.changes.insert(Key::Job(number), None);
        if job.is_parked {
            self.changes.insert(Key::Record(number), None);
        }
        self.free.insert(number);
    }

    /// Adds a new job.
    pub(super) fn begin(&mut self, job: Job, now_ms: u64) {
        let number = self.free.pop_first().unwrap_or_else(|| {
            self.slot_count += 1;
            self.slot_count - 1
        });
        self.changes.insert(Key::Job(number), Some(jobs::encode(&job)));
        self.restore(number, job, now_ms);
    }

    /// Removes a job and deletes its rows.
    pub(super) fn finish(&mut self, id: JobId) {
        self.changes.extend(self.keys_of(id).into_iter().map(|key| (key, None)));
        self.forget(id);
    }

    /// Removes a job whose rows are deleted, and lets the next one with its key run.
    pub(super) fn forget(&mut self, id: JobId) {
        self.unschedule(id);
        let Slot { number, job, .. } = self.slots.remove(&id).expect("it is begun");
        self.free.insert(number);
        if job.is_parked {
            self.parked_bytes -= u64::from(job.bytes);
        } else {
            self.leave_log(id);
        }
        if let Some(key) = self.ordered_key(&job) {
            self.keys.remove(&(id.0, key, id.1));
            if let Some(next) = self.first_with_key(id.0, key) {
                self.unschedule(next);
                self.schedule(next);
            }
        }
    }

    /// The job whose turn is next, with its time.
    pub(super) fn next_runnable(&self) -> Option<(u64, JobId)> {
        self.runnable.first().copied()
    }

    /// The jobs that have to move to the dead letters, with their times.
    pub(super) fn failed(&self) -> impl Iterator<Item = (u64, JobId)> {
        self.failed.iter().copied()
    }

    /// Returns the number of the attempt.
    pub(super) fn lease(&mut self, id: JobId, token: u64, is_alone: bool) -> u32 {
        assert!(self.runnable.contains(&(self.slots[&id].due_ms, id)), "job {id:?} has one holder at a time");
        self.edit(id, |job| {
            job.attempts = job.attempts.saturating_add(1);
            job.phase = Phase::Leased { token, is_alone };
        });
        self.slots[&id].job.attempts
    }

    /// Takes back an attempt that says nothing about the job.
    pub(super) fn take_back(&mut self, id: JobId, delay: Duration, now_ms: u64) {
        self.edit(id, |job| {
            job.attempts -= 1;
            job.phase = if delay.is_zero() { Phase::Waiting } else { Phase::Delayed(after(now_ms, delay)) };
        });
    }

    /// Ends a failed attempt. Without a `delay`, the backoff applies.
    pub(super) fn retry(
        &mut self,
        id: JobId,
        delay: Option<Duration>,
        reason: String,
        config: &QueueConfig,
        now_ms: u64,
    ) {
        self.edit(id, |job| {
            job.phase = if job.attempts >= config.attempts {
                Phase::Failed(reason)
            } else {
                Phase::Delayed(after(now_ms, delay.unwrap_or(config.delay_after(job.attempts))))
            };
        });
    }

    pub(super) fn release(&mut self, id: JobId) {
        self.edit(id, |job| job.phase = Phase::Waiting);
    }

    pub(super) fn reject(&mut self, id: JobId, reason: String) {
        self.edit(id, |job| job.phase = Phase::Failed(reason));
    }

    /// Ends an attempt whose worker is gone. Only a job that has run alone can be blamed for that.
    pub(super) fn interrupt(&mut self, id: JobId, config: &QueueConfig) {
        self.edit(id, |job| {
            job.interruptions = job.interruptions.saturating_add(1);
            job.phase = if job.attempts >= config.attempts && matches!(job.phase, Phase::Leased { is_alone: true, .. })
            {
                Phase::Failed("its worker's process ended or lost the queue while no other job ran".to_owned())
            } else {
                Phase::Waiting
            };
        });
    }

    /// Lets a job that cannot be read or moved now wait, in memory only.
    pub(super) fn postpone(&mut self, id: JobId, until_ms: u64) {
        self.unschedule(id);
        let slot = self.slots.get_mut(&id).expect("it is begun");
        slot.due_ms = until_ms;
        slot.park_ms = until_ms;
        self.schedule(id);
    }

    /// The first offset that the group needs in a partition whose jobs are begun up to `next`.
    pub(super) fn first_needed(&self, partition: u32, next: u64) -> u64 {
        self.in_log.get(&partition).and_then(BTreeSet::first).copied().unwrap_or(next)
    }

    pub(super) fn partitions_with_jobs(&self) -> Vec<u32> {
        self.in_log.keys().copied().collect()
    }

    /// The job that keeps finished ones in a partition's log, and when to park it.
    pub(super) fn straggler(&self, partition: u32, next: u64) -> Option<(u64, JobId)> {
        let offsets = self.in_log.get(&partition)?;
        let id = (partition, *offsets.first()?);
        let Slot { job, park_ms, .. } = &self.slots[&id];
        let keeps_finished = (offsets.len() as u64) < next - id.1;
        (keeps_finished && self.parked_bytes + u64::from(job.bytes) <= PARKED_BYTES_MAX).then_some((*park_ms, id))
    }

    /// Copies a job's record to the table.
    pub(super) fn park(&mut self, id: JobId, record: Vec<u8>) {
        self.leave_log(id);
        self.changes.insert(self.record_key(id), Some(record));
        self.edit(id, |job| job.is_parked = true);
        self.parked_bytes += u64::from(self.slots[&id].job.bytes);
    }

    fn edit(&mut self, id: JobId, edit: impl FnOnce(&mut Job)) {
        self.unschedule(id);
        let slot = self.slots.get_mut(&id).expect("it is begun");
        edit(&mut slot.job);
        slot.due_ms = 0;
        self.changes.insert(Key::Job(slot.number), Some(jobs::encode(&slot.job)));
        self.schedule(id);
    }

    fn leave_log(&mut self, (partition, offset): JobId) {
        let offsets = self.in_log.get_mut(&partition).expect("the job is in the log");
        assert!(offsets.remove(&offset), "job {offset} leaves the log once");
        if offsets.is_empty() {
            self.in_log.remove(&partition);
        }
    }

    fn ordered_key(&self, job: &Job) -> Option<u64> {
        job.key.filter(|_| self.has_ordered_keys)
    }

    fn first_with_key(&self, partition: u32, key: u64) -> Option<JobId> {
        self.keys
            .range((partition, key, 0)..=(partition, key, u64::MAX))
            .next()
            .map(|(_, _, offset)| (partition, *offset))
    }

    fn schedule(&mut self, id: JobId) {
        let is_first =
            self.ordered_key(&self.slots[&id].job).is_none_or(|key| self.first_with_key(id.0, key) == Some(id));
        let slot = self.slots.get_mut(&id).expect("it is begun");
        if let Phase::Delayed(until_ms) = slot.job.phase {
            slot.due_ms = slot.due_ms.max(until_ms);
        }
        match slot.job.phase {
            Phase::Waiting | Phase::Delayed(_) if is_first => _ = self.runnable.insert((slot.due_ms, id)),
            Phase::Failed(_) => _ = self.failed.insert((slot.due_ms, id)),
            Phase::Waiting | Phase::Delayed(_) | Phase::Leased { .. } => {}
        }
    }

    fn unschedule(&mut self, id: JobId) {
        let entry = (self.slots[&id].due_ms, id);
        self.runnable.remove(&entry);
        self.failed.remove(&entry);
    }
}
