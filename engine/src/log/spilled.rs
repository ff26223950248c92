//! The part of a log's write-back backlog that was moved from memory to the shard's spill file.

use super::backlog::Cursor;
use crate::id::Offset;
use std::ops::Range;
use strandline_disk::{File, Position};

/// Whole batches, contiguous in the spill file and in their segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent {
    /// Its start in the segment and the log. The LSN is that of the spill file's frame.
    pub start: Cursor,
    pub end: Offset,
    /// Where it is in the spill file.
    pub at: Position,
    pub length: usize,
}

impl Extent {
    pub(crate) fn range(&self) -> Range<Position> {
        self.at..self.at.plus(self.length)
    }
}

/// Consecutive extents; at least one.
#[derive(Clone)]
pub(crate) struct Spilled {
    pub file: File,
    pub extents: Vec<Extent>,
}

impl Spilled {
    pub(crate) fn start(&self) -> Cursor {
        self.extents[0].start
    }

    /// The extents for a read of about `bytes`, if `offset` is in one.
    pub(crate) fn select(&self, offset: Offset, bytes: usize) -> Option<Spilled> {
        let first = self.extents.iter().position(|extent| (extent.start.offset..extent.end).contains(&offset))?;
        let limit = self.extents[first].start.position.plus(bytes);
        let extents =
            self.extents[first..].iter().take_while(|extent| extent.start.position < limit).copied().collect();
        Some(Spilled { file: self.file.clone(), extents })
    }
}
