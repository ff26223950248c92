//! Limits how many local reads a shard works on at once beside commits. The others wait in order.

use crate::semaphore::{Permit, Semaphore};
use std::rc::Rc;

/// Loading an index takes the shard about 30 µs, and a commit can wait for all that are in flight.
const LOADS_MAX: usize = 16;
const LOOKUPS_MAX: usize = 8;
/// Enough to use all spare bandwidth. More would only make each read finish later.
const SURPLUS_READS_MAX: usize = 32;

/// Each kind of read has its own queue.
#[derive(Clone, Copy)]
pub(crate) enum ReadKind {
    /// Loading a sealed segment's index. The other kinds take this permit while they hold theirs.
    Load,
    Lookup,
    /// A large read that has to open its segment, by a reader that has to keep up with a growing log.
    Needed,
    /// The same, by any other reader. It gets only spare bandwidth.
    Surplus,
}

pub(crate) struct ReadLimits([Rc<Semaphore>; 4]);

impl ReadLimits {
    /// A paced read keeps its file open for long, so reads leave most of the `descriptors` to appends.
    pub(crate) fn new(descriptors: usize) -> ReadLimits {
        let few = (descriptors / 16).max(2);
        let limits = [LOADS_MAX.min(few), LOOKUPS_MAX.min(few), descriptors.div_ceil(4), SURPLUS_READS_MAX.min(few)];
        ReadLimits(limits.map(Semaphore::new))
    }

    pub(super) async fn acquire(&self, kind: ReadKind) -> Permit {
        self.0[kind as usize].acquire().await
    }
}
