//! Finds objects that are named like a segment's and that the manifest does not know.

use crate::decide::Leftover;
use futures_util::TryStreamExt;
use std::collections::BTreeMap;
use strandline::format::object::{SEGMENTS_DIRECTORY, parse_key};
use strandline::manifest::state::State;
use strandline::remote::{Bucket, RemoteError};

/// Returns them by segment, and the number of known segments.
pub(super) async fn find(
    bucket: &dyn Bucket,
    state: &State,
    progress: impl Fn(),
) -> Result<(BTreeMap<String, Leftover>, usize), RemoteError> {
    let live = state.logs.values().flat_map(|log| log.segments.values()).filter_map(|segment| segment.objects());
    let all = live.chain(state.remote.deletions.values().map(|deletion| deletion.objects));
    let mut known = Vec::from_iter(all.map(|objects| (objects.uid.0.to_le_bytes(), objects.term)));
    known.sort_unstable();
    let (mut found, mut listing) = (BTreeMap::<String, Leftover>::new(), bucket.list(SEGMENTS_DIRECTORY));
    while let Some(object) = listing.try_next().await? {
        progress();
        if parse_key(&object.key).is_some_and(|(uid, term)| known.binary_search(&(uid.0.to_le_bytes(), term)).is_err())
            && let Some((directory, _)) = object.key.rsplit_once('/')
        {
            let leftover = found.entry(directory.to_owned()).or_default();
            leftover.modified_ms = leftover.modified_ms.max(object.modified_ms);
            leftover.keys.push(object.key);
        }
    }
    found.values_mut().for_each(|leftover| leftover.keys.sort_unstable());
    Ok((found, known.len()))
}
