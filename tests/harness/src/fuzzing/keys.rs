//! Fuzzes master key files, topic key files, the trailers of encrypted payloads, and the keys of a replica update.

use super::cut;
use strandline::ReplicaUpdate;
use strandline::format::checksum::crc32c;
use strandline::format::key::{KeyRecord, Trailer};
use strandline_disk::BLOCK;

/// Decodes the input as each of these formats.
pub fn check(bytes: &[u8]) {
    let bytes = cut(bytes);
    if let Ok(keys) = strandline::encryption::parse_key_file(&String::from_utf8_lossy(bytes)) {
        assert!((1..=bytes.len() / 64).contains(&keys.len()));
    }
    if let Some((sealed, trailer)) = Trailer::split(bytes) {
        assert_eq!([sealed, &trailer.encode()].concat(), bytes, "a trailer is written as it was read");
    }
    let mut block = bytes.to_vec();
    block.resize(BLOCK - 4, 0);
    block.extend(crc32c(&block).to_le_bytes());
    for block in [bytes, &block] {
        if let Some((store, record)) = KeyRecord::decode(block) {
            assert_eq!(record.encode(store), block[..BLOCK], "a key is written as it was read");
        }
    }
    let mut update = [u64::from_le_bytes(*b"SLREPL01"), 8, 0, 0, 0, 0, 0, 0, 0, 0].map(u64::to_le_bytes).concat();
    update.extend(u64::from(crc32c(&update)).to_le_bytes());
    update.extend(crc32c(bytes).to_le_bytes().iter().chain(bytes));
    if let Ok(decoded) = ReplicaUpdate::from_bytes(update.clone()) {
        assert_eq!(decoded.to_bytes(), update, "an update is written as it was read");
    }
    let _any = ReplicaUpdate::from_bytes(bytes.to_vec());
}
