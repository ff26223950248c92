//! Byte positions in files.

use std::fmt;

/// A byte position in a file. Offsets, by contrast, count records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(pub u64);

impl Position {
    /// Adds `bytes`, saturating on overflow.
    #[must_use]
    pub fn plus(self, bytes: usize) -> Position {
        Position(self.0.saturating_add(bytes as u64))
    }

    /// Subtracts `earlier`, saturating at 0.
    #[must_use]
    pub fn since(self, earlier: Position) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Rounds down to a multiple of `block`, a power of two.
    #[must_use]
    pub fn block_floor(self, block: usize) -> Position {
        Position(self.0 & !(block as u64 - 1))
    }

    /// The first block boundary at or after this position.
    #[must_use]
    pub fn block_ceiling(self, block: usize) -> Position {
        Position(self.0.saturating_add(block as u64 - 1)).block_floor(block)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "byte {}", self.0)
    }
}
