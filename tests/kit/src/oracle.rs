//! Checks of what a log holds against what was appended. The simulator's model must stay independent of these.

use std::collections::BTreeMap;
use std::fmt::Debug;

/// Returns the first item of `part` that `whole` lacks or has out of order, or `None` if `part` is a subsequence.
pub fn first_unmatched<T: PartialEq>(
    part: impl IntoIterator<Item = T>,
    whole: impl IntoIterator<Item = T>,
) -> Option<T> {
    let mut whole = whole.into_iter();
    part.into_iter().find(|item| !whole.any(|candidate| candidate == *item))
}

/// A record of a compacted log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyedRecord<K, V> {
    /// Its offset.
    pub offset: u64,
    /// Records without a key do not affect the table.
    pub key: Option<K>,
    /// `None` is a tombstone.
    pub value: Option<V>,
}

/// How a compacted log is wrong, with details for the report.
#[derive(Debug, PartialEq, Eq)]
pub enum CompactionError {
    /// A record was changed, moved, duplicated or never appended.
    UnexpectedRecord(String),
    /// A key lost its latest value, or a deleted key reappeared.
    TableDiffers(String),
}

/// Returns the latest value of each key that is not deleted.
pub fn replay<K: Ord, V>(records: &[KeyedRecord<K, V>]) -> BTreeMap<&K, &V> {
    let mut table = BTreeMap::new();
    for record in records {
        let Some(key) = &record.key else { continue };
        match &record.value {
            Some(value) => table.insert(key, value),
            None => table.remove(&key),
        };
    }
    table
}

/// Checks that `found` is a subsequence of `appended` and replays to the same table.
pub fn check_compaction<K: Ord + Debug, V: PartialEq + Debug>(
    appended: &[KeyedRecord<K, V>],
    found: &[KeyedRecord<K, V>],
) -> Result<(), CompactionError> {
    if let Some(record) = first_unmatched(found, appended) {
        return Err(CompactionError::UnexpectedRecord(format!("{record:?} was never appended or is out of order")));
    }
    let actual = replay(found);
    let expected = replay(appended);
    if actual != expected {
        return Err(CompactionError::TableDiffers(format!("a replay gives {actual:?} instead of {expected:?}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: KeyedRecord<char, u8> = KeyedRecord { offset: 0, key: Some('a'), value: Some(1) };
    const LATEST: KeyedRecord<char, u8> = KeyedRecord { offset: 1, key: Some('a'), value: Some(2) };
    const DELETED: KeyedRecord<char, u8> = KeyedRecord { offset: 2, key: Some('b'), value: Some(3) };
    const TOMBSTONE: KeyedRecord<char, u8> = KeyedRecord { offset: 3, key: Some('b'), value: None };
    const APPENDED: &[KeyedRecord<char, u8>] = &[OLD, LATEST, DELETED, TOMBSTONE];

    #[test]
    fn superseded_records_and_tombstones_may_be_removed() {
        for found in [APPENDED.to_vec(), vec![LATEST, TOMBSTONE], vec![LATEST]] {
            assert_eq!(check_compaction(APPENDED, &found), Ok(()));
        }
    }

    #[test]
    fn lost_values_and_resurrected_keys_are_detected() {
        for found in [vec![], vec![OLD], vec![LATEST, DELETED]] {
            let result = check_compaction(APPENDED, &found);
            assert!(matches!(result, Err(CompactionError::TableDiffers(_))), "{found:?}");
        }
    }

    #[test]
    fn moved_changed_duplicated_and_reordered_records_are_detected() {
        let moved = KeyedRecord { offset: 2, ..LATEST };
        let changed = KeyedRecord { value: Some(9), ..OLD };
        for found in [[OLD, moved], [changed, LATEST], [LATEST, LATEST], [TOMBSTONE, LATEST]] {
            let result = check_compaction(APPENDED, &found);
            assert!(matches!(result, Err(CompactionError::UnexpectedRecord(_))), "{found:?}");
        }
    }
}
