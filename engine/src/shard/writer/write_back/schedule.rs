//! Chooses the next backlogs to write, and how fast.
//!
//! The oldest goes first: that frees the journal's tail, and gives every log the longest time to collect a large write.

use super::{JOBS_MAX, Key, LARGE_BYTES, WriteBack};
use crate::shard::context::{Context, Mailbox};
use crate::shard::core::Core;
use crate::shard::writer::WriterCompletion;
use crate::shard::writer::journal::Journal;
use std::time::Duration;
use strandline_disk::Disk;

/// Write-back starts at this usage of the buffer or the journal, and speeds up from there.
const USAGE_LOW: f64 = 0.6;
const AGE_MAX: Duration = Duration::from_secs(30);
/// Without a journal commit for this long, write-back is not paced.
const IDLE_NS: u64 = 2_000_000;
/// Jobs while idle, so that the next commit does not meet a burst.
const IDLE_JOBS_MAX: usize = 2;
const IDLE_GRANT_BYTES: i64 = 128 << 10;

#[derive(Clone, Copy, PartialEq)]
enum Pace {
    PerCommit,
    Idle,
    Urgent,
}

impl WriteBack {
    /// Starts the jobs that nothing waits for, and returns when to call again.
    pub(super) fn start_due<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        mailbox: &Mailbox<WriterCompletion>,
        journal: &Journal,
    ) -> u64 {
        let (config, now_ns) = (&core.cx.config, core.cx.now().boot_ns);
        let of_journal = self.oldest_lsn().map_or(0.0, |lsn| journal.usage(lsn));
        let usage = of_journal.max(self.memory as f64 / config.write_back_bytes() as f64);
        let pace = self.grant(&core.cx, journal, usage);
        let jobs_max = if pace == Pace::Idle { IDLE_JOBS_MAX } else { JOBS_MAX.min(core.cx.descriptors.budget() / 8) };
        let next_grant_ns = now_ns + IDLE_NS;
        let age = AGE_MAX.min(config.idle_clean_after).min(config.idle_close_after.unwrap_or(AGE_MAX));
        let age = config.erase_step().map_or(age, |step| age.min(step / 2));
        while self.running.len() < jobs_max {
            let can_start =
                |(lsn, number): &Key| *lsn < journal.completed_lsn() && !core.logs[*number].has_direct_writes();
            let oldest = self.waiting.iter().find(|(key, _)| can_start(key));
            let aged_ns = oldest.map_or(u64::MAX, |(_, since_ns)| since_ns + age.as_nanos() as u64);
            let is_due = |(lsn, _): &Key| usage > USAGE_LOW || *lsn < self.urgent_below || aged_ns <= now_ns;
            let oldest = oldest.map(|(key, _)| *key).filter(is_due);
            if oldest.is_none() && self.large.is_empty() {
                return if self.pacer.is_owed() { next_grant_ns } else { aged_ns };
            }
            if pace != Pace::Urgent && !self.pacer.has_spare_credit() {
                break;
            }
            if let Some((_, number)) = self.pop_large(core).filter(can_start).or(oldest) {
                let ticket = self.start(core, mailbox, journal, number);
                if pace == Pace::Urgent {
                    ticket.hurry();
                }
            }
        }
        next_grant_ns
    }

    fn pop_large<D>(&mut self, core: &Core<D>) -> Option<Key> {
        let number = self.large.pop_front().filter(|number| core.logs[*number].backlog.bytes() >= LARGE_BYTES)?;
        Some((core.logs[number].backlog.lsn()?, number)).filter(|key| self.waiting.contains_key(key))
    }

    /// Lets the running jobs write in proportion to the appends since the last call.
    fn grant<D: Disk>(&mut self, cx: &Context<D>, journal: &Journal, usage: f64) -> Pace {
        let appended = journal.appended_bytes() - std::mem::replace(&mut self.granted_for, journal.appended_bytes());
        if journal.is_committing() {
            self.busy_ns = cx.now().boot_ns;
        }
        self.is_saturated = usage >= 1.0;
        let has_urgent = self.waiting.keys().next().is_some_and(|(lsn, _)| *lsn < self.urgent_below);
        if self.is_saturated || has_urgent || cx.is_closing() {
            self.running.values().for_each(|ticket| ticket.hurry());
            return Pace::Urgent;
        }
        if cx.now().boot_ns >= self.busy_ns + IDLE_NS {
            self.pacer.grant(IDLE_GRANT_BYTES);
            return Pace::Idle;
        }
        if appended > 0 {
            // As fast as the appends up to 73 % usage, twice at 80 %, six times at 90 %.
            let for_usage = 2.0 * (usage - USAGE_LOW) / (1.0 - usage);
            let for_large = 1.0 + self.large.len().min(4) as f64 / 16.0;
            self.pacer.grant((appended as f64 * for_usage.clamp(for_large, 64.0)) as i64);
        }
        Pace::PerCommit
    }
}
