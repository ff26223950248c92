//! Resource limits for clients.

use std::time::Duration;

/// Limits on connections, memory, time and topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum concurrent connections. Further ones are closed.
    pub connections_max: usize,
    /// Maximum request size in bytes. A larger request closes its connection.
    pub frame_bytes_max: usize,
    /// Bytes of pending requests per connection before reading pauses. Also the maximum size of any request but
    /// Produce, whose batches go to the store and do not count.
    pub waiting_bytes_max: usize,
    /// Pending requests per connection before reading pauses.
    pub requests_max: usize,
    /// Total memory for messages larger than [`SMALL_BYTES`]: 1/2 for requests, 3/8 for Fetch responses and 1/8 for
    /// other responses. When it runs out, clients wait or get a smaller response.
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
    /// Maximum number of topics.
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
            topics_max: 1_000,
            partitions_max: 1_000,
        }
    }
}
