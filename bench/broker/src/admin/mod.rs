//! The admin port: a binary protocol to define, delete, list, bind and get policies. It uses the same admin service as
//! the CLI and the HTTP API.

mod answer;
mod application;
mod session;
pub mod wire;

pub use answer::{decode_request, decode_request as asked};
pub use application::BrokerAdmin;
pub use session::{serve, serve_reloading};
