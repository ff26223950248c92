//! Clock readings, passed as arguments so that decisions are deterministic.

/// One reading of both clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Unix time in milliseconds, used for timestamps. May jump.
    pub wall_ms: u64,
    /// Monotonic nanoseconds since boot, including suspend, used for timeouts.
    pub boot_ns: u64,
}
