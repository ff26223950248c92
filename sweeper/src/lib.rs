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

mod count;
mod defect;
mod internal;
pub mod node;
mod passes;
mod sync;
mod thread;
pub mod topic_text;
pub mod units;

pub use count::count;
pub use passes::compaction::{cleaning, compact};
pub use passes::inputs::policy::{applied, in_force, short_roll};
pub use passes::inputs::{audit, backups};
pub use passes::inputs::{clock, last_run, pins, reply};
#[doc(inline)]
pub use passes::orphans::confirmed;
pub use passes::retention::{pass, report};
pub use passes::runtime::{health, stopping, worker};
pub use passes::{decide, metrics, orphans, preview, schedule, scrub, series, tiering};
