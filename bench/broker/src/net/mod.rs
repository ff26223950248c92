//! The Kafka listener and its connections.

mod authentication;
mod connection;
mod sending;
mod server;
pub(crate) mod socket;
pub mod tls;
pub(crate) mod transport;

pub use server::{Listener, serve};
