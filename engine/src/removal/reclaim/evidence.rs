//! Identifies a directory's contents by its file headers, not by its name. Shards, which read through their ring, and
//! other threads share this logic. Bytes from the disk are not trusted.
#![cfg_attr(not(test), deny(clippy::indexing_slicing, clippy::unwrap_used, clippy::expect_used, clippy::panic))]

use crate::format::segment::{SegmentHeader, SegmentState};
use crate::id::{Generation, SegmentId, StoreId, Uid};
use crate::layout;
use crate::segment::source::SegmentSource;
use std::ffi::OsStr;
use std::fmt;
use strandline_disk::{Access, BLOCK, Directory, Disk, DiskError, Entry, EntryKind, Name, OpenFile, transfer};

/// A store never creates more data files than this in one directory.
const DATA_FILES_MAX: usize = 16;

/// A file's identity, from its verified header block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileHeader {
    /// The store that it belongs to.
    pub store: StoreId,
    /// The file's uid.
    pub uid: Uid,
    /// The owning segment, or the previous owner of a spare file.
    pub segment: SegmentId,
    /// The file's generation.
    pub generation: Generation,
}

/// A directory's contents according to its file headers. With several files, the one most likely to hold data wins:
/// unreadable or headerless, then live, prepared, spare and all-zero. Ties go to the newer generation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Evidence {
    /// There is no file.
    #[default]
    Empty,
    /// The header block was never written.
    AllZero,
    /// A file that belongs to no segment.
    Spare(FileHeader),
    /// A preallocated, empty segment file.
    Prepared(FileHeader),
    /// A file that holds batches.
    Live {
        /// The file's header.
        header: FileHeader,
        /// When the segment became active, in Unix milliseconds, or 0 if unknown.
        opened_at_ms: u64,
    },
    /// A file without a valid header, or an entry that does not belong in a segment directory.
    NoHeader,
    /// It could not be read.
    Unread,
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Evidence::Empty => f.write_str("empty"),
            Evidence::AllZero => f.write_str("header block all zero"),
            Evidence::Spare(_) => f.write_str("spare"),
            Evidence::Prepared(header) => write!(f, "prepared for {}", header.segment),
            Evidence::Live { header, .. } => write!(f, "data of {}", header.segment),
            Evidence::NoHeader => f.write_str("data without a valid header block"),
            Evidence::Unread => f.write_str("not readable"),
        }
    }
}

impl Evidence {
    /// The deciding file's header, if valid.
    #[must_use]
    pub fn header(&self) -> Option<&FileHeader> {
        match self {
            Evidence::Spare(header) | Evidence::Prepared(header) | Evidence::Live { header, .. } => Some(header),
            Evidence::Empty | Evidence::AllZero | Evidence::NoHeader | Evidence::Unread => None,
        }
    }

    /// Its rank by how likely it is to hold data.
    fn rank(&self) -> (u8, Generation) {
        let rank = match self {
            Evidence::Empty => 0,
            Evidence::AllZero => 1,
            Evidence::Spare(_) => 2,
            Evidence::Prepared(_) => 3,
            Evidence::Live { .. } => 4,
            Evidence::NoHeader => 5,
            Evidence::Unread => 6,
        };
        (rank, self.header().map(|header| header.generation).unwrap_or_default())
    }

    /// Classifies a file by its first block.
    fn of_block(block: &[u8]) -> Evidence {
        if crate::format::scan::last_nonzero(block).is_none() {
            return Evidence::AllZero;
        }
        let Ok(header) = SegmentHeader::decode(block) else { return Evidence::NoHeader };
        let SegmentHeader { store, uid, segment, generation, state, opened_at_ms, .. } = header;
        let header = FileHeader { store, uid, segment, generation };
        match state {
            SegmentState::Spare => Evidence::Spare(header),
            SegmentState::Prepared => Evidence::Prepared(header),
            SegmentState::Live => Evidence::Live { header, opened_at_ms },
        }
    }
}

/// The result of inspecting a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    pub evidence: Evidence,
    /// The uids of all files with a valid header.
    pub uids: Vec<Uid>,
    /// The names of its data files.
    pub data: Vec<Name>,
    /// The names of the torn tails that recovery saved.
    pub torn: Vec<Name>,
    /// The first entry that does not belong in a segment directory.
    pub foreign: Option<String>,
}

/// What must be read to classify an entry.
enum NextRead {
    FirstBlock(Name),
    Nothing,
}

impl Contents {
    /// Records an entry, and returns what must be read of it.
    fn entry(&mut self, name: &OsStr, kind: EntryKind) -> NextRead {
        let plain = name.to_str().filter(|_| kind == EntryKind::File).and_then(|text| Name::new(text).ok());
        match plain {
            Some(plain) if layout::torn_file_incarnation(plain.as_str()).is_some() => self.torn.push(plain),
            Some(plain)
                if layout::data_file_generation(plain.as_str()).is_some() && self.data.len() < DATA_FILES_MAX =>
            {
                self.data.push(plain.clone());
                return NextRead::FirstBlock(plain);
            }
            _ => {
                self.foreign.get_or_insert_with(|| name.to_string_lossy().into_owned());
                self.merge(Evidence::NoHeader);
            }
        }
        NextRead::Nothing
    }

    fn merge(&mut self, evidence: Evidence) {
        self.uids.extend(evidence.header().map(|header| header.uid));
        if evidence.rank() > self.evidence.rank() {
            self.evidence = evidence;
        }
    }

    /// A saved torn tail without a data file counts as data of unknown ownership.
    fn finish(mut self) -> Contents {
        if self.data.is_empty() && !self.torn.is_empty() {
            self.merge(Evidence::NoHeader);
        }
        self
    }
}

