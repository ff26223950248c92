//! What a sweep has done over many passes, for metrics and problems.

use super::report::{Failure, Report};
use std::collections::BTreeMap;

const FAILURES_MAX: usize = 1_000;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Deleted {
    pub offsets: u64,
    pub bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Status {
    /// By the label of the reason.
    pub deleted: BTreeMap<&'static str, Deleted>,
    /// The first failures since all logs were last listed.
    pub failures: Vec<Failure>,
}

impl Status {
    pub(crate) fn note(&mut self, done: &Report, has_listed: bool) {
        for deletion in &done.deletions {
            let deleted = self.deleted.entry(deletion.reasons.label()).or_default();
            deleted.offsets = deleted.offsets.saturating_add(deletion.records());
            deleted.bytes = deleted.bytes.saturating_add(deletion.bytes);
        }
        if has_listed {
            self.failures.clear();
        }
        self.failures.extend(done.failures.iter().take(FAILURES_MAX - self.failures.len()).cloned());
    }
}
