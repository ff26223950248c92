//! Decides which files stay open. Nothing on disk depends on it: only files whose contents are durable are closed.
//!
//! Eviction first closes rolled segments without readers, then preallocated next segments, then the active segments of
//! idle logs, each in LRU order. A log that does not use the journal needs a durable marker first; the cache returns a
//! [`MarkPlan`] for that.

use crate::config::DESCRIPTORS_MIN;
use crate::id::Seq;
use crate::log::{Log, Successor};
use crate::segment::active::Active;
use crate::segment::closed::{Closed, Loaded};
use crate::segment::index::SHARES_MIN;
use crate::segment::source::{SegmentSource, open_file};
use crate::shard::context::descriptors::Descriptors;
use crate::shard::context::read_limits::ReadKind;
use crate::shard::context::timers::Timer;
use crate::shard::context::{Context, Env};
use crate::shard::log_table::LogTable;
use crate::shard::protocol::{Admitted, LogNumber};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use strandline_disk::{Disk, DiskError, File, OpenFile};

/// How long requests wait for descriptors without progress before they fail, in ns.
const STALL_NS: u64 = 2_000_000_000;
/// While work is in flight that may free descriptors, they wait this many times as long.
const BUSY_FACTOR: u64 = 64;
/// The most that one check adds to the waiting time, in case the process was suspended.
const CHECK_NS: u64 = STALL_NS / 8;
/// The most rolled segments whose files stay open. With few logs the limit is about two per log: the segment being
/// read, and the next.
const LOADED_MAX: usize = 2_048;
/// A search for files to evict visits every open log. The next one waits this long for each, in ns, which bounds their
/// share of the CPU time.
const SEARCH_PAUSE_NS: u64 = 1_000;

/// Logs with the time of their last commit, oldest first. An entry is stale if that time has changed.
type Candidates = VecDeque<(u64, LogNumber)>;

/// Asks for durable markers on the first `count` of `logs` that can take one.
pub(crate) struct MarkPlan {
    pub logs: Vec<LogNumber>,
    pub count: usize,
}

struct Stall {
    waited_ns: u64,
    checked_at_ns: u64,
    open: usize,
}

#[derive(Default)]
pub(crate) struct FileCache {
    /// Rolled segments whose files may be open for reads.
    loaded: BTreeSet<(LogNumber, Seq)>,
    /// Logs that may have an active or next segment open.
    open_logs: BTreeSet<LogNumber>,
    prepared_candidates: Candidates,
    active_candidates: Candidates,
    marks_wanted: usize,
    /// Logs that got a durable marker under the last plan.
    marked: Vec<LogNumber>,
    stall: Option<Stall>,
    seen_shortages: u64,
    limited_until_ns: u64,
    /// The earliest time for the next search, and whether an eviction waits for it.
    search_at_ns: u64,
    awaits_search: bool,
}

impl FileCache {
    /// Notes that a log may have opened its active or next segment.
    pub(crate) fn note_open(&mut self, logs: &LogTable, number: LogNumber) {
        if logs[number].has_open_files() {
            self.open_logs.insert(number);
        }
    }

    /// Notes that a rolled segment's file was opened for reads.
    pub(crate) fn note_loaded(&mut self, logs: &mut LogTable, number: LogNumber, seq: Seq) {
        let most = (2 * logs.len().next_power_of_two().max(SHARES_MIN / 2)).min(LOADED_MAX);
        if self.loaded.insert((number, seq)) && self.loaded.len() > most {
            self.prune_loaded(logs);
            self.evict_loaded(logs, self.loaded.len().saturating_sub(most - most / 16));
        }
    }

    pub(crate) fn forget(&mut self, number: LogNumber) {
        self.open_logs.remove(&number);
    }

