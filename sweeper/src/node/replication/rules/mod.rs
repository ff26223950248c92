//! The decisions of replication, as pure functions.

pub mod ages;
pub mod copy;
pub mod history;
#[cfg(test)]
mod tests;
pub mod writes;
