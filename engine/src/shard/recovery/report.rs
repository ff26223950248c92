//! The recovery report.

use std::time::Duration;

/// The findings of recovery when a store was opened.
#[derive(Clone, Debug, Default)]
pub struct OpenReport {
    /// Logs in the store.
    pub logs: usize,
    /// Logs that were marked clean and needed no scan.
    pub logs_clean: usize,
    /// Logs whose last segment was scanned to find their end.
    pub logs_recovered: usize,
    /// Bytes that were scanned because their segments had no footer.
    pub scanned_bytes: u64,
    /// Bytes of torn writes cleared past a durable end. They were never acknowledged as durable.
    pub torn_bytes: u64,
    /// How long recovery took.
    pub took: Duration,
    /// Descriptions of corrupt data, which is left unchanged.
    pub damaged: Vec<String>,
    /// Directories that the manifest does not list, which are left in place.
    pub strays: Vec<String>,
    /// The soft `RLIMIT_NOFILE` on open, or `None` if unlimited.
    pub open_files_limit: Option<u64>,
    /// The resulting descriptor budget for segments. `None` in a single shard's report.
    pub descriptors_max: Option<usize>,
    /// After a fallback to the POSIX backend, why io_uring is unavailable and how to enable it.
    pub fallback: Option<String>,
    /// The format that the store had, if this open has migrated it.
    pub migrated_from: Option<u32>,
    /// Other warnings for the operator.
    pub warnings: Vec<String>,
}

impl OpenReport {
    /// Merges a report from a concurrent recovery, keeping the longer duration.
    pub fn absorb(&mut self, part: OpenReport) {
        self.logs += part.logs;
        self.logs_clean += part.logs_clean;
        self.logs_recovered += part.logs_recovered;
        self.scanned_bytes += part.scanned_bytes;
        self.torn_bytes += part.torn_bytes;
        self.took = self.took.max(part.took);
        self.damaged.extend(part.damaged);
        self.strays.extend(part.strays);
        self.fallback = self.fallback.take().or(part.fallback);
        self.migrated_from = self.migrated_from.or(part.migrated_from);
        self.warnings.extend(part.warnings);
    }
}