    /// Evicts files for tasks that wait for descriptors. Returns whether a task was woken.
    pub(crate) fn serve_waiters<D: Disk>(&mut self, cx: &Context<D>, logs: &mut LogTable) -> bool {
        self.handle_shortages(cx, logs);
        let (descriptors, now_ns) = (&cx.descriptors, cx.now().boot_ns);
        let mut granted = descriptors.grant();
        let Some(shortfall) = descriptors.shortfall() else {
            self.stall = None;
            return granted;
        };
        if self.stall.as_ref().is_some_and(|stall| stall.waited_ns >= STALL_NS / 2) {
            logs.numbers().for_each(|number| self.note_open(logs, number)); // In case one was missed.
        }
        if self.evict(cx, logs, shortfall, shortfall.max(descriptors.budget() / 64)) > 0 {
            granted |= descriptors.grant();
        }
        let open = descriptors.open();
        let Some(stall) = self.stall.as_mut().filter(|stall| !granted && open >= stall.open) else {
            self.stall = Some(Stall { waited_ns: 0, checked_at_ns: now_ns, open });
            return granted;
        };
        let passed_ns = now_ns.saturating_sub(std::mem::replace(&mut stall.checked_at_ns, now_ns)).min(CHECK_NS);
        let is_busy = cx.disk.in_flight() > 0 || cx.edits.has_pending();
        stall.waited_ns += if is_busy { passed_ns.div_ceil(BUSY_FACTOR) } else { passed_ns };
        if stall.waited_ns < STALL_NS {
            return false;
        }
        tracing::warn!(open, most = descriptors.budget(), "out of file descriptors, and no open file can be evicted");
        self.stall = None;
        descriptors.reject_all();
        true
    }

    /// Whether [`FileCache::serve_waiters`] has anything to do.
    #[inline]
    pub(crate) fn has_work<D>(&self, cx: &Context<D>) -> bool {
        cx.descriptors.has_waiters()
            || cx.descriptors.is_limited()
            || cx.descriptors.shortages() != self.seen_shortages
            || self.stall.is_some()
    }

    /// When [`FileCache::serve_waiters`] must run again, in ns since boot.
    pub(crate) fn deadline_ns(&self, descriptors: &Descriptors) -> u64 {
        let Some(stall) = &self.stall else { return u64::MAX };
        let mut deadline_ns = stall.checked_at_ns.saturating_add(CHECK_NS);
        if descriptors.is_limited() {
            deadline_ns = deadline_ns.min(self.limited_until_ns);
        }
        if self.awaits_search {
            deadline_ns = deadline_ns.min(self.search_at_ns);
        }
        deadline_ns
    }

    /// Backs off if the process ran out of descriptors although the shard is within its budget.
    fn handle_shortages<D: Disk>(&mut self, cx: &Context<D>, logs: &mut LogTable) {
        let shortages = cx.descriptors.shortages();
        let new = shortages - std::mem::replace(&mut self.seen_shortages, shortages);
        if new > 0 {
            let open = cx.descriptors.open();
            cx.descriptors.set_limit(open.max(DESCRIPTORS_MIN));
            self.limited_until_ns = cx.now().boot_ns.saturating_add(STALL_NS / 2);
            cx.queue.counters.descriptors_refused.fetch_add(new, Ordering::Relaxed);
            let count = (open / 8).max(4);
            self.evict(cx, logs, count, count);
        } else if cx.now().boot_ns >= self.limited_until_ns {
            cx.descriptors.set_limit(usize::MAX);
        }
    }

