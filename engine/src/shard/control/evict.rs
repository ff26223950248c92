//! Releases the local files of uploaded segments. Reads move to the bucket only once that is durable.

use super::runner::{Blocks, Outcome, Reply, Runner};
use crate::error::OperationError;
use crate::format::manifest::Edit;
use crate::format::remote_edit::{RemoteEdit, UploadState};
use crate::id::LogId;
use crate::remote::Location;
use crate::segment::closed::Closed;
use crate::segment::remote::Evicted;
use crate::shard::core::Core;
use crate::shard::protocol::{OperationResult, Uploaded};
use crate::shard::segments::release::{ReleasedFile, remove_files};
use strandline_disk::Disk;

/// Records where a segment's copy in the bucket will be.
pub(crate) fn note_upload<D: Disk>(core: &mut Core<D>, log: &LogId, Uploaded { seq, uid, tier }: Uploaded) {
    if let Ok(number) = core.logs.find(log)
        && let Some(closed) = core.logs[number].segments.get_mut(seq)
        && closed.uid == uid
        && closed.evicted.is_none()
    {
        closed.uploaded = Some(Evicted { cache: core.cx.common.remote.clone(), term: tier.term });
    }
}

impl<D: Disk> Runner<'_, D> {
    /// Skips segments that have changed, are trimmed or are being shrunk.
    pub(crate) fn evict(&mut self, mut segments: Vec<Uploaded>, reply: Reply<usize>) {
        let (log, shrinking) = (self.log(), self.segments.shrinking(self.number));
        segments.retain(|Uploaded { seq, uid, .. }| {
            let is_same =
                |closed: &Closed| closed.uid == *uid && closed.evicted.is_none() && closed.end > log.meta.start();
            log.segments.get(*seq).is_some_and(is_same) && shrinking != Some(*seq)
        });
        let entries = segments.iter().map(|&Uploaded { seq, uid, tier }| {
            let tier = UploadState { location: Location::Remote, ..tier };
            Edit::Remote(RemoteEdit::Moved { segment: log.segment_id(seq), uid, tier, releases_file: true })
        });
        let durable = self.core.cx.edits.submit(entries.collect());
        self.segments.cancel_shrinks(self.number, |seq| segments.iter().any(|segment| segment.seq == seq));
        self.spawn(Blocks::Operations, async move {
            Outcome::Evicted(durable.await.map(|()| segments).map_err(OperationError::from), reply)
        });
    }

    pub(crate) fn complete_eviction(&mut self, result: OperationResult<Vec<Uploaded>>, reply: Reply<usize>) {
        self.core.fail_on_flush_error(&result);
        let (cache, mut files) = (self.core.cx.common.remote.clone(), Vec::new());
        for Uploaded { seq, tier, .. } in result.iter().flatten() {
            let Some(closed) = self.log_mut().segments.get_mut(*seq) else { continue };
            files.push(ReleasedFile::from(&*closed));
            closed.evict(Evicted { cache: cache.clone(), term: tier.term }, tier.client_time_max_ms);
            closed.remote_file().inspect(|file| file.invalidate());
            let end = closed.end;
            self.log().shared.eviction.note_evicted(end);
        }
        remove_files(self.core, self.number, files);
        reply.give(result.map(|segments| segments.len()));
    }
}
