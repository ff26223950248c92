//! The transport between members, and between clients and members.

pub mod certificates;
pub mod connection;
pub mod protocol;
pub mod tls;
