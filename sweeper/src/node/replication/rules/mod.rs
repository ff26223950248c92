//! The decisions of replication, as pure functions.

pub(crate) mod ages;
pub(crate) mod copy;
pub(crate) mod history;
#[cfg(test)]
mod tests;
pub(crate) mod writes;
