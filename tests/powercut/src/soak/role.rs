//! The logs of the soak workload and their roles.

use crate::content::LONG;
use std::time::Duration;

/// How a log's records are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// By size-based retention.
    Bytes,
    /// By time-based retention.
    Age,
    /// By explicit trims, truncations and segment deletions.
    Told,
    /// By repeatedly deleting the topic and creating a new one.
    Guest,
}

#[derive(Clone, Copy, Debug)]
pub struct Role {
    /// The topic name, or its prefix for a transient topic.
    pub topic: &'static str,
    /// The log index that determines the contents of its batches.
    pub of: usize,
    pub keep: Keep,
    /// The writer's longest pause between bursts.
    pub rest: Duration,
}

const fn role(topic: &'static str, of: usize, keep: Keep, rest_ms: u64) -> Role {
    Role { topic, of, keep, rest: Duration::from_millis(rest_ms) }
}

pub const ROLES: [Role; 8] = [
    role("orders", 0, Keep::Bytes, 20),
    role("frames", LONG + 1, Keep::Bytes, 60),
    role("clicks", 2, Keep::Age, 20),
    role("metrics", LONG + 3, Keep::Age, 100),
    role("replica", 8, Keep::Told, 30),
    role("archive", LONG + 5, Keep::Told, 100),
    // This log goes idle between bursts, so it is marked, cleaned and reopened.
    role("seldom", 6, Keep::Bytes, 3_000),
    role("guest", LONG + 7, Keep::Guest, 60),
];

/// The size limits between which the policy alternates.
pub const BYTES_KEPT: [u64; 2] = [256 << 10, 512 << 10];
/// The age limits between which the policy alternates, in milliseconds.
pub const AGES_KEPT_MS: [u64; 2] = [3_000, 6_000];

/// The name of the policy.
pub fn policy(keep: Keep) -> Option<&'static str> {
    match keep {
        Keep::Bytes => Some("by-bytes"),
        Keep::Age => Some("by-age"),
        Keep::Guest => Some("of-guests"),
        Keep::Told => None,
    }
}
