//! The fuzzer's way into the decoder and the index.

use crate::group_index::{GroupIndex, TrimThresholds};
use crate::shared::decode_record;
use openraft::NodeId;
use strandline::Offset;

/// Replays the keys and values of a shared log, and skips the invalid ones. Returns the first offset that is still needed,
/// and for each group the offset and Raft index of its entries.
pub fn replay_records<N: NodeId>(records: &[(&[u8], &[u8])]) -> (Offset, Vec<Vec<(Offset, u64)>>) {
    let mut index = GroupIndex::<N>::new(Offset(0), TrimThresholds::default());
    for (key, value) in records {
        if let Ok((group, contents)) = decode_record(key, value) {
            index.sizes.add(index.next, value.len());
            index.apply(group, contents);
        }
    }
    let mut groups = Vec::new();
    for group in index.groups() {
        let mut entries = Vec::new();
        for run in index.state_of(group).runs_between(0, u64::MAX) {
            entries.extend(run.entries().map(|(offset, id)| (offset, id.index)));
        }
        groups.push(entries);
    }
    (index.start(), groups)
}
