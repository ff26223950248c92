//! A deterministic in-memory disk that simulates reordering, faults and crashes on one thread in virtual time.
//!
//! [`SimWorld`] is the machine (device, page cache, directories, clocks) and survives crashes. [`SimDisk`] is one ring
//! of a process on it; [`SimWorld::kill`] and [`SimWorld::power_failure`] end all of them. The same seed and calls give
//! the same trace.
//!
//! It provides only the minimum guarantees of Linux:
//! - `Sync` covers that file's writes that completed before it **started**.
//! - `Barrier` also covers completed direct overwrites of already synced blocks in files with nothing else pending.
//! - A durable write covers only its own sectors, their extents and the file length they need.
//! - A directory entry is durable after a `SyncDirectory` that started after it was created. A rename across
//!   directories needs both synced. Different entries are unordered.
//! - A power failure keeps an arbitrary subset of everything else, sector by sector.

mod apply;
mod block;
mod clock;
mod crash;
mod damage;
mod drive;
mod effect;
mod fault;
mod file;
mod flight;
mod inspect;
mod lie;
mod names;
mod random;
mod schedule;
mod sim_disk;
mod speed;
mod trace;
mod world;

pub use block::SECTOR;
pub use crash::Loss;
pub use drive::{Driven, drive, drive_steps};
pub use fault::{Fault, FaultEffect, FaultTrigger, Times};
pub use lie::Lie;
pub use sim_disk::SimDisk;
pub use world::SimWorld;
