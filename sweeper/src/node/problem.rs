//! What an operator must act on.

use crate::topic_text::show;

/// The most names or errors that one kind of problem lists.
pub(super) const NAMES_MAX: usize = 5;

/// Something that an operator must act on.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// Its kind, as a stable word that names no topic.
    pub code: &'static str,
    /// What is wrong, and what helps.
    pub message: String,
}

impl Problem {
    /// Whether the node as a whole is unhealthy, rather than some of its data.
    #[must_use]
    pub fn is_critical(&self) -> bool {
        matches!(
            self.code,
            "drive_failed"
                | "disk_full"
                | "shard_gone"
                | "worker_unhealthy"
                | "certificate_expired"
                | "cluster_joining"
                | "cluster_no_quorum"
        )
    }
}

#[derive(Default)]
pub(super) struct Problems(pub Vec<Problem>);

impl Problems {
    pub(crate) fn add(&mut self, code: &'static str, messages: impl IntoIterator<Item = impl Into<String>>) {
        self.0.extend(messages.into_iter().map(|message| Problem { code, message: message.into() }));
    }
}

pub(super) fn name(log: &strandline::LogId) -> String {
    format!("{}-r{}", show(&log.topic), log.partition.get())
}

/// The first few names and a count of the rest, or `None` if there are none.
pub(super) fn listed(mut names: impl Iterator<Item = String>) -> Option<String> {
    let first: Vec<String> = names.by_ref().take(NAMES_MAX).collect();
    let more = match names.count() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    (!first.is_empty()).then(|| first.join(", ") + &more)
}
