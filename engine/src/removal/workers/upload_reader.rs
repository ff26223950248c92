//! Reads sealed segments part by part for upload to the bucket, within the latency budget of background I/O.

use super::services::StoreServices;
use crate::error::OperationError;
use crate::pending::Answer;
use crate::removal::space::pressure;
use crate::scheduler::backlog::Work;
use crate::scheduler::{Class, READ_RATE_MIN};
use crate::segment::export::Export;
use crate::segment::stream::IoSize;
use bytes::Bytes;
use std::sync::Arc;
use strandline_disk::Disk;

/// A request to read the next part of an upload. The response hands the `Export` back with the bytes.
pub struct ExportRequest(pub Export, pub Answer<Result<(Export, Bytes), OperationError>>);

impl std::fmt::Debug for ExportRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ExportRequest({})", self.0.segment)
    }
}

/// Serves requests until the store closes.
pub(super) async fn run<D: Disk>(disk: D, services: Arc<StoreServices>) {
    let StoreServices { exports, scheduler, gauge, .. } = &*services;
    while !exports.is_closed() {
        std::future::poll_fn(|context| exports.poll_ready(context)).await;
        while let Some(ExportRequest(mut export, reply)) = exports.take() {
            scheduler.backlog(Work::Upload, |backlog| backlog.note_progress(disk.now().boot_ns));
            let mut permit = None;
            let pace = async |bytes: u64| {
                permit = None;
                // Only uploads can free a disk that is filling up.
                scheduler.set_rate_min(Class::Upload, pressure::rate_min(gauge.stage(), READ_RATE_MIN));
                if !scheduler.is_paced(Class::Upload, disk.now().boot_ns) {
                    return IoSize::FAST;
                }
                permit = Some(scheduler.admit(&disk, Class::Upload, bytes, || exports.is_closed()).await);
                // Uploads that are behind get the largest pieces, and need several reads in flight to catch up.
                let piece = scheduler.piece_bytes(Class::Upload, disk.now().boot_ns) as usize;
                if piece >= IoSize::FAST.bytes { IoSize::FAST } else { IoSize::single(piece) }
            };
            match export.read_part(&disk, pace).await {
                Ok(bytes) => reply.give(Ok((export, bytes))),
                Err(error) => reply.give(Err(error.in_segment(&export.segment))),
            }
        }
    }
}
