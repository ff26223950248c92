//! How a frame becomes durable: with Force Unit Access (FUA), with a shared flush, or with a flush of its own.

use super::Journal;
use crate::format::journal::RING_START;
use crate::manifest::flush_watch::FlushWatch;
use crate::shard::context::{Context, Env};
use std::rc::Rc;
use strandline_disk::{Buffer, Disk, DiskError, File, Position, transfer};

impl Journal {
    /// Checks whether frames bypass the drive's cache. Linux uses FUA only for direct overwrites of written, unshared
    /// extents, so this changes as the ring fills, or if it is cloned.
    pub(super) fn check_fua<D: Disk>(&mut self, cx: &Context<D>) {
        let Some(ring) = &self.ring else { return };
        self.uses_fua = cx.has_volatile_cache()
            && cx.disk.capabilities().drive.has_native_fua()
            && ring.file.is_direct()
            && cx.disk.is_written_below(&ring.file, Position(RING_START.0 + ring.header.capacity));
    }

    pub(crate) fn uses_fua(&self) -> bool {
        self.uses_fua
    }

    /// Whether the frame that ends at LSN `end` bypasses the cache. The last frame of a lap extends past the ring, into
    /// blocks that may be unwritten. Until it is durable, the file has metadata to sync, and no write to it uses FUA.
    pub(super) fn bypasses_cache(&self, end: u64) -> bool {
        let is_in_one_lap =
            self.header().is_some_and(|header| self.completed / header.capacity == end / header.capacity);
        self.uses_fua && is_in_one_lap
    }
}

/// Writes a frame durably. Its flush, if it needs one, also serves the writes that are waiting for a flush.
pub(super) async fn write_frame<D: Disk>(
    env: &Rc<Env<D>>,
    file: &File,
    buffer: Buffer,
    at: Position,
    bypasses_cache: bool,
) -> Result<(), DiskError> {
    // The failed flush of another file cannot drop what was never in the cache.
    if bypasses_cache {
        return transfer::write(&env.disk, file, buffer, at, true).await.1;
    }
    if !env.shared_flush.is_in_use(env.disk.now().boot_ns) {
        return env.write_durably(file, buffer, at).await;
    }
    let seen = env.failures();
    let (buffer, result) = env.shared_flush.write(&env.disk, file, buffer, at, true).await;
    result?;
    // The failed flush of another file may have dropped it.
    if env.failure_since(seen).await.is_some() { env.write_durably(file, buffer, at).await } else { Ok(()) }
}
