//! Encodes a page (a checkpoint and its later edits) as frames, and merges the two copies of a region. Does no I/O.
#![cfg_attr(not(test), deny(clippy::arithmetic_side_effects))]

use super::state::State;
use crate::format::checksum::Sums;
use crate::format::manifest::Edit;
use crate::format::manifest::{self as format, FramePlace, NotAFrame};
use crate::format::scan::last_nonzero;
use crate::id::StoreId;
use strandline_disk::{BLOCK, Position};

/// The maximum payload of a checkpoint frame. It is small so that little of a region is wasted.
const SNAPSHOT_FRAME_BYTES: usize = 16 << 10;

/// An upper bound on the end of a region's first frame: one block past the largest payload.
pub const FIRST_FRAME_END_MAX: u64 = (2 * BLOCK + format::FRAME_BYTES_MAX) as u64;

/// An upper bound on the size of a checkpoint with `edits` bytes of edits, including its header block.
#[must_use]
pub fn bytes_at_most(edits: usize) -> u64 {
    // Every frame but the last is more than half full.
    let frames = (edits / (SNAPSHOT_FRAME_BYTES / 2)).saturating_add(1);
    let around = frames.saturating_mul(format::FRAME_HEADER_BYTES + format::FRAME_ALIGN);
    edits.saturating_add(around).saturating_add(BLOCK) as u64
}

/// The frames of a region that are still to be written.
#[derive(Debug)]
pub struct Page {
    store: StoreId,
    pub sequence: u64,
    /// Where `bytes` start: a block boundary.
    start: Position,
    /// The frames.
    pub bytes: Vec<u8>,
    /// The number of the next frame.
    pub number: u64,
}

impl Page {
    pub(super) fn new(store: StoreId, sequence: u64) -> Page {
        Page { store, sequence, start: format::FRAMES_START, bytes: Vec::new(), number: 0 }
    }

    /// A snapshot of `state` as the frames of region `sequence`.
    #[must_use]
    pub fn snapshot(store: StoreId, sequence: u64, state: &State) -> Page {
        let mut page = Page::new(store, sequence);
        page.fill(&mut state.edits().peekable(), usize::MAX);
        page
    }

    /// Adds frames of `edits` until they run out or `bytes` are waiting to be written.
    pub(super) fn fill(&mut self, edits: &mut std::iter::Peekable<impl Iterator<Item = Edit>>, bytes: usize) {
        while self.bytes.len() < bytes
            && let Some(first) = edits.next()
        {
            let (mut length, mut group) = (first.encoded_bytes(), vec![first]);
            while let Some(edit) =
                edits.next_if(|edit| edit.encoded_bytes().saturating_add(length) <= SNAPSHOT_FRAME_BYTES)
            {
                length = length.saturating_add(edit.encoded_bytes());
                group.push(edit);
            }
            self.push(&group);
        }
    }

    /// Removes and returns the unwritten bytes, with their position. A partly filled last block also stays, to be
    /// written again.
    pub(super) fn take(&mut self) -> (Position, Vec<u8>) {
        let (start, next) = (self.start, self.end().block_floor(BLOCK));
        let kept = self.bytes.get(next.since(start) as usize..).unwrap_or_default().to_vec();
        self.start = next;
        (start, std::mem::replace(&mut self.bytes, kept))
    }

    pub(super) fn push(&mut self, edits: &[Edit]) {
        let frame = {
            let place = FramePlace { store: self.store, sequence: self.sequence, position: self.end() };
            format::encode_frame(edits, self.number, place)
        };
        self.bytes.extend_from_slice(&frame);
        self.number = self.number.saturating_add(1);
    }

    /// The position after the last frame, in the region.
    #[must_use]
    pub fn end(&self) -> Position {
        self.start.plus(self.bytes.len())
    }
}

/// The merged contents of the two copies of a region.
#[derive(Debug)]
pub struct Merged {
    /// The state that their frames build.
    pub state: State,
    /// Each copy and position at which only the other copy verifies, unless the copy merely ends there.
    pub damage: Vec<(usize, Position)>,
}