/// Inspects a directory, including hard-linked files such as those of a snapshot. Buffered `access` can hit the page
/// cache if another thread has just read the headers.
///
/// # Errors
/// The directory could not be listed. A file that cannot be read is [`Evidence::Unread`].
pub(crate) async fn read<D: Disk>(disk: &D, directory: &Directory, access: Access) -> Result<Contents, DiskError> {
    let mut contents = Contents::default();
    for entry in disk.list(directory)? {
        let NextRead::FirstBlock(name) = contents.entry(&entry.name, entry.kind) else { continue };
        let read = async {
            let file = transfer::open(disk, directory, &name, OpenFile::ToRead, access).await?;
            SegmentSource::new(disk, &file).read_first_block().await
        };
        contents.merge(read.await.map_or(Evidence::Unread, |block| Evidence::of_block(&block)));
    }
    Ok(contents.finish())
}

/// Classifies a directory from its listing. `first_block` returns a file's first block, or `None` if it is unreadable.
pub(crate) fn judge(entries: Vec<Entry>, mut first_block: impl FnMut(&Name) -> Option<Box<[u8; BLOCK]>>) -> Contents {
    let mut contents = Contents::default();
    for Entry { name, kind } in entries {
        let NextRead::FirstBlock(name) = contents.entry(&name, kind) else { continue };
        contents.merge(first_block(&name).map_or(Evidence::Unread, |block| Evidence::of_block(&*block)));
    }
    contents.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Epoch, LogId, Offset, RangeNumber, Seq, Topic};
    use proptest::prelude::*;

    fn header(state: SegmentState, uid: u128, generation: u32) -> [u8; 4096] {
        let log = LogId { topic: Topic::new("t").expect("a name"), partition: RangeNumber::default() };
        let is_live = state == SegmentState::Live;
        let header = SegmentHeader {
            uid: Uid(uid),
            store: StoreId(7),
            state,
            segment: SegmentId { log, seq: Seq::default() },
            generation: Generation(generation),
            base: Offset(0),
            opened_at_ms: if is_live { 5 } else { 0 },
            epoch: Epoch::default(),
            size: 65_536,
            look_ahead: 4_096,
        };
        header.encode()
    }

    fn of(blocks: &[&[u8]]) -> Contents {
        let mut contents = Contents::default();
        blocks.iter().for_each(|block| contents.merge(Evidence::of_block(block)));
        contents
    }

    #[test]
    fn the_file_most_likely_to_hold_data_wins_and_all_uids_are_listed() {
        let (zero, broken) = ([0; 4096], [1; 4096]);
        let spare = header(SegmentState::Spare, 1, 0);
        let prepared = header(SegmentState::Prepared, 2, 0);
        let (live, newer) = (header(SegmentState::Live, 3, 0), header(SegmentState::Live, 4, 1));
        let uid = |contents: &Contents| contents.evidence.header().map(|header| header.uid.0);
        assert_eq!(of(&[]).evidence, Evidence::Empty);
        assert_eq!(of(&[&zero]).evidence, Evidence::AllZero);
        assert_eq!(uid(&of(&[&spare, &zero])), Some(1));
        assert_eq!(uid(&of(&[&prepared, &spare])), Some(2));
        assert_eq!(uid(&of(&[&live, &prepared])), Some(3));
        for both in [of(&[&live, &newer]), of(&[&newer, &live])] {
            assert_eq!((uid(&both), both.uids.len()), (Some(4), 2));
        }
        assert_eq!(of(&[&live, &broken]).evidence, Evidence::NoHeader);
        assert_eq!(of(&[&live, &broken]).uids, [Uid(3)]);
    }

    #[test]
    fn an_unexpected_entry_is_reported_and_counts_as_data_without_a_header() {
        let entries = [
            ("data.0", EntryKind::Directory),
            ("data.0", EntryKind::Symlink),
            ("data.00", EntryKind::File),
            ("notes", EntryKind::File),
        ];
        for (name, kind) in entries {
            let mut contents = Contents::default();
            assert!(matches!(contents.entry(OsStr::new(name), kind), NextRead::Nothing));
            assert_eq!((contents.evidence, contents.foreign.as_deref()), (Evidence::NoHeader, Some(name)));
        }
        let mut torn = Contents::default();
        assert!(matches!(torn.entry(OsStr::new("torn.3"), EntryKind::File), NextRead::Nothing));
        assert_eq!(torn.finish().evidence, Evidence::NoHeader, "a torn tail alone has no known owner");
        let mut many = Contents::default();
        let wanted = |number| OsStr::new(Box::leak(format!("data.{number}").into_boxed_str()));
        let read =
            (0..40).filter(|number| matches!(many.entry(wanted(*number), EntryKind::File), NextRead::FirstBlock(_)));
        assert_eq!(read.count(), DATA_FILES_MAX);
        assert!(many.foreign.is_some());
    }

    proptest! {
        #[test]
        fn any_block_is_judged_without_panic(block in prop::collection::vec(any::<u8>(), 0..5_000)) {
            let evidence = Evidence::of_block(&block);
            let zero = block.iter().all(|byte| *byte == 0);
            prop_assert_eq!(evidence, if zero { Evidence::AllZero } else { Evidence::NoHeader });
        }

        #[test]
        fn a_header_with_a_flipped_bit_is_no_header(at in 0..4096_usize, bit in 0..8_u32) {
            let mut block = header(SegmentState::Live, 3, 0);
            block[at] ^= 1 << bit;
            prop_assert_eq!(Evidence::of_block(&block), Evidence::NoHeader);
        }
    }
}
