//! Checks the identity files and manifest of a store or snapshot without opening it.

use std::fs;
use std::io::Read;
use std::path::Path;
use strandline::OpenError;
use strandline::format::manifest::{FRAMES_START, FramePlace, RegionHeader, decode_frame};
use strandline::id::StoreId;
use strandline::layout::{FORMAT_FILE, JOURNAL_DIRECTORY, MANIFEST_DIRECTORY};
use strandline::view::{StoreListing, View, ViewError};
use strandline_disk::{BLOCK, Errno, Position};

/// Reads the manifest. Unlike [`View::read`], also reports damage that reading tolerates.
pub(crate) fn read(root: &Path) -> Result<StoreListing, ViewError> {
    let view = View::open(root)?;
    let mut listing = view.read()?;
    listing.damage.extend(view.keys()?.damage);
    let names = ["a", "b"].map(|copy| format!("{MANIFEST_DIRECTORY}/{copy}"));
    let lengths = names.each_ref().map(|name| fs::metadata(root.join(name)).map(|file| file.len()).ok());
    // An interrupted growth can leave one copy longer than its header says.
    let declared = names.iter().filter_map(|name| declared_length(&root.join(name))).max();
    let longest = lengths[0].max(lengths[1]);
    let expected = declared.min(longest).or(longest);
    let is_snapshot = !root.join(FORMAT_FILE).exists();
    let mut has_complete_copy = !is_snapshot;
    for (name, length) in names.iter().zip(lengths) {
        let mut problem = None;
        if is_snapshot {
            let bytes = fs::read(root.join(name)).unwrap_or_default();
            let (is_complete, damage) = check_snapshot_copy(&bytes, listing.store);
            has_complete_copy |= is_complete;
            problem = damage.map(|position| format!("is damaged at byte {position}"));
        }
        if length < expected {
            problem = Some(if length.is_some() { "is truncated" } else { "is missing" }.to_owned());
        }
        listing.damage.extend(problem.map(|problem| format!("{name} {problem}")));
    }
    if has_complete_copy { Ok(listing) } else { Err(OpenError::ManifestLost.into()) }
}

/// The length of a manifest copy according to its first header. A snapshot has none there.
fn declared_length(path: &Path) -> Option<u64> {
    let mut block = [0; BLOCK];
    fs::File::open(path).ok()?.read_exact(&mut block).ok()?;
    RegionHeader::decode(&block).ok()?.region_bytes.checked_mul(2)
}

/// Returns whether all frames of a snapshot's manifest copy are valid, and the position of any damage.
///
/// A store must treat a bad last frame as a torn write. A snapshot's manifest is written once, into the second half of
/// a zeroed file, so anything but a header, valid frames and zeros is corruption.
fn check_snapshot_copy(bytes: &[u8], store: StoreId) -> (bool, Option<usize>) {
    let mut blocks =
        bytes.as_chunks::<BLOCK>().0.iter().enumerate().filter(|(_, block)| first_nonzero(*block).is_some());
    let header = blocks.find_map(|(index, block)| Some((index * BLOCK, RegionHeader::decode(block).ok()?)));
    let Some((start, RegionHeader { sequence, .. })) = header else { return (false, Some(bytes.len() / 2)) };
    let rest = |position: Position| bytes.get(start + position.0 as usize..).unwrap_or_default();
    let (mut position, mut frames) = (FRAMES_START, 0);
    while let Ok((_, length)) = decode_frame(rest(position), frames, FramePlace { store, sequence, position }) {
        (position, frames) = (position.plus(length), frames + 1);
    }
    let (end, garbage) = (start + position.0 as usize, first_nonzero(rest(position)));
    // Garbage directly after the valid frames is the remains of another frame.
    if frames == 0 || garbage.is_some_and(|distance| distance < BLOCK) {
        return (false, Some(end));
    }
    (true, first_nonzero(&bytes[..start]).or(garbage.map(|distance| end + distance)))
}

fn first_nonzero(bytes: &[u8]) -> Option<usize> {
    static ZEROS: [u8; BLOCK] = [0; BLOCK];
    let start = bytes.chunks(BLOCK).position(|block| block != &ZEROS[..block.len()])? * BLOCK;
    bytes[start..].iter().position(|byte| *byte != 0).map(|index| start + index)
}

/// Whether a line of a damage report is about a journal file.
pub(crate) fn is_about_journal(line: &str) -> bool {
    line.contains(&format!("{JOURNAL_DIRECTORY}/"))
}

/// The missing and damaged journals of a store.
pub(crate) fn journal_damage(root: &Path) -> Result<Vec<String>, ViewError> {
    Ok(View::open(root)?.read()?.damage.into_iter().filter(|line| is_about_journal(line)).collect())
}

/// Whether an error from [`read`] means corruption, as opposed to missing permissions or resources.
pub(crate) fn is_damage(error: &ViewError) -> bool {
    match error {
        ViewError::Disk(error) | ViewError::Open(OpenError::Disk(error)) => {
            error.is_absent() || error.errno == Errno::IO
        }
        ViewError::Open(_) => true,
        ViewError::NoStore { .. } | ViewError::Key(_) => false,
    }
}
