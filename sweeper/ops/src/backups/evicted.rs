//! Puts the segments that are only in the bucket into a backup. Retention would otherwise delete the backup's only copy.

use super::{SegmentFile, remove};
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use strandline::format::object::Objects;
use strandline::pending::block_on;
use strandline::remote::{Bucket, Location};
use strandline::view::{ListedSegment, StoreListing};

/// Whether the backup at `root` has the segment already, or has it now through a link to `earlier`.
pub(super) fn share(root: &Path, segment: &ListedSegment, earlier: Option<&Path>) -> io::Result<bool> {
    let is_in = |root| SegmentFile::open(root, segment).is_ok_and(|copy| copy.is_whole() && copy.is_clean());
    if is_in(root) {
        return Ok(true);
    }
    let path = SegmentFile::path(root, segment);
    remove(&path)?;
    Ok(earlier
        .is_some_and(|earlier| is_in(earlier) && fs::hard_link(SegmentFile::path(earlier, segment), &path).is_ok()))
}

/// Writes and syncs a segment's file from its objects. `before` is called with the size of each write. The outer error is
/// the destination's, and the inner one the bucket's.
pub(super) fn download(
    bucket: &dyn Bucket,
    objects: Objects,
    path: &Path,
    mut before: impl FnMut(u64) -> io::Result<()>,
) -> io::Result<Result<(), String>> {
    // It may be a link to a file of an earlier backup.
    remove(path)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    for key in objects.keys() {
        let part = match block_on(bucket.get(&key, None)) {
            Ok(part) => part.bytes,
            Err(error) => return remove(path).map(|()| Err(error.to_string())),
        };
        before(part.len() as u64)?;
        file.write_all(&part)?;
    }
    file.sync_all().map(Ok)
}

/// Makes the manifest of the backup at `root` list these evicted segments as local too.
pub(super) fn record(root: &Path, listing: &StoreListing, segments: &[&ListedSegment]) -> io::Result<()> {
    let mut state = listing.state.clone();
    for segment in segments {
        let log = state.logs.get_mut(&segment.id.log).map(Arc::make_mut);
        let record = log.and_then(|log| log.segments.get_mut(&segment.id.seq)).expect("the listing is of this state");
        record.tier.location = Location::Both;
        // A file that an earlier backup has copied from the drive is larger than its objects.
        record.size = SegmentFile::open(root, segment)?.size;
        state.released.remove(&segment.uid);
    }
    strandline::replace_manifest(root, listing.store, &state).map_err(io::Error::other)
}
