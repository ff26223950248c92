//! The rows of a table in memory, and the results of its reads, which share them.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// Makes a [`SharedRow`] as large as two vectors.
const SHORT_KEY_BYTES: usize = 28;

/// A key and its value, in one allocation. Rows are compared by their keys alone.
#[derive(Clone, Debug)]
pub(super) struct SharedRow {
    bytes: Arc<[u8]>,
    key_bytes: u32,
    /// A copy of a key that fits, so that a search has no cache miss for each row that it compares.
    short_key: [u8; SHORT_KEY_BYTES],
}

impl SharedRow {
    pub(super) fn new(key: &[u8], value: &[u8]) -> SharedRow {
        let mut short_key = [0; SHORT_KEY_BYTES];
        if let Some(copy) = short_key.get_mut(..key.len()) {
            copy.copy_from_slice(key);
        }
        let key_bytes = u32::try_from(key.len()).expect("a key fits a batch");
        SharedRow { bytes: [key, value].concat().into(), key_bytes, short_key }
    }

    #[inline]
    pub(super) fn key(&self) -> &[u8] {
        let length = self.key_bytes as usize;
        self.short_key.get(..length).unwrap_or_else(|| &self.bytes[..length])
    }

    #[inline]
    pub(super) fn value(&self) -> &[u8] {
        &self.bytes[self.key_bytes as usize..]
    }

    /// A copy of its key and its value.
    pub(super) fn to_pair(&self) -> (Vec<u8>, Vec<u8>) {
        (self.key().to_vec(), self.value().to_vec())
    }
}

impl Borrow<[u8]> for SharedRow {
    #[inline]
    fn borrow(&self) -> &[u8] {
        self.key()
    }
}

impl Ord for SharedRow {
    #[inline]
    fn cmp(&self, other: &SharedRow) -> Ordering {
        self.key().cmp(other.key())
    }
}

impl PartialOrd for SharedRow {
    fn partial_cmp(&self, other: &SharedRow) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for SharedRow {
    fn eq(&self, other: &SharedRow) -> bool {
        self.key() == other.key()
    }
}

impl Eq for SharedRow {}

/// Rows of a table as they were at one moment, in the order of their keys. Later writes do not change them.
///
/// Keys and values are shared with the table, not copied. `BTreeMap::from` copies them into a map that can be changed.
#[derive(Clone, Default)]
pub struct Rows(pub(super) Vec<SharedRow>);

impl Rows {
    /// The number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The value of a key.
    #[must_use]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&[u8]> {
        let index = self.0.binary_search_by(|row| row.key().cmp(key.as_ref())).ok()?;
        Some(self.0[index].value())
    }

    /// Whether a row has this key.
    #[must_use]
    pub fn contains_key(&self, key: impl AsRef<[u8]>) -> bool {
        self.get(key).is_some()
    }

    /// Each key with its value.
    #[inline]
    pub fn iter(&self) -> RowsIter<'_> {
        RowsIter(self.0.iter())
    }

    /// The keys.
    #[inline]
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator {
        self.0.iter().map(SharedRow::key)
    }

    /// The values, in the order of their keys.
    #[inline]
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator {
        self.0.iter().map(SharedRow::value)
    }

    /// A copy of each key.
    pub fn into_keys(self) -> impl DoubleEndedIterator<Item = Vec<u8>> + ExactSizeIterator {
        self.0.into_iter().map(|row| row.key().to_vec())
    }

    /// A copy of each value, in the order of their keys.
    pub fn into_values(self) -> impl DoubleEndedIterator<Item = Vec<u8>> + ExactSizeIterator {
        self.0.into_iter().map(|row| row.value().to_vec())
    }
}

/// The iterator of [`Rows::iter`].
#[derive(Clone, Debug)]
#[must_use]
pub struct RowsIter<'a>(std::slice::Iter<'a, SharedRow>);

impl<'a> Iterator for RowsIter<'a> {
    type Item = (&'a [u8], &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|row| (row.key(), row.value()))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl DoubleEndedIterator for RowsIter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.0.next_back().map(|row| (row.key(), row.value()))
    }
}

impl ExactSizeIterator for RowsIter<'_> {}

impl<'a> IntoIterator for &'a Rows {
    type Item = (&'a [u8], &'a [u8]);
    type IntoIter = RowsIter<'a>;

    fn into_iter(self) -> RowsIter<'a> {
        self.iter()
    }
}

/// Yields a copy of each key and value.
impl IntoIterator for Rows {
    type Item = (Vec<u8>, Vec<u8>);
    type IntoIter = RowsIntoIter;

    fn into_iter(self) -> RowsIntoIter {
        RowsIntoIter(self.0.into_iter())
    }
}

/// The iterator that consumes [`Rows`].
#[derive(Clone, Debug)]
#[must_use]
pub struct RowsIntoIter(std::vec::IntoIter<SharedRow>);

impl Iterator for RowsIntoIter {
    type Item = (Vec<u8>, Vec<u8>);

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|row| row.to_pair())
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl DoubleEndedIterator for RowsIntoIter {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.0.next_back().map(|row| row.to_pair())
    }
}

impl ExactSizeIterator for RowsIntoIter {}

impl From<Rows> for BTreeMap<Vec<u8>, Vec<u8>> {
    fn from(rows: Rows) -> Self {
        rows.into_iter().collect()
    }
}

impl PartialEq for Rows {
    fn eq(&self, other: &Rows) -> bool {
        self.iter().eq(other)
    }
}

impl Eq for Rows {}

impl fmt::Debug for Rows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}
