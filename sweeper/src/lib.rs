//! Background maintenance for a Strandline store: retention, compaction, orphan removal, scrubbing and tiered storage.
//!
//! Most applications only need a [`Node`](node::Node), which owns a store and its topics and consumer offsets, or
//! [`Sweeper::start`](schedule::Sweeper::start), which runs all jobs on an open store.
//!
//! | To | Use |
//! |---|---|
//! | run a single pass | [`pass`] (retention), [`compact`], [`orphans`], [`scrub`], [`tiering`] |
//! | find out why a segment is kept | [`Sweeper::explain_log`](schedule::Sweeper::explain_log) |
//! | see what a policy would delete | [`preview`] |
//! | keep data for a slow consumer | [`pins`] or [`strandline::Log::pin`] |
//! | export metrics | [`series`] |
//! | apply the rules without a store | [`decide`] |
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod atomic;
mod compaction;
mod count;
pub mod decide;
mod explain;
mod inputs;
mod internal;
#[doc(hidden)]
pub mod layout;
pub mod metrics;
pub mod node;
pub mod orphans;
pub mod preview;
mod retention;
mod runtime;
pub mod schedule;
pub mod scrub;
pub mod series;
mod sync;
pub mod tiering;
pub mod topic_text;
mod triggers;
pub mod units;

pub use compaction::{cleaner as cleaning, pass as compact};
pub use count::count;
pub use inputs::policy::{applied, applied_of, in_force, short_roll};
#[doc(hidden)]
pub use inputs::{audit, backups};
pub use inputs::{clock, last_run, pins, reply};
#[doc(inline)]
pub use orphans::confirmed;
pub use retention::{pass, report};
pub use runtime::{health, stopping, worker};
