//! Runs any kind of pass on a supervised thread.

pub mod health;
pub(crate) mod metrics;
pub mod stopping;
pub(crate) mod supervisor;
pub(crate) mod wakeup;
pub mod worker;
