//! The test tiers, each a set of numbered cases. `cargo test` runs a sample, and a campaign as many as time allows.
//! A case's number is enough to reproduce it.

pub mod controls;
pub mod corruption;
pub mod exhaustive;
pub mod faults;
pub mod histories;
pub mod killed_table;
pub mod kills;
pub mod promise;
pub mod scripts;
pub mod sweeps;
pub mod tables;
pub mod tally;

pub use tally::Tally;
