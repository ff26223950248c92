//! Records that are appended together.

use crate::Result;
use strandline::{BatchBuilder, Codec, Record};

/// Records that are stored atomically, at consecutive offsets. Start one with [`Log::batch`](crate::Log::batch), and
/// append it to any log of the same store.
#[derive(Clone, Debug)]
pub struct Batch {
    records: BatchBuilder,
    codec: Codec,
}

impl Batch {
    pub(crate) fn new(records: BatchBuilder) -> Batch {
        Batch { records, codec: Codec::None }
    }

    /// Compresses the batch when it is appended, on the calling thread. Use [`Codec::Lz4`] or [`Codec::Zstd`].
    #[must_use]
    pub fn compressed(self, codec: Codec) -> Batch {
        Batch { codec, ..self }
    }

    /// Copies a record into the batch. If it does not fit, the batch is unchanged.
    ///
    /// # Errors
    ///
    /// [`TooLarge`](crate::ErrorKind::TooLarge) if the batch would have too many bytes or records.
    #[inline]
    pub fn push(&mut self, record: &Record<'_>) -> Result<()> {
        Ok(self.records.push(record)?)
    }

    /// The number of records.
    #[must_use]
    pub fn len(&self) -> usize {
        self.records.record_count() as usize
    }

    /// Whether it has no records. An empty batch cannot be appended.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// The size of its records before any compression.
    #[doc(hidden)]
    #[must_use]
    pub fn payload_bytes(&self) -> usize {
        self.records.payload_bytes()
    }

    /// Sets the bytes of its header that the engine leaves to the application.
    #[doc(hidden)]
    #[must_use]
    pub fn tagged(mut self, tag: [u8; 32]) -> Batch {
        self.records.set_host_bytes(tag);
        self
    }

    /// Compresses and checksums it for the engine.
    pub(crate) fn build(self) -> Result<strandline::Batch> {
        Ok(self.records.build_compressed(self.codec)?)
    }
}
