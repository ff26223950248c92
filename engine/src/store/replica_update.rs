//! The request and response that copy a log, and the response's encoding.

use super::fingerprint::Fingerprint;
use crate::batch::{ReadBytes, StoredBatch};
use crate::error::ReplicationError;
use crate::format::batch::{BatchHeader, HEADER_BYTES, PAYLOAD_BYTES_MAX};
use crate::format::checksum::crc32c;
use crate::format::key::WrappedKey;
use crate::id::{Offset, Uid};
use std::ops::Range;
use std::sync::Arc;
use strandline_disk::Position;

const MAGIC: u64 = u64::from_le_bytes(*b"SLREPL01");
/// The number of `u64` fields in the header, including its checksum.
const HEADER_WORDS: usize = 11;
const HAS_EPOCH: u64 = 1;
const HAS_WATERMARK: u64 = 2;
const HAS_DIVERGED: u64 = 4;
const HAS_KEYS: u64 = 8;
// The fingerprint is in the remaining bits of the flags. Without one, its offset count is 0.
/// The fingerprint has an `outline`: a checksum of what encryption leaves visible.
const HAS_OUTLINE: u64 = 16;
/// The first of the keys is the fingerprint's `proof`, which authenticates the checksum of the plaintext.
const HAS_PROOF: u64 = 32;
const OUTLINE_SHIFT: u32 = 8;
const OFFSETS_SHIFT: u32 = 24;
const CHECKSUM_SHIFT: u32 = 32;

/// How far a replica has copied; see [`Log::replica_position`](crate::Log::replica_position).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaPosition {
    /// Its durable end.
    pub end: Offset,
    /// The leader epoch of its last offset, or `None` if it is empty.
    pub last_epoch: Option<u64>,
}

/// What a replica has to do next to match its leader: truncate, or append batches and gaps of one epoch.
#[derive(Clone, Debug, Default)]
pub struct ReplicaUpdate {
    pub(super) position: ReplicaPosition,
    /// If set, `end` is where `epoch` ends on the leader, and there are no batches.
    pub(super) has_diverged: bool,
    pub(super) epoch: u64,
    pub(super) end: Offset,
    pub(super) leader_start: Offset,
    pub(super) leader_epoch: u64,
    pub(super) high_watermark: Option<Offset>,
    /// A checksum of the leader's last records below `position`, for the replica to compare with its own.
    pub(super) fingerprint: Option<Fingerprint>,
    pub(super) batches: Vec<StoredBatch>,
    /// The topic keys of the encrypted batches. If there are any, they are encoded after the batches, with a checksum.
    pub(super) keys: Vec<WrappedKey>,
    /// The leader epoch of the record before [`ReplicaUpdate::first`], if the replica knows it. It is not encoded.
    pub(super) prior_epoch: Option<u64>,
}

impl ReplicaUpdate {
    /// The offset up to which the replica already matches the leader, for computing the high watermark. `None` if it
    /// has to truncate first.
    #[must_use]
    pub fn matched(&self) -> Option<Offset> {
        (!self.has_diverged).then_some(self.position.end)
    }

    /// Whether the replica already has every record.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.matched() == Some(self.end)
    }

    /// Encodes the update for the network, with checksums.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes
    }

    /// The replica's end offset after this update, or the offset that it would have to truncate to.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.end
    }

    /// The offset from which the replica continues if it keeps none of its records, or else has no truncation to make.
    #[must_use]
    pub fn first(&self) -> Offset {
        let from = self.matched().unwrap_or_default().max(self.leader_start);
        // The leader's start may be inside its first batch, which is copied whole.
        self.batches.first().map_or(from, |first| first.first().min(from))
    }

    /// When the leader stored the first batch, if there is one.
    #[must_use]
    pub fn first_store_time_ms(&self) -> Option<u64> {
        self.batches.first().map(|first| first.store_time_ms())
    }

    /// The leader's first offset.
    #[must_use]
    pub fn leader_start(&self) -> Offset {
        self.leader_start
    }

    /// Adds what the leader of a role has sent beside the update. A leader without a high watermark has acknowledged all
    /// of its records.
    pub fn complete(&mut self, high_watermark: Option<Offset>, prior_epoch: Option<u64>) {
        self.high_watermark = high_watermark.or(self.high_watermark).or(Some(self.end));
        self.prior_epoch = prior_epoch;
    }

    /// Adds the result of [`ReplicaUpdate::to_bytes`] to `bytes`.
    pub fn encode(&self, bytes: &mut Vec<u8>) {
        let origin = bytes.len();
        let ReplicaUpdate { position, has_diverged, epoch, end, leader_start, high_watermark, .. } = *self;
        let flags = position.last_epoch.map_or(0, |_| HAS_EPOCH)
            | high_watermark.map_or(0, |_| HAS_WATERMARK)
            | self.fingerprint.map_or(0, |Fingerprint { offsets, checksum, outline, proof }| {
                outline.map_or(0, |outline| HAS_OUTLINE | u64::from(outline) << OUTLINE_SHIFT)
                    | proof.map_or(0, |_| HAS_PROOF)
                    | u64::from(offsets) << OFFSETS_SHIFT
                    | u64::from(checksum) << CHECKSUM_SHIFT
            })
            | if self.keys.is_empty() { 0 } else { HAS_KEYS }
            | if has_diverged { HAS_DIVERGED } else { 0 };
        let (last_epoch, watermark) = (position.last_epoch.unwrap_or(0), high_watermark.unwrap_or_default());
        let numbers = [
            MAGIC,
            flags,
            position.end.0,
            last_epoch,
            epoch,
            end.0,
            leader_start.0,
            watermark.0,
            self.leader_epoch,
            self.batches.len() as u64,
        ];
        bytes.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
        bytes.extend(u64::from(crc32c(&bytes[origin..])).to_le_bytes());
        for batch in &self.batches {
            bytes.extend(batch.header().encode(Uid(0), Position((bytes.len() - origin) as u64)));
            bytes.extend(batch.payload());
        }
        if !self.keys.is_empty() {
            let keys = Vec::from_iter(self.keys.iter().flat_map(WrappedKey::encode));
            bytes.extend(crc32c(&keys).to_le_bytes().into_iter().chain(keys));
        }
    }

    /// Decodes and verifies the result of [`ReplicaUpdate::to_bytes`].
    ///
    /// # Errors
    /// [`ReplicationError::Malformed`].
    pub fn from_bytes(bytes: Vec<u8>) -> Result<ReplicaUpdate, ReplicationError> {
        let length = bytes.len();
        EncodedUpdates::new(bytes).decode(0..length)
    }
}