    /// Closes up to `batch` files in eviction order, but moves on to the next kind of file only while fewer than
    /// `needed` are closed. Returns how many it closed.
    fn evict<D: Disk>(&mut self, cx: &Context<D>, logs: &mut LogTable, needed: usize, batch: usize) -> usize {
        let mut freed = self.evict_loaded(logs, batch);
        self.awaits_search = false;
        for rescan in [false, true] {
            if rescan && freed < needed {
                // A shard without I/O in flight has the time.
                if cx.now().boot_ns < self.search_at_ns && cx.disk.in_flight() > 0 {
                    self.awaits_search = true;
                    return freed;
                }
                self.search_at_ns = cx.now().boot_ns + SEARCH_PAUSE_NS * self.open_logs.len() as u64;
                self.open_logs.retain(|number| logs[*number].has_open_files());
                self.prepared_candidates = self.candidates(logs, can_evict_prepared);
                self.active_candidates = self.candidates(logs, can_evict_active);
            }
            if freed >= needed {
                break;
            }
            while freed < batch
                && let Some(number) = pop_valid(&mut self.prepared_candidates, logs, can_evict_prepared)
            {
                freed += logs[number].next.park();
            }
            if freed >= needed {
                break;
            }
            while freed < batch
                && let Some(number) = pop_valid(&mut self.active_candidates, logs, can_evict_active)
            {
                let log = &mut logs[number];
                if log.is_idle() {
                    log.close_active_file()
                } else {
                    log.drop_active_file()
                }
                cx.queue.counters.idle_logs_closed.fetch_add(1, Ordering::Relaxed);
                freed += 1;
            }
        }
        if self.active_candidates.len() < batch {
            self.marks_wanted = self.marks_wanted.max(batch);
        }
        freed
    }

    fn candidates(&self, logs: &LogTable, qualifies: fn(&Log<Admitted>) -> bool) -> Candidates {
        let found = self.open_logs.iter().filter(|number| qualifies(&logs[**number]));
        oldest(found.map(|number| (logs[*number].appends.last_commit_ns(), *number)).collect(), usize::MAX).into()
    }

    fn evict_loaded(&mut self, logs: &mut LogTable, count: usize) -> usize {
        let unused = self.loaded.iter().filter_map(|&(number, seq)| {
            let loaded = logs[number].segments.get(seq)?.loaded.as_ref()?;
            (Rc::strong_count(loaded) == 1 && loaded.file.local().is_none_or(|file| file.holders() == 1))
                .then(|| (loaded.used_ns.get(), (number, seq)))
        });
        let evicted = oldest(unused.collect(), count);
        for &(_, (number, seq)) in &evicted {
            if let Some(closed) = logs[number].segments.get_mut(seq) {
                closed.loaded = None;
            }
        }
        self.prune_loaded(logs);
        evicted.len()
    }

    fn prune_loaded(&mut self, logs: &LogTable) {
        self.loaded
            .retain(|(number, seq)| logs[*number].segments.get(*seq).is_some_and(|closed| closed.loaded.is_some()));
    }

    /// The logs that should get a durable marker now, so that the next eviction need not wait. There is one plan at a
    /// time.
    #[inline]
    pub(crate) fn take_mark_plan(&mut self, logs: &LogTable) -> Option<MarkPlan> {
        let count = Some(std::mem::take(&mut self.marks_wanted)).filter(|count| *count > 0)?;
        self.marked.retain(|number| !logs[*number].is_settled());
        let candidates = self.marked.is_empty().then(|| {
            self.candidates(logs, |log| log.needs_mark() && log.is_quiet() && !log.backlog.has_used_journal())
        })?;
        Some(MarkPlan { logs: candidates.into_iter().map(|(_, number)| number).collect(), count })
    }

    pub(crate) fn note_marked(&mut self, logs: Vec<LogNumber>) {
        self.marked = logs;
    }
}

/// Starts the timer for [`close_unused`].
pub(crate) fn schedule_close<D: Disk>(cx: &mut Context<D>, number: LogNumber) {
    if let Some(after) = cx.config.idle_close_after {
        cx.set_timer(number, Timer::Close, after);
    }
}

