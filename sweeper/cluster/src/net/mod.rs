//! The transport between members, and between clients and members.

pub(crate) mod certificates;
pub(crate) mod connection;
pub(crate) mod protocol;
pub(crate) mod tls;
