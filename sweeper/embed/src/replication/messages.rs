//! The fetch request and its response. After the first of a session, both name only what has changed.
//!
//! A message is its encoded updates, which have checksums of their own, then its fields in MessagePack, and then their
//! length, their CRC32C and a magic number.

use crate::{Error, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use strandline::format::checksum::crc32c;
use strandline::{Offset, ReplicaPosition};

pub(super) const REQUEST: [u8; 8] = *b"SLFETCH1";
pub(super) const RESPONSE: [u8; 8] = *b"SLBATCH1";

/// A partition's number within a session.
pub(super) type Slot = u32;

/// Pairs a response with its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Header {
    pub leader: u64,
    pub replica: u64,
    pub session: u64,
    /// 0 starts the session.
    pub sequence: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub header: Header,
    pub removed: Vec<Slot>,
    pub added: Vec<Added>,
    pub applied: Vec<Applied>,
}

/// A partition that joins the session.
#[derive(Serialize, Deserialize)]
pub(super) struct Added {
    pub slot: Slot,
    pub topic: Vec<u8>,
    pub partition: u32,
    pub epoch: u64,
    pub position: Position,
    /// The epoch of its last record, even if that was trimmed.
    pub last_epoch: u64,
}

/// The replica has durably applied a slot's last update.
#[derive(Serialize, Deserialize)]
pub(super) struct Applied {
    pub slot: Slot,
    pub position: Position,
    pub has_offsets: bool,
}

/// A [`ReplicaPosition`] on the wire: the end offset and the last epoch.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Position(u64, Option<u64>);

impl From<ReplicaPosition> for Position {
    fn from(position: ReplicaPosition) -> Position {
        Position(position.end.0, position.last_epoch)
    }
}

impl From<Position> for ReplicaPosition {
    fn from(Position(end, last_epoch): Position) -> ReplicaPosition {
        ReplicaPosition { end: Offset(end), last_epoch }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Response {
    pub header: Header,
    /// Whether the leader knows the session. If not, the replica has to start another.
    pub has_session: bool,
    pub updates: Vec<Update>,
    /// For the slots in which only the high watermark has changed.
    pub watermarks: Vec<(Slot, Option<u64>)>,
    /// The slots that the leader has removed from the session, with the reason.
    pub refusals: Vec<(Slot, Refusal)>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Update {
    pub slot: Slot,
    /// Where its [`strandline::ReplicaUpdate`] is in the message.
    pub bytes: Range<usize>,
    /// The incarnation of the leader's log. It is sent until the replica's records have been compared with that log.
    pub incarnation: Option<u64>,
    /// All consumer offsets of the partition, if they have changed.
    pub offsets: Option<Vec<GroupOffset>>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct GroupOffset {
    pub group: String,
    pub offset: i64,
    pub leader_epoch: i32,
    pub metadata: String,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Refusal {
    /// The node does not lead the partition in the replica's epoch.
    NotLeader,
    /// The replica has records of the leader's own epoch that the leader lacks.
    Recreated,
    /// The replica is empty, and has to start at this offset.
    Reset(u64),
    Failed {
        is_retryable: bool,
        cause: String,
    },
}

/// Completes a message whose updates are in `bytes`.
pub(super) fn finish(mut bytes: Vec<u8>, fields: &impl Serialize, magic: [u8; 8]) -> Vec<u8> {
    let start = bytes.len();
    rmp_serde::encode::write(&mut bytes, fields).expect("plain data");
    let trailer = [(bytes.len() - start) as u32, crc32c(&bytes[start..])].map(u32::to_le_bytes);
    bytes.extend_from_slice(trailer.as_flattened());
    bytes.extend(magic);
    bytes
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8], magic: [u8; 8]) -> Result<T> {
    let fields = || {
        let (rest, checksum) = bytes.strip_suffix(&magic)?.split_last_chunk()?;
        let (rest, length) = rest.split_last_chunk()?;
        let fields = rest.get(rest.len().checked_sub(u32::from_le_bytes(*length) as usize)?..)?;
        (crc32c(fields) == u32::from_le_bytes(*checksum)).then(|| rmp_serde::from_slice(fields).ok())?
    };
    let kind = if magic == REQUEST { "request" } else { "response" };
    fields().ok_or_else(|| {
        Error::Invalid(format!("this is not a whole fetch {kind}: it is cut short, corrupt or something else"))
    })
}

/// Decodes a request or a response, and encodes its fields again. It exists for the fuzz target.
#[doc(hidden)]
#[inline]
pub fn reencode_fetch_message(bytes: &[u8]) -> Result<Vec<u8>> {
    if bytes.ends_with(&REQUEST) {
        return Ok(finish(Vec::new(), &decode::<Request>(bytes, REQUEST)?, REQUEST));
    }
    let response: Response = decode(bytes, RESPONSE)?;
    let updates = strandline::EncodedUpdates::new(bytes.to_vec());
    for update in &response.updates {
        _ = updates.decode(update.bytes.clone());
    }
    Ok(finish(Vec::new(), &response, RESPONSE))
}
