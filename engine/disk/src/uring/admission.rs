//! Limits the blocking operations in a ring. The kernel has one FIFO queue for its workers, and XFS sends about a third
//! of direct writes through it. So the excess waits here, where a write can overtake it.

use crate::host::lane::{Lane, SYNCS_MAX, TRANSFERS_MAX};
use crate::slot::Token;
use std::collections::VecDeque;

/// Enough for each write-back job to reopen its file in the same turn.
const LOOKUPS_MAX: u32 = 32;

/// One queue per [`Lane`], in the order of its variants.
pub(super) struct Admission([Queue; 3]);

struct Queue {
    limit: u32,
    admitted: Vec<Token>,
    waiting: VecDeque<Token>,
}

impl Admission {
    pub(super) fn new(metadata_max: u32) -> Admission {
        let queue = |limit| Queue { limit, admitted: Vec::with_capacity(limit as usize), waiting: VecDeque::new() };
        Admission([SYNCS_MAX, metadata_max.max(1), LOOKUPS_MAX].map(queue))
    }

    /// The kernel workers that serve all lanes when they are full, and reads and writes besides.
    pub(super) fn kernel_workers(&self) -> u32 {
        self.0.iter().map(|queue| queue.limit).sum::<u32>() + TRANSFERS_MAX
    }

    /// Whether the operation may be submitted now. If not, a later [`Admission::finish`] returns it.
    pub(super) fn admit(&mut self, token: Token, lane: Lane) -> bool {
        let queue = &mut self.0[lane as usize];
        if queue.admitted.contains(&token) {
            return true;
        }
        if queue.admitted.len() == queue.limit as usize {
            queue.waiting.push_back(token);
            return false;
        }
        debug_assert!(queue.waiting.is_empty(), "operations wait only in a full lane");
        queue.admitted.push(token);
        true
    }

    /// Records a completion, and returns the operation that is admitted in its place.
    pub(super) fn finish(&mut self, token: Token) -> Option<Token> {
        for queue in &mut self.0 {
            if let Some(index) = queue.admitted.iter().position(|admitted| *admitted == token) {
                queue.admitted.swap_remove(index);
                let next = queue.waiting.pop_front()?;
                queue.admitted.push(next);
                return Some(next);
            }
        }
        None
    }

    pub(super) fn take_waiting(&mut self) -> impl Iterator<Item = Token> {
        self.0.iter_mut().flat_map(|queue| queue.waiting.drain(..))
    }
}
