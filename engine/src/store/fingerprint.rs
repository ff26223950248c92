//! Detects a replica that has other records than its leader at the same offsets and in the same epoch. Epochs cannot
//! show that: it follows when the leader's log is recreated, restored or truncated without a new epoch.

use super::{Log, ReadOptions};
use crate::batch::StoredBatch;
use crate::error::ReadError;
use crate::format::checksum::Checksum;
use crate::id::Offset;

/// A fingerprint covers at most this many offsets, and about this many bytes or one batch.
const OFFSETS_MAX: u64 = 64;
const BYTES: usize = 64 << 10;

/// A checksum of the batches that hold a log's last `offsets` below some end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint {
    pub offsets: u8,
    pub checksum: u32,
}

impl Log {
    /// On a leader: the fingerprint for a replica that ends at `end`. `None` if nothing there can be compared.
    pub(super) async fn fingerprint(&self, end: Offset) -> Result<Option<Fingerprint>, ReadError> {
        let Some(last) = self.batches_at(Offset(end.0.saturating_sub(1)), 1).await?.into_iter().next() else {
            return Ok(None);
        };
        let similar = BYTES as u64 * u64::from(last.record_count()) / last.payload().len().max(1) as u64;
        let offsets = similar.min(OFFSETS_MAX).min(end.0.saturating_sub(self.earliest().0));
        if offsets > u64::from(last.record_count())
            && let Some(checksum) = self.checksum_below(end, offsets as u8).await?
        {
            return Ok(Some(Fingerprint { offsets: offsets as u8, checksum }));
        }
        let is_comparable = is_whole(&last) && last.end() == end;
        Ok(is_comparable.then(|| Fingerprint { offsets: 1, checksum: with_batch(Checksum::new(), &last).get() }))
    }

    /// On a replica: whether its records below `end` are known to differ from the leader's.
    pub(super) async fn contradicts(&self, end: Offset, leader: Fingerprint) -> Result<bool, ReadError> {
        Ok(self.checksum_below(end, leader.offsets).await?.is_some_and(|own| own != leader.checksum))
    }

    /// `None` if some of the offsets are trimmed, compacted or corrupt.
    async fn checksum_below(&self, end: Offset, offsets: u8) -> Result<Option<u32>, ReadError> {
        let (mut next, mut checksum) = (Offset(end.0.saturating_sub(offsets.into())), Checksum::new());
        while next < end {
            let from = next;
            for batch in self.batches_at(from, BYTES).await?.iter().take_while(|batch| batch.first() < end) {
                if batch.first() > next || !is_whole(batch) {
                    return Ok(None);
                }
                (next, checksum) = (batch.end(), with_batch(checksum, batch));
            }
            if next == from {
                return Ok(None);
            }
        }
        Ok(Some(checksum.get()))
    }

    async fn batches_at(&self, offset: Offset, bytes: usize) -> Result<Vec<StoredBatch>, ReadError> {
        match self.read_stored(offset, ReadOptions { bytes, past_durable: true }).await {
            Err(ReadError::OutOfRange { .. } | ReadError::Corrupt { .. }) => Ok(Vec::new()),
            read => read.map(|read| read.batches),
        }
    }
}

fn is_whole(batch: &StoredBatch) -> bool {
    batch.end().since(batch.first()) == u64::from(batch.record_count())
}

fn with_batch(checksum: Checksum, batch: &StoredBatch) -> Checksum {
    checksum.with(&batch.first().0.to_le_bytes()).with(&batch.header().payload_crc.to_le_bytes())
}
