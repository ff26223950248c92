//! The Kafka listener and its connections.

mod authentication;
mod connection;
mod sending;
mod server;
pub(crate) mod socket;
pub mod tls;
pub(crate) mod transport;

/// The earlier name of [`Listener`].
pub use server::Listener as Door;
pub use server::{Listener, serve, serve_listeners};
