//! Injected defects, which show that the tests would detect real ones.

#[cfg(feature = "simulation")]
use serde::Serialize;

/// An engine defect injected to check that tests detect it. See `strandline_disk::sim` for disk defects.
#[cfg(feature = "simulation")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Sabotage {
    /// Append to a segment before its manifest entry is durable.
    RecordBeforeEdit,
    /// Do not clear data past the log's end during recovery.
    KeepDeadTail,
    /// Never mark a log clean, so that every open scans all logs.
    NeverClean,
    /// Acknowledge commits without any sync or barrier.
    SkipFlush,
    /// Do not sync the directories of a new segment.
    SkipDirectorySync,
    /// Acknowledge appends when their commit starts.
    RespondBeforeCompletion,
    /// Roll without waiting for the previous segment's flush.
    RollBeforeFlush,
    /// Apply and acknowledge a truncation before its manifest edit is durable.
    CutBeforeEdit,
    /// Write to a clean log before it is durably marked dirty.
    WriteBeforeDirty,
    /// Acknowledge a policy change before its manifest edit is durable.
    RespondToPolicyBeforeEdit,
    /// Free a segment's data before its deletion is durable in the manifest.
    ReleaseBeforeEdit,
    /// Free compaction inputs before their replacement is durable in the manifest.
    ReleaseBeforeSwap,
    /// Move an orphan to the trash before its quarantine is durable in the manifest.
    MoveBeforeEdit,
    /// Expose recovered data from the page cache or drive cache without syncing it.
    TrustPageCache,
    /// Treat the first invalid batch as the end of the log, whatever follows it.
    TruncateOnBadChecksum,
    /// Panic in the shard thread on a read.
    PanicOnRead,
    /// Panic in the shard thread while opening the store.
    PanicOnOpen,
    /// Advance the journal's tail without syncing the segments.
    TailBeforeSync,
    /// Replay entries of epochs before the last truncation.
    ReplayIgnoresTruncation,
    /// Trust a flush while another is still unreported.
    IgnoreOtherFlushes,
    /// Advance the journal's tail without syncing the spill file.
    TailBeforeSpill,
    /// Expire segments of a log that has a role and does not lead.
    ExpireWithoutLeading,
    /// Seal a rolled segment while some of its batches are only in the journal.
    SealBeforeWriteBack,
    /// Take every overwrite for a plain one, although its blocks may have moved.
    IgnoreMovedBlocks,
    /// Journal a part of an atomic write although the write's record is not in the journal.
    FollowWithoutLeader,
    /// Write a part of an atomic write back to its segment although its frame has failed.
    WriteBackFailedParts,
}

/// True when the named deliberate defect is switched on; always false, at no cost, outside tests.
macro_rules! sabotaged {
    ($config:expr, $which:ident) => {{
        #[cfg(feature = "simulation")]
        let on = $config.sabotaged($crate::config::Sabotage::$which);
        #[cfg(not(feature = "simulation"))]
        let on = {
            let _ = &$config;
            false
        };
        on
    }};
}
pub(crate) use sabotaged;
