//! Detects pauses of the whole machine, such as those that a hypervisor causes.
//!
//! A thread on each core sleeps in short steps. If it wakes late by more than it waited in the kernel's run queue,
//! nothing could have run there. This needs no privileges, and cores that are merely busy do not count as paused.

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

const STEP: Duration = Duration::from_millis(2);
const CORES_MAX: usize = 8;

/// A trial's latency is inconclusive if a larger share of its appends overlapped a pause of the whole machine.
pub const PAUSED_PERCENT_MAX: f64 = 2.0;

/// Whether a trial exceeds [`PAUSED_PERCENT_MAX`].
pub fn is_inconclusive(paused_percent: f64) -> bool {
    paused_percent > PAUSED_PERCENT_MAX
}

/// The pauses detected so far. Each is extended by twice its length, to let queues drain.
#[derive(Clone, Debug, Default)]
pub struct Pauses(Arc<Mutex<Vec<Range<Instant>>>>);

impl Pauses {
    /// Records pauses while `work` runs. Without the kernel's scheduler statistics it finds none.
    pub fn watch<T>(work: impl FnOnce(&Pauses) -> T) -> T {
        let (pauses, is_over) = (&Pauses::default(), &AtomicBool::new(false));
        let allowed = sched_getaffinity(None).unwrap_or_default();
        std::thread::scope(|scope| {
            for core in (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core)).take(CORES_MAX) {
                scope.spawn(move || pauses.watch_core(core, is_over));
            }
            crate::set_after(is_over, || work(pauses))
        })
    }

    fn watch_core(&self, core: usize, is_over: &AtomicBool) -> Option<()> {
        let mut only = CpuSet::new();
        only.set(core);
        sched_setaffinity(None, &only).ok()?;
        let statistics = File::open("/proc/thread-self/schedstat").ok()?;
        let mut queued = run_queue_time(&statistics)?;
        let mut start = Instant::now();
        while !is_over.load(Relaxed) {
            std::thread::sleep(STEP);
            let (now, queued_before) = (Instant::now(), queued);
            queued = run_queue_time(&statistics)?;
            let slept = (now - start).saturating_sub(queued.saturating_sub(queued_before));
            if slept > 2 * STEP {
                self.add(start..start + 3 * slept);
            }
            start = Instant::now();
        }
        Some(())
    }

    /// Records a pause, which includes the time for queues to drain.
    pub fn add(&self, pause: Range<Instant>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(pause);
    }

    /// The pauses that end after `time`.
    pub(crate) fn since(&self, time: Instant) -> Vec<Range<Instant>> {
        let pauses = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pauses.iter().filter(|pause| pause.end > time).cloned().collect()
    }
}

/// The second field of `schedstat`.
fn run_queue_time(statistics: &File) -> Option<Duration> {
    let mut text = [0; 64];
    let length = statistics.read_at(&mut text, 0).ok()?;
    str::from_utf8(&text[..length]).ok()?.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}
