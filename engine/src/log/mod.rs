//! The in-memory state of one log, split by concern. Only this module changes it; there is no I/O here.

pub mod access;
pub mod acks;
pub mod backlog;
pub mod eviction;
pub mod faults;
pub mod flight;
pub mod footprint;
mod gate;
mod health;
mod idle;
pub mod lineage;
pub mod locate;
mod meta;
pub mod page;
pub mod payloads;
pub mod pins;
pub mod pipeline;
pub mod preallocation;
pub mod rate;
pub mod ready_set;
mod replica;
mod segments;
pub mod shared;
pub mod spilled;
mod state;
mod successor;
pub mod tail_cache;
pub mod unstamped;
pub mod waiters;

pub use flight::{AppendPosition, Flight, Level, Queued, Receipt, Staged, Waiting};
pub use meta::Meta;
pub use pipeline::STAMP_AHEAD_MAX_MS;
pub use segments::{Growth, IdleSegment, SegmentList};
pub use shared::SharedLog;
pub use state::Log;
pub use successor::{Successor, Unprepared};
