//! The HTTP admin API. Start an [`AdminServer`], or mount an [`Office`] in your own server.
//!
//! This module handles authentication, rate limits and request parsing. Routes build an [`Ask`](crate::ask::Ask), which
//! the [`Desk`](crate::desk::Desk) executes.
//!
//! ```no_run
//! # use std::sync::Arc;
//! # use strandline::Store;
//! # use strandline_sweeper::schedule::{Schedule, Sweeper};
//! use strandline_ops::desk::Desk;
//! use strandline_ops::http::{Access, Budget, Office, bind_socket, listen};
//!
//! # async fn mounted(
//! #     store: Arc<Store>, sweeper: Arc<Sweeper>, schedule: Schedule, root: &std::path::Path, stop: tokio::sync::watch::Receiver<bool>,
//! # ) -> Result<axum::Router, Box<dyn std::error::Error>> {
//! let desk = Desk::new(store, Some(sweeper), schedule);
//! let office = Office::open(desk, Access::parse(&std::fs::read_to_string("tokens")?, Budget::default())?)?;
//! let app = axum::Router::new().nest_service("/strandline", office.router());
//!
//! // The admin socket lets the CLI reach this process.
//! let socket = tokio::net::UnixListener::from_std(bind_socket(root)?)?;
//! tokio::spawn(listen::serve(socket, office.socket_router(), stop));
//! # Ok(app)
//! # }
//! ```

mod access;
mod body;
mod budget;
mod fresh;
mod guard;
pub mod listen;
mod office;
mod parts;
mod refusal;
mod routes;
mod scrape;
mod server;
mod socket;

pub use access::{Access, AccessError, Holder, Token};
pub use budget::Budget;
pub(crate) use fresh::Fresh;
pub use guard::Caller;
pub use office::Office;
pub(crate) use refusal::typed;
#[doc(hidden)]
pub use scrape::Scrape;
pub use server::AdminServer;
pub use socket::bind as bind_socket;
