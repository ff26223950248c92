//! Verifies segments on request, a piece at a time. It writes nothing.

use super::services::StoreServices;
use crate::error::OperationError;
use crate::pending::Answer;
use crate::scheduler::Class;
use crate::segment::scrub::{ScrubResult, Target};
use crate::segment::stream::IoSize;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use strandline_disk::{Disk, DiskError};

pub type ScrubResponse = Result<ScrubResult, OperationError>;

/// A request to verify a segment.
pub struct ScrubRequest {
    pub target: Target,
    pub reply: Answer<ScrubResponse>,
}

impl fmt::Debug for ScrubRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScrubRequest").field("target", &self.target).finish_non_exhaustive()
    }
}

/// The atomic counters behind [`ScrubCounters`].
#[derive(Debug, Default)]
pub struct ScrubTotals {
    segments: AtomicU64,
    bytes: AtomicU64,
    damaged: AtomicU64,
    indexes: AtomicU64,
    failures: AtomicU64,
}

/// Scrub counters since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubCounters {
    /// Completed segment scrubs.
    pub segments: u64,
    /// Bytes that were read.
    pub bytes: u64,
    /// Scrubs that found corrupt data.
    pub damaged: u64,
    /// Scrubs that found an invalid index or footer.
    pub indexes: u64,
    /// Scrubs that failed to read the segment.
    pub failures: u64,
}

impl ScrubTotals {
    #[must_use]
    pub fn counters(&self) -> ScrubCounters {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        ScrubCounters {
            segments: get(&self.segments),
            bytes: get(&self.bytes),
            damaged: get(&self.damaged),
            indexes: get(&self.indexes),
            failures: get(&self.failures),
        }
    }

    /// Counts a failure to read a segment that has not changed meanwhile.
    pub fn note_failure(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a completed scrub of a segment that has not changed meanwhile.
    pub fn note(&self, found: &ScrubResult) {
        self.segments.fetch_add(1, Ordering::Relaxed);
        self.damaged.fetch_add(u64::from(!found.damage.is_empty()), Ordering::Relaxed);
        self.indexes.fetch_add(u64::from(found.index.is_some()), Ordering::Relaxed);
    }
}

/// Serves requests until the store closes.
pub(super) async fn run<D: Disk>(disk: D, services: Arc<StoreServices>) {
    while !services.scrubs.is_closed() {
        std::future::poll_fn(|context| services.scrubs.poll_ready(context)).await;
        while let Some(ScrubRequest { target, reply }) = services.scrubs.take() {
            let Some(result) = scrub(&disk, &services, target).await.transpose() else { return };
            reply.give(result.map_err(OperationError::from));
        }
    }
}

/// `None` if the store closed meanwhile.
async fn scrub<D: Disk>(disk: &D, services: &StoreServices, target: Target) -> Result<Option<ScrubResult>, DiskError> {
    let (mut left, is_closed) = (target.size, || services.scrubs.is_closed());
    let (mut permit, mut counted) = (None, 0);
    let found = crate::segment::scrub::scrub(disk, target, async |bytes| {
        (permit, left, counted) = (None, left.saturating_sub(bytes), counted + bytes);
        services.scrubbed.bytes.fetch_add(bytes, Ordering::Relaxed);
        let piece = services.scheduler.piece_bytes(Class::Scrub, disk.now().boot_ns);
        let piece = IoSize::single(piece as usize).bytes_on(disk) as u64;
        // A step reads to the end of a batch, so the last one may have exceeded its piece.
        permit = Some(services.scheduler.admit(disk, Class::Scrub, piece.max(bytes).min(left), is_closed).await);
        (!is_closed()).then_some(IoSize::single(piece as usize))
    })
    .await?;
    services.scrubbed.bytes.fetch_add(found.as_ref().map_or(0, |found| found.bytes - counted), Ordering::Relaxed);
    Ok(found)
}
