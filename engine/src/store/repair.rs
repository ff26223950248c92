//! Repair, as an operator holds it: a damaged segment is replaced by what verifies of it, and its file is kept.

use super::audited::{Audited, Deed};
use super::store::Store;
use crate::error::VerbError;
use crate::id::SegmentId;
use crate::policy::COMPACTION_LEVEL;
use crate::shard::protocol::{Operation, Repaired, Verdict};

impl Store {
    /// Verifies a segment and, if it is corrupt, rebuilds it from its valid batches, sealing it first if it is active.
    /// Records keep their offsets and reads skip the lost ones. The original file is kept under `aside/`, where the
    /// store never deletes it. Audited under `actor`.
    ///
    /// # Errors
    /// [`VerbError::NoSuchLog`], [`VerbError::NoSuchSegment`], [`VerbError::NotFinalized`], [`VerbError::Latched`],
    /// [`VerbError::Host`], or a disk or manifest error. The segment is either unchanged or fully repaired.
    pub fn repair_segment(&self, segment: &SegmentId, actor: &str) -> Result<Audited<Repaired>, VerbError> {
        let aside = |done: Option<&Repaired>| done.and_then(|repaired| repaired.aside.clone());
        let deed = |done: Option<&Repaired>| Deed::SegmentRepaired { segment: segment.clone(), aside: aside(done) };
        self.audited(actor, || self.repaired(segment), deed)
    }

    fn repaired(&self, segment: &SegmentId) -> Verdict<Repaired> {
        if !self.is_at(COMPACTION_LEVEL) {
            return Err(VerbError::NotFinalized { log: segment.log.clone(), what: "repaired segments" });
        }
        let (log, seq) = (self.log_of(segment)?, segment.seq);
        let ask = || log.ask(|answer| Operation::Repair { seq, answer }).wait();
        match ask() {
            Err(VerbError::NotSealed { .. }) => {
                // One that is damaged may refuse to be sealed: it takes no more appends all the same.
                if !log.verify(Some(seq)).wait().is_ok_and(|verified| verified.rot.is_empty()) {
                    let _ = log.seal().wait();
                    return ask();
                }
                Ok(Repaired { rot: Vec::new(), index: None, aside: None })
            }
            answer => answer,
        }
    }
}
