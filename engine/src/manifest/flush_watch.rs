//! Durable writes that survive a failed flush of another file, which may empty the drive's cache.

use strandline_disk::{Buffer, Disk, DiskError, File, Position, transfer};

/// How often a write is repeated because other flushes keep failing.
pub(crate) const REWRITES_MAX: usize = 16;

/// Tracks failed flushes across a whole store.
pub trait FlushWatch {
    /// The number of failures so far.
    fn failures(&self) -> u64;

    /// Waits for the flushes now in flight, and returns the last failure if the count has risen above `seen`.
    fn failure_since(&self, seen: u64) -> impl Future<Output = Option<DiskError>>;

    /// One durable write, whatever happens to other flushes.
    fn write_once(
        &self,
        disk: &impl Disk,
        file: &File,
        buffer: Buffer,
        at: Position,
    ) -> impl Future<Output = (Buffer, Result<(), DiskError>)> {
        transfer::write(disk, file, buffer, at, true)
    }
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
        buffer = match watch.write_once(disk, file, buffer, at).await {
            (buffer, Ok(())) => buffer,
            failed => return failed,
        };
        let failure = watch.failure_since(seen).await;
        if failure.is_none() || rewrites.next().is_none() {
            return (buffer, failure.map_or(Ok(()), Err));
        }
    }
}
