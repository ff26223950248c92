//! Reports the records and tombstones that were deleted before the group read them.
//!
//! A report is returned in the same poll that starts the commit past its gap. So no cancellation comes between the two, and
//! a consumer that is dropped earlier leaves the report to the next one.

use super::Consumer;
use super::resume::{Patience, is_temporary};
use super::state::State;
use crate::{AtomicWrite, Error, Result};
use std::time::{Duration, Instant};
use strandline::OperationError;
use strandline::pending::{block_on, block_until};

/// A hung drive holds up the drop of a consumer no longer. The commit goes on without it.
const DROP_WAIT: Duration = Duration::from_secs(10);

impl Consumer {
    /// Moves a position back into its log.
    pub(super) async fn recover(&mut self, partition: u32, error: Error) -> Result<()> {
        let was_current = self.position(partition).is_current();
        let from = self.position(partition).next;
        // Another consumer or an operator may have committed past the missing records.
        self.pause(partition);
        match self.resume(partition, Patience::Skip).await {
            Err(error) if is_temporary(&error) => return Ok(()),
            resumed => resumed?,
        }
        let position = self.position(partition);
        let start = position.log.offsets().start;
        if position.next < start {
            return Err(self.report_gap(partition, start));
        }
        let is_stuck = was_current && position.next == from;
        if is_stuck { Err(error) } else { Ok(()) }
    }

    /// Call it before a read. A group that begins now cannot get the values that compaction has removed already.
    pub(super) async fn load_clean_end(&mut self, partition: u32) -> Result<()> {
        let position = self.position(partition);
        if position.clean_end.is_some() {
            return Ok(());
        }
        let mut clean_end = position.tombstone_floor();
        if clean_end > 0 {
            let log = position.log.inner.clone();
            let inspect =
                async move { log.unless_offline(log.inspect()).await.unwrap_or(Err(OperationError::ShardGone)) };
            let info = position.inspecting.run((), inspect).await?;
            clean_end = clean_end.max(info.cleaned.unwrap_or_default().map_from.0);
        }
        position.clean_end = Some(clean_end);
        Ok(())
    }

    /// Continues a partition at `end`, and returns the report. The caller must return that without an await.
    pub(super) fn report_gap(&mut self, partition: u32, end: u64) -> Error {
        let position = self.position(partition);
        let offsets = position.next..end;
        let had_uncommitted = position.has_uncommitted();
        let must_reload = position.has_missed_tombstones();
        if must_reload {
            position.clean_end = Some(position.tombstone_floor());
        }
        position.next = end;
        let log = position.log.clone();
        self.reader.insert(partition, &log, end);
        if self.position(partition).has_uncommitted() {
            self.set_state(partition, State::Advanced);
        }
        if !had_uncommitted {
            // Otherwise a program that exits on the error would never get past it. The next commit repeats a failed one.
            let mut write = AtomicWrite::default();
            self.begin_commit(vec![partition], &mut write, true);
            self.skipping = self.store.write_in_background(write).ok();
        }
        Error::Expired { group: self.group.clone(), topic: self.topic.clone(), partition, offsets, must_reload }
    }

    /// Waits for the commit past the last gap.
    pub(super) async fn finish_skipping(&mut self) {
        if let Some(skipping) = &mut self.skipping {
            skipping.await;
            self.skipping = None;
        }
    }

    /// A blocking call cannot be cancelled, so it can commit past a gap before it returns the report.
    pub(super) fn after_skipping<T>(&mut self, received: Result<T>) -> Result<T> {
        if received.is_err() {
            block_on(self.finish_skipping());
        }
        received
    }
}

impl Drop for Consumer {
    /// The group's next consumer must find the commit, and a store that closes with this consumer must not outlive it.
    fn drop(&mut self) {
        if let Some(skipping) = self.skipping.take() {
            block_until(skipping, Instant::now().checked_add(DROP_WAIT));
        }
    }
}
