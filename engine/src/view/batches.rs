//! A segment's batches in order, with the corrupt ranges between them.

use super::listed::ListedSegment;
use super::view::{View, ViewError};
use crate::batch::{ReadBytes, StoredBatch};
use crate::encryption::{Decryptor, NotDecrypted};
use crate::id::Offset;
use crate::segment::reader::{SegmentError, SegmentReader};
use crate::segment::source::SegmentSource;
use std::ops::ControlFlow;
use std::sync::Arc;
use strandline_disk::Position;

/// An item yielded by [`View::batches`].
#[derive(Clone, Debug)]
pub enum SegmentItem {
    /// A valid batch.
    Batch(StoredBatch),
    /// The start and end of a byte range that contains no valid batch.
    Damage(Position, Position),
}

impl View {
    /// Passes a segment's batches to `each` until it breaks, starting with the one containing `from`. Skips durable
    /// markers, the empty batches that record the durable offset.
    ///
    /// # Errors
    /// [`ViewError`].
    pub fn batches(
        &self,
        segment: &ListedSegment,
        from: Offset,
        mut each: impl FnMut(SegmentItem) -> ControlFlow<()>,
    ) -> Result<(), ViewError> {
        let mut keys = self.keyring.as_ref().map(|keyring| Decryptor::new(keyring, &segment.id.log.topic));
        self.run(async {
            let (file, start, end) = self.open_batches(segment, from).await?;
            let mut reader = SegmentReader::new(SegmentSource::new(&self.disk, &file), segment.uid, start..end);
            loop {
                let position = reader.position();
                let item = match reader.next().await {
                    Ok(None) => return Ok(()),
                    Ok(Some((header, _))) if header.is_mark() || header.end <= from => continue,
                    Ok(Some((header, payload))) => {
                        let bytes = Arc::new(ReadBytes::from(payload.to_vec()));
                        let mut batch = [StoredBatch::kept(position, header, bytes, 0..payload.len())];
                        match (keys.as_mut().map_or(Ok(()), |keys| keys.open_all(&mut batch)), batch) {
                            (Ok(()), [batch]) => SegmentItem::Batch(batch),
                            (Err((_, NotDecrypted::Forged)), _) => SegmentItem::Damage(position, reader.position()),
                            (Err((_, NotDecrypted::NoKey(error))), _) => {
                                return Err(ViewError::Key(error));
                            }
                        }
                    }
                    Err(SegmentError::Disk(error)) => return Err(error.into()),
                    Err(SegmentError::Corrupt(_)) => {
                        let until = reader.find_batch(end).await?.map_or(end, |_| reader.position());
                        reader.seek(until);
                        SegmentItem::Damage(position, until)
                    }
                };
                if each(item).is_break() {
                    return Ok(());
                }
            }
        })
    }
}
