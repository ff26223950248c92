//! The decisions of replication, as pure functions.

pub mod copy;
#[cfg(test)]
mod tests;
pub mod writes;
