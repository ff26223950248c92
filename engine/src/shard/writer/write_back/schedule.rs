//! Chooses the next backlogs to write, and how fast.
//!
//! The oldest goes first: that frees the journal's tail, and gives every log the longest time to collect a large write.

use super::{JOBS_MAX, Key, WriteBack};
use crate::shard::context::{Context, Mailbox};
use crate::shard::core::Core;
use crate::shard::protocol::LogNumber;
use crate::shard::writer::WriterCompletion;
use crate::shard::writer::journal::Journal;
use std::time::Duration;
use strandline_disk::Disk;

/// Write-back starts at this usage of the buffer or the journal, and speeds up from there.
const USAGE_LOW: f64 = 0.6;
/// From this usage on, the drive counts as congested, and backlogs move to the spill file in larger frames.
pub(super) const USAGE_BEHIND: f64 = 0.8;
const USAGE_HIGH: f64 = 0.95;
/// Batches in the spill file wait this many times as long as those in memory.
const SPILL_AGES: u64 = 20;
/// Write-back outruns appends by at least this factor.
const PACE_MIN: f64 = 1.125;
const AGE_MAX: Duration = Duration::from_secs(30);
/// Without a journal commit for this long, write-back is not paced.
const IDLE_NS: u64 = 2_000_000;
/// Jobs while idle, so that the next commit does not meet a burst.
const IDLE_JOBS_MAX: usize = 2;
const IDLE_GRANT_BYTES: i64 = 128 << 10;
/// The limit on background writes is lifted after this long without a commit.
const WINDOW_IDLE_NS: u64 = 20_000_000;
/// A checkpoint starts early once this fraction (1/n) of the buffer waits for it, or the smaller one if the buffer is
/// filling up.
const UNSYNCED_FRACTION: usize = 4;
const UNSYNCED_FRACTION_WHEN_FILLING: usize = 6;
/// The same for the number of files, if the checkpoint syncs each. They must leave kernel workers for commits.
const UNSYNCED_JOBS_MAX: usize = 48;

#[derive(Clone, Copy, PartialEq)]
enum Pace {
    PerCommit,
    Idle,
    Urgent,
}

fn busy_jobs_max<D>(cx: &Context<D>) -> usize {
    JOBS_MAX.min(cx.descriptors.budget() / 8)
}

impl WriteBack {
    /// Keeps as much background I/O in flight as is journalled during one commit, and more while write-back lags.
    pub(super) fn limit_window<D: Disk>(&mut self, cx: &Context<D>, journal: &Journal, last_commit_ns: u64) {
        let now_ns = cx.now().boot_ns;
        let of_journal = self.oldest_lsn().map_or(0.0, |lsn| journal.usage(lsn));
        let of_memory = self.memory as f64 / self.capacity(&cx.config) as f64;
        self.usage = of_journal.max(of_memory);
        self.is_journal_fuller = of_journal > of_memory;
        let is_idle = now_ns > last_commit_ns + WINDOW_IDLE_NS && !journal.is_committing();
        let is_unlimited = is_idle || self.usage >= 1.0 || cx.is_closing();
        let per_commit = self.journalled.bytes_in(self.commit_limit_ns, now_ns);
        // With a write cache, about half of a commit is its flush, which leaves no time for writes.
        self.pacer.set_piece_bytes(per_commit / if cx.has_volatile_cache() { 8 } else { 4 } * 3);
        let limit = if is_unlimited { usize::MAX } else { self.plan.background_bytes(per_commit, self.usage) };
        cx.window.set_limit(limit);
        if self.needs_checkpoint(cx) {
            cx.checkpoint.hurry();
        }
        // Appends that wait for write-back get their part of a drive that others queue for.
        cx.urgent_window.set_limit(limit.max(cx.ledger().unwritten_bytes() / 2));
    }

