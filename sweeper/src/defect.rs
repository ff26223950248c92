//! Deliberate defects, which show that the simulation of nodes would notice a broken rule.

/// Breaks one safety rule in the whole process. Only a build with `simulation` can have one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// Decide an atomic write before it is replicated.
    DecideAlone,
    /// Let the high watermark pass an undecided write.
    ReadUndecided,
    /// Keep the incomplete writes at a promotion.
    KeepIncomplete,
    /// Answer without a later report of the replicas.
    RespondAlone,
    /// Read on a leader without proof that it still leads.
    ReadAlone,
    /// Acknowledge an append before the replicas have it.
    AppendAlone,
    /// Scan a new leader before it knows its high watermark.
    ScanAtOnce,
    /// Follow a leader that lacks acknowledged records.
    IgnoreConflicts,
    /// Keep a copy that may have missed a tombstone.
    IgnoreTombstones,
    /// Expire an idle group although it holds a queue.
    ExpireIdleGroups,
    /// Let a queue wait only for the groups that have offset rows.
    IgnoreMembers,
    /// Let a replica, or a leader that may have been replaced, delete by its own policy.
    ExpireWithoutLeading,
    /// Append the parts of an atomic write without a record in the intent log.
    SkipRecords,
    /// Journal those parts although their record is not in the journal.
    FollowWithoutLeader,
    /// Write those parts back although their frame has failed.
    WriteBackFailedParts,
}

#[cfg(feature = "simulation")]
static INJECTED: std::sync::OnceLock<Defect> = std::sync::OnceLock::new();

impl Defect {
    /// Only the first call counts.
    #[cfg(feature = "simulation")]
    pub fn inject(self) {
        INJECTED.get_or_init(|| self);
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn is_injected(self) -> bool {
        INJECTED.get() == Some(&self)
    }

    #[cfg(not(feature = "simulation"))]
    pub(crate) fn is_injected(self) -> bool {
        false
    }
}
