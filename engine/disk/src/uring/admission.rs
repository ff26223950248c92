//! Limits the blocking operations in a ring. The kernel has one FIFO queue for its workers, and XFS sends about a third
//! of direct writes through it. So the excess waits here, where a write can overtake it.

use super::setup::WorkerLimits;
use crate::host::lane::{Lane, SYNCS_MAX, TRANSFERS_MAX};
use crate::host::threads::{Budget, RING_WORKERS_MIN, RingShare};
use crate::slot::Token;
use std::collections::VecDeque;

/// Enough for each write-back job to reopen its file in the same turn.
const LOOKUPS_MAX: u32 = 32;

/// With fewer workers than this, the lanes shrink in proportion, so that they leave some for writes.
const WORKERS_FOR_FULL_LANES: u32 = 128;

/// Offloaded reads and writes get a quarter of a ring's share of the workers, up to this.
const OFFLOADED_MAX: u32 = 64;

pub(super) struct Admission {
    /// One queue per [`Lane`], in the order of its variants.
    queues: [Queue; 3],
    share: RingShare,
    workers: WorkerLimits,
}

struct Queue {
    max: u32,
    limit: usize,
    admitted: Vec<Token>,
    waiting: VecDeque<Token>,
}

impl Admission {
    pub(super) fn new(metadata_max: u32) -> Admission {
        let queue = |max| Queue { max, limit: 0, admitted: Vec::with_capacity(max as usize), waiting: VecDeque::new() };
        let queues = [SYNCS_MAX, metadata_max.max(1), LOOKUPS_MAX].map(queue);
        let mut admission = Admission { queues, share: Budget::of_process().ring(), workers: WorkerLimits::default() };
        admission.follow_budget();
        admission
    }

    pub(super) fn kernel_workers(&self) -> WorkerLimits {
        self.workers
    }

    /// Adapts to the ring's share of the process's workers. Returns whether [`Admission::kernel_workers`] has changed.
    pub(super) fn follow_budget(&mut self) -> bool {
        let wanted = self.queues.iter().map(|queue| queue.max).sum::<u32>() + TRANSFERS_MAX;
        let share = self.share.workers();
        let unbounded = (share / 4).min(OFFLOADED_MAX);
        let bounded = wanted.min(share - unbounded).max(RING_WORKERS_MIN);
        let workers = WorkerLimits { bounded, unbounded };
        if std::mem::replace(&mut self.workers, workers) == workers {
            return false;
        }
        for queue in &mut self.queues {
            queue.limit = (queue.max * bounded / WORKERS_FOR_FULL_LANES).clamp(1, queue.max) as usize;
        }
        true
    }

    /// Whether the operation may be submitted now. If not, a later [`Admission::finish`] returns it.
    pub(super) fn admit(&mut self, token: Token, lane: Lane) -> bool {
        let queue = &mut self.queues[lane as usize];
        if queue.admitted.contains(&token) {
            return true;
        }
        if queue.admitted.len() >= queue.limit {
            queue.waiting.push_back(token);
            return false;
        }
        queue.admitted.push(token);
        true
    }

    /// Records a completion, and returns the operation that is admitted in its place.
    pub(super) fn finish(&mut self, token: Token) -> Option<Token> {
        for queue in &mut self.queues {
            if let Some(index) = queue.admitted.iter().position(|admitted| *admitted == token) {
                queue.admitted.swap_remove(index);
                if queue.admitted.len() >= queue.limit {
                    return None;
                }
                let next = queue.waiting.pop_front()?;
                queue.admitted.push(next);
                return Some(next);
            }
        }
        None
    }

    pub(super) fn take_waiting(&mut self) -> impl Iterator<Item = Token> {
        self.queues.iter_mut().flat_map(|queue| queue.waiting.drain(..))
    }
}
