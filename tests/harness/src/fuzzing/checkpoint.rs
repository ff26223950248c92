//! Fuzzes the loading of index checkpoints.

use super::{UID, cut, sign};
use std::collections::HashMap;
use strandline::format::checkpoint::{RECORD_HEADER_BYTES, RecordHeader};
use strandline::format::checksum::crc32c;
use strandline::format::index::INDEX_ENTRY_BYTES;
use strandline::id::Epoch;
use strandline::layout::{INDEX_CHECKPOINT_PREFIX, MANIFEST_DIRECTORY};
use strandline::simulation::{Saved, load};
use strandline_disk::sim::{SimWorld, drive};

/// The input is a checkpoint file.
pub fn check(bytes: &[u8]) {
    let mut bytes = cut(bytes).to_vec();
    read(&bytes);
    let mut start = 0;
    while let Some(record) = bytes.get_mut(start..).filter(|rest| rest.len() >= RECORD_HEADER_BYTES) {
        let length = RECORD_HEADER_BYTES + sign::number(record, 40) as usize * INDEX_ENTRY_BYTES;
        let entries = crc32c(record.get(RECORD_HEADER_BYTES..length).unwrap_or_default());
        sign::put(record, 44, &entries.to_le_bytes());
        let header = crc32c(&record[8..RECORD_HEADER_BYTES]);
        sign::put(record, 4, &header.to_le_bytes());
        start += length;
    }
    read(&bytes);
}

/// Loads and checks the index that a file has for the segment of the golden files.
pub fn read(file: &[u8]) -> Option<Saved> {
    if let Some(header) = RecordHeader::decode(file) {
        assert_eq!(header.encode(), file[..RECORD_HEADER_BYTES], "a header is written as it was read");
    }
    let world = SimWorld::new(1);
    world.set_pool_bytes(1 << 20);
    world.put_directory(MANIFEST_DIRECTORY);
    world.put_file(&format!("{MANIFEST_DIRECTORY}/{INDEX_CHECKPOINT_PREFIX}0.0"), file);
    let disk = world.open();
    let (uid, saved) = drive(&disk, load(&disk, &HashMap::from([(UID, Epoch(0))]), 64)).into_iter().next()?;
    assert_eq!(uid, UID);
    assert!(saved.index.entries().is_sorted_by_key(|entry| entry.position));
    assert!(saved.index.entries().len() * INDEX_ENTRY_BYTES <= file.len());
    Some(saved)
}
