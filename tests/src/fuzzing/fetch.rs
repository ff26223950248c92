//! Fuzzes replication's fetch requests and responses, and the updates in them.

use super::{cut, sign};
use strandline::ReplicaUpdate;
use strandline::format::checksum::crc32c;
use strandline::id::Uid;
use strandline_disk::Position;
use strandline_sweeper::node::reencode_fetch_message;

/// The length of the fields, their checksum and a magic number.
const TRAILER_BYTES: usize = 16;
/// The part of an update's header that its checksum covers.
const UPDATE_HEADER_BYTES: usize = 80;

/// The input is a whole message, or only its fields.
pub fn check(bytes: &[u8]) {
    let bytes = cut(bytes);
    read(bytes);
    let end = bytes.len().saturating_sub(TRAILER_BYTES);
    let (updates, fields) = bytes[..end].split_at(end.saturating_sub(sign::number(bytes, end) as usize));
    let mut updates = updates.to_vec();
    if let Some(checksum) = updates.get(..UPDATE_HEADER_BYTES).map(crc32c) {
        sign::put(&mut updates, UPDATE_HEADER_BYTES, &u64::from(checksum).to_le_bytes());
    }
    sign::unaligned_batches(&mut updates, Uid(0), |start| Position(start as u64));
    if let Ok(update) = ReplicaUpdate::from_bytes(updates.clone()) {
        let again = ReplicaUpdate::from_bytes(update.to_bytes()).expect("what was written can be read");
        assert_eq!(again.to_bytes(), update.to_bytes());
    }
    for magic in [b"SLFETCH1", b"SLBATCH1"] {
        for fields in [fields, bytes] {
            let trailer = [fields.len() as u32, crc32c(fields)].map(u32::to_le_bytes);
            read(&[&updates, fields, trailer.as_flattened(), magic].concat());
        }
    }
}

/// Decodes and checks a message. Returns whether it is valid.
pub fn read(message: &[u8]) -> bool {
    let Ok(written) = reencode_fetch_message(message) else { return false };
    assert_eq!(reencode_fetch_message(&written).expect("what was written can be read"), written);
    true
}
