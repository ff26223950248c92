//! The journal of format 2: two header blocks, then a ring of block-aligned frames.
//!
//! An LSN (log sequence number) counts the bytes of all frames since the store was opened.

use super::batch::{ALIGN, BatchHeader, HEADER_BYTES, PAYLOAD_BYTES_MAX, verify_payload};
use super::checksum::{Checksum, crc32c};
use super::field::{Reader, Writer, checked_counter};
use crate::id::{Epoch, Offset, StoreId, StoreIncarnation, Uid};
use strandline_disk::{BLOCK, Position};

/// Where the ring starts.
pub const RING_START: Position = Position(2 * BLOCK as u64);
pub const FRAME_HEADER_BYTES: usize = 40;
pub const ENTRY_BYTES: usize = 40;
pub const FRAME_BYTES_MAX: usize = 1 << 20;
const MAGIC: [u8; 8] = *b"STRJOURN";
const FRAME_MAGIC: [u8; 4] = *b"SLJF";
const VERSION: u32 = 2;

/// Stored twice. Its fields fit one sector, so a torn write leaves each copy old or new.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalHeader {
    pub store: StoreId,
    /// The incarnation that writes the frames.
    pub store_incarnation: StoreIncarnation,
    /// Random, so that neither an older frame nor a record's payload passes as a frame.
    pub salt: u64,
    /// The size of the ring. A frame never wraps: it may extend past the ring by up to `frame_bytes`.
    pub capacity: u64,
    /// The largest frame.
    pub frame_bytes: usize,
    /// The LSN at which replay starts.
    pub tail: u64,
    /// How much of the ring was written at least once. Only speed depends on it.
    pub filled: u64,
    /// Set at a clean close: there is nothing to replay.
    pub closed: bool,
}

impl JournalHeader {
    #[must_use]
    pub fn encode(&self) -> [u8; BLOCK] {
        let mut block = [0; BLOCK];
        let (front, covered) = block.split_at_mut(12);
        let mut writer = Writer::new(covered);
        writer.u32(VERSION);
        writer.u128(self.store.0);
        [self.store_incarnation.0, self.salt, self.capacity, self.tail, self.filled]
            .into_iter()
            .for_each(|field| writer.u64(field));
        writer.u32(self.frame_bytes as u32);
        writer.u8(self.closed.into());
        let mut writer = Writer::new(front);
        writer.bytes(&MAGIC);
        writer.u32(crc32c(covered));
        block
    }

    #[must_use]
    pub fn decode(block: &[u8]) -> Option<JournalHeader> {
        let mut reader = Reader::new(block.get(..BLOCK)?);
        if reader.array()? != MAGIC || reader.u32()? != crc32c(reader.rest()) || reader.u32()? != VERSION {
            return None;
        }
        let header = JournalHeader {
            store: StoreId(reader.u128()?),
            store_incarnation: StoreIncarnation(reader.u64()?),
            salt: reader.u64()?,
            capacity: reader.u64()?,
            tail: checked_counter(reader.u64()?)?,
            filled: reader.u64()?,
            frame_bytes: reader.length()?,
            closed: reader.u8()? == 1,
        };
        let sizes = [header.capacity, header.tail, header.filled, header.frame_bytes as u64];
        let is_valid = sizes.iter().all(|bytes| bytes.is_multiple_of(BLOCK as u64))
            && (BLOCK..=FRAME_BYTES_MAX).contains(&header.frame_bytes)
            && (header.frame_bytes as u64..1 << 40).contains(&header.capacity);
        (is_valid && reader.is_zero()).then_some(header)
    }

    /// Where the frame with this LSN starts.
    #[must_use]
    pub fn position(&self, lsn: u64) -> Position {
        RING_START.plus(lsn.checked_rem(self.capacity).unwrap_or(0) as usize)
    }

    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        RING_START.plus(self.capacity as usize).plus(self.frame_bytes).0
    }
}

/// Describes a run of batches, stored exactly as they belong in a segment file. An entry without batches records that
/// the log is durable up to `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    pub uid: Uid,
    pub position: Position,
    pub length: usize,
    pub epoch: Epoch,
    pub end: Offset,
}

impl Entry {
    fn decode(bytes: &[u8]) -> Option<Entry> {
        let mut reader = Reader::new(bytes);
        Some(Entry {
            uid: Uid(reader.u128()?),
            position: Position(reader.u32()?.into()),
            length: reader.length()?,
            epoch: Epoch(reader.u64()?),
            end: Offset(checked_counter(reader.u64()?)?),
        })
    }

    /// Whether `data` is this entry's batches. Their own checksums cover the file and position; the epoch and
    /// incarnation distinguish them from what an earlier lap of the ring left in a torn frame.
    #[must_use]
    pub fn verifies(&self, mut data: &[u8], store_incarnation: StoreIncarnation) -> bool {
        let mut at = self.position;
        while let Ok(header) = BatchHeader::decode(data, self.uid, at, PAYLOAD_BYTES_MAX)
            && (header.epoch, header.store_incarnation) == (self.epoch, store_incarnation)
            && let Some((batch, rest)) = data.split_at_checked(header.total_length())
            && let Some(payload) = batch.get(HEADER_BYTES..).and_then(|rest| rest.get(..header.payload_bytes as usize))
            && verify_payload(&header, payload)
        {
            (data, at) = (rest, at.plus(batch.len()));
        }
        data.is_empty() && at == self.position.plus(self.length)
    }
}

