//! Checks orphan candidates against the manifest or the application's registry.

use crate::passes::decide::{self, Authority, Explained, LiveSet, LookupRequest, LookupResponses, Ready, Skipped};
use crate::passes::inputs::authority::RegistryClient;
use std::collections::{HashMap, HashSet};
use strandline::ListedSegments;
use strandline::cooperate::{drop_gradually, yield_every};
use strandline::id::{SegmentId, Uid};

pub(crate) struct LiveSegments {
    /// Segments that are listed, being created or being deleted.
    segments: HashSet<SegmentId>,
    pub(crate) uids: HashMap<Uid, SegmentId>,
    count: u64,
    has_registry: bool,
}

impl Drop for LiveSegments {
    fn drop(&mut self) {
        drop_gradually(self.segments.drain(), 1024);
        drop_gradually(self.uids.drain(), 1024);
    }
}

impl LiveSegments {
    pub(crate) fn new(listed: &ListedSegments, has_registry: bool) -> LiveSegments {
        let ids = listed
            .segments
            .iter()
            .inspect(yield_every(128))
            .map(|(id, _)| id)
            .chain(&listed.leaving)
            .chain(&listed.making);
        let uids = listed.segments.iter().inspect(yield_every(128)).map(|(id, uid)| (*uid, id.clone())).collect();
        LiveSegments { segments: ids.cloned().collect(), uids, count: listed.segments.len() as u64, has_registry }
    }

    pub(crate) fn authority(&self) -> Authority<'_> {
        if self.has_registry { Authority::Host } else { Authority::Own { known: &self.segments } }
    }

    /// Segments whose directories need no inspection.
    pub(crate) fn known(&self) -> Option<&HashSet<SegmentId>> {
        (!self.has_registry).then_some(&self.segments)
    }

    /// The candidate's segment in the manifest, if any.
    pub(crate) fn has<'a>(&self, ready: &'a Ready) -> Option<&'a SegmentId> {
        ready.candidate.readings.iter().find(|id| self.segments.contains(id))
    }

    /// Looks up and classifies all candidates.
    pub(crate) fn explain(
        &self,
        registry: &RegistryClient<'_>,
        found: &decide::Candidates,
    ) -> Result<Explained, Skipped> {
        let request = LookupRequest::new(found);
        let mut responses = LookupResponses::default();
        let standing = |id: &SegmentId| match self.segments.contains(id) {
            true => decide::Standing::Known,
            false => decide::Standing::Unknown,
        };
        for page in request.pages(registry.at_once) {
            responses.take(match self.has_registry {
                true => registry.standings(page),
                false => Ok(page.iter().map(|id| (id.clone(), standing(id))).collect()),
            });
        }
        // The registry reports no total, so treat "none of these is known" as a lost list.
        let explained = decide::explain(request, &responses)?;
        let segments = if self.has_registry { explained.known.len() as u64 } else { self.count };
        let directories = if self.has_registry { found.found.len() } else { found.unaccounted() };
        decide::check_authority(LiveSet { complete: true, segments }, directories)?;
        Ok(explained)
    }
}
