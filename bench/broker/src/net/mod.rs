//! The Kafka listener and its connections.

mod connection;
mod greeting;
pub(crate) mod line;
mod sending;
mod server;
pub(crate) mod socket;
pub mod tls;

pub use server::{Door, serve, serve_listeners};
