//! Starts passes before their interval is over, when the store has work for them.

use crate::passes::compaction::compact::CompactSweep;
use crate::passes::retention::pass::Sweep;
use crate::passes::runtime::wakeup::Wakeup;
use crate::passes::runtime::worker::Worker;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use strandline::{Demand, Listener, Store};

pub(crate) struct Triggers {
    retention: Worker<Sweep>,
    compaction: Option<Worker<CompactSweep>>,
    /// For each [`Demand`], whether it was raised since the last poll.
    demands: Arc<[AtomicBool; 4]>,
    /// The count of policy changes that has last started passes, and when it did.
    policy_changes: (u64, Instant),
    /// How often disk pressure had risen, at the last poll.
    pressure_rises: u64,
    /// How many seals had left a log over its size limit, at the last poll.
    overruns: u64,
    _listener: Arc<Listener>,
}

/// A pass lists all logs, so a series of policy changes starts one at most this often for each log.
const POLICY_PAUSE_PER_LOG: Duration = Duration::from_micros(200);

impl Triggers {
    /// `wakeup` must lead to a [`Triggers::poll`].
    pub(crate) fn new(
        store: &Store,
        wakeup: Arc<Wakeup>,
        retention: Worker<Sweep>,
        compaction: Option<Worker<CompactSweep>>,
    ) -> Triggers {
        let demands = Arc::<[AtomicBool; 4]>::default();
        let raised = demands.clone();
        let listener: Arc<Listener> = Arc::new(move |demand| {
            raised[demand as usize].store(true, Relaxed);
            wakeup.notify();
        });
        store.scheduler().sweeps.listen(&listener);
        Triggers {
            retention,
            compaction,
            demands,
            policy_changes: (store.policies().changes(), Instant::now()),
            pressure_rises: store.pressure().risen,
            overruns: 0,
            _listener: listener,
        }
    }

    /// Requests passes for what happened since the last poll. `nudge` starts one at once, and `hint` may delay it.
    pub(crate) fn poll(&mut self, store: &Store) {
        let [has_sealed, needs_space, has_consumed, needs_compaction] =
            [Demand::Sealed, Demand::Space, Demand::Consumed, Demand::Compaction]
                .map(|demand| self.demands[demand as usize].swap(false, Relaxed));
        let mut has_changed =
            std::mem::replace(&mut self.pressure_rises, store.pressure().risen) != self.pressure_rises;
        let (changes, since) = self.policy_changes;
        if changes != store.policies().changes() && since.elapsed() >= POLICY_PAUSE_PER_LOG * store.log_count() as u32 {
            self.policy_changes = (store.policies().changes(), Instant::now());
            has_changed = true;
        }
        let has_overrun = std::mem::replace(&mut self.overruns, store.policies().size_overruns()) != self.overruns;
        let may_relieve =
            store.pressure().stage != strandline::Stage::Calm && store.scheduler().sweeps.has_consumption();
        if has_changed || needs_space {
            self.retention.nudge();
        } else if has_sealed || has_consumed || has_overrun || may_relieve {
            self.retention.hint();
        }
        match &self.compaction {
            Some(worker) if has_changed || needs_compaction => worker.nudge(),
            Some(worker) if has_sealed => worker.hint(),
            _ => {}
        }
    }
}
