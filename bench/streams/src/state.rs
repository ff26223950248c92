//! A stream's stored state, and the protocol's rules for changing it. No I/O.

use chrono::{DateTime, TimeDelta, Utc};
use durable_streams_server::protocol::error::{Error, Result};
use durable_streams_server::protocol::offset::Offset;
use durable_streams_server::protocol::producer::ProducerHeaders;
use durable_streams_server::storage::{StreamConfig, StreamMetadata};
use serde::{Deserialize, Serialize};

/// A place in a stream: the messages and the bytes before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Position {
    pub messages: u64,
    pub bytes: u64,
}

impl Position {
    pub fn offset(self) -> Offset {
        Offset::new(self.messages, self.bytes)
    }

    pub fn advance(&mut self, message: &[u8]) {
        self.messages += 1;
        self.bytes += message.len() as u64;
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fork {
    pub source: String,
    pub at: Position,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct State {
    /// Names its topic. Stream names are too long for that.
    pub id: u64,
    pub config: StreamConfig,
    pub end: Position,
    pub fork: Option<Fork>,
    pub is_closed: bool,
    /// It is kept only for its forks.
    pub is_deleted: bool,
    /// The last `Stream-Seq`.
    pub sequence: Option<String>,
    pub created_at: DateTime<Utc>,
    pub updated_at: Option<DateTime<Utc>>,
}

impl State {
    pub fn new(id: u64, config: StreamConfig, fork: Option<Fork>) -> State {
        State {
            id,
            is_closed: config.created_closed,
            config,
            end: fork.as_ref().map(|fork| fork.at).unwrap_or_default(),
            fork,
            is_deleted: false,
            sequence: None,
            created_at: Utc::now(),
            updated_at: None,
        }
    }

    /// The number of messages that it has from its source.
    pub fn inherited(&self) -> u64 {
        self.fork.as_ref().map_or(0, |fork| fork.at.messages)
    }

    pub fn is_live(&self) -> bool {
        !self.is_deleted && self.config.expires_at.is_none_or(|at| Utc::now() < at)
    }

    /// A time to live counts from the last read or write.
    pub fn renew(&mut self) {
        if let Some(seconds) = self.config.ttl_seconds {
            let ttl = seconds.try_into().ok().and_then(TimeDelta::try_seconds);
            self.config.expires_at = ttl.and_then(|ttl| Utc::now().checked_add_signed(ttl));
        }
    }

    pub fn position_of(&self, offset: &Offset) -> Position {
        match offset.parse_components() {
            Some((messages, bytes)) => Position { messages, bytes },
            None if offset.is_now() => self.end,
            None => Position::default(),
        }
    }

    pub fn check_type(&self, content_type: &str) -> Result<()> {
        if self.config.content_type.eq_ignore_ascii_case(content_type) {
            return Ok(());
        }
        Err(Error::ContentTypeMismatch { expected: self.config.content_type.clone(), actual: content_type.to_owned() })
    }

    /// Checks an append, and returns the state to store with it. One without a body has no content type.
    pub fn admit(&self, content_type: Option<&str>, sequence: Option<&str>) -> Result<State> {
        if self.is_closed {
            return Err(Error::StreamClosed);
        }
        if let Some(content_type) = content_type {
            self.check_type(content_type)?;
        }
        let mut next = State { updated_at: Some(Utc::now()), ..self.clone() };
        if let Some(received) = sequence
            && let Some(last) = next.sequence.replace(received.to_owned())
            && received <= last.as_str()
        {
            return Err(Error::SeqOrderingViolation { last, received: received.to_owned() });
        }
        Ok(next)
    }

    pub fn metadata(&self) -> StreamMetadata {
        StreamMetadata {
            config: self.config.clone(),
            next_offset: self.end.offset(),
            closed: self.is_closed,
            total_bytes: self.end.bytes,
            message_count: self.end.messages,
            created_at: self.created_at,
            updated_at: self.updated_at,
        }
    }
}

/// A producer's last accepted request.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Producer {
    pub epoch: u64,
    pub seq: u64,
}

/// Checks a request against its producer's `last`, and returns that if the request is a retry. Fencing and retries
/// apply to a closed stream too.
pub fn find_retry(last: Option<Producer>, request: &ProducerHeaders, is_closed: bool) -> Result<Option<Producer>> {
    let expected = match last {
        Some(last) if request.epoch < last.epoch => {
            return Err(Error::EpochFenced { current: last.epoch, received: request.epoch });
        }
        Some(last) if request.epoch == last.epoch && request.seq <= last.seq => return Ok(Some(last)),
        _ if is_closed => return Err(Error::StreamClosed),
        Some(last) if request.epoch == last.epoch => last.seq + 1,
        Some(_) if request.seq > 0 => {
            return Err(Error::InvalidProducerState("a new epoch starts at sequence 0".to_owned()));
        }
        _ => 0,
    };
    if request.seq != expected {
        return Err(Error::SequenceGap { expected, actual: request.seq });
    }
    Ok(None)
}
