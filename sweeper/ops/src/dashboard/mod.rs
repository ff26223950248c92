//! The dashboard: a self-contained page that polls the JSON produced by [`Overview`].

mod alerts;
pub(crate) mod details;
mod governor;
mod horizon;
mod overview;
mod page;
pub mod passes;

pub use overview::Overview;
pub use page::page;
pub use passes::WorkerStatus;
