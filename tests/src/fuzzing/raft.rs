//! Fuzzes the records of a shared Raft log, and their replay.

use super::cut;
use std::collections::BTreeSet;
use strandline_openraft::replay_records;

/// The input is the keys and values of records in turn, each after a byte with its length.
pub fn check(bytes: &[u8]) {
    read(cut(bytes));
}

/// Replays and checks the records. Returns the Raft indexes of each group's entries.
pub fn read(mut bytes: &[u8]) -> Vec<Vec<u64>> {
    let mut fields = Vec::new();
    while let Some((length, rest)) = bytes.split_first() {
        let (field, rest) = rest.split_at(rest.len().min(usize::from(*length)));
        fields.push(field);
        bytes = rest;
    }
    let records = Vec::from_iter(fields.as_chunks().0.iter().map(|&[key, value]| (key, value)));
    let (start, groups) = replay_records::<u64>(&records);
    let mut offsets = BTreeSet::new();
    let mut indexes = Vec::new();
    for entries in groups {
        assert!(entries.is_sorted_by(|one, next| one.1 < next.1), "a group has each index once, in order");
        for (offset, _) in &entries {
            assert!(start <= *offset && offset.0 < records.len() as u64, "a trim keeps every live entry");
            assert!(offsets.insert(*offset), "a record is one entry");
        }
        indexes.push(entries.iter().map(|(_, index)| *index).collect());
    }
    indexes
}