/// A frame being built: its header, the entries' batches, then the table of entries.
#[derive(Debug, Default)]
pub struct FrameBuilder {
    table: Vec<u8>,
    data_bytes: usize,
}

impl FrameBuilder {
    /// The frame's length so far, without padding.
    #[must_use]
    pub fn bytes(&self) -> usize {
        FRAME_HEADER_BYTES.saturating_add(self.data_bytes).saturating_add(self.table.len())
    }

    /// The part of `frame` that is free for the next entry's batches.
    pub fn space<'a>(&self, frame: &'a mut [u8]) -> &'a mut [u8] {
        let end = frame.len().saturating_sub(self.table.len()).saturating_sub(ENTRY_BYTES);
        frame.get_mut(FRAME_HEADER_BYTES.saturating_add(self.data_bytes)..end).unwrap_or_default()
    }

    /// Adds an entry whose batches were written to [`FrameBuilder::space`].
    pub fn push(&mut self, entry: Entry) {
        let mut bytes = [0; ENTRY_BYTES];
        let mut writer = Writer::new(&mut bytes);
        writer.u128(entry.uid.0);
        writer.u32(entry.position.0 as u32);
        writer.u32(entry.length as u32);
        writer.u64(entry.epoch.0);
        writer.u64(entry.end.0);
        self.table.extend_from_slice(&bytes);
        self.data_bytes = self.data_bytes.saturating_add(entry.length);
    }

    /// Completes the frame, returns its padded length and resets the builder. Frames below `durable` are durable.
    pub fn finish(&mut self, frame: &mut [u8], salt: u64, lsn: u64, durable: u64) -> usize {
        let length = self.bytes().next_multiple_of(BLOCK);
        let (header, body) = frame.split_at_mut(length).0.split_at_mut(FRAME_HEADER_BYTES);
        let (table, padding) = body.split_at_mut(self.data_bytes).1.split_at_mut(self.table.len());
        table.copy_from_slice(&self.table);
        padding.fill(0);
        let (front, covered) = header.split_at_mut(8);
        let mut writer = Writer::new(covered);
        [salt, lsn, durable].into_iter().for_each(|field| writer.u64(field));
        writer.u32(std::mem::take(&mut self.data_bytes) as u32);
        writer.u32(table.len() as u32);
        let mut writer = Writer::new(front);
        writer.bytes(&FRAME_MAGIC);
        writer.u32(Checksum::new().with(covered).with(table).get());
        self.table.clear();
        length
    }
}

/// A frame whose header and table verify.
#[derive(Clone, Copy, Debug)]
pub struct Frame<'a> {
    /// All frames below this LSN were durable when this one was written.
    pub durable: u64,
    data: &'a [u8],
    table: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Whether `bytes` start like the frame with this salt and LSN, whatever follows.
    #[must_use]
    pub fn starts(bytes: &[u8], salt: u64, lsn: u64) -> bool {
        let mut reader = Reader::new(bytes);
        let (magic, _checksum) = (reader.array(), reader.u32());
        (magic, reader.u64(), reader.u64()) == (Some(FRAME_MAGIC), Some(salt), Some(lsn))
    }

    /// The unverified length of the frame with this salt and LSN, from its header.
    pub(crate) fn stated_bytes(bytes: &[u8], salt: u64, lsn: u64) -> Option<usize> {
        let mut reader = Reader::new(bytes.get(32..).filter(|_| Frame::starts(bytes, salt, lsn))?);
        Some(FRAME_HEADER_BYTES.saturating_add(reader.length()?).saturating_add(reader.length()?))
    }

    /// Decodes the frame with this salt and LSN from the start of `bytes`.
    #[must_use]
    pub fn decode(bytes: &'a [u8], salt: u64, lsn: u64) -> Option<Frame<'a>> {
        let mut reader = Reader::new(bytes.get(FRAME_MAGIC.len()..).filter(|_| Frame::starts(bytes, salt, lsn))?);
        let (checksum, _salt, _lsn) = (reader.u32()?, reader.u64()?, reader.u64()?);
        let (durable, data_bytes, table_bytes) = (reader.u64()?, reader.length()?, reader.length()?);
        let frame = Frame { durable, data: reader.bytes(data_bytes)?, table: reader.bytes(table_bytes)? };
        let computed = Checksum::new().with(bytes.get(8..FRAME_HEADER_BYTES)?).with(frame.table).get();
        (computed == checksum && durable <= lsn).then_some(frame)
    }

    /// Its length with padding.
    #[must_use]
    pub fn bytes(&self) -> usize {
        FRAME_HEADER_BYTES.saturating_add(self.data.len()).saturating_add(self.table.len()).next_multiple_of(BLOCK)
    }

    /// Each entry with its unverified batches.
    pub fn entries(&self) -> impl Iterator<Item = (Entry, &'a [u8])> + use<'a> {
        let mut data = Reader::new(self.data);
        self.table.chunks(ENTRY_BYTES).map_while(move |bytes| {
            let entry = Entry::decode(bytes).filter(|entry| entry.position.0.is_multiple_of(ALIGN as u64))?;
            Some((entry, data.bytes(entry.length)?))
        })
    }
}
