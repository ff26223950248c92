//! Orders a log's control operations against its appends and background tasks.

use std::collections::VecDeque;

#[derive(Default)]
pub struct OperationGate {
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
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && !self.exclusive
    }

    /// Whether an operation is running that other operations, and by default appends, must wait for.
    pub fn is_exclusive(&self) -> bool {
        self.exclusive
    }

    pub fn is_truncating(&self) -> bool {
        self.truncating
    }

    /// Whether a truncation is running or waiting. No offsets are assigned meanwhile.
    pub fn has_truncation(&self) -> bool {
        self.truncating || self.waiting_truncations > 0
    }

    /// Whether a repair or snapshot is hard-linking segment files. No footer may be written meanwhile.
    pub fn is_linking(&self) -> bool {
        self.linking
    }

    /// Whether a task is running that operations must wait for, and appends need not.
    pub fn has_background_tasks(&self) -> bool {
        self.background_tasks > 0
    }

    pub fn has_background_operation(&self) -> bool {
        self.has_background_operation
    }

    pub fn set_background_operation(&mut self, running: bool) {
        self.has_background_operation = running;
    }

    pub fn set_exclusive(&mut self, running: bool) {
        self.exclusive = running;
        self.admits_appends = false;
    }

    /// Lets appends run beside this exclusive operation, which does not change the active segment.
    pub fn admit_appends(&mut self) {
        self.admits_appends = true;
    }

    pub fn admits_appends(&self) -> bool {
        self.admits_appends
    }

    pub fn set_truncating(&mut self, running: bool) {
        self.truncating = running;
    }

    pub fn set_linking(&mut self, running: bool) {
        self.linking = running;
    }

    /// Notes that trimmed segments wait for the end of the exclusive operation.
    pub fn defer_release(&mut self) {
        self.is_release_deferred = true;
    }

    pub fn take_deferred_release(&mut self) -> bool {
        std::mem::take(&mut self.is_release_deferred)
    }

    pub fn begin_background(&mut self) {
        self.background_tasks += 1;
    }

    pub fn end_background(&mut self) {
        self.background_tasks -= 1;
    }

    pub fn enqueue(&mut self, accepted_batches: u64, truncates: bool) {
        self.waiting.push_back((accepted_batches, truncates));
        self.waiting_truncations += usize::from(truncates);
    }

    /// Lets the next operation run ahead of all queued batches.
    pub fn overtake(&mut self) {
        self.waiting.front_mut().into_iter().for_each(|(after, _)| *after = 0);
    }

    pub fn dequeue(&mut self) {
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
