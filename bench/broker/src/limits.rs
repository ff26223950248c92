//! Resource limits for clients.

use antidote::Mutex;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Limits on connections, memory, time and topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum concurrent connections. Further ones are closed.
    pub connections_max: usize,
    /// Maximum request size in bytes. A larger request closes its connection.
    pub frame_bytes_max: usize,
    /// Bytes of pending requests per connection before reading pauses. The batches of a Produce do not count.
    pub waiting_bytes_max: usize,
    /// Pending requests per connection before reading pauses.
    pub requests_max: usize,
    /// Total memory for messages larger than [`SMALL_BYTES`]: 1/2 for requests, 3/8 for Fetch responses and 1/8 for
    /// other responses. When it runs out, clients wait or get a smaller response. Another quarter each is allowed for
    /// fetch sessions, for group members, and for requests above `waiting_bytes_max` other than Produce.
    pub memory_bytes_max: usize,
    /// Maximum Fetch response size in bytes. The first batch is returned even if it is larger.
    pub fetch_bytes_max: usize,
    /// Combined read rate for data older than ten seconds while producers are active. 0 leaves it to the store.
    pub old_bytes_per_second: u64,
    /// Timeout for receiving a request, from its first byte, and for sending a response.
    pub stall_max: Duration,
    /// Timeout for the TLS handshake, and separately for authentication.
    pub greeting_max: Duration,
    /// Idle connection timeout.
    pub idle_max: Duration,
    /// Maximum number of topics. By default only the store's `logs_max` limits them.
    pub topics_max: usize,
    /// Maximum partitions per topic.
    pub partitions_max: i32,
}

/// Messages up to this size do not count towards [`Limits::memory_bytes_max`].
pub const SMALL_BYTES: usize = 64 << 10;

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            connections_max: 6_000,
            frame_bytes_max: 100 << 20,
            waiting_bytes_max: 256 << 10,
            requests_max: 128,
            memory_bytes_max: 256 << 20,
            fetch_bytes_max: 8 << 20,
            old_bytes_per_second: 0,
            stall_max: Duration::from_secs(30),
            greeting_max: Duration::from_secs(10),
            idle_max: Duration::from_secs(600),
            topics_max: usize::MAX,
            partitions_max: i32::MAX,
        }
    }
}

impl Limits {
    /// The maximum size of any request but Produce.
    pub(crate) fn request_bytes_max(&self) -> usize {
        self.frame_bytes_max.min(self.waiting_bytes_max.max(self.memory_bytes_max / 16))
    }
}

/// Limits on consumer groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupLimits {
    /// Maximum groups with members, and maximum groups with offsets.
    pub groups_max: usize,
    /// Maximum members per group.
    pub members_max: usize,
    /// Maximum bytes of metadata with a committed offset.
    pub metadata_bytes_max: usize,
    /// The longest session timeout that a member may have.
    pub session_max: Duration,
}

impl Default for GroupLimits {
    fn default() -> GroupLimits {
        GroupLimits {
            groups_max: 10_000,
            members_max: 1_000,
            metadata_bytes_max: 4 << 10,
            session_max: Duration::from_secs(1_800),
        }
    }
}

/// Logs that a client has hit the limit that `setting` controls, at most every ten seconds per setting.
pub(crate) fn report(setting: &'static str, what: impl std::fmt::Display) {
    static REPORTED: Mutex<BTreeMap<&str, Instant>> = Mutex::new(BTreeMap::new());
    let mut reported = REPORTED.lock();
    if reported.get(setting).is_none_or(|last| last.elapsed() >= Duration::from_secs(10)) {
        reported.insert(setting, Instant::now());
        drop(reported);
        tracing::warn!(limit = setting, "a client was refused: {what}");
    }
}
