//! Consumer groups: who is in one, what each member reads, and how far the group has come.
//!
//! `group` is one group as a machine of states, without a clock or a runtime of its own; `coordinator` keeps all of them and has time pass. The node has their offsets.

mod assignment;
mod coordinator;
mod expiry;
mod group;
mod member;
mod saved;
mod starts;

pub(crate) use coordinator::Groups;
pub(crate) use group::{Group, Phase};
pub(crate) use member::{Entering, Joined};
pub(crate) use starts::Starts;
