//! Checks a compacted log after a power cut.

use crate::content::{self, KeyUpdate};
use crate::history::{Held, LogContents, LogState, lost, wrong};
use strandline_testkit::oracle::{CompactionError, KeyedRecord, check_compaction, first_unmatched};
use strandline_tests::tiers::promise::Broken;

/// Checks a compacted log against an allowed state: batches keep their offsets and order, each key has its last value,
/// and no deleted key has reappeared. `left` holds the sorted offsets of the records that were read.
pub(crate) fn allows(state: &LogState, which: usize, found: Option<&LogContents>, left: &[u64]) -> Result<(), Broken> {
    let (LogState::Present { start, batches, min_end }, Some(found)) = (state, found) else {
        return state.allows(found);
    };
    found.reaches(*start, *min_end)?;
    let in_range: Vec<Held> =
        batches.iter().filter(|held| held.end > found.start && held.end <= found.end).copied().collect();
    if in_range.last().map_or(found.start, |last| last.end) != found.end {
        return wrong(format!("it ends at {}, where no batch that was appended does", found.end));
    }
    if let Some(held) = first_unmatched(&found.batches, &in_range) {
        return wrong(format!("{held:?} was never appended there, was truncated, or is out of order"));
    }
    let appended = records(which, found.start, &in_range);
    let remaining: Vec<_> =
        appended.iter().copied().filter(|record| left.binary_search(&record.offset).is_ok()).collect();
    check_compaction(&appended, &remaining).or_else(|error| match error {
        CompactionError::UnexpectedRecord(detail) => wrong(detail),
        CompactionError::TableDiffers(detail) => lost(detail),
    })
}

/// The records of `batches` from `start` on. Each value is represented by its offset.
fn records(which: usize, start: u64, batches: &[Held]) -> Vec<KeyedRecord<u8, u64>> {
    let mut records = Vec::new();
    for held in batches {
        for offset in held.first.max(start)..held.end {
            let KeyUpdate { key, has_value } = content::key_update(which, held.number, offset - held.first);
            records.push(KeyedRecord { offset, key: Some(key), value: has_value.then_some(offset) });
        }
    }
    records
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_testkit::oracle::replay;

    const TABLE: usize = content::LOGS;

    /// Ten batches, and the offsets that a compaction of the first nine leaves.
    fn compacted() -> (LogState, LogContents, Vec<u64>) {
        let (mut batches, mut end) = (Vec::new(), 0);
        for number in 0..10 {
            let first = end;
            end += content::records(TABLE, number);
            batches.push(Held { first, end, number });
        }
        let mut left: Vec<u64> = replay(&records(TABLE, 0, &batches)).into_values().copied().collect();
        left.extend(batches[9].first..end);
        left.sort_unstable();
        left.dedup();
        let has_some = |held: &&Held| left.iter().any(|offset| (held.first..held.end).contains(offset));
        let found = LogContents { start: 0, end, batches: batches.iter().filter(has_some).copied().collect() };
        (LogState::Present { start: (0, 0), batches, min_end: end }, found, left)
    }

    #[test]
    fn only_superseded_values_may_be_removed() {
        let (state, found, left) = compacted();
        assert_eq!(allows(&state, TABLE, Some(&found), &left), Ok(()));
        assert!(state.allows(Some(&found)).is_err(), "no other log may lose any");
        let mut detected = 0;
        for gone in &left {
            let less: Vec<u64> = left.iter().copied().filter(|offset| offset != gone).collect();
            detected += usize::from(allows(&state, TABLE, Some(&found), &less).is_err());
        }
        assert!(detected >= 3, "{detected} of {left:?}");
    }

    #[test]
    fn a_batch_from_elsewhere_and_a_wrong_end_are_noticed() {
        let (state, found, left) = compacted();
        let mut other = found.clone();
        other.batches[0].number += 100;
        assert!(allows(&state, TABLE, Some(&other), &left).is_err());
        let mut reversed = found.clone();
        reversed.batches.reverse();
        assert!(allows(&state, TABLE, Some(&reversed), &left).is_err());
        assert!(allows(&state, TABLE, Some(&LogContents { end: found.end - 1, ..found.clone() }), &left).is_err());
        assert!(
            allows(&state, TABLE, None, &left).is_err()
                && allows(&LogState::Absent, TABLE, Some(&found), &left).is_err()
        );
    }
}
