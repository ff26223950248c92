//! A NATS JetStream producer that uses the official Rust client over one connection and awaits each acknowledgement.

use crate::workload::Workload;
use anyhow::{Context as _, Result};
use async_nats::header::{HeaderMap, NATS_BATCH_COMMIT, NATS_BATCH_COMMIT_FINAL, NATS_BATCH_ID, NATS_BATCH_SEQUENCE};
use async_nats::jetstream::Context;
use async_nats::jetstream::context::PublishAckFuture;
use async_nats::jetstream::stream::{Config, StorageType};
use bytes::Bytes;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Instant;
use strandline_measure::{Window, noise};

/// The subject and name of the stream.
const SUBJECT: &str = "records";

/// A connected producer.
#[derive(Debug)]
pub struct Producer {
    context: Context,
    batches: u64,
}

impl Producer {
    /// Connects and creates the stream, with file storage and atomic batches.
    pub async fn connect(address: SocketAddr) -> Result<Producer> {
        let client = async_nats::connect(address.to_string()).await?;
        let context = async_nats::jetstream::new(client);
        let config = Config {
            name: SUBJECT.to_owned(),
            subjects: vec![SUBJECT.to_owned()],
            storage: StorageType::File,
            allow_atomic_publish: true,
            ..Config::default()
        };
        context.create_stream(config).await?;
        Ok(Producer { context, batches: 0 })
    }

    /// Produces until `until` returns true, then waits for the outstanding acknowledgements.
    pub async fn produce(
        &mut self,
        workload: Workload,
        mut until: impl FnMut() -> bool,
        window: &mut Window,
    ) -> Result<()> {
        let value = Bytes::from(noise(workload.record_bytes));
        let mut sent = VecDeque::with_capacity(workload.outstanding);
        loop {
            while sent.len() < workload.outstanding && !until() {
                let begun = Instant::now();
                sent.push_back((begun, self.publish(workload.records, &value).await?));
            }
            // A stream acknowledges in order.
            let Some((begun, ack)) = sent.pop_front() else { return Ok(()) };
            ack.await?;
            window.took(begun.elapsed());
        }
    }

    /// Publishes one record, or an atomic batch, of which the server acknowledges only the last record.
    async fn publish(&mut self, records: usize, value: &Bytes) -> Result<PublishAckFuture> {
        if records == 1 {
            return self.context.publish(SUBJECT, value.clone()).await.context("cannot publish");
        }
        self.batches += 1;
        let headers = |sequence: usize| {
            let mut headers = HeaderMap::new();
            headers.insert(NATS_BATCH_ID, self.batches.to_string());
            headers.insert(NATS_BATCH_SEQUENCE, sequence.to_string());
            headers
        };
        let client = self.context.client();
        for sequence in 1..records {
            client.publish_with_headers(SUBJECT, headers(sequence), value.clone()).await?;
        }
        let mut last = headers(records);
        last.insert(NATS_BATCH_COMMIT, NATS_BATCH_COMMIT_FINAL);
        self.context.publish_with_headers(SUBJECT, last, value.clone()).await.context("cannot publish")
    }
}
