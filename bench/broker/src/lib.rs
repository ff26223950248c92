//! The reference broker: one node that speaks Kafka's protocol and keeps everything in an embedded store. It shows how a broker is built around the
//! store, and lets clients that others wrote drive it; docs/BROKER.md says what it answers.
#![forbid(unsafe_code)]

pub mod admin;
mod api;
pub mod broker;
pub mod client;
mod errors;
pub mod frame;
#[doc(hidden)]
pub mod fuzzing;
mod groups;
mod internal;
pub mod limits;
mod memory;
pub mod net;
mod old_data;
mod producers;
pub mod record;
pub mod secrets;
pub mod settings;
pub mod shape;
mod topics;
pub mod users;
