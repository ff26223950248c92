//! Shared directory syncs. Tasks of a shard that wait for the same directory share one `fsync`.

use strandline_disk::together::DirectorySyncer;

/// The shared syncs of the store's root, the spare pool and the trash.
#[derive(Clone, Debug, Default)]
pub struct Syncs {
    pub root: DirectorySyncer,
    pub pool: DirectorySyncer,
    pub trash: DirectorySyncer,
}
