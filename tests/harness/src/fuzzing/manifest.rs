//! Fuzzes the merging of a manifest region's two copies, the resulting state, and its snapshot.

use super::{STORE, choices, cut, sign};
use strandline::format::manifest::Edit;
use strandline::format::manifest::FramePlace;
use strandline::manifest::page::{self, Merged, Page, Unreadable};
use strandline::manifest::state::State;
use strandline_disk::{BLOCK, Position};

const SEQUENCE: u64 = 42;

/// The input is four bytes that corrupt and truncate the second copy, then the frames.
pub fn check(bytes: &[u8]) {
    let (choices, frames) = choices::<4>(cut(bytes));
    let mut region = vec![0; BLOCK];
    region.extend_from_slice(frames);
    check_merge(&region, choices);
    sign_frames(&mut region);
    check_merge(&region, choices);
}

/// Gives consecutive frames valid numbers and checksums, up to the first one without the frame magic.
fn sign_frames(region: &mut [u8]) {
    let (mut at, mut number) = (BLOCK, 0_u64);
    while let Some(rest) = region.get_mut(at..).filter(|rest| rest.starts_with(&FRAME_MAGIC)) {
        sign::put(rest, 16, &number.to_le_bytes());
        sign::put(rest, 24, &[0; 8]);
        at += sign::frame(rest, place(at));
        number += 1;
    }
}

const FRAME_MAGIC: [u8; 4] = *b"SLMF";

fn place(at: usize) -> FramePlace {
    FramePlace { store: STORE, sequence: SEQUENCE, position: Position(at as u64) }
}

fn check_merge(region: &[u8], [low, high, flip, missing]: [u8; 4]) {
    let mut damaged = region.to_vec();
    let at = BLOCK + usize::from(u16::from_le_bytes([low, high]));
    if let Some(byte) = damaged.get_mut(at) {
        *byte ^= flip;
    }
    damaged.truncate(damaged.len() - usize::from(missing).min(damaged.len()));
    for copies in [[region, region], [region, &damaged], [&damaged, region], [region, &[]]] {
        match page::merge(copies, STORE, SEQUENCE) {
            Ok(merged) => snapshot(&merged, region),
            Err(Unreadable::Damaged(position)) => assert!(position.0 <= region.len() as u64, "{position}"),
            Err(Unreadable::Contradiction(text)) => assert!(!text.is_empty()),
        }
    }
}

/// Checks that a snapshot rebuilds its state, decodes as a page, and fits the space reserved for it.
fn snapshot(merged: &Merged, region: &[u8]) {
    for (copy, position) in &merged.damage {
        assert!(*copy < 2 && position.0 <= region.len() as u64, "{position}");
    }
    let entries = Vec::from_iter(merged.state.edits());
    let mut again = State::default();
    for entry in &entries {
        assert_eq!(again.apply(entry), Ok(()), "{entry:?}");
    }
    assert_eq!(again, merged.state);
    let needed: usize = entries.iter().map(Edit::encoded_bytes).sum();
    assert!(needed <= merged.state.reserved_bytes(), "{needed} <= {}", merged.state.reserved_bytes());
    let page = Page::snapshot(STORE, SEQUENCE, &merged.state);
    let whole = [&[0; BLOCK][..], &page.bytes].concat();
    assert!(whole.len() as u64 <= page::bytes_at_most(needed));
    let read = page::merge([&whole, &whole], STORE, SEQUENCE).expect("a page that was just made");
    assert_eq!(read.state, merged.state);
    assert!(read.damage.is_empty());
}