/// A buffer with several encoded updates, whose batches share it.
pub struct EncodedUpdates(Arc<ReadBytes>);

impl EncodedUpdates {
    /// Takes the bytes of a message.
    #[must_use]
    pub fn new(bytes: Vec<u8>) -> EncodedUpdates {
        EncodedUpdates(Arc::new(bytes.into()))
    }

    /// # Errors
    /// [`ReplicationError::Malformed`].
    pub fn decode(&self, range: Range<usize>) -> Result<ReplicaUpdate, ReplicationError> {
        decode(&self.0, range).ok_or(ReplicationError::Malformed)
    }
}

fn decode(buffer: &Arc<ReadBytes>, range: Range<usize>) -> Option<ReplicaUpdate> {
    let origin = range.start;
    let bytes = buffer.get(range)?;
    let [magic, flags, position, last_epoch, epoch, end, start, watermark, leader_epoch, count, checksum] =
        bytes.as_chunks().0.first_chunk::<HEADER_WORDS>()?.map(u64::from_le_bytes);
    let (mut at, mut next, mut batches) = (8 * HEADER_WORDS, Offset(0), Vec::new());
    if magic != MAGIC || checksum != u64::from(crc32c(bytes.get(..at - 8)?)) {
        return None;
    }
    for _ in 0..count {
        let header = BatchHeader::decode(bytes.get(at..)?, Uid(0), Position(at as u64), PAYLOAD_BYTES_MAX).ok()?;
        if header.is_mark() || header.first < next || header.end.0 > end || header.has_too_many_offsets() {
            return None;
        }
        let payload = at + HEADER_BYTES..at + HEADER_BYTES + header.payload_bytes as usize;
        (at, next) = (payload.end, header.end);
        let payload = origin + payload.start..origin + payload.end;
        batches.push(StoredBatch::new(Position(0), header, buffer.clone(), payload)?);
    }
    let keys: Vec<WrappedKey> = match bytes.get(at..)? {
        [] if flags & HAS_KEYS == 0 => Vec::new(),
        rest => {
            let (checksum, keys) = rest.split_first_chunk()?;
            let (whole @ [_, ..], []) = keys.as_chunks() else { return None };
            whole
                .iter()
                .map(|key| WrappedKey::decode(key).filter(|_| flags & HAS_KEYS != 0))
                .collect::<Option<_>>()
                .filter(|_| *checksum == crc32c(keys).to_le_bytes())?
        }
    };
    let proof = keys.first().copied().filter(|_| flags & HAS_PROOF != 0);
    Some(ReplicaUpdate {
        keys,
        prior_epoch: None,
        position: ReplicaPosition { end: Offset(position), last_epoch: (flags & HAS_EPOCH != 0).then_some(last_epoch) },
        has_diverged: flags & HAS_DIVERGED != 0,
        epoch,
        end: Offset(end),
        leader_start: Offset(start),
        leader_epoch,
        high_watermark: (flags & HAS_WATERMARK != 0).then_some(Offset(watermark)),
        fingerprint: Some(Fingerprint {
            offsets: (flags >> OFFSETS_SHIFT) as u8,
            checksum: (flags >> CHECKSUM_SHIFT) as u32,
            outline: (flags & HAS_OUTLINE != 0).then_some((flags >> OUTLINE_SHIFT) as u16),
            proof,
        })
        .filter(|fingerprint| fingerprint.offsets > 0),
        batches,
    })
}
