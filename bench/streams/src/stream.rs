//! One stream: a topic with a record for each message, and rows that are written atomically with those records.

use crate::state::{Position, Producer, State};
use bytes::Bytes;
use durable_streams_server::protocol::error::{Error, Result};
use durable_streams_server::protocol::producer::ProducerHeaders;
use durable_streams_server::storage::ReadResult;
use serde::Serialize;
use serde::de::DeserializeOwned;
use strandline_embed::{AtomicWrite, ErrorKind, Log, Record, Strandline, Table};
use tokio::sync::broadcast;

pub const STATE_PREFIX: &str = "stream/";
pub const PRODUCER_PREFIX: &str = "producer/";
const RESPONSE_BYTES: usize = 16 << 20;

pub fn storage_error(error: strandline_embed::Error) -> Error {
    match error.kind() {
        ErrorKind::TooLarge => Error::StreamSizeLimitExceeded,
        ErrorKind::Full | ErrorKind::Limit => Error::storage_insufficient("strandline", "request", error.to_string()),
        ErrorKind::Unavailable => Error::storage_unavailable("strandline", "request", error.to_string()),
        _ => Error::Storage(error.to_string()),
    }
}

fn encode(row: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(row).expect("plain data")
}

pub fn decode<T: DeserializeOwned>(row: &[u8]) -> Result<T> {
    serde_json::from_slice(row).map_err(|error| Error::Storage(format!("invalid row: {error}")))
}

pub struct Stream {
    store: Strandline,
    table: Table,
    key: String,
    pub state: State,
    /// Its ancestors' logs and then its own, each with the number of its first message.
    pub logs: Vec<(u64, Log)>,
    /// How many forks it has.
    pub forks: usize,
    pub changed: broadcast::Sender<()>,
    /// Whether a write that has failed may have been stored.
    is_in_doubt: bool,
}

impl Stream {
    pub fn new(store: &Strandline, table: &Table, name: &str, state: State, log: Log) -> Stream {
        Stream {
            store: store.clone(),
            table: table.clone(),
            key: format!("{STATE_PREFIX}{name}"),
            logs: vec![(state.inherited(), log)],
            state,
            forks: 0,
            changed: broadcast::Sender::new(1),
            is_in_doubt: false,
        }
    }

    /// Makes it a fork of `source`.
    pub fn inherit(&mut self, source: &mut Stream) {
        let inherited = source.logs.iter().filter(|(first, _)| *first < self.state.inherited());
        self.logs.splice(..0, inherited.cloned());
        source.forks += 1;
    }

    /// Learns the outcome of a write that has failed.
    pub fn settle(&mut self) -> Result<()> {
        if self.is_in_doubt {
            // It follows the failed write, and fails while that is undecided.
            let mut barrier = AtomicWrite::default();
            barrier.expect_row(&self.table, "", None);
            self.store.write(barrier).map_err(storage_error)?;
            match self.table.get(&self.key).map_err(storage_error)? {
                Some(row) => self.state = decode(&row)?,
                None => self.state.is_deleted = true,
            }
            self.state.renew();
            self.is_in_doubt = false;
        }
        Ok(())
    }

    fn producer_key(&self, id: &str) -> String {
        format!("{PRODUCER_PREFIX}{}/{id}", self.state.id)
    }

    pub fn producer(&self, id: &str) -> Result<Option<Producer>> {
        self.table.get(self.producer_key(id)).map_err(storage_error)?.map(|row| decode(&row)).transpose()
    }

    /// Durably stores the messages, the state after them and their producer's sequence: all or none.
    pub fn write(&mut self, mut next: State, messages: &[Bytes], producer: Option<&ProducerHeaders>) -> Result<()> {
        let (first, log) = self.logs.last().expect("it has a log of its own");
        let mut write = AtomicWrite::default();
        write.expect_end(log, next.end.messages - first);
        let mut batch = log.batch();
        for message in messages {
            batch.push(&Record::new(message)).map_err(storage_error)?;
            next.end.advance(message);
        }
        if !batch.is_empty() {
            write.append(log, batch);
        }
        next.renew();
        write.put(&self.table, &self.key, encode(&next));
        if let Some(ProducerHeaders { id, epoch, seq }) = producer {
            write.put(&self.table, self.producer_key(id), encode(&Producer { epoch: *epoch, seq: *seq }));
        }
        if let Err(error) = self.store.write(write) {
            self.is_in_doubt = error.kind() == ErrorKind::Unconfirmed;
            return Err(storage_error(error));
        }
        self.state = next;
        // It fails if no reader waits.
        _ = self.changed.send(());
        Ok(())
    }

    pub fn read(&self, mut position: Position) -> Result<ReadResult> {
        let mut messages = Vec::new();
        let mut left = RESPONSE_BYTES;
        let ends = self.logs.iter().skip(1).map(|(first, _)| *first).chain([self.state.end.messages]);
        for ((first, log), end) in self.logs.iter().zip(ends) {
            if !(*first..end).contains(&position.messages) {
                continue;
            }
            let count = (end - position.messages) as usize;
            for entry in log.read(position.messages - first, count, left).map_err(storage_error)? {
                let message = entry.shared_value().map(Bytes::from_owner).unwrap_or_default();
                left = left.saturating_sub(message.len());
                position.advance(&message);
                messages.push(message);
            }
        }
        let at_tail = position.messages >= self.state.end.messages;
        let next = if at_tail { self.state.end } else { position };
        Ok(ReadResult { messages, next_offset: next.offset(), at_tail, closed: self.state.is_closed })
    }

    /// Durably removes its state. Its topic and its producers' rows are garbage from then on.
    pub fn erase(&mut self) -> Result<()> {
        if let Err(error) = self.table.delete(&self.key) {
            self.is_in_doubt = true;
            return Err(storage_error(error));
        }
        self.state.is_deleted = true;
        Ok(())
    }
}
