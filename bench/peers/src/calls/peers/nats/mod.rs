//! NATS JetStream on files. Its servers talk to each other without TLS.

mod client;
mod servers;
mod streams;
mod work_queues;

pub use streams::Streams;
pub use work_queues::WorkQueues;
