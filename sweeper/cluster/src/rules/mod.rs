//! Every decision of a cluster, as pure functions of the metadata and of what the members report.

pub(crate) mod admission;
pub(crate) mod balance;
pub(crate) mod recovery;
pub(crate) mod roles;
pub(crate) mod status;
#[cfg(test)]
mod tests;
pub(crate) mod voters;

use serde::{Deserialize, Serialize};
pub(crate) use strandline_sweeper::node::CopyFault;

/// What is wrong with a member's copy of a placement group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Flaw {
    /// A read has found corruption. It can still lead, but cannot serve those records.
    Corrupt,
    /// It was emptied, or has lost records in a repair. The store refuses to lead it.
    Incomplete,
    /// It refuses to follow the leader, which lacks some of its acknowledged writes.
    InConflict,
}
