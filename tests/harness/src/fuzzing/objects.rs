//! Fuzzes the names of objects in a bucket, and the pages of its catalog.

use super::{STORE, cut, frame, sign};
use strandline::format::manifest::FramePlace;
use strandline::format::object::parse_key;
use strandline::manifest::catalog;
use strandline::manifest::state::State;
use strandline_disk::Position;

/// Decodes the input as a name, as a page, and as the entries of a page.
pub fn check(bytes: &[u8]) {
    let bytes = cut(bytes);
    let name = String::from_utf8_lossy(bytes);
    assert!(parse_key(&name).is_none_or(|(uid, _)| name.starts_with(&format!("segments/{uid}."))));
    let mut signed = frame::of_edits(bytes);
    sign::put(&mut signed, 16, &[0; 8]);
    sign::frame(&mut signed, FramePlace { store: STORE, sequence: 0, position: Position(0) });
    for page in [bytes, &signed] {
        let mut state = State::default();
        if catalog::apply_page(STORE, &mut state, page).is_ok() {
            let mut restored = State::default();
            for entry in state.edits() {
                restored.apply(&entry).expect("a restored store can read its own manifest");
            }
        }
    }
}
