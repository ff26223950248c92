//! Consumer groups.
//!
//! `group` is the state machine of one group, without a clock or a runtime. `coordinator` owns all groups and runs
//! their timers. The node stores their offsets.

pub(crate) mod assignment;
mod coordinator;
mod expiry;
mod group;
mod member;
mod saved;
mod starts;

pub(crate) use coordinator::Groups;
pub(crate) use group::{Group, Phase};
pub(crate) use member::{JoinRequest, JoinResult};
pub(crate) use starts::Starts;

/// Decodes fuzz input as a saved group and as a member's assignment.
pub(crate) fn decode_any(bytes: &[u8]) {
    assignment::parse(bytes);
    if let Some(loaded) = saved::decode(bytes) {
        let written = saved::encode(loaded.group.as_ref(), loaded.at_ms);
        assert!(saved::decode(&written).is_some(), "what was written can be read");
    }
}
