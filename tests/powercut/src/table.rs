//! Checks a compacted log after a power cut.

use crate::content::{self, Said};
use crate::history::{Found, Held, Way, lost, wrong};
use strandline_testkit::oracle::{CompactionError, KeyedRecord, check_compaction, first_unmatched};
use strandline_tests::tiers::promise::Broken;

/// Checks that a table matches an allowed state: batches keep their offsets and order, each key has its latest value,
/// and no deleted key has reappeared. `left` holds the sorted offsets of the records that were read.
pub fn allows(way: &Way, which: usize, found: Option<&Found>, left: &[u64]) -> Result<(), Broken> {
    let (Way::There { start, batches, sure_end }, Some(found)) = (way, found) else { return way.allows(found) };
    found.reaches(*start, *sure_end)?;
    let there: Vec<Held> =
        batches.iter().filter(|held| held.end > found.start && held.end <= found.end).copied().collect();
    if there.last().map_or(found.start, |last| last.end) != found.end {
        return wrong(format!("it ends at {}, where no batch that was appended does", found.end));
    }
    if let Some(held) = first_unmatched(&found.batches, &there) {
        return wrong(format!("{held:?} was never appended there, was truncated, or is out of order"));
    }
    let appended = records(which, found.start, &there);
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
            let Said { key, has_value } = content::said(which, held.number, offset - held.first);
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
    fn compacted() -> (Way, Found, Vec<u64>) {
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
        let found = Found { start: 0, end, batches: batches.iter().filter(has_some).copied().collect() };
        (Way::There { start: (0, 0), batches, sure_end: end }, found, left)
    }

    #[test]
    fn old_values_may_go_and_no_newest_one() {
        let (way, found, left) = compacted();
        assert_eq!(allows(&way, TABLE, Some(&found), &left), Ok(()));
        assert!(way.allows(Some(&found)).is_err(), "no other log may lose any");
        let mut noticed = 0;
        for gone in &left {
            let less: Vec<u64> = left.iter().copied().filter(|offset| offset != gone).collect();
            noticed += usize::from(allows(&way, TABLE, Some(&found), &less).is_err());
        }
        assert!(noticed >= 3, "{noticed} of {left:?}");
    }

    #[test]
    fn a_batch_from_elsewhere_and_a_wrong_end_are_noticed() {
        let (way, found, left) = compacted();
        let mut other = found.clone();
        other.batches[0].number += 100;
        assert!(allows(&way, TABLE, Some(&other), &left).is_err());
        let mut turned = found.clone();
        turned.batches.reverse();
        assert!(allows(&way, TABLE, Some(&turned), &left).is_err());
        assert!(allows(&way, TABLE, Some(&Found { end: found.end - 1, ..found.clone() }), &left).is_err());
        assert!(allows(&way, TABLE, None, &left).is_err() && allows(&Way::Absent, TABLE, Some(&found), &left).is_err());
    }
}
