//! Administration for a Strandline store: the `strandline` CLI, the HTTP API and the dashboard.
//!
//! Every interface builds an [`request::AdminRequest`] and executes it with a [`service::AdminService`].
//! Response types are in [`wire`].
#![forbid(unsafe_code)]

pub mod admin;
mod advice;
mod backups;
mod cli;
mod client;
pub mod commands;
pub mod dashboard;
pub mod http;
#[cfg(doctest)]
mod manual;
mod metadata;
mod offline_inventory;
pub mod print;
mod render;
pub mod request;
mod restoring;
mod serve;
pub mod service;
pub mod startup;
mod store_handle;
mod target;
pub mod wire;

#[doc(inline)]
pub use strandline_settings::{error, settings, text};
use strandline_sweeper::topic_text;

/// The path under which applications import the admin service.
pub mod desk {
    pub use crate::service::{AdminService, ConsumerLag};
}
