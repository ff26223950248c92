//! The shard's four lowest components, bundled so that the components above can borrow them together.

use crate::error::AppendError;
use crate::outlined::boxed;
use crate::shard::context::{Context, Mailbox};
use crate::shard::failures;
use crate::shard::failures::{Failures, FlushOutcome};
use crate::shard::file_cache::FileCache;
use crate::shard::log_table::LogTable;
use crate::shard::protocol::LogNumber;
use std::future::Future;
use strandline_disk::{Disk, DiskError};

pub(crate) struct Core<D> {
    pub logs: LogTable,
    pub failures: Failures,
    pub files: FileCache,
    pub cx: Context<D>,
}

impl<D: Disk> Core<D> {
    /// Fails the affected logs if `outcome` is a failed flush. Call it before responding with that outcome.
    pub(crate) fn fail_on_flush_error(&mut self, outcome: &impl FlushOutcome) {
        if let Some(source) = outcome.failed_flush() {
            self.flush_failed(source);
        }
    }

    pub(crate) fn flush_failed(&mut self, source: &DiskError) {
        self.failures.flush_failed(&self.cx, &mut self.logs, source);
    }

    /// Fails a log until the store is reopened.
    pub(crate) fn fail_log(&mut self, number: LogNumber, source: &DiskError) {
        failures::fail_log(&self.cx, &mut self.logs, number, source, false);
    }

    pub(crate) fn reject_queued(&mut self, number: LogNumber, error: &AppendError) {
        if !self.logs[number].appends.queued().is_empty() {
            self.cx.queue.faults.note_append(&self.logs[number].shared, error);
        }
        self.logs.reject_queued(&self.cx, number, 0, error);
    }

    /// Keeps a log's background tasks from waiting for periodic checkpoints, because a caller waits for them.
    pub(crate) fn hurry_background(&self, number: LogNumber) {
        if self.logs[number].gate.has_background_tasks() {
            self.cx.checkpoint.hurry_for(number);
        }
    }

    /// Spawns a task that the log's operations wait for, and its appends do not.
    pub(crate) fn spawn_background<T: 'static>(
        &mut self,
        number: LogNumber,
        mailbox: &Mailbox<T>,
        task: impl Future<Output = T> + 'static,
    ) {
        self.logs[number].gate.begin_background();
        self.cx.spawn_for(Some(number), mailbox, boxed(task));
    }
}
