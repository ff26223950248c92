//! Stride: in what pieces a whole file is read or written, and how many of them are on their way at once.

use strandline_disk::{BLOCK, Disk};

/// How a file is gone through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stride {
    /// Bytes of a piece, at most.
    pub piece: usize,
    /// So many pieces are on their way.
    pub ahead: usize,
}

impl Stride {
    /// As fast as the disk goes: while one piece is worked on, it has two more.
    pub const LONG: Stride = Stride { piece: 512 << 10, ahead: 3 };

    /// For what goes slowly beside appends: an append waits behind one small piece at most.
    pub const SHORT: Stride = Stride { piece: 128 << 10, ahead: 1 };

    /// Bytes of a piece where buffers come from the pool of this disk.
    pub(super) fn piece_on<D: Disk>(self, disk: &D) -> usize {
        self.piece.min(disk.pool().largest() / 8).next_multiple_of(BLOCK)
    }
}
