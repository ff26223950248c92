//! Makes each transfer of a sequential job wait for the scheduler, however large its batches are.

use crate::outlined::boxed;
use crate::scheduler::{Class, Permit, Scheduler};
use futures_util::future::LocalBoxFuture;
use std::cell::Cell;
use std::sync::Arc;
use strandline_disk::{Disk, transfer};

pub(crate) trait Pace {
    /// Ends the last piece, and waits until one of `bytes` may start.
    fn next(&self, bytes: usize) -> LocalBoxFuture<'_, ()>;
}

/// A piece is a transfer and the computing that follows it. The last one ends when this is dropped.
pub(crate) struct JobPacer<D: Disk, F> {
    disk: D,
    scheduler: Arc<Scheduler>,
    class: Class,
    is_urgent: F,
    permit: Cell<Option<Permit<D>>>,
}

impl<D: Disk, F> JobPacer<D, F> {
    pub(crate) fn new(disk: D, scheduler: Arc<Scheduler>, class: Class, is_urgent: F) -> Self {
        JobPacer { disk, scheduler, class, is_urgent, permit: Cell::new(None) }
    }
}

impl<D: Disk, F: Fn() -> bool> Pace for JobPacer<D, F> {
    fn next(&self, bytes: usize) -> LocalBoxFuture<'_, ()> {
        boxed(async move {
            self.permit.set(None);
            transfer::submit().await;
            self.permit.set(Some(self.scheduler.admit(&self.disk, self.class, bytes as u64, &self.is_urgent).await));
        })
    }
}
