//! The logs of the soak workload and their roles.

use crate::content::LONG;
use std::time::Duration;

/// How a log's records are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retention {
    /// By size-based retention.
    Bytes,
    /// By time-based retention.
    Age,
    /// By explicit trims, truncations and segment deletions.
    Manual,
    /// By repeatedly deleting the topic and creating a new one.
    Transient,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Role {
    /// The topic name, or its prefix for a transient topic.
    pub topic: &'static str,
    /// The log index that determines the contents of its batches.
    pub of: usize,
    pub retention: Retention,
    /// The writer's longest pause between bursts.
    pub rest: Duration,
}

const fn role(topic: &'static str, of: usize, retention: Retention, rest_ms: u64) -> Role {
    Role { topic, of, retention, rest: Duration::from_millis(rest_ms) }
}

pub(crate) const ROLES: [Role; 8] = [
    role("orders", 0, Retention::Bytes, 20),
    role("frames", LONG + 1, Retention::Bytes, 60),
    role("clicks", 2, Retention::Age, 20),
    role("metrics", LONG + 3, Retention::Age, 100),
    role("replica", 8, Retention::Manual, 30),
    role("archive", LONG + 5, Retention::Manual, 100),
    // This log goes idle between bursts, so it gets a durable marker, is recorded as clean, and is reopened.
    role("seldom", 6, Retention::Bytes, 3_000),
    role("guest", LONG + 7, Retention::Transient, 60),
];

/// The size limits between which the policy alternates.
pub(crate) const BYTES_KEPT: [u64; 2] = [256 << 10, 512 << 10];
/// The age limits between which the policy alternates, in milliseconds.
pub(crate) const AGES_KEPT_MS: [u64; 2] = [3_000, 6_000];

/// The name of the policy.
pub(crate) fn policy(retention: Retention) -> Option<&'static str> {
    match retention {
        Retention::Bytes => Some("by-bytes"),
        Retention::Age => Some("by-age"),
        Retention::Transient => Some("of-guests"),
        Retention::Manual => None,
    }
}
