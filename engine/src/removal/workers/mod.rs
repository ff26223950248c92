//! The tasks of the background thread, and the queues through which shards reach them.

pub(crate) mod compactor;
mod flush_gate;
pub(crate) mod inbox;
pub(crate) mod progress;
pub(crate) mod recover_merges;
pub(crate) mod remover;
pub(crate) mod scrubber;
pub(crate) mod services;
pub(crate) mod settings;
pub(crate) mod successor;
pub(crate) mod upkeep;
pub(crate) mod upload_reader;
