//! The list of fuzz targets: those of the harness, and those that need the facade or openraft.

pub mod fetch;
pub mod raft;

pub use strandline_harness::fuzzing::*;

/// A fuzz target.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name of its corpus and of its binary.
    pub name: &'static str,
    /// Checks one input, and panics if an invariant is violated.
    pub check: fn(&[u8]),
    /// The most bytes that it may allocate at once, in addition to [`BYTES_PER_BYTE`] for each input byte.
    pub bytes_max: usize,
}

/// The memory allowed per input byte. An empty edit of five bytes decodes to about two hundred.
pub const BYTES_PER_BYTE: usize = 64;

/// All fuzz targets.
pub const TARGETS: [Target; 20] = [
    // The largest uncompressed payload.
    Target { name: "batch", check: batch::check, bytes_max: 64 << 20 },
    Target { name: "scan", check: scan::check, bytes_max: 64 << 10 },
    // The simulated disk has a pool of this size.
    Target { name: "recovery", check: recovery::check, bytes_max: 2 << 20 },
    Target { name: "journal", check: journal::check, bytes_max: 2 << 20 },
    Target { name: "index", check: index::check, bytes_max: 64 << 10 },
    Target { name: "segment", check: segment::check, bytes_max: 64 << 10 },
    Target { name: "frame", check: frame::check, bytes_max: 64 << 10 },
    Target { name: "manifest", check: manifest::check, bytes_max: 256 << 10 },
    Target { name: "marker", check: marker::check, bytes_max: 64 << 10 },
    Target { name: "names", check: names::check, bytes_max: 64 << 10 },
    Target { name: "policies", check: policies::check, bytes_max: 64 << 10 },
    Target { name: "keys", check: keys::check, bytes_max: 64 << 10 },
    Target { name: "objects", check: objects::check, bytes_max: 256 << 10 },
    Target { name: "audit", check: audit::check, bytes_max: 2 << 20 },
    Target { name: "checkpoint", check: checkpoint::check, bytes_max: 2 << 20 },
    Target { name: "layout", check: layout::check, bytes_max: 64 << 10 },
    Target { name: "atomic", check: atomic::check, bytes_max: 64 << 10 },
    Target { name: "intent", check: intent::check, bytes_max: 64 << 10 },
    Target { name: "raft", check: raft::check, bytes_max: 64 << 10 },
    // Serde reserves up to this much for a list whose length is only claimed.
    Target { name: "fetch", check: fetch::check, bytes_max: 1 << 20 },
];
