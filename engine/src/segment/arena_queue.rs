//! Lends arena buffers to reads that the block cache has no memory for.
//!
//! A paced read holds its buffer for long, so these get only half of the arena and leave the rest to commits.

use futures_channel::oneshot;
use std::cell::Cell;
use std::time::Duration;
use strandline_disk::{Buffer, Disk, transfer};

const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// Serves reads in order. Only the first polls the arena, since there may be thousands.
#[derive(Default)]
pub(super) struct ArenaQueue {
    /// Closes when the last read leaves the queue.
    last: Cell<Option<oneshot::Receiver<()>>>,
}

impl ArenaQueue {
    pub(super) async fn take(&self, disk: &impl Disk, length: usize) -> Buffer {
        let (_place, left) = oneshot::channel();
        if let Some(previous) = self.last.replace(Some(left)) {
            let _ = previous.await;
        }
        loop {
            if let Some(buffer) = disk.pool().take_upper(length) {
                return buffer;
            }
            // A failed sleep only makes the loop busier.
            let _ = transfer::sleep(disk, POLL_INTERVAL).await;
        }
    }
}
