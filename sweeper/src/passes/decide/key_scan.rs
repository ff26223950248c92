//! Per-segment results of building the key map. For most segments they show whether compaction removes anything, which
//! saves a second read.

use strandline::Offset;

/// The predicted effect of compaction on a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prediction {
    /// It keeps all of this many records.
    Stays(u64),
    /// It loses at least one record.
    Changes,
}

/// The scanned segments, oldest first.
#[derive(Debug, Default)]
pub(crate) struct SegmentScans(Vec<SegmentScan>);

#[derive(Debug)]
struct SegmentScan {
    base: Offset,
    /// `None` until the segment is completely scanned.
    end: Option<Offset>,
    records: u64,
    /// Whether it has anything but keyed values, such as a tombstone or unreadable data.
    has_non_values: bool,
    /// Whether one of its records is superseded.
    has_superseded: bool,
}

impl SegmentScans {
    /// Marks the start of a segment.
    pub(crate) fn begin(&mut self, base: Offset) {
        self.0.push(SegmentScan { base, end: None, records: 0, has_non_values: false, has_superseded: false });
    }

    /// Counts a record. `is_value` means that it has both a key and a value.
    pub(crate) fn note(&mut self, is_value: bool) {
        if let Some(last) = self.0.last_mut() {
            last.records = last.records.saturating_add(1);
            last.has_non_values |= !is_value;
        }
    }

    /// Marks the record at `offset` as superseded.
    pub(crate) fn mark_superseded(&mut self, offset: Offset) {
        let after = self.0.partition_point(|segment| segment.base <= offset);
        if let Some(segment) = after.checked_sub(1).and_then(|at| self.0.get_mut(at)) {
            segment.has_superseded = true;
        }
    }

    /// Marks the current segment as completely scanned.
    pub(crate) fn end(&mut self, end: Offset) {
        if let Some(last) = self.0.last_mut() {
            last.end = Some(end);
        }
    }

    /// Predicts the effect of compaction on the segment `base..end`, if the scan suffices.
    #[must_use]
    pub(crate) fn foresee(&self, base: Offset, end: Offset) -> Option<Prediction> {
        let at = self.0.binary_search_by_key(&base, |segment| segment.base).ok()?;
        let segment = self.0.get(at).filter(|segment| segment.end == Some(end))?;
        match segment {
            SegmentScan { has_superseded: true, .. } => Some(Prediction::Changes),
            SegmentScan { has_non_values: true, .. } => None,
            SegmentScan { records, .. } => Some(Prediction::Stays(*records)),
        }
    }
}
