//! Re-registers segments with the application after an interrupted merge.
//!
//! Segments are removed from the application's list before they are merged into another. After a crash in between, only
//! the store lists them, and the next sweep would treat them as orphans.

use super::services::StoreServices;
use crate::format::manifest::ReleaseReason;
use crate::host::SharedHost;
use crate::id::SegmentId;
use crate::manifest::state::State;
use crate::pending::pair;
use crate::removal::reclaim::pending::Outgoing;
use crate::removal::reclaim::release::FileRelease;
use crate::segment::group::INPUTS_MAX;
use antidote::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Takes the outputs of unfinished rewrites out of `released`. Each is removed once the application has re-registered
/// its possible inputs. If the application refuses, the file stays, and the next open tries again.
pub(crate) fn recover_merges(
    host: &SharedHost,
    services: &Arc<StoreServices>,
    state: &State,
    released: &mut Vec<FileRelease>,
) {
    let mut kept = Vec::new();
    released.retain(|release| {
        let inputs = unregistered_segments(state, release);
        kept.extend((!inputs.is_empty()).then(|| (release.clone(), inputs.clone())));
        inputs.is_empty()
    });
    for (release, segments) in kept {
        reregister(host, services, release, &segments);
    }
}

/// The segments that the application may have unregistered for this file.
fn unregistered_segments(state: &State, release: &FileRelease) -> Vec<SegmentId> {
    let (segment, record) = (&release.record.segment, &release.record);
    let log = state.logs.get(&segment.log);
    let now = log.and_then(|log| log.segments.get(&segment.seq));
    if record.reason != ReleaseReason::Orphan || now.is_none_or(|now| now.generation >= record.generation) {
        return Vec::new();
    }
    let inputs = log
        .into_iter()
        .flat_map(|log| log.segments.iter().skip_while(|(seq, _)| **seq < segment.seq))
        .skip(1)
        .take(INPUTS_MAX - 1);
    inputs.map(|(seq, _)| SegmentId { seq: *seq, ..segment.clone() }).collect()
}

fn reregister(host: &SharedHost, services: &Arc<StoreServices>, release: FileRelease, segments: &[SegmentId]) {
    let (left, release) = (Arc::new(AtomicUsize::new(segments.len())), Arc::new(Mutex::new(Some(release))));
    for segment in segments {
        let (reply, pending) = pair();
        host.0.register(segment, reply);
        let (left, release, services, segment) = (left.clone(), release.clone(), services.clone(), segment.clone());
        pending.on_ready(move |reply| match reply {
            Ok(()) if left.fetch_sub(1, Ordering::AcqRel) == 1 => {
                let release = release.lock().take();
                services.inbox.put(release.map(|release| Outgoing::new(release, &services.pending)));
            }
            Ok(()) => {}
            Err(error) => {
                tracing::warn!(%segment, %error, "cannot re-register segment; the application may no longer list it");
            }
        });
    }
}
