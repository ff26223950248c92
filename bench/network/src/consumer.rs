//! A consumer without a group, which reads all partitions of a topic from the reference broker over one connection.

use crate::kafka;
use anyhow::{Result, bail};
use bytes::Bytes;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, TopicName};
use std::net::SocketAddr;
use strandline_client::Client;

/// The Fetch API version.
const FETCH: i16 = 11;

/// The `max_wait_ms` and `partition_max_bytes` of each fetch.
const WAIT_MS: i32 = 500;
const PARTITION_BYTES: i32 = 1 << 20;

/// The byte positions of `batchLength` and `lastOffsetDelta` in a record batch.
const LENGTH_AT: usize = 8;
const LAST_AT: usize = 23;
/// The leading bytes of a batch that `batchLength` does not count.
const PREFIX_BYTES: usize = 12;

/// A connected consumer.
#[derive(Debug)]
pub struct Consumer {
    client: Client,
    topic: TopicName,
    /// The next offset of each partition.
    next: Vec<i64>,
}

impl Consumer {
    /// Connects, starting at the earliest offset.
    pub fn connect(address: SocketAddr, topic: &str, partitions: usize) -> Result<Consumer> {
        let client = Client::connect(address)?;
        Ok(Consumer { client, topic: kafka::name(topic), next: vec![0; partitions] })
    }

    /// Whether it has read each partition up to this offset.
    pub fn has_reached(&self, offset: i64) -> bool {
        self.next.iter().all(|next| *next >= offset)
    }

    /// Seeks back to the earliest offset.
    pub fn rewind(&mut self) {
        self.next.fill(0);
    }

    /// Fetches once, and calls `each` with the whole batches of every partition that returned data.
    pub fn poll(&mut self, mut each: impl FnMut(Bytes)) -> Result<()> {
        let partition = |(index, next): (usize, &i64)| {
            let partition = FetchPartition::default().with_partition(index as i32).with_current_leader_epoch(-1);
            partition.with_fetch_offset(*next).with_partition_max_bytes(PARTITION_BYTES)
        };
        let partitions = self.next.iter().enumerate().map(partition).collect();
        let request = FetchRequest::default()
            .with_max_wait_ms(WAIT_MS)
            .with_min_bytes(1)
            .with_max_bytes(PARTITION_BYTES)
            .with_session_epoch(-1)
            .with_topics(vec![FetchTopic::default().with_topic(self.topic.clone()).with_partitions(partitions)]);
        let response = self.client.ask(FETCH, &request)?;
        for partition in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            if partition.error_code != 0 {
                bail!("Fetch failed with Kafka error code {}", partition.error_code);
            }
            let batches = partition.records.unwrap_or_default();
            if let (Some(end), Some(next)) = (end(&batches), self.next.get_mut(partition.partition_index as usize)) {
                *next = end;
                each(batches);
            }
        }
        Ok(())
    }
}

/// The offset after the last record of `batches`, which must be whole.
fn end(mut batches: &[u8]) -> Option<i64> {
    let mut end = None;
    while let (Some(first), Some(length), Some(last)) =
        (batches.first_chunk(), number(batches, LENGTH_AT), number(batches, LAST_AT))
    {
        end = Some(i64::from_be_bytes(*first) + i64::from(last) + 1);
        batches = batches.get(PREFIX_BYTES + length as usize..)?;
    }
    end
}

fn number(batch: &[u8], at: usize) -> Option<i32> {
    batch.get(at..)?.first_chunk().copied().map(i32::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_offset_follows_the_last_record() {
        let batch = |first: i64, records: usize| {
            let mut batch = kafka::batch(vec![Bytes::from_static(b"tide"); records]).expect("encoded").to_vec();
            batch[..8].copy_from_slice(&first.to_be_bytes());
            batch
        };
        assert_eq!(end(&batch(7, 3)), Some(10));
        assert_eq!(end(&[batch(7, 3), batch(10, 1)].concat()), Some(11));
        assert_eq!(end(&[]), None);
    }
}
