//! Orders a log's control operations against its appends and background tasks.

use std::collections::VecDeque;

#[derive(Default)]
pub(crate) struct OperationGate {
    /// For each waiting operation: how many batches were accepted before it, and whether it truncates.
    waiting: VecDeque<(u64, bool)>,
    waiting_truncations: usize,
    exclusive: bool,
    admits_appends: bool,
    truncating: bool,
    linking: bool,
    is_release_deferred: bool,
    background_tasks: usize,
    /// Whether one of those tasks is an operation.
    has_background_operation: bool,
}

impl OperationGate {
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && !self.exclusive
    }

    /// Whether an operation is running that other operations, and by default appends, must wait for.
    pub(crate) fn is_exclusive(&self) -> bool {
        self.exclusive
    }

    pub(crate) fn is_truncating(&self) -> bool {
        self.truncating
    }

    /// Whether a truncation is running or waiting. No offsets are assigned meanwhile.
    pub(crate) fn has_truncation(&self) -> bool {
        self.truncating || self.waiting_truncations > 0
    }

    /// Whether a repair or snapshot is hard-linking segment files. No footer may be written meanwhile.
    pub(crate) fn is_linking(&self) -> bool {
        self.linking
    }

    /// Whether a task is running that operations must wait for, and appends need not.
    pub(crate) fn has_background_tasks(&self) -> bool {
        self.background_tasks > 0
    }

    pub(crate) fn has_background_operation(&self) -> bool {
        self.has_background_operation
    }

    pub(crate) fn set_background_operation(&mut self, running: bool) {
        self.has_background_operation = running;
    }

    pub(crate) fn set_exclusive(&mut self, running: bool) {
        self.exclusive = running;
        self.admits_appends = false;
    }

    /// Lets appends run beside this exclusive operation, which does not change the active segment.
    pub(crate) fn admit_appends(&mut self) {
        self.admits_appends = true;
    }

    pub(crate) fn admits_appends(&self) -> bool {
        self.admits_appends
    }

    pub(crate) fn set_truncating(&mut self, running: bool) {
        self.truncating = running;
    }

    pub(crate) fn set_linking(&mut self, running: bool) {
        self.linking = running;
    }

    /// Notes that trimmed segments wait for the end of the exclusive operation.
    pub(crate) fn defer_release(&mut self) {
        self.is_release_deferred = true;
    }

    pub(crate) fn take_deferred_release(&mut self) -> bool {
        std::mem::take(&mut self.is_release_deferred)
    }

    pub(crate) fn begin_background(&mut self) {
        self.background_tasks += 1;
    }

    pub(crate) fn end_background(&mut self) {
        self.background_tasks -= 1;
    }

    pub(crate) fn enqueue(&mut self, accepted_batches: u64, truncates: bool) {
        self.waiting.push_back((accepted_batches, truncates));
        self.waiting_truncations += usize::from(truncates);
    }

    /// Lets the next operation run ahead of all queued batches.
    pub(crate) fn overtake(&mut self) {
        self.waiting.front_mut().into_iter().for_each(|(after, _)| *after = 0);
    }

    pub(crate) fn dequeue(&mut self) {
        if let Some((_, true)) = self.waiting.pop_front() {
            self.waiting_truncations -= 1;
        }
    }

    /// How many batches may still be staged before the next operation.
    pub(super) fn batches_ahead(&self, staged_batches: u64) -> usize {
        self.waiting.front().map_or(usize::MAX, |(after, _)| after.saturating_sub(staged_batches) as usize)
    }

    /// Stops operations from waiting for batches that were rejected after all.
    pub(super) fn rewind(&mut self, accepted_batches: u64) {
        self.waiting.iter_mut().for_each(|(after, _)| *after = accepted_batches.min(*after));
    }
}
