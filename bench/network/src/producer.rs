//! A common interface to the producers of both servers.

use crate::server::Server;
use crate::workload::Workload;
use crate::{jetstream, outstanding};
use anyhow::Result;
use strandline_measure::Window;
use tokio::runtime::Runtime;

/// A connected producer.
#[derive(Debug)]
pub enum Producer<'a> {
    /// A producer for the reference broker.
    Kafka(Box<outstanding::Producer>),
    /// A producer for JetStream, whose client needs a runtime.
    Jetstream(&'a Runtime, Box<jetstream::Producer>),
}

impl<'a> Producer<'a> {
    /// Connects to a server.
    pub fn connect(runtime: &'a Runtime, server: &Server, workloads: &[Workload]) -> Result<Self> {
        Ok(if server.kind.is_ours() {
            Producer::Kafka(Box::new(outstanding::Producer::connect(server.address, workloads)?))
        } else {
            Producer::Jetstream(runtime, Box::new(runtime.block_on(jetstream::Producer::connect(server.address))?))
        })
    }

    /// Produces until `until`, which is called before each request, returns true.
    pub fn produce(&mut self, workload: Workload, until: impl FnMut() -> bool) -> Result<Window> {
        let mut window = Window::without_series();
        window.timed(|window| match self {
            Producer::Kafka(producer) => producer.produce(workload, until, window),
            Producer::Jetstream(runtime, producer) => runtime.block_on(producer.produce(workload, until, window)),
        })?;
        Ok(window)
    }
}
