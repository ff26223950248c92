//! The configuration of a store under test. Sizes are small, so that rolls, recycling and manifest snapshots are
//! frequent.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;
use strandline::config::Sabotage;
use strandline::{Config, DirectIo, Removal, SmallCommits, SyncMode};
use strandline_testkit::Random;

/// I/O mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Io {
    /// Bypass the page cache.
    Direct,
    /// Use the page cache.
    Buffered,
}

/// How appends are made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Sync {
    /// Through the journal, unless the store bypasses it.
    Auto,
    /// One synchronous write per log.
    Dsync,
    /// One write and one sync per log.
    File,
}

/// An injected defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
#[value(rename_all = "snake_case")]
pub(crate) enum Defect {
    /// Do not flush commits.
    SkipFlush,
    /// Do not sync a directory after adding a segment file.
    SkipDirectorySync,
    /// Acknowledge appends when their commit starts.
    AckBeforeCompletion,
    /// Write to a segment before the manifest lists it.
    RecordBeforeEdit,
    /// Keep the bytes past the end of a log after a crash.
    KeepDeadTail,
    /// Roll a segment without waiting for its flush.
    RollBeforeFlush,
    /// Acknowledge a truncation before the manifest records it.
    CutBeforeEdit,
    /// Write to an idle log before the manifest marks it dirty.
    WriteBeforeDirty,
    /// Free a segment before the manifest records its deletion.
    ReleaseBeforeEdit,
    /// Free a rewritten segment's old files before the manifest lists the new one.
    ReleaseBeforeSwap,
    /// Advance the journal's tail without syncing the segments.
    TailBeforeSync,
    /// Replay journal entries that a truncation has made obsolete.
    ReplayIgnoresTruncation,
    /// Do not notice that another program has moved a file's blocks.
    IgnoreMovedBlocks,
}

impl Defect {
    /// The engine's equivalent.
    pub(crate) fn engine(self) -> Sabotage {
        match self {
            Defect::SkipFlush => Sabotage::SkipFlush,
            Defect::SkipDirectorySync => Sabotage::SkipDirectorySync,
            Defect::AckBeforeCompletion => Sabotage::RespondBeforeCompletion,
            Defect::RecordBeforeEdit => Sabotage::RecordBeforeEdit,
            Defect::KeepDeadTail => Sabotage::KeepDeadTail,
            Defect::RollBeforeFlush => Sabotage::RollBeforeFlush,
            Defect::CutBeforeEdit => Sabotage::CutBeforeEdit,
            Defect::WriteBeforeDirty => Sabotage::WriteBeforeDirty,
            Defect::ReleaseBeforeEdit => Sabotage::ReleaseBeforeEdit,
            Defect::ReleaseBeforeSwap => Sabotage::ReleaseBeforeSwap,
            Defect::TailBeforeSync => Sabotage::TailBeforeSync,
            Defect::ReplayIgnoresTruncation => Sabotage::ReplayIgnoresTruncation,
            Defect::IgnoreMovedBlocks => Sabotage::IgnoreMovedBlocks,
        }
    }

    /// Whether it takes effect when a store is opened after a crash.
    pub(crate) fn affects_recovery(self) -> bool {
        matches!(self, Defect::KeepDeadTail | Defect::ReplayIgnoresTruncation)
    }
}

/// The parameters from which a store's configuration is derived.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Shape {
    /// Direct or buffered.
    pub io: Io,
    /// How appends become durable.
    pub sync: Sync,
    /// The deliberate defect, if any.
    pub defect: Option<Defect>,
    /// Whether the seed also chooses [features](crate::features).
    pub mixes_features: bool,
    /// Determines all other settings.
    pub seed: u64,
}

/// Application-defined policy fields, used to fill the manifest.
pub(crate) const HOST_FIELDS: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];

impl Shape {
    /// Whether another program [moves](crate::mover) the store's files. Its commits could hide other defects.
    pub(crate) fn has_mover(&self) -> bool {
        self.defect.map_or(self.seed % 4 < 2, |defect| defect == Defect::IgnoreMovedBlocks)
    }

    /// Adds the defect to `config`, and a journal so small that it wraps many times.
    pub(crate) fn options(&self, config: Config) -> Config {
        let mut random = Random::salted(self.seed, 12);
        // The frames of the smallest journal hold at most 8 KiB, so larger batches bypass it.
        config
            .journal_bytes(random.pick(&[64 << 10, 64 << 10, 256 << 10, 1 << 20]))
            .write_back_bytes(random.pick(&[16 << 10, 64 << 10, 256 << 10]))
            .spill_from(random.pick(&[None, Some(1)]))
            .change_route_every(random.pick(&[Some(3), Some(10), Some(40), Some(200)]))
            .sabotage(self.defect.map(Defect::engine))
    }

    /// The configuration of a store at `root`.
    pub(crate) fn config(&self, root: &Path) -> Config {
        let mut random = Random::salted(self.seed, 11);
        Config {
            // Small segments roll and are recycled often; the larger ones outgrow their first allocation.
            segment_bytes: if self.seed % 3 == 2 { 256 << 10 } else { 64 << 10 },
            batch_bytes_max: 16 << 10,
            commit_bytes_max: 32 << 10,
            arena_bytes: 1 << 20,
            manifest_bytes: 96 << 10,
            audit_bytes: 64 << 10,
            logs_max: 16,
            flush_bytes: 16 << 10,
            flush_interval: Duration::from_millis(5),
            idle_mark_after: Duration::from_millis(5),
            idle_clean_after: Duration::from_millis(15),
            spare_bytes_max: 512 << 10,
            reserve_bytes: 64 << 10,
            free_soft_bytes: Some(0),
            free_hard_bytes: Some(0),
            tail_cache_bytes: 0, // Reads must reach the disk.
            lock_wait: Duration::from_secs(10),
            direct: if self.io == Io::Direct { DirectIo::Auto } else { DirectIo::Off },
            sync: match self.sync {
                Sync::Auto => SyncMode::Auto,
                Sync::Dsync => SyncMode::Dsync,
                Sync::File => SyncMode::PerFile,
            },
            host_fields: HOST_FIELDS.map(str::to_owned).to_vec(),
            shards: random.pick(&[1, 1, 2]),
            small_commits: random.pick(&[SmallCommits::Rewrite, SmallCommits::Pad]),
            removal: random.pick(&[Removal::Governed, Removal::Unpaced]),
            commit_depth: random.pick(&[1, 4]),
            compaction_bytes_per_second: random.pick(&[None, None, Some(32 << 20)]),
            ..Config::new(root)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_seed_gives_a_configuration_that_can_work() {
        for seed in 0..50 {
            let shape = Shape { io: Io::Direct, sync: Sync::Auto, defect: None, mixes_features: false, seed };
            shape.options(shape.config(Path::new("x"))).check().expect("it can work");
        }
    }
}
