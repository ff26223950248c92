//! A Kafka producer that keeps a fixed number of requests in flight, with acks=all, one thread and one connection.

use crate::kafka::{self, PRODUCE};
use crate::workload::Workload;
use anyhow::Result;
use bytes::Bytes;
use kafka_protocol::messages::ProduceRequest;
use std::collections::VecDeque;
use std::io::{BufReader, BufWriter, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;
use strandline_client::Client;
use strandline_measure::{Window, noise};

/// The size retention of each topic. It makes the broker recycle segment files, as a long-running one does.
const RETENTION_BYTES: u64 = 256 << 20;

/// A connection that buffers small requests, and flushes them before a read would block.
#[derive(Debug)]
pub struct BufferedStream {
    responses: BufReader<TcpStream>,
    requests: BufWriter<TcpStream>,
}

impl Read for BufferedStream {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.responses.buffer().is_empty() {
            self.requests.flush()?;
        }
        self.responses.read(buffer)
    }
}

impl Write for BufferedStream {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.requests.write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.requests.flush()
    }
}

/// A connected producer.
#[derive(Debug)]
pub struct Producer(Client<BufferedStream>);

fn topic_of(workload: Workload) -> String {
    format!("records-of-{}", workload.record_bytes)
}

impl Producer {
    /// Connects and creates a topic for each workload.
    pub fn connect(address: SocketAddr, workloads: &[Workload]) -> Result<Producer> {
        let connected = TcpStream::connect(address).and_then(|stream| {
            stream.set_nodelay(true)?;
            Ok(BufferedStream { responses: BufReader::new(stream.try_clone()?), requests: BufWriter::new(stream) })
        });
        let mut client = Client::over(connected?);
        for workload in workloads {
            kafka::create_topic(&mut client, &topic_of(*workload), 1, Some(RETENTION_BYTES))?;
        }
        Ok(Producer(client))
    }

    /// Produces until `until` returns true, then waits for the outstanding responses.
    pub fn produce(&mut self, workload: Workload, mut until: impl FnMut() -> bool, window: &mut Window) -> Result<()> {
        let value = Bytes::from(noise(workload.record_bytes));
        let batch = kafka::batch(std::iter::repeat_n(value, workload.records))?;
        let request = kafka::produce(&kafka::name(&topic_of(workload)), 0, batch);
        let mut sent = VecDeque::with_capacity(workload.outstanding);
        loop {
            while sent.len() < workload.outstanding && !until() {
                sent.push_back(Instant::now());
                self.0.send(PRODUCE, &request)?;
            }
            let Some(begun) = sent.pop_front() else { return Ok(()) };
            let response = self.0.receive::<ProduceRequest>(PRODUCE)?;
            kafka::check_response(&response)?;
            window.took(begun.elapsed());
        }
    }
}