/// Closes a log's files that were not used for `idle_close_after`. Returns whether it had no appends for that long.
pub(crate) fn close_unused<D: Disk>(cx: &mut Context<D>, log: &mut Log<Admitted>, number: LogNumber) -> bool {
    let Some(after) = cx.config.idle_close_after else { return false };
    let is_stale = cx.elapsed_since(log.appends.last_commit_ns()) >= after;
    let is_unused = is_stale && !log.appends.has_queued();
    if is_unused {
        if is_unshared(log) && log.is_idle() {
            log.close_active_file();
        }
        log.next.park();
    }
    let mut remaining =
        log.has_open_files() || log.segments.active().is_some() || (log.segments.idle().is_some() && !is_stale);
    // A corrupt segment without a footer stays open, because only its loaded state records the corruption.
    for closed in log.segments.closed_mut().filter(|closed| closed.sealed || closed.first_damage().is_none()) {
        closed
            .loaded
            .take_if(|loaded| Rc::strong_count(loaded) == 1 && cx.elapsed_since(loaded.used_ns.get()) >= after);
        remaining |= closed.loaded.is_some();
    }
    if remaining {
        schedule_close(cx, number);
    }
    is_unused
}

/// Opens a rolled segment's file and loads its index, within the descriptor budget.
pub(crate) async fn load<D: Disk>(env: &Env<D>, closed: &Closed) -> Result<Rc<Loaded>, DiskError> {
    if let Some(loaded) = &closed.loaded {
        return Ok(loaded.clone());
    }
    // Sealing must not queue behind readers, nor local reads behind a bucket.
    let _turn = env.read_permit(ReadKind::Load, closed.sealed && closed.evicted.is_none()).await;
    let _permit = if closed.evicted.is_none() { Some(env.descriptors.reserve(2).await?) } else { None };
    let source = SegmentSource::new(&env.disk, closed.open(&env.disk).await?);
    closed.load_from(source, env.index_entries_max.get()).await.map(Rc::new)
}

/// The active segment's file, which is opened if necessary.
pub(crate) fn open_active<D: Disk>(
    env: &Rc<Env<D>>,
    active: &Active,
) -> impl Future<Output = Result<File, DiskError>> + use<D> {
    let file = active.file.clone().ok_or_else(|| (env.clone(), active.id.clone(), active.generation));
    async move {
        let (env, id, generation) = match file {
            Ok(file) => return Ok(file),
            Err(closed) => closed,
        };
        let _permit = env.descriptors.reserve(1).await?;
        open_file(&env.disk, &id, generation, OpenFile::Existing).await
    }
}

fn can_evict_prepared(log: &Log<Admitted>) -> bool {
    !log.appends.has_queued() && matches!(log.next.state(), Successor::Ready(prepared) if prepared.file.holders() == 1)
}

fn can_evict_active(log: &Log<Admitted>) -> bool {
    let needs_file = !log.backlog.has_used_journal()
        || log.has_direct_writes()
        || log.appends.has_queued()
        || log.gate.is_exclusive();
    is_unshared(log) && log.active_file().is_some() && (log.is_idle() || !needs_file)
}

fn is_unshared(log: &Log<Admitted>) -> bool {
    // A read in flight would keep the descriptor open anyway.
    log.active_in_manifest().is_some()
        && log.active_file().is_none_or(|file| file.holders() == 1)
        && !log.gate.has_waiting()
}

fn pop_valid(candidates: &mut Candidates, logs: &LogTable, qualifies: fn(&Log<Admitted>) -> bool) -> Option<LogNumber> {
    let is_valid = |&(at_ns, number): &(u64, LogNumber)| {
        logs[number].appends.last_commit_ns() == at_ns && qualifies(&logs[number])
    };
    std::iter::from_fn(|| candidates.pop_front()).find(is_valid).map(|(_, number)| number)
}

/// The `count` least recently used entries.
fn oldest<T: Ord>(mut found: Vec<(u64, T)>, count: usize) -> Vec<(u64, T)> {
    found.sort_unstable();
    found.truncate(count);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_entries_come_first() {
        assert_eq!(oldest(vec![(30, 'a'), (10, 'b'), (20, 'c')], 2), [(10, 'b'), (20, 'c')]);
        assert_eq!(oldest(vec![(30, 'a')], 2), [(30, 'a')]);
        assert_eq!(oldest(Vec::<(u64, char)>::new(), 2), []);
    }
}
