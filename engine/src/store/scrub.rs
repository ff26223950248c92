//! Scrubs segments on request, and stores the progress of a round.

use super::clock::request;
use super::store::Store;
use super::wait::wait_while;
use crate::error::VerbError;
use crate::format::manifest::ScrubCursor;
use crate::id::SegmentId;
use crate::pending::pair;
use crate::policy::DEFINITION_LEVEL;
use crate::removal::workers::scrubber::ScrubRequest;
use crate::segment::scrub::{Found, Target};
use crate::shard::protocol::{Class, Command, Operation, Rot, Scrubbed};

impl Store {
    /// Rereads a segment at `scrub_bytes_per_second` and reports corruption: of an active one, what its file holds so
    /// far. Writes nothing and blocks no other operation. If it is uploaded, the next tiering pass checks its objects
    /// and heals either copy from the other.
    /// Returns `None` if the segment was deleted or changed meanwhile.
    ///
    /// # Errors
    /// [`VerbError::NoSuchLog`], [`VerbError::NoSuchSegment`], or a disk error.
    pub fn scrub(&self, segment: &SegmentId) -> Result<Option<Scrubbed>, VerbError> {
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
    ) -> Result<Option<Scrubbed>, VerbError> {
        let target = self.target(segment)?;
        let (answer, pending) = pair();
        self.siblings().removal.scrubs.put([ScrubRequest { target: target.clone(), answer }]);
        let Some(found) = wait_while(pending, keep_going) else { return Ok(None) };
        // Removed, cut, shrunk or written anew meanwhile: nothing was learnt of what it is now, and nothing is wrong.
        match self.target(segment) {
            Ok(now) if target.is_unchanged_in(&now) => {}
            Ok(_) | Err(VerbError::NoSuchLog { .. } | VerbError::NoSuchSegment { .. }) => return Ok(None),
            Err(error) => return Err(error),
        }
        if self.config().bucket().is_some() {
            let is_intact = found.as_ref().is_ok_and(|found| found.damage.is_empty());
            let siblings = self.siblings();
            if is_intact { &siblings.unscrubbed_objects } else { &siblings.damaged_files }.add(segment);
        }
        let found = found.inspect_err(|_| self.siblings().removal.scrubbed.note_failure())?;
        self.siblings().removal.scrubbed.note(&found);
        let Found { bytes, batches, damage, index } = found;
        let rot = damage.into_iter().map(|damage| Rot::of(segment, damage)).collect();
        Ok(Some(Scrubbed { bytes, batches, rot, index }))
    }

    fn target(&self, segment: &SegmentId) -> Result<Target, VerbError> {
        self.log_of(segment)?.request(|answer| Operation::Target { seq: segment.seq, answer }).wait()
    }

    /// The progress of the latest scrub round, if any.
    #[must_use]
    pub fn scrub_cursor(&self) -> Option<ScrubCursor> {
        self.siblings().scrub.cursor()
    }

    /// Persists scrub progress so that the round resumes after a restart. Kept only in memory until the store's upgrade
    /// is finalized, because older releases cannot read it.
    ///
    /// # Errors
    /// [`VerbError::Manifest`], [`VerbError::Overloaded`], [`VerbError::Closed`], [`VerbError::ShardGone`].
    pub fn keep_scrub_cursor(&self, cursor: ScrubCursor) -> Result<(), VerbError> {
        if !self.is_finalized_at(DEFINITION_LEVEL) {
            self.siblings().scrub.note(cursor);
            return Ok(());
        }
        let queue = self.manifest_queue();
        request(queue, queue.room(Class::Maintenance)?, |answer, admitted| Command::ScrubCursor {
            cursor,
            answer,
            admitted,
        })
        .wait()
    }
}
