//! The passes over one store: retention, compaction, orphan removal, scrubbing and tiering.
//!
//! `inputs` reads the store, `decide` plans without I/O, and each pass executes its plan. `runtime` and `schedule` run
//! them. None of them knows the node.

pub(crate) mod compaction;
pub mod decide;
pub(crate) mod explain;
pub(crate) mod inputs;
pub mod metrics;
pub mod orphans;
pub mod preview;
pub(crate) mod retention;
pub(crate) mod runtime;
pub mod schedule;
pub mod scrub;
pub mod series;
pub mod tiering;
pub(crate) mod triggers;
