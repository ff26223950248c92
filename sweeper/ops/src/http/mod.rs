//! The HTTP admin API. Start an [`AdminServer`], or mount an [`HttpApi`] in your own server.
//!
//! This module handles authentication, rate limits and request parsing. Routes build an
//! [`AdminRequest`](crate::request::AdminRequest), which the [`AdminService`](crate::service::AdminService) executes.
//!
//! ```no_run
//! # use std::sync::Arc;
//! # use strandline::Store;
//! # use strandline_sweeper::schedule::{Schedule, Sweeper};
//! use strandline_ops::service::AdminService;
//! use strandline_ops::http::{Access, Budget, HttpApi, bind_socket, listen};
//!
//! # async fn mounted(
//! #     store: Arc<Store>, sweeper: Arc<Sweeper>, schedule: Schedule, root: &std::path::Path, stop: tokio::sync::watch::Receiver<bool>,
//! # ) -> Result<axum::Router, Box<dyn std::error::Error>> {
//! let service = AdminService::new(store, Some(sweeper), schedule);
//! let api = HttpApi::open(service, Access::parse(&std::fs::read_to_string("tokens")?, Budget::default())?)?;
//! let app = axum::Router::new().nest_service("/strandline", api.router());
//!
//! // The admin socket lets the CLI reach this process.
//! let socket = tokio::net::UnixListener::from_std(bind_socket(root)?)?;
//! tokio::spawn(listen::serve(socket, api.socket_router(), stop));
//! # Ok(app)
//! # }
//! ```

mod access;
mod api;
mod body;
mod budget;
mod dashboard_routes;
mod fresh;
mod guard;
pub mod listen;
mod parts;
mod policy_routes;
mod refusal;
mod routes;
mod scrape;
mod server;
mod socket;
mod typed_fields;

pub use access::{Access, AccessError, Holder, Token};
pub use api::HttpApi;
pub use budget::Budget;
pub(crate) use fresh::ResponseCache;
pub use guard::Caller;
pub(crate) use refusal::typed;
pub use scrape::Scrape;
pub use server::AdminServer;
pub use socket::bind_socket;
