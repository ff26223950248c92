//! Chooses the number of shards from what the process may use.

use super::fit::machine_memory_bytes;
use crate::Config;
use strandline_disk::host::{memory_limit, open_files};

/// The other core is for the threads that append and read.
const CORES_PER_SHARD: u64 = 2;
const MEMORY_PER_SHARD: u64 = 1 << 30;
const FILES_PER_SHARD: u64 = 256;
/// This many shards saturate a drive, and more only make commits smaller.
const SHARDS_MAX: u64 = 8;

impl Config {
    /// The number of shards per drive that suits the cores, memory and open files that this process may use, including
    /// cgroup limits. With up to three cores it is one.
    #[must_use]
    pub fn shards_for_host(&self, drives: usize) -> usize {
        let cores = std::thread::available_parallelism().map_or(1, usize::from) as u64;
        let memory = memory_limit().unwrap_or(u64::MAX).min(machine_memory_bytes());
        let shards = choose(cores, memory, open_files().unwrap_or(u64::MAX), drives as u64) as usize;
        // Other settings may have been chosen for one shard.
        let fits = |shards: &usize| {
            (shards * drives) as u64
                <= memory / 4 / (self.arena_bytes as u64).saturating_add(self.tail_cache_bytes as u64).max(1)
                && Config { shards: *shards, ..self.clone() }.check().is_ok()
        };
        (2..=shards).rev().find(fits).unwrap_or(1)
    }
}

fn choose(cores: u64, memory: u64, files: u64, drives: u64) -> u64 {
    let total = (cores / CORES_PER_SHARD).min(memory / MEMORY_PER_SHARD).min(files / FILES_PER_SHARD);
    (total / drives.max(1)).clamp(1, SHARDS_MAX)
}

#[cfg(test)]
mod tests {
    use super::choose;

    #[test]
    fn the_scarcest_resource_decides() {
        for (cores, gib, files, drives, shards) in [
            (2, 64, 65_536, 1, 1),
            (4, 64, 65_536, 1, 2),
            (64, 256, 65_536, 1, 8),
            (32, 256, 65_536, 4, 4),
            (4, 64, 65_536, 8, 1),
            (64, 2, 65_536, 1, 2),
            (64, 256, 1_024, 2, 2),
        ] {
            assert_eq!(choose(cores, gib << 30, files, drives), shards, "{cores} cores, {gib} GiB, {files} files");
        }
    }
}
