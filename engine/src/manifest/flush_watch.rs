//! Durable writes that survive a failed flush of another file, which may empty the drive's cache.

use strandline_disk::{Buffer, Disk, DiskError, File, Position, transfer};

const REWRITES_MAX: usize = 16;

/// Tracks failed flushes across a whole store.
pub trait FlushWatch {
    /// The number of failures so far.
    fn failures(&self) -> u64;

    /// Waits for the flushes now in flight, and returns the last failure if the count has risen above `seen`.
    fn failure_since(&self, seen: u64) -> impl Future<Output = Option<DiskError>>;
}

/// For a store that is being opened, where nothing else flushes.
impl FlushWatch for () {
    fn failures(&self) -> u64 {
        0
    }

    async fn failure_since(&self, _: u64) -> Option<DiskError> {
        None
    }
}

/// Writes durably, and again if another flush failed meanwhile.
pub async fn write_durably(
    disk: &impl Disk,
    watch: &impl FlushWatch,
    file: &File,
    mut buffer: Buffer,
    at: Position,
) -> (Buffer, Result<(), DiskError>) {
    let mut rewrites = 0..REWRITES_MAX;
    loop {
        let seen = watch.failures();
        buffer = match transfer::write(disk, file, buffer, at, true).await {
            (buffer, Ok(())) => buffer,
            failed => return failed,
        };
        let failure = watch.failure_since(seen).await;
        if failure.is_none() || rewrites.next().is_none() {
            return (buffer, failure.map_or(Ok(()), Err));
        }
    }
}
