//! A single-node reference broker that speaks the Kafka protocol and embeds a Strandline store.
//!
//! It shows how to build a broker on the store and lets standard Kafka clients exercise it.
//! `docs/reference/kafka.md` lists the supported requests.
//!
//! The library exists for the `strandline-broker` program and its tests. Its interface can change in any release.
#![forbid(unsafe_code)]

pub mod admin;
mod api;
pub mod broker;
mod errors;
mod fairness;
pub mod frame;
pub mod fuzzing;
mod groups;
mod inert_configs;
mod internal;
pub mod limits;
mod memory;
pub mod net;
mod old_data;
mod output;
mod partition;
mod produce_rules;
mod producer_state;
mod producers;
mod profile;
pub mod runtime;
pub mod secrets;
pub mod settings;
pub mod shape;
mod topics;
pub mod users;