/// Why two copies cannot be merged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// Neither copy verifies at this position, but a frame after it does.
    Damaged(Position),
    /// Two edits contradict each other.
    Contradiction(String),
}

/// Reads the frames of a region from both copies: at each position from the one that verifies.
///
/// A copy that merely ends earlier was behind when the process died: its last frame was not acknowledged. A copy that
/// fails at a position and verifies after it is damaged.
///
/// # Errors
/// [`Unreadable`] if both copies are corrupt at the same frame, or edits contradict each other.
pub fn merge(copies: [&[u8]; 2], store: StoreId, sequence: u64) -> Result<Merged, Unreadable> {
    let mut merged = Merged { state: State::default(), damage: Vec::new() };
    let mut failed: [Vec<Position>; 2] = [Vec::new(), Vec::new()];
    let (mut position, mut number) = (format::FRAMES_START, 0_u64);
    loop {
        let place = FramePlace { store, sequence, position };
        let [one, other] = copies;
        let first = frame_at(one, number, place);
        // The copies are nearly always the same, and then one decoding is enough.
        let span = position.0 as usize..position.plus(first.as_ref().map_or(0, |(_, length)| *length)).0 as usize;
        let is_same = first.is_ok() && one.get(span.clone()) == other.get(span);
        let read = [first, if is_same { Ok((Vec::new(), 0)) } else { frame_at(other, number, place) }];
        let Some((edits, consumed)) = read.iter().find_map(|read| read.as_ref().ok()) else {
            // Its checksum holds, so it is not torn: a later release may have written it.
            if let Some(Err(error)) = read.iter().find(|read| matches!(read, Err(NotAFrame::Edit { .. }))) {
                return Err(Unreadable::Contradiction(error.to_string()));
            }
            // The first frame was synced before the region header was written, so it cannot be torn.
            return match number == 0 || copies.iter().any(|bytes| verifies_later(bytes, number, place)) {
                true => Err(Unreadable::Damaged(position)),
                false => Ok(merged),
            };
        };
        for (copy, (read, failed)) in read.iter().zip(&mut failed).enumerate() {
            match read {
                Ok(_) => merged.damage.extend(failed.drain(..).map(|position| (copy, position))),
                Err(_) => failed.push(position),
            }
        }
        for edit in edits {
            merged.state.apply(edit).map_err(Unreadable::Contradiction)?;
        }
        position = position.plus(*consumed);
        number = number.saturating_add(1);
    }
}

/// Whether a region starts with a frame of page `sequence`.
#[must_use]
pub fn begins(bytes: &[u8], store: StoreId, sequence: u64) -> bool {
    frame_at(bytes, 0, FramePlace { store, sequence, position: format::FRAMES_START }).is_ok()
}

/// Whether the start of a region has any frame of page `sequence`.
pub(super) fn has_frames(bytes: &[u8], store: StoreId, sequence: u64) -> bool {
    begins(bytes, store, sequence)
        || verifies_later(bytes, 0, FramePlace { store, sequence, position: format::FRAMES_START })
}

type FrameRead = Result<(Vec<Edit>, usize), NotAFrame>;

fn frame_at(bytes: &[u8], number: u64, place: FramePlace) -> FrameRead {
    let rest = bytes.get(place.position.0 as usize..).unwrap_or_default();
    format::decode_frame(rest, number, place).map(|(frame, length)| (frame.edits, length))
}

/// Whether a frame with a higher number verifies after `place`. Corrupt input may claim many overlapping frames, so
/// [`Sums`] avoids checksumming the same bytes for each.
fn verifies_later(bytes: &[u8], number: u64, place: FramePlace) -> bool {
    // Frames start with a magic, so none starts in the zeros at the end.
    let written = last_nonzero(bytes).map_or(0, |last| last.saturating_add(1)) as u64;
    let (mut position, sums) = (place.position.plus(format::FRAME_ALIGN), Sums::of(bytes));
    while position.0 < written {
        if format::frame_number(bytes, &sums, FramePlace { position, ..place }).is_some_and(|found| found > number) {
            return true;
        }
        position = position.plus(format::FRAME_ALIGN);
    }
    false
}
