//! The tasks of the background thread, and the queues through which shards reach them.

pub mod compactor;
mod flush_gate;
pub mod inbox;
pub mod progress;
pub mod recover_merges;
pub mod remover;
pub mod scrubber;
pub mod services;
pub mod settings;
pub mod successor;
pub mod upkeep;
pub mod upload_reader;
