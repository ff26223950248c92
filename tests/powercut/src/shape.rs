//! Shape: the configuration of a store under test. Small, so that rolls, recycling and snapshots of the manifest come often.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;
use strandline::config::Sabotage;
use strandline::{Config, DirectIo, Preallocate, Removal, SmallCommits, SyncMode};
use strandline_testkit::Random;

/// I/O mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Io {
    /// Bypass the page cache.
    Direct,
    /// Use the page cache.
    Buffered,
}

/// How appends are made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Sync {
    /// Let the store choose.
    Auto,
    /// One synchronous write per log.
    Dsync,
    /// One write and one sync per log.
    File,
    /// One flush shared by all logs, where the store supports it; otherwise like `auto`.
    Barrier,
}

/// An injected defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
#[value(rename_all = "snake_case")]
pub enum Defect {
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
    /// Use the shared flush even for files that it does not cover.
    BarrierForAll,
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
}

impl Defect {
    /// As the engine knows it.
    pub fn engine(self) -> Sabotage {
        match self {
            Defect::SkipFlush => Sabotage::SkipFlush,
            Defect::SkipDirectorySync => Sabotage::SkipDirectorySync,
            Defect::AckBeforeCompletion => Sabotage::AnswerBeforeCompletion,
            Defect::RecordBeforeEdit => Sabotage::RecordBeforeEdit,
            Defect::KeepDeadTail => Sabotage::KeepDeadTail,
            Defect::BarrierForAll => Sabotage::BarrierForAll,
            Defect::RollBeforeFlush => Sabotage::RollBeforeFlush,
            Defect::CutBeforeEdit => Sabotage::CutBeforeEdit,
            Defect::WriteBeforeDirty => Sabotage::WriteBeforeDirty,
            Defect::ReleaseBeforeEdit => Sabotage::ReleaseBeforeEdit,
            Defect::ReleaseBeforeSwap => Sabotage::ReleaseBeforeSwap,
        }
    }
}

/// What decides a configuration.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Shape {
    /// Direct or buffered.
    pub io: Io,
    /// How appends become durable.
    pub sync: Sync,
    /// The deliberate defect, if any.
    pub defect: Option<Defect>,
    /// Decides the rest.
    pub seed: u64,
}

/// Fields of policies that fill the manifest's page.
pub const HOST_FIELDS: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];

impl Shape {
    /// The configuration of a store at `root`.
    pub fn config(&self, root: &Path) -> Config {
        let mut random = Random::salted(self.seed, 11);
        Config {
            segment_bytes: 64 << 10,
            batch_bytes_max: 8 << 10,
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
            spare_files_min: 1,
            reserve_bytes: 64 << 10,
            free_soft_bytes: Some(0),
            free_hard_bytes: Some(0),
            tail_cache_bytes: 0, // Reads are to reach the disk.
            lock_wait: Duration::from_secs(10),
            direct: if self.io == Io::Direct { DirectIo::Auto } else { DirectIo::Off },
            sync: match self.sync {
                Sync::Auto => SyncMode::Auto,
                Sync::Dsync => SyncMode::Dsync,
                Sync::File => SyncMode::PerFile,
                Sync::Barrier => SyncMode::Barrier,
            },
            host_fields: HOST_FIELDS.map(str::to_owned).to_vec(),
            shards: random.pick(&[1, 1, 2]),
            preallocate: random.pick(&[Preallocate::Written, Preallocate::Written, Preallocate::Allocated]),
            small_commits: random.pick(&[SmallCommits::Rewrite, SmallCommits::Pad]),
            removal: random.pick(&[Removal::Governed, Removal::Unpaced]),
            commit_depth: random.pick(&[1, 4]),
            compaction_bytes_per_second: random.pick(&[None, None, Some(32 << 20)]),
            sabotage: self.defect.map(Defect::engine),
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
            let shape = Shape { io: Io::Direct, sync: Sync::Auto, defect: None, seed };
            shape.config(Path::new("x")).check().expect("it can work");
        }
    }
}
