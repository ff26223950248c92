//! With `erase_within`, deletes the copies of records that repairs and recovery have kept.

use super::Remover;
use crate::segment::{aside, torn};
use strandline_disk::Disk;

impl<D: Disk> Remover<D> {
    pub(super) async fn run_leftovers(&self) {
        // The original of a repaired segment is deleted one pass after it is first seen.
        let mut seen = Vec::new();
        let mut is_first_pass = true;
        // No torn tail is saved while erasure is on, so one complete search is enough.
        let mut may_have_tails = true;
        while self.erase_timer.wait().await {
            if std::mem::take(&mut is_first_pass) {
                self.erase_timer.nudge(); // Files from before this open are due at once.
            }
            let originals = aside::erase(&self.disk, &seen).await.map(|others| seen = others);
            let journals = self.services.retained.erase(&self.disk, self.store).await;
            let tails = match may_have_tails {
                true => torn::erase_saved(&self.disk, self.store, || self.is_closed()).await,
                false => Ok(()),
            };
            may_have_tails = tails.is_err();
            for error in [originals, journals, tails].into_iter().filter_map(Result::err) {
                tracing::warn!(%error, "erase_within: cannot delete a copy that a repair or recovery kept");
                self.escalate(&error);
            }
        }
    }
}
