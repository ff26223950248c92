//! Corrects ("signs") the checksums of fuzz inputs, following docs/internals/format.md instead of the code under test.

use strandline::format::batch::{HEADER_BYTES, PAYLOAD_BYTES_MAX, total_length};
use strandline::format::checksum::crc32c;
use strandline::format::manifest::{FRAME_BYTES_MAX, FRAME_HEADER_BYTES, FramePlace};
use strandline::id::Uid;
use strandline_disk::{BLOCK, Position};

/// Writes `field` at byte `at`, if it fits.
pub fn put(bytes: &mut [u8], at: usize, field: &[u8]) {
    if let Some(target) = bytes.get_mut(at..at + field.len()) {
        target.copy_from_slice(field);
    }
}

/// The 32-bit number at byte `at`, or 0 if the input is too short.
#[must_use]
pub fn number(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..).and_then(|rest| rest.first_chunk()).map_or(0, |field| u32::from_le_bytes(*field))
}

/// Pads or truncates the bytes to one block, with this magic and a valid checksum.
#[must_use]
pub fn block(magic: [u8; 8], bytes: &[u8]) -> Vec<u8> {
    versioned_block(magic, 1, bytes)
}

/// As [`block`], with another format version.
#[must_use]
pub fn versioned_block(magic: [u8; 8], version: u32, bytes: &[u8]) -> Vec<u8> {
    let mut block = bytes.to_vec();
    block.resize(BLOCK, 0);
    put(&mut block, 0, &magic);
    put(&mut block, 12, &version.to_le_bytes());
    let checksum = crc32c(&block[12..]);
    put(&mut block, 8, &checksum.to_le_bytes());
    block
}

/// Signs the first batch in `bytes` for this position: its header and, if it is complete, its payload.
pub fn batch(bytes: &mut [u8], uid: Uid, at: Position) {
    let payload = bytes.get(HEADER_BYTES..).and_then(|rest| rest.get(..number(bytes, 8) as usize)).map(crc32c);
    if let Some(payload) = payload {
        put(bytes, 12, &payload.to_le_bytes());
    }
    batch_header(bytes, uid, at);
}

/// Signs only the header of a batch.
pub fn batch_header(bytes: &mut [u8], uid: Uid, at: Position) {
    put(bytes, 0, b"SLB1");
    let Some(covered) = bytes.get(8..HEADER_BYTES) else { return };
    let checksum = crc32c(&[covered, &uid.0.to_le_bytes(), &at.0.to_le_bytes()].concat());
    put(bytes, 4, &checksum.to_le_bytes());
}

/// Signs every batch in `bytes`, which begin at file position `start`. A batch starts at any magic outside another
/// batch. If `skip_payload` returns true for a batch's index, its payload checksum is left unchanged.
pub fn batches(bytes: &mut [u8], uid: Uid, start: Position, skip_payload: impl Fn(usize) -> bool) {
    let (mut at, mut found) = (0, 0);
    while let Some(rest) = bytes.get_mut(at..).filter(|rest| rest.len() >= HEADER_BYTES) {
        if !rest.starts_with(b"SLB1") {
            at += 8;
            continue;
        }
        if skip_payload(found) {
            batch_header(rest, uid, start.plus(at));
        } else {
            batch(rest, uid, start.plus(at));
        }
        found += 1;
        let payload = number(rest, 8);
        at += if payload <= PAYLOAD_BYTES_MAX { total_length(payload as usize) } else { 8 };
    }
}

/// Signs the batches of a message, which can start at any byte. `position` maps that byte to the position to sign.
pub fn unaligned_batches(bytes: &mut [u8], uid: Uid, position: fn(usize) -> Position) {
    for start in 0..bytes.len() {
        if bytes[start..].starts_with(b"SLB1") {
            batch(&mut bytes[start..], uid, position(start));
        }
    }
}

/// Signs the first frame in `bytes` for this position. Returns the length that the frame claims.
pub fn frame(bytes: &mut [u8], place: FramePlace) -> usize {
    put(bytes, 0, b"SLMF");
    let payload = number(bytes, 8) as usize;
    let length = FRAME_HEADER_BYTES + payload.min(FRAME_BYTES_MAX);
    let Some(covered) = bytes.get(8..length) else { return length };
    let (store, sequence) = (place.store.0.to_le_bytes(), place.sequence.to_le_bytes());
    let checksum = crc32c(&[covered, &store, &sequence, &place.position.0.to_le_bytes()].concat());
    put(bytes, 4, &checksum.to_le_bytes());
    length.next_multiple_of(8)
}
