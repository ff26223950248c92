//! Administration for a Strandline store: the `strandline` CLI, the HTTP API and the dashboard.
//!
//! Every interface builds an [`ask::AdminRequest`] and executes it with [`desk::AdminService::answer`].
//! Response types are in [`wire`].
#![forbid(unsafe_code)]

pub mod admin;
mod advice;
pub mod ask;
mod backups;
mod cli;
mod client;
pub mod commands;
pub mod dashboard;
pub mod desk;
pub mod http;
#[cfg(doctest)]
mod manual;
mod metadata;
mod offline_inventory;
pub mod print;
mod render;
mod restoring;
mod serve;
pub mod startup;
mod store_handle;
mod target;
pub mod wire;

#[doc(inline)]
pub use strandline_kafka as kafka;
#[doc(inline)]
pub use strandline_settings::{error, settings, text};
use strandline_sweeper::topic_text;
