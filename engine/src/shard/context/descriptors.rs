//! A shard's descriptor budget: a FIFO semaphore that tasks acquire before they open anything.

use crate::error::{AppendError, ReadError};
use futures_channel::oneshot;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use strandline_disk::{DiskError, Errno, Handles, OperationKind};

pub struct Descriptors {
    handles: Handles,
    budget: usize,
    /// Below the budget for a while after the process ran out of descriptors.
    limit: Cell<usize>,
    reserved: Cell<usize>,
    waiting: RefCell<VecDeque<(usize, oneshot::Sender<()>)>>,
}

/// Descriptors reserved for files that are being opened. Once a file is open, `Handles` counts it instead.
pub struct Permit<'a> {
    reserved: &'a Cell<usize>,
    count: usize,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.reserved.update(|reserved| reserved - self.count);
    }
}

impl Descriptors {
    pub fn new(handles: Handles, budget: usize) -> Descriptors {
        Descriptors { handles, budget, limit: Cell::new(budget), reserved: Cell::new(0), waiting: RefCell::default() }
    }

    /// Waits for `count` descriptors. The caller must not hold another permit.
    pub async fn reserve(&self, count: usize) -> Result<Permit<'_>, DiskError> {
        if self.shortfall().is_some() || !self.try_reserve(count) {
            let (grant, granted) = oneshot::channel();
            self.waiting.borrow_mut().push_back((count, grant));
            granted.await.map_err(|_| DiskError::new(OperationKind::Open, "a segment", Errno::MFILE))?;
        }
        Ok(Permit { reserved: &self.reserved, count })
    }

    fn try_reserve(&self, count: usize) -> bool {
        let fits = self.used() + count <= self.limit.get();
        if fits {
            self.reserved.update(|reserved| reserved + count);
        }
        fits
    }

    fn used(&self) -> usize {
        self.open() + self.reserved.get()
    }

    /// Grants waiting requests while they fit. Returns whether any was granted.
    pub fn grant(&self) -> bool {
        let (mut waiting, mut granted) = (self.waiting.borrow_mut(), false);
        while let Some((_, grant)) = waiting.pop_front_if(|(count, _)| self.try_reserve(*count)) {
            granted |= grant.send(()).is_ok();
        }
        granted
    }

    /// Fails all waiting requests with EMFILE.
    pub fn reject_all(&self) {
        self.waiting.take();
    }

    #[inline]
    pub fn has_waiters(&self) -> bool {
        !self.waiting.borrow().is_empty()
    }

    /// How many descriptors the oldest waiting request lacks.
    pub fn shortfall(&self) -> Option<usize> {
        self.waiting.borrow().front().map(|(count, _)| (self.used() + count).saturating_sub(self.limit.get()))
    }

    pub fn open(&self) -> usize {
        self.handles.open()
    }

    pub fn budget(&self) -> usize {
        self.budget
    }

    /// How often the process has run out of descriptors.
    pub fn shortages(&self) -> u64 {
        self.handles.shortages()
    }

    pub fn set_limit(&self, limit: usize) {
        self.limit.set(limit.min(self.budget));
    }

    pub fn is_limited(&self) -> bool {
        self.limit.get() < self.budget
    }

    /// Whether so few are left that nothing should be opened ahead of need.
    pub fn are_scarce(&self) -> bool {
        self.used() > self.budget / 4 * 3
    }

    /// Adds the budget to an error that a lack of descriptors caused.
    pub fn explain_append(&self, error: AppendError) -> AppendError {
        match error {
            AppendError::Reopen { log, source } | AppendError::Prepare { log, source }
                if source.is_out_of_descriptors() =>
            {
                AppendError::TooManyOpen { log, held: self.open(), budget: self.budget, source }
            }
            error => error,
        }
    }

    /// As [`Descriptors::explain_append`].
    pub fn explain_read(&self, error: ReadError) -> ReadError {
        match error {
            ReadError::Disk { segment, source, .. } if source.is_out_of_descriptors() => {
                ReadError::TooManyOpen { segment, held: self.open(), budget: self.budget, source }
            }
            error => error,
        }
    }
}