    /// Starts the jobs that nothing waits for, and returns when to call again.
    pub(super) fn start_due<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        mailbox: &Mailbox<WriterCompletion>,
        journal: &Journal,
        last_commit_ns: u64,
    ) -> u64 {
        let (config, now_ns, completed) = (&core.cx.config, core.cx.now().boot_ns, journal.completed_lsn());
        let age = AGE_MAX.min(config.idle_clean_after).min(config.idle_close_after.unwrap_or(AGE_MAX));
        let age_ns = config.erase_step().map_or(age, |step| age.min(step / 2)).as_nanos() as u64;
        let usage = self.usage;
        // A full spill file stalls nothing, since backlogs then go to their segments.
        let of_spill =
            self.oldest_spilled(core).next().map_or(0.0, |((lsn, _), _)| self.spill.usage(lsn).min(USAGE_HIGH));
        let pace = self.grant(&core.cx, journal, usage.max(of_spill));
        let jobs_max = if pace == Pace::Idle { IDLE_JOBS_MAX } else { busy_jobs_max(&core.cx) };
        // An idle store drains its spill file and removes it. One that no longer spills waits until it is empty.
        let retire_ns = if self.spill.is_unwanted(&core.cx) { 0 } else { last_commit_ns + age_ns };
        if retire_ns <= now_ns || self.spill.below_bytes == 0 {
            self.spill.retire(&core.cx, mailbox);
        }
        let next_grant_ns = now_ns + IDLE_NS;
        while self.writing_jobs() < jobs_max {
            let oldest =
                self.waiting.range(..(completed, LogNumber(0))).find(|((_, number), _)| self.can_start(core, *number));
            let aged_ns = oldest.map_or(u64::MAX, |(_, since_ns)| since_ns + age_ns);
            let is_due = |(lsn, _): &Key| usage > USAGE_LOW || *lsn < self.urgent_below || aged_ns <= now_ns;
            let oldest = oldest.map(|(key, _)| *key).filter(is_due);
            let drain_ns = self.oldest_spilled(core).next().map_or(u64::MAX, |(_, since_ns)| {
                if of_spill > USAGE_LOW { 0 } else { retire_ns.min(since_ns + SPILL_AGES * age_ns) }
            });
            if oldest.is_none() && !self.has_due() && drain_ns > now_ns {
                let retire_ns = Some(retire_ns).filter(|ns| *ns > now_ns && self.spill.has_file()).unwrap_or(u64::MAX);
                return if self.pacer.is_owed() { next_grant_ns } else { aged_ns.min(drain_ns).min(retire_ns) };
            }
            if pace != Pace::Urgent && !self.pacer.has_spare_credit() {
                break;
            }
            let numbers = if (oldest.is_none() || !self.is_journal_fuller)
                && let Some((lsn, number)) = self.pop_due(core)
            {
                Vec::from_iter((lsn < completed && self.can_start(core, number)).then_some(number))
            } else if drain_ns <= now_ns && (oldest.is_none() || of_spill >= usage || retire_ns == 0) {
                // Neighbours share their reads.
                if self.writing_jobs() > jobs_max / 2 {
                    break;
                }
                self.oldest_spilled(core).take(jobs_max.div_ceil(2)).map(|((_, number), _)| number).collect()
            } else if let Some((_, number)) = oldest.filter(|(lsn, _)| *lsn >= self.urgent_below && retire_ns > now_ns)
                && self.prefers_spill(core, mailbox, number)
            {
                self.start_spill(core, mailbox, completed, usage > USAGE_BEHIND);
                if pace == Pace::Urgent {
                    self.spill.hurry();
                }
                break;
            } else {
                Vec::from_iter(oldest.map(|(_, number)| number))
            };
            for number in numbers {
                let ticket = self.start(core, mailbox, journal, number);
                if pace == Pace::Urgent || self.is_awaited(number) {
                    ticket.hurry();
                }
            }
        }
        next_grant_ns
    }

    /// Whether the jobs that wait for the periodic checkpoint hold too much memory, too many descriptors, or too much of
    /// the journal.
    fn needs_checkpoint<D: Disk>(&self, cx: &Context<D>) -> bool {
        let jobs = self.pacer.unsynced_jobs();
        if jobs == 0 {
            return false;
        }
        let fraction = if self.usage > USAGE_LOW { UNSYNCED_FRACTION_WHEN_FILLING } else { UNSYNCED_FRACTION };
        self.pacer.unsynced_bytes() >= self.capacity(&cx.config) / fraction
            || self.usage > USAGE_BEHIND
            || jobs >= cx.descriptors.budget() / 8
            || (jobs >= UNSYNCED_JOBS_MAX && !cx.disk.commits_in_order())
    }

    fn can_start<D>(&self, core: &Core<D>, number: LogNumber) -> bool {
        let log = &core.logs[number];
        let may_write = log.rolled.is_some() || !log.has_direct_writes();
        may_write && !log.meta.is_being_deleted && !self.spill.is_writing(number)
    }

    /// The logs with spilled batches whose job can start, oldest first, with the time of their first spill.
    fn oldest_spilled<D>(&self, core: &Core<D>) -> impl Iterator<Item = (Key, u64)> {
        self.spill.logs.iter().map(|(key, since_ns)| (*key, *since_ns)).filter(|((_, number), _)| {
            let key = core.logs[*number].backlog.lsn().map(|lsn| (lsn, *number));
            key.is_some_and(|key| self.waiting.contains_key(&key) && self.can_start(core, *number))
        })
    }

    /// Takes the next backlog that is due whatever its age.
    fn pop_due<D>(&mut self, core: &mut Core<D>) -> Option<Key> {
        let number = match self.rolled.pop_first() {
            Some(number) => number,
            None => self.large.pop_front().filter(|number| std::mem::take(&mut core.logs[*number].backlog.is_large))?,
        };
        Some((core.logs[number].oldest_backlog().lsn()?, number)).filter(|key| self.waiting.contains_key(key))
    }

    /// Lets the running jobs write in proportion to the appends since the last call.
    fn grant<D: Disk>(&mut self, cx: &Context<D>, journal: &Journal, usage: f64) -> Pace {
        let appended = journal.appended_bytes() - std::mem::replace(&mut self.granted_for, journal.appended_bytes());
        self.journalled.add(appended as usize, cx.now().boot_ns);
        if journal.is_committing() {
            self.busy_ns = cx.now().boot_ns;
        }
        self.is_saturated = usage >= 1.0;
        let has_urgent = self.waiting.keys().next().is_some_and(|(lsn, _)| *lsn < self.urgent_below);
        if self.is_saturated || has_urgent || cx.is_closing() {
            self.running.values().for_each(|ticket| ticket.hurry());
            self.spill.hurry();
            return Pace::Urgent;
        }
        if cx.now().boot_ns >= self.busy_ns + IDLE_NS {
            self.pacer.grant(IDLE_GRANT_BYTES);
            return Pace::Idle;
        }
        if appended > 0 {
            // Twice as fast as the appends at 80 %, six times at 90 %.
            let for_usage = 2.0 * (usage - USAGE_LOW) / (1.0 - usage);
            self.pacer.grant((appended as f64 * for_usage.clamp(PACE_MIN, 64.0)) as i64);
        }
        Pace::PerCommit
    }
}
