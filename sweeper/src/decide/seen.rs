//! Seen: what is known of each segment once all of it has gone by and its keys are mapped. Of most it says whether anything of them goes, so that
//! none is read a second time to find that out.

use strandline::Offset;

/// The predicted effect of compaction on a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Foreseen {
    /// It keeps all of this many records.
    Stays(u64),
    /// It loses at least one record.
    Changes,
}

/// The segments that have gone by, oldest first.
#[derive(Debug, Default)]
pub struct Seen(Vec<SeenSegment>);

#[derive(Debug)]
struct SeenSegment {
    base: Offset,
    /// Nothing before all of it has gone by.
    end: Option<Offset>,
    records: u64,
    /// Something in it is neither mapped nor just the value of a key: a tombstone, or what cannot be read.
    has_more: bool,
    /// One of its records is not the newest of its key.
    loses: bool,
}

impl Seen {
    /// A segment begins.
    pub fn begin(&mut self, base: Offset) {
        self.0.push(SeenSegment { base, end: None, records: 0, has_more: false, loses: false });
    }

    /// The value of a key went by, or something else.
    pub fn note(&mut self, is_value: bool) {
        if let Some(last) = self.0.last_mut() {
            last.records = last.records.saturating_add(1);
            last.has_more |= !is_value;
        }
    }

    /// There is a newer record of the key of this one.
    pub fn lose(&mut self, offset: Offset) {
        let behind = self.0.partition_point(|segment| segment.base <= offset);
        if let Some(segment) = behind.checked_sub(1).and_then(|at| self.0.get_mut(at)) {
            segment.loses = true;
        }
    }

    /// All of the last one has gone by.
    pub fn end(&mut self, end: Offset) {
        if let Some(last) = self.0.last_mut() {
            last.end = Some(end);
        }
    }

    /// What becomes of the segment between these offsets, if that is known by now.
    #[must_use]
    pub fn foresee(&self, base: Offset, end: Offset) -> Option<Foreseen> {
        let at = self.0.binary_search_by_key(&base, |segment| segment.base).ok()?;
        let segment = self.0.get(at).filter(|segment| segment.end == Some(end))?;
        match segment {
            SeenSegment { loses: true, .. } => Some(Foreseen::Changes),
            SeenSegment { has_more: true, .. } => None,
            SeenSegment { records, .. } => Some(Foreseen::Stays(*records)),
        }
    }
}
