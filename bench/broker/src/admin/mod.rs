//! The admin port: a binary protocol to define, delete, list, bind and get policies. It uses the same admin service as
//! the CLI and the HTTP API.

mod application;
mod requests;
mod session;
pub mod wire;

pub use application::BrokerAdmin;
pub use requests::decode_request;
pub use session::serve;
