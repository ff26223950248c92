//! The sweeper: which segments go, and when. Decisions are plain functions ([`decide`]); [`pass`] and [`orphans`] carry them out, [`schedule`]
//! says when, [`Sweep::explain_log`](pass::Sweep::explain_log) says why not.
#![forbid(unsafe_code)]

mod applied;
mod bell;
pub mod cleaning;
pub mod clock;
pub mod compact;
mod compacted;
pub mod confirmed;
mod consent;
mod count;
pub mod decide;
mod entries;
mod explain;
mod forgetting;
mod ground;
pub mod health;
mod host;
mod kept;
mod left_alone;
mod limits;
mod list;
pub mod metrics;
pub mod orphans;
mod pacing;
pub mod pass;
pub mod pins;
pub mod preview;
pub mod reply;
pub mod report;
mod resting;
mod round;
pub mod schedule;
pub mod scrub;
pub mod series;
mod sieves;
pub mod stopping;
mod supervisor;
mod thread;
pub mod topic_text;
pub mod worker;

pub use applied::{applied, applied_of};
pub use count::count;
