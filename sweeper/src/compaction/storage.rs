//! Connects the cleaner to a log in a store.

use super::cleaner::Ground;
use crate::inputs::approval::Approval;
use crate::inputs::deregistration::Deregistration;
use crate::inputs::reply::Refused;
use crate::runtime::stopping::Stopping;
use std::time::{Duration, Instant};
use strandline::id::{SegmentId, Seq};
use strandline::{Compacting, LogId, Merge, Offset, Rewritten, SharedSieve, Sifted, Store, VerbError};

pub(crate) struct LogStorage<'a> {
    pub(crate) store: &'a Store,
    pub(crate) log: &'a LogId,
    pub(crate) compacting: &'a Compacting<'a>,
    pub(crate) stopping: &'a Stopping,
    /// Nothing is written.
    pub(crate) dry: bool,
    /// The registry timeout, or `None` if the application has no segment registry.
    pub(crate) host: Option<Duration>,
}

impl LogStorage<'_> {
    /// The registry must report each segment as known, or as unknown after an interrupted merge.
    fn ask_host(&self, segments: &[Seq], within: Duration) -> Result<(), VerbError> {
        let ids: Vec<SegmentId> = segments.iter().map(|seq| SegmentId { log: self.log.clone(), seq: *seq }).collect();
        let approval = Approval::ask(self.store, &ids, Instant::now() + within);
        all(&ids, |segment| approval.to(segment))
    }

    /// Deregisters the merged segments. The merge is abandoned unless all succeed.
    fn strike_out(&self, merged: &[SegmentId]) -> Result<(), VerbError> {
        let Some(within) = self.host else { return Ok(()) };
        let deregistration = Deregistration::of(self.store, merged.to_vec(), Instant::now() + within);
        all(merged, |segment| deregistration.to(segment))
    }
}

/// Turns the first refusal into an error.
fn all(segments: &[SegmentId], to: impl Fn(&SegmentId) -> Result<(), Refused>) -> Result<(), VerbError> {
    segments.iter().try_for_each(|segment| {
        to(segment).map_err(|refused| VerbError::Host { segment: segment.clone(), reason: refused.to_string() })
    })
}

impl Ground for LogStorage<'_> {
    fn sift(&mut self, segment: Seq, from: Offset, sieve: &SharedSieve) -> Result<Option<Sifted>, VerbError> {
        self.compacting.sift_while(&[segment], from, sieve, || !self.stopping.is_asked())
    }

    fn rewrite(&mut self, segments: &[Seq], sieve: &SharedSieve, merge: Merge) -> Result<Rewritten, VerbError> {
        let goes_on = || !self.stopping.is_asked();
        if !self.dry {
            self.host.map_or(Ok(()), |within| self.ask_host(segments, within))?;
            let mut struck_out = Ok(());
            let lets_go = |merged: &[SegmentId]| {
                struck_out = self.strike_out(merged);
                struck_out.is_ok()
            };
            let rewritten = self.compacting.rewrite_while(segments, sieve, merge, goes_on, lets_go);
            return struck_out.and(rewritten);
        }
        let sifted = self.compacting.sift_while(segments, Offset(0), sieve, goes_on)?;
        let ended = if goes_on() { Rewritten::Changed } else { Rewritten::Stopped };
        Ok(sifted.map_or(ended, Rewritten::Unchanged))
    }

    fn start(&mut self) -> Option<Offset> {
        let found = self.store.find(&self.log.topic, self.log.range).ok()?;
        found.map(|log| log.bounds().start)
    }
}
