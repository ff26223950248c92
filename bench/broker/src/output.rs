//! Bytes to send, of which some stay in the store's buffers.

use bytes::BytesMut;
use std::io::IoSlice;
use std::ops::Range;
use strandline::{Log, Offset, SharedSlice};

/// Consecutive batches at `span` in an output. They can be dropped from memory, and reread from `log` at `from`.
#[derive(Debug)]
pub(crate) struct Run {
    pub log: Log,
    pub from: Offset,
    pub span: Range<usize>,
}

#[derive(Debug, Default)]
pub(crate) struct Output {
    pub buffer: BytesMut,
    /// Slices of the store's buffers, each with the position in `buffer` at which it belongs.
    shared: Vec<(usize, SharedSlice)>,
    shared_bytes: usize,
    /// The parts that can be reread, in order. Only large Fetch responses have any.
    pub runs: Vec<Run>,
}

impl From<BytesMut> for Output {
    fn from(buffer: BytesMut) -> Output {
        Output { buffer, ..Output::default() }
    }
}

impl Output {
    pub(crate) fn len(&self) -> usize {
        self.buffer.len() + self.shared_bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends bytes without copying them.
    pub(crate) fn share(&mut self, bytes: SharedSlice) {
        self.shared_bytes += bytes.len();
        self.shared.push((self.buffer.len(), bytes));
    }

    pub(crate) fn append(&mut self, other: Output) {
        if self.is_empty() {
            *self = other;
            return;
        }
        let shift = self.len();
        self.runs.extend(
            other.runs.into_iter().map(|run| Run { span: run.span.start + shift..run.span.end + shift, ..run }),
        );
        self.shared.extend(other.shared.into_iter().map(|(position, bytes)| (self.buffer.len() + position, bytes)));
        self.shared_bytes += other.shared_bytes;
        self.buffer.extend_from_slice(&other.buffer);
    }

    pub(crate) fn slices(&self) -> Vec<IoSlice<'_>> {
        let mut slices = Vec::with_capacity(2 * self.shared.len() + 1);
        let mut start = 0;
        for (position, bytes) in &self.shared {
            slices.extend([IoSlice::new(&self.buffer[start..*position]), IoSlice::new(bytes)]);
            start = *position;
        }
        slices.push(IoSlice::new(&self.buffer[start..]));
        slices
    }

    /// Copies the shared bytes, which releases the store's buffers.
    pub(crate) fn flatten(self) -> BytesMut {
        if self.shared.is_empty() {
            return self.buffer;
        }
        let mut flat = BytesMut::with_capacity(self.len());
        self.slices().iter().for_each(|slice| flat.extend_from_slice(slice));
        flat
    }
}
