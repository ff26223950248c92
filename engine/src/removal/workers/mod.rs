//! The tasks of the background thread, and the queues through which shards reach them.

pub mod compactor;
pub mod exchange;
pub mod exporter;
mod flush_gate;
pub mod inbox;
pub mod progress;
pub mod relist;
pub mod remover;
pub mod scrubber;
pub mod settings;
pub mod successor;
pub mod upkeep;
