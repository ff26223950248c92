//! Checks orphan candidates against the manifest or the application's registry.

use crate::decide::{self, Answers, Authority, Explained, Inquiry, LiveSet, Ready, Skipped};
use crate::inputs::authority::HostAuthority;
use std::collections::{HashMap, HashSet};
use strandline::ListedSegments;
use strandline::cooperate::{drop_gradually, yield_every};
use strandline::id::{SegmentId, Uid};

pub(crate) struct LiveSegments {
    /// Segments that are listed, being created or being deleted.
    segments: HashSet<SegmentId>,
    pub(crate) uids: HashMap<Uid, SegmentId>,
    count: u64,
    host: bool,
}

impl Drop for LiveSegments {
    fn drop(&mut self) {
        drop_gradually(self.segments.drain(), 1024);
        drop_gradually(self.uids.drain(), 1024);
    }
}

impl LiveSegments {
    pub(crate) fn new(listed: &ListedSegments, host: bool) -> LiveSegments {
        let ids = listed
            .segments
            .iter()
            .inspect(yield_every(128))
            .map(|(id, _)| id)
            .chain(&listed.leaving)
            .chain(&listed.making);
        let uids = listed.segments.iter().inspect(yield_every(128)).map(|(id, uid)| (*uid, id.clone())).collect();
        LiveSegments { segments: ids.cloned().collect(), uids, count: listed.segments.len() as u64, host }
    }

    pub(crate) fn authority(&self) -> Authority<'_> {
        if self.host { Authority::Host } else { Authority::Own { known: &self.segments } }
    }

    /// Segments whose directories need no inspection.
    pub(crate) fn known(&self) -> Option<&HashSet<SegmentId>> {
        (!self.host).then_some(&self.segments)
    }

    /// The candidate's segment in the manifest, if any.
    pub(crate) fn has<'a>(&self, ready: &'a Ready) -> Option<&'a SegmentId> {
        ready.candidate.readings.iter().find(|id| self.segments.contains(id))
    }

    /// Looks up and classifies all candidates.
    pub(crate) fn explain(&self, keeps: &HostAuthority<'_>, found: &decide::Candidates) -> Result<Explained, Skipped> {
        let inquiry = Inquiry::new(found);
        let mut answers = Answers::default();
        let standing = |id: &SegmentId| match self.segments.contains(id) {
            true => decide::Standing::Known,
            false => decide::Standing::Unknown,
        };
        for page in inquiry.pages(keeps.at_once) {
            answers.take(match self.host {
                true => keeps.standings(page),
                false => Ok(page.iter().map(|id| (id.clone(), standing(id))).collect()),
            });
        }
        // The registry reports no total, so treat "none of these is known" as a lost list.
        let explained = decide::explain(inquiry, &answers)?;
        let segments = if self.host { explained.known.len() as u64 } else { self.count };
        let asked = if self.host { found.found.len() } else { found.unaccounted() };
        decide::check_authority(LiveSet { complete: true, segments }, asked)?;
        Ok(explained)
    }
}
