//! Scrubs segments on request, and stores the progress of a round.

use super::clock::request;
use super::store::Store;
use super::wait::wait_while;
use crate::error::OperationError;
use crate::format::manifest::ScrubCursor;
use crate::id::SegmentId;
use crate::pending::pair;
use crate::removal::workers::scrubber::ScrubRequest;
use crate::segment::scrub::{ScrubResult, Target};
use crate::shard::protocol::{Class, Command, Corruption, Operation, Scrubbed};

impl Store {
    /// Rereads a segment at `scrub_bytes_per_second` and reports corruption. An active one is read as
    /// far as its file is written. Writes nothing and blocks no other operation. If it is uploaded, the next tiering
    /// pass checks its objects and heals either copy from the other. Returns `None` if the segment was deleted or
    /// changed meanwhile.
    ///
    /// # Errors
    /// [`OperationError::NoSuchLog`], [`OperationError::NoSuchSegment`], or a disk error.
    pub fn scrub(&self, segment: &SegmentId) -> Result<Option<Scrubbed>, OperationError> {
        self.scrub_while(segment, || true)
    }

    /// Like [`Store::scrub`], but returns `None` as soon as `keep_going` returns false.
    ///
    /// # Errors
    /// As [`Store::scrub`].
    pub fn scrub_while(
        &self,
        segment: &SegmentId,
        keep_going: impl Fn() -> bool,
    ) -> Result<Option<Scrubbed>, OperationError> {
        let target = self.target(segment)?;
        let (reply, pending) = pair();
        self.common().services.scrubs.put([ScrubRequest { target: target.clone(), reply }]);
        let Some(found) = wait_while(pending, keep_going) else { return Ok(None) };
        // If the segment was removed, truncated, shrunk or rewritten meanwhile, the result no longer applies.
        match self.target(segment) {
            Ok(now) if target.is_unchanged_in(&now) => {}
            Ok(_) | Err(OperationError::NoSuchLog { .. } | OperationError::NoSuchSegment { .. }) => return Ok(None),
            Err(error) => return Err(error),
        }
        if self.config().bucket().is_some() {
            let is_intact = found.as_ref().is_ok_and(|found| found.damage.is_empty());
            let common = self.common();
            if is_intact { &common.unscrubbed_objects } else { &common.damaged_files }.add(segment);
        }
        let found = found.inspect_err(|_| self.common().services.scrubbed.note_failure())?;
        self.common().services.scrubbed.note(&found);
        let ScrubResult { bytes, batches, damage, index } = found;
        for damage in damage.iter().filter(|damage| damage.from < damage.to) {
            self.queue_of(&segment.log).faults.note_corruption(segment, damage.to);
        }
        let corruption = damage.into_iter().map(|damage| Corruption::of(segment, damage)).collect();
        Ok(Some(Scrubbed { bytes, batches, corruption, index }))
    }

    fn target(&self, segment: &SegmentId) -> Result<Target, OperationError> {
        self.log_of(segment)?.request(|reply| Operation::Target { seq: segment.seq, reply }).wait()
    }

    /// The progress of the latest scrub round, if any.
    #[must_use]
    pub fn scrub_cursor(&self) -> Option<ScrubCursor> {
        self.common().scrub.cursor()
    }

    /// Persists scrub progress so that the round resumes after a restart.
    ///
    /// # Errors
    /// [`OperationError::Manifest`], [`OperationError::Overloaded`], [`OperationError::Closed`], [`OperationError::ShardGone`].
    pub fn keep_scrub_cursor(&self, cursor: ScrubCursor) -> Result<(), OperationError> {
        let queue = self.manifest_queue();
        request(queue, queue.try_admit(Class::Maintenance)?, |reply, admitted| Command::ScrubCursor {
            cursor,
            reply,
            admitted,
        })
        .wait()
    }
}
