//! Fuzzes the records of atomic writes.

use super::{cut, sign};
use strandline::id::Uid;
use strandline_disk::Position;
use strandline_sweeper::node::atomic::record::{self, Record};

/// The input is one record.
pub fn check(bytes: &[u8]) {
    let mut bytes = cut(bytes).to_vec();
    read(&bytes);
    sign::unaligned_batches(&mut bytes, Uid(0), |_| Position(0));
    read(&bytes);
}

/// Decodes and checks a record.
pub fn read(bytes: &[u8]) -> Option<Record> {
    let written = encode(&record::decode(bytes)?);
    assert_eq!(written.len(), bytes.len(), "every byte belongs to a field");
    let again = record::decode(&written).expect("what was written can be read");
    assert_eq!(encode(&again), written);
    Some(again)
}

fn encode(record: &Record) -> Vec<u8> {
    let mut bytes = record::begin(record.id, record.is_committed, &record.peers);
    for part in &record.parts {
        record::add_part(&mut bytes, &part.log, part.history, part.first, &part.batch);
    }
    bytes
}
