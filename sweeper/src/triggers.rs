//! Starts passes before their interval is over, when the store has work for them.

use crate::compaction::pass::CompactSweep;
use crate::retention::pass::Sweep;
use crate::runtime::wakeup::Wakeup;
use crate::runtime::worker::Worker;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use strandline::Store;
use strandline::scheduler::sweeps::{Demand, Listener};

pub(crate) struct Triggers {
    retention: Worker<Sweep>,
    compaction: Option<Worker<CompactSweep>>,
    /// For each [`Demand`], whether it was raised since the last poll.
    demands: Arc<[AtomicBool; 2]>,
    /// The value of [`changes`] at the last poll.
    changes: u64,
    /// How many seals had left a log over its size limit, at the last poll.
    overruns: u64,
    _listener: Arc<Listener>,
}

/// Rises with every policy change and every rise in disk pressure.
fn changes(store: &Store) -> u64 {
    store.policies().changes() + store.pressure().risen
}

impl Triggers {
    /// `wakeup` must lead to a [`Triggers::poll`].
    pub fn new(
        store: &Store,
        wakeup: Arc<Wakeup>,
        retention: Worker<Sweep>,
        compaction: Option<Worker<CompactSweep>>,
    ) -> Triggers {
        let demands = Arc::<[AtomicBool; 2]>::default();
        let raised = demands.clone();
        let listener: Arc<Listener> = Arc::new(move |demand| {
            raised[demand as usize].store(true, Relaxed);
            wakeup.notify();
        });
        store.scheduler().sweeps.listen(&listener);
        Triggers { retention, compaction, demands, changes: changes(store), overruns: 0, _listener: listener }
    }

    /// Requests passes for what happened since the last poll. `nudge` starts one at once, and `hint` may delay it.
    pub fn poll(&mut self, store: &Store) {
        let [has_sealed, needs_space] =
            [Demand::Sealed, Demand::Space].map(|demand| self.demands[demand as usize].swap(false, Relaxed));
        let has_changed = std::mem::replace(&mut self.changes, changes(store)) != self.changes;
        let has_overrun = std::mem::replace(&mut self.overruns, store.policies().size_overruns()) != self.overruns;
        if has_changed || needs_space {
            self.retention.nudge();
        } else if has_sealed || has_overrun {
            self.retention.hint();
        }
        match &self.compaction {
            Some(worker) if has_changed => worker.nudge(),
            Some(worker) if has_sealed => worker.hint(),
            _ => {}
        }
    }
}
