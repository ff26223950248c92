//! With `erase_within`, deletes the copies of records that repairs and recovery have kept.

use super::exchange::Exchange;
use crate::id::{StoreId, Uid};
use crate::segment::{aside, torn};
use std::time::Duration;
use strandline_disk::{Disk, DiskError};

pub(super) struct Leftovers {
    step: Duration,
    /// `None` before the first pass.
    due_ns: Option<u64>,
    /// The originals of repaired segments that the last pass saw. The next deletes them.
    originals: Vec<Uid>,
    /// No torn tail is saved while erasure is on, so one complete search is enough.
    may_have_torn_tails: bool,
}

impl Leftovers {
    pub fn new(step: Duration) -> Leftovers {
        Leftovers { step, due_ns: None, originals: Vec::new(), may_have_torn_tails: true }
    }

    pub fn due_ns(&self) -> u64 {
        self.due_ns.unwrap_or(0)
    }

    /// Runs one pass, and returns what failed.
    pub async fn erase<D: Disk>(&mut self, disk: &D, store: StoreId, exchange: &Exchange) -> Vec<DiskError> {
        // Files from before this open are due at once.
        self.due_ns = Some(self.due_ns.map_or(0, |_| disk.now().boot_ns + self.step.as_nanos() as u64));
        let originals = aside::erase(disk, &self.originals).await.map(|others| self.originals = others);
        let journals = exchange.retained.erase(disk, store).await;
        let tails = if self.may_have_torn_tails { torn::erase_saved(disk, store).await } else { Ok(()) };
        self.may_have_torn_tails = tails.is_err();
        [originals, journals, tails].into_iter().filter_map(Result::err).collect()
    }
}
