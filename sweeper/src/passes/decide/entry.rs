//! Entries of the store directory, as input to the orphan sweep.

use std::fmt;
use strandline::id::SegmentId;
use strandline::layout::{self, candidate_ids};
pub use strandline::{Evidence, FileHeader};

/// A name in the store directory. It need not be UTF-8.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DirectoryName(Box<[u8]>);

impl DirectoryName {
    /// Creates a name from raw bytes.
    #[must_use]
    pub fn new(name: impl AsRef<[u8]>) -> DirectoryName {
        DirectoryName(name.as_ref().into())
    }

    /// Its bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for DirectoryName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.escape_ascii())
    }
}

impl fmt::Debug for DirectoryName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

/// The file type, without following symbolic links.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// Anything else.
    Other,
}

/// An entry in the store directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its name.
    pub name: DirectoryName,
    /// Its kind.
    pub kind: Kind,
    /// What was found in its data file.
    pub evidence: Evidence,
    /// Its ctime in Unix ms, or 0 if unknown.
    pub ctime_ms: u64,
}

/// Whether `name` is a valid, unreserved segment directory name. The sweep ignores all others, such as `lost+found`.
#[must_use]
pub fn is_segment_directory(name: &DirectoryName) -> bool {
    !readings(name).is_empty()
}

/// Every segment whose directory has this name.
pub(super) fn readings(name: &DirectoryName) -> Vec<SegmentId> {
    let is_reserved = layout::is_reserved(name.as_bytes());
    if is_reserved { Vec::new() } else { candidate_ids(name.as_bytes()) }
}
