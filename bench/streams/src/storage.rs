//! The server's `Storage` trait.

use crate::state::{self, Producer, State};
use crate::streams::Streams;
use bytes::Bytes;
use durable_streams_server::protocol::error::{Error, Result};
use durable_streams_server::protocol::offset::Offset;
use durable_streams_server::protocol::producer::ProducerHeaders;
use durable_streams_server::storage::{
    CreateStreamResult, CreateWithDataResult, ProducerAppendResult, ReadResult, Storage, StreamConfig, StreamMetadata,
};
use tokio::sync::broadcast;

impl Storage for Streams {
    fn create_stream(&self, name: &str, config: StreamConfig) -> Result<CreateStreamResult> {
        Ok(self.create(name, config, &[], false)?.0)
    }

    fn create_stream_with_data(
        &self,
        name: &str,
        config: StreamConfig,
        messages: Vec<Bytes>,
        closes: bool,
    ) -> Result<CreateWithDataResult> {
        let (status, state) = self.create(name, config, &messages, closes)?;
        Ok(CreateWithDataResult { status, next_offset: state.end.offset(), closed: state.is_closed })
    }

    fn create_fork(
        &self,
        name: &str,
        source: &str,
        at: Option<&Offset>,
        config: StreamConfig,
    ) -> Result<CreateStreamResult> {
        self.fork(name, source, at, config)
    }

    fn append(&self, name: &str, message: Bytes, content_type: &str) -> Result<Offset> {
        self.with(name, |stream| {
            let offset = stream.state.end.offset();
            stream.write(stream.state.admit(Some(content_type), None)?, &[message], None)?;
            Ok(offset)
        })
    }

    fn batch_append(
        &self,
        name: &str,
        messages: Vec<Bytes>,
        content_type: &str,
        sequence: Option<&str>,
    ) -> Result<Offset> {
        self.with(name, |stream| {
            stream.write(stream.state.admit(Some(content_type), sequence)?, &messages, None)?;
            Ok(stream.state.end.offset())
        })
    }

    fn append_with_producer(
        &self,
        name: &str,
        messages: Vec<Bytes>,
        content_type: &str,
        producer: &ProducerHeaders,
        closes: bool,
        sequence: Option<&str>,
    ) -> Result<ProducerAppendResult> {
        self.with(name, |stream| {
            let closed = stream.state.is_closed;
            if let Some(Producer { epoch, seq }) = state::find_retry(stream.producer(&producer.id)?, producer, closed)?
            {
                return Ok(ProducerAppendResult::Duplicate {
                    epoch,
                    seq,
                    next_offset: stream.state.end.offset(),
                    closed,
                });
            }
            let next = stream.state.admit((!messages.is_empty()).then_some(content_type), sequence)?;
            stream.write(State { is_closed: closes, ..next }, &messages, Some(producer))?;
            Ok(ProducerAppendResult::Accepted {
                epoch: producer.epoch,
                seq: producer.seq,
                next_offset: stream.state.end.offset(),
                closed: closes,
            })
        })
    }

    fn close_stream(&self, name: &str) -> Result<()> {
        self.with(name, |stream| match stream.state.admit(None, None) {
            Err(Error::StreamClosed) => Ok(()),
            next => stream.write(State { is_closed: true, ..next? }, &[], None),
        })
    }

    fn read(&self, name: &str, from: &Offset) -> Result<ReadResult> {
        self.with(name, |stream| {
            stream.state.renew();
            stream.read(stream.state.position_of(from))
        })
    }

    fn head(&self, name: &str) -> Result<StreamMetadata> {
        self.with(name, |stream| Ok(stream.state.metadata()))
    }

    fn exists(&self, name: &str) -> bool {
        self.head(name).is_ok()
    }

    fn subscribe(&self, name: &str) -> Option<broadcast::Receiver<()>> {
        self.with(name, |stream| Ok(stream.changed.subscribe())).ok()
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.with(name, |stream| stream.write(State { is_deleted: true, ..stream.state.clone() }, &[], None))?;
        self.collect(name).map(drop)
    }

    fn cleanup_expired_streams(&self) -> usize {
        self.names().iter().filter(|name| self.collect(name).unwrap_or(false)).count()
    }

    fn list_streams(&self) -> Result<Vec<(String, StreamMetadata)>> {
        let mut all = Vec::new();
        for name in self.names() {
            match self.head(&name) {
                Err(Error::NotFound(_) | Error::StreamGone(_)) => {}
                metadata => all.push((name, metadata?)),
            }
        }
        Ok(all)
    }
}
