//! The fetch request and its response. After the first of a session, both name only what has changed.
//!
//! A message is its encoded updates, which have checksums of their own, then its fields in MessagePack, and then their
//! length, their CRC32C and a magic number.
//!
//! The parts that are marked `serde(skip)` follow the fields, each as a value of its own. A decoder ignores what follows
//! the parts that it knows, so a new part goes at the end.

use super::rules::copy::LeaderState;
use super::rules::history::Version;
use crate::node::error::{NodeError, Reason, Result};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::ops::Range;
use strandline::format::checksum::crc32c;
use strandline::{Offset, ReplicaPosition, SealAge};

const REQUEST: [u8; 8] = *b"SLFETCH1";
const RESPONSE: [u8; 8] = *b"SLBATCH1";

/// The most fetches that a replica can have in flight with one leader.
pub(super) const LANES: usize = 8;

/// A partition's number within a session.
pub(super) type Slot = u32;

/// Pairs a response with its request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Header {
    pub leader: u64,
    pub replica: u64,
    pub session: u64,
    /// 0 starts the session.
    pub sequence: u64,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Request {
    pub header: Header,
    pub removed: Vec<Slot>,
    pub added: Vec<Added>,
    pub applied: Vec<Applied>,
    #[serde(skip)]
    pub extension: RequestExtension,
    /// Those of the applied slots that had no space for their records.
    #[serde(skip)]
    pub full: Vec<Slot>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct RequestExtension {
    pub lane: usize,
    /// The request belongs to no session, and only waits a moment.
    pub is_idle: bool,
    /// Those of the removed slots that refuse to follow.
    pub conflicts: Vec<Slot>,
    /// That of the session's first response.
    pub nonce: Option<u64>,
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

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Response {
    pub header: Header,
    /// Whether the leader knows the session. If not, the replica has to start another.
    pub has_session: bool,
    pub updates: Vec<Update>,
    /// For the slots in which only the high watermark has changed.
    pub watermarks: Vec<(Slot, u64)>,
    /// The slots that the leader has removed from the session, with the reason.
    pub refusals: Vec<(Slot, Refusal)>,
    /// Differs each time that the leader opens the session, which a late copy of its first request can make it do again.
    /// `None` without a session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nonce: Option<u64>,
    #[serde(skip)]
    pub policies: Vec<SentPolicy>,
    /// The versions of the slots' consumer offsets that are now acknowledged.
    #[serde(skip)]
    pub confirmed: Vec<(Slot, Version)>,
}

/// The leader's policy for a slot that is new, or whose policy has changed.
#[derive(Serialize, Deserialize)]
pub(super) struct SentPolicy {
    pub slot: Slot,
    /// Rises within a session.
    pub version: u64,
    pub policy: crate::passes::decide::DeletionPolicy,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Update {
    pub slot: Slot,
    /// Where its [`strandline::ReplicaUpdate`] is in the message.
    pub bytes: Range<usize>,
    /// The incarnation of the leader's log. It is sent until the replica's records have been compared with that log.
    pub incarnation: Option<u64>,
    /// Always nil. Fields are identified by their position.
    pub reserved: (),
    pub extension: UpdateExtension,
    /// Those of all updates follow the response's confirmed versions.
    #[serde(skip)]
    pub ages: Vec<SealAge>,
}

/// A slot, and the end offsets and ages of its segments.
type SentAges = (Slot, Vec<(u64, u64)>);

#[derive(Serialize, Deserialize)]
pub(super) struct UpdateExtension {
    pub leader: LeaderState,
    pub offsets: Option<OffsetChanges>,
}

/// The changes to a partition's consumer offsets and links since the replica last had all.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct OffsetChanges {
    /// Whatever is not among the changed ones is removed.
    pub is_complete: bool,
    /// The consumer offsets are left out, since the replica lacks records below them.
    pub has_only_links: bool,
    pub changed: Vec<GroupOffset>,
    pub removed: Vec<String>,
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
    Failed {
        is_retryable: bool,
        cause: String,
    },
}

impl Request {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        rmp_serde::encode::write(&mut bytes, self).expect("plain data");
        rmp_serde::encode::write(&mut bytes, &self.extension).expect("plain data");
        if !self.full.is_empty() {
            rmp_serde::encode::write(&mut bytes, &self.full).expect("plain data");
        }
        with_trailer(bytes, 0, REQUEST)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Request> {
        let decode = |mut fields: &[u8]| {
            let mut request: Request = rmp_serde::from_read(&mut fields).ok()?;
            request.extension = rmp_serde::from_read(&mut fields).ok()?;
            if !fields.is_empty() {
                request.full = rmp_serde::from_read(&mut fields).ok()?;
            }
            Some(request)
        };
        fields_of(bytes, REQUEST).and_then(decode).ok_or_else(|| malformed("request"))
    }
}

impl Response {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Response> {
        let decode = |mut fields: &[u8]| {
            let mut response: Response = rmp_serde::from_read(&mut fields).ok()?;
            if !fields.is_empty() {
                response.policies = rmp_serde::from_read(&mut fields).ok()?;
            }
            if !fields.is_empty() {
                response.confirmed = rmp_serde::from_read(&mut fields).ok()?;
            }
            if !fields.is_empty() {
                let sent: Vec<SentAges> = rmp_serde::from_read(&mut fields).ok()?;
                let mut sent = HashMap::<_, _>::from_iter(sent);
                for update in &mut response.updates {
                    for (end, age_ms) in sent.remove(&update.slot).unwrap_or_default() {
                        update.ages.push(SealAge { end: Offset(end), age_ms });
                    }
                }
            }
            Some(response)
        };
        fields_of(bytes, RESPONSE).and_then(decode).ok_or_else(|| malformed("response"))
    }
}

/// Completes a response whose updates are in `bytes`.
pub(super) fn finish(mut bytes: Vec<u8>, fields: &Response) -> Vec<u8> {
    let start = bytes.len();
    rmp_serde::encode::write(&mut bytes, fields).expect("plain data");
    let mut ages = Vec::<SentAges>::new();
    for update in &fields.updates {
        if !update.ages.is_empty() {
            ages.push((update.slot, update.ages.iter().map(|age| (age.end.0, age.age_ms)).collect()));
        }
    }
    if !fields.policies.is_empty() || !fields.confirmed.is_empty() || !ages.is_empty() {
        rmp_serde::encode::write(&mut bytes, &fields.policies).expect("plain data");
    }
    if !fields.confirmed.is_empty() || !ages.is_empty() {
        rmp_serde::encode::write(&mut bytes, &fields.confirmed).expect("plain data");
    }
    if !ages.is_empty() {
        rmp_serde::encode::write(&mut bytes, &ages).expect("plain data");
    }
    with_trailer(bytes, start, RESPONSE)
}

/// Ends a message whose fields begin at `start`.
fn with_trailer(mut bytes: Vec<u8>, start: usize, magic: [u8; 8]) -> Vec<u8> {
    let trailer = [(bytes.len() - start) as u32, crc32c(&bytes[start..])].map(u32::to_le_bytes);
    bytes.extend_from_slice(trailer.as_flattened());
    bytes.extend(magic);
    bytes
}

fn fields_of(bytes: &[u8], magic: [u8; 8]) -> Option<&[u8]> {
    let (rest, checksum) = bytes.strip_suffix(&magic)?.split_last_chunk()?;
    let (rest, length) = rest.split_last_chunk()?;
    let fields = rest.get(rest.len().checked_sub(u32::from_le_bytes(*length) as usize)?..)?;
    (crc32c(fields) == u32::from_le_bytes(*checksum)).then_some(fields)
}

fn malformed(kind: &str) -> NodeError {
    let causes = "it is cut short, corrupt, from a release before 0.1.7 or something else";
    Reason::BadReplication.because(format!("this is not a whole fetch {kind}: {causes}"))
}

/// Decodes a request or a response, and encodes its fields again. It exists for the fuzz target.
#[inline]
pub fn reencode_fetch_message(bytes: &[u8]) -> Result<Vec<u8>> {
    if bytes.ends_with(&REQUEST) {
        return Ok(Request::decode(bytes)?.encode());
    }
    let response = Response::decode(bytes)?;
    let updates = strandline::EncodedUpdates::new(bytes.to_vec());
    for update in &response.updates {
        _ = updates.decode(update.bytes.clone());
    }
    Ok(finish(Vec::new(), &response))
}
