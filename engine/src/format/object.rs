//! The names and sizes of a segment's objects. Concatenated, they are a segment file.

use super::index::INDEX_ENTRY_BYTES;
use super::segment::DATA_START;
use crate::id::{Generation, Uid};
use std::ops::Range;
use strandline_disk::{BLOCK, Position};

pub const OWNER_KEY: &str = "owner";
pub const CATALOG_DIRECTORY: &str = "catalog";
pub const SEGMENTS_DIRECTORY: &str = "segments";
/// Each object (a *part*) has this many bytes of the segment's header and data. The last also has the index and the
/// footer.
pub const PART_BYTES: u64 = 8 << 20;
/// The index has a block for each part, which is an entry per 64 KiB.
pub const INDEX_ENTRIES_PER_PART: usize = BLOCK / INDEX_ENTRY_BYTES;
/// Above any segment size, and small enough that no position overflows.
pub const LOGICAL_BYTES_MAX: u64 = 1 << 40;

/// Identifies the objects of one segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Objects {
    pub uid: Uid,
    pub generation: Generation,
    /// The owner epoch of the bucket prefix: how often it had been taken over. It is part of the key, so a former
    /// owner's late delete cannot hit a new owner's upload.
    pub term: u16,
    pub logical_bytes: u64,
}

#[expect(clippy::arithmetic_side_effects, reason = "the size is clamped")]
impl Objects {
    #[must_use]
    pub fn data_end(&self) -> Position {
        Position(DATA_START.0 + self.logical_bytes.min(LOGICAL_BYTES_MAX))
    }

    #[must_use]
    pub fn index_at(&self) -> Position {
        self.data_end().block_ceiling(BLOCK)
    }

    #[must_use]
    pub fn parts(&self) -> u64 {
        self.index_at().0.div_ceil(PART_BYTES)
    }

    /// The size of all parts together.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.index_at().0 + (self.parts() + 1) * BLOCK as u64
    }

    /// The part that holds a position.
    #[must_use]
    pub fn part_at(&self, at: Position) -> u64 {
        (at.0 / PART_BYTES).min(self.parts() - 1)
    }

    #[must_use]
    pub fn span(&self, part: u64) -> Range<u64> {
        part * PART_BYTES..if part + 1 < self.parts() { (part + 1) * PART_BYTES } else { self.size() }
    }

    #[must_use]
    pub fn directory(&self) -> String {
        directory(self.uid, self.generation, self.term)
    }

    #[must_use]
    pub fn key(&self, part: u64) -> String {
        format!("{}/{part:04}", self.directory())
    }

    pub fn keys(self) -> impl Iterator<Item = String> {
        (0..self.parts()).map(move |part| self.key(part))
    }
}

fn directory(uid: Uid, generation: Generation, term: u16) -> String {
    format!("{SEGMENTS_DIRECTORY}/{:032x}.{}.{term}", uid.0, generation.0)
}

/// The uid and owner epoch (`term`) in a key, if it is exactly what [`Objects::key`] returns.
#[must_use]
pub fn parse_key(key: &str) -> Option<(Uid, u16)> {
    let (name, part) = key.strip_prefix(SEGMENTS_DIRECTORY)?.strip_prefix('/')?.split_once('/')?;
    let (uid, (generation, term)) = name.split_once('.').and_then(|(uid, rest)| Some((uid, rest.split_once('.')?)))?;
    let (uid, term, part) = (Uid(u128::from_str_radix(uid, 16).ok()?), term.parse().ok()?, part.parse::<u32>().ok()?);
    (key == format!("{}/{part:04}", directory(uid, Generation(generation.parse().ok()?), term))).then_some((uid, term))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_cover_the_file_and_the_last_has_the_index() {
        for (logical_bytes, parts) in [(0, 1), (PART_BYTES - 4096, 1), (PART_BYTES - 4095, 2), (64 << 20, 9)] {
            let objects = Objects { uid: Uid(0xab), generation: Generation(1), term: 2, logical_bytes };
            assert_eq!(objects.parts(), parts);
            assert_eq!((0..parts).map(|part| objects.span(part).count() as u64).sum::<u64>(), objects.size());
            assert_eq!(objects.part_at(objects.index_at()), parts - 1);
            assert!(objects.keys().all(|key| parse_key(&key) == Some((Uid(0xab), 2))));
        }
    }

    #[test]
    fn only_our_own_names_are_parsed() {
        let key = Objects { uid: Uid(0xab), generation: Generation(1), term: 2, logical_bytes: 0 }.key(0);
        assert_eq!(key, "segments/000000000000000000000000000000ab.1.2/0000");
        let others = [("ab", "AB"), ("/0000", "/0"), (".1.", ".01."), (".2", ".+2"), ("segments", "x/segments")];
        others.iter().for_each(|(from, to)| assert_eq!(parse_key(&key.replace(from, to)), None, "{to}"));
        assert_eq!(parse_key(&format!("{key}.bak")), None);
    }
}
