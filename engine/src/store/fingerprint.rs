//! Detects a replica that has other records than its leader at the same offsets and in the same epoch. Epochs cannot
//! show that: it happens when the leader's log is recreated, restored or truncated without a new epoch.

use super::{Log, ReadOptions};
use crate::batch::StoredBatch;
use crate::encryption::Decryptor;
use crate::error::ReadError;
use crate::format::checksum::Checksum;
use crate::format::key::{OVERHEAD_BYTES, WrappedKey};
use crate::id::Offset;
use crate::pending::pair;
use crate::shard::protocol::Command;
use futures_util::future::{Either, select};
use std::time::Duration;

/// A fingerprint covers at most this many offsets, and about this many bytes or one batch.
const OFFSETS_MAX: u64 = 64;
const BYTES: usize = 64 << 10;
/// Evicted records are compared only if they arrive within this time. Copying local records must not need the bucket.
const BUCKET_WAIT: Duration = Duration::from_millis(500);

/// A checksum of the batches that hold a log's last `offsets` below some end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint {
    pub offsets: u8,
    pub checksum: u32,
    /// If some are encrypted: a checksum of what encryption leaves visible.
    pub outline: Option<u16>,
    /// The key of the last encrypted batch. Its salt is a MAC of the plaintext's checksum under that key, so only a
    /// replica with the master key learns anything.
    pub proof: Option<WrappedKey>,
}

impl Log {
    /// On a leader: the fingerprint for a replica that ends at `end`. `None` if nothing there can be compared.
    pub(super) async fn fingerprint(&self, end: Offset) -> Result<Option<Fingerprint>, ReadError> {
        let Some(last) = self.batches_at(Offset(end.0.saturating_sub(1)), 1).await?.into_iter().next() else {
            return Ok(None);
        };
        let similar = BYTES as u64 * u64::from(last.record_count()) / last.payload().len().max(1) as u64;
        let local_start = self.earliest().max(self.eviction().evicted_end());
        let offsets = similar.min(OFFSETS_MAX).min(end.0.saturating_sub(local_start.0));
        let of = |offsets, batches: &[StoredBatch]| {
            let is_encrypted = batches.iter().any(|batch| batch.key().is_some());
            let outline = is_encrypted.then(|| outline(batches));
            Fingerprint { offsets, checksum: checksum(batches), outline, proof: self.proof(batches) }
        };
        if offsets > u64::from(last.record_count())
            && let Some(batches) = self.batches_below(end, offsets as u8).await?
        {
            return Ok(Some(of(offsets as u8, &batches)));
        }
        Ok((is_whole(&last) && last.end() == end).then(|| of(1, &[last])))
    }

    /// On a replica: whether its records below `end` are known to differ from the leader's.
    pub(super) async fn contradicts(&self, end: Offset, leader: Fingerprint) -> Result<bool, ReadError> {
        let batches = self.batches_below(end, leader.offsets).await?;
        let Some(batches) = batches.filter(|batches| checksum(batches) != leader.checksum) else {
            return Ok(false);
        };
        // `follow` stores the same records under another key, or none.
        let keys = self.keyring().map(|keyring| keyring.of_topic(&self.id().topic)).unwrap_or_default();
        let is_copy = |batch: &StoredBatch| {
            keys.iter().any(|key| !key.record.is_own && batch.key() == Some(key.record.wrapped.id))
        };
        let key = leader.proof.and_then(|proof| self.keyring()?.unwrap(&proof));
        let theirs = match (self.plaintext_checksum(&batches), leader.outline, leader.proof.zip(key)) {
            (Some(ours), None, _) => return Ok(ours != leader.checksum),
            (Some(ours), _, Some((proof, key))) => return Ok(key.authenticate(&ours.to_le_bytes()) != proof.salt()),
            _ if batches.iter().all(is_copy) => return Ok(true),
            (_, theirs, _) => theirs,
        };
        if theirs.is_some_and(|theirs| theirs != outline(&batches)) {
            return Ok(true);
        }
        tracing::warn!(log = %self.id(), %end, "a master key is missing, so the replica's records cannot be compared");
        self.queue.faults.note_unverified(&self.shared, end);
        Ok(false)
    }

    /// `None` if a key is missing.
    fn plaintext_checksum(&self, batches: &[StoredBatch]) -> Option<u32> {
        let mut batches = batches.to_vec();
        if let Some(keyring) = self.keyring() {
            Decryptor::new(keyring, &self.id().topic).open_all(&mut batches).ok()?;
        }
        Some(checksum(&batches))
    }

    fn proof(&self, batches: &[StoredBatch]) -> Option<WrappedKey> {
        let id = batches.iter().rev().find_map(StoredBatch::key)?;
        let keyring = self.keyring()?;
        let stored = keyring.of_topic(&self.id().topic).into_iter().find(|stored| stored.record.wrapped.id == id)?;
        let key = stored.key?;
        let mac = key.authenticate(&self.plaintext_checksum(batches)?.to_le_bytes());
        keyring.rewrap(&key, &stored.record.wrapped, mac)
    }

    /// `None` if some of the offsets are trimmed, compacted, corrupt or out of reach.
    async fn batches_below(&self, end: Offset, offsets: u8) -> Result<Option<Vec<StoredBatch>>, ReadError> {
        let mut next = Offset(end.0.saturating_sub(offsets.into()));
        let mut batches = Vec::new();
        while next < end {
            let from = next;
            for batch in self.batches_at(from, BYTES).await?.into_iter().take_while(|batch| batch.first() < end) {
                if batch.first() > next || !is_whole(&batch) {
                    return Ok(None);
                }
                next = batch.end();
                batches.push(batch);
            }
            if next == from {
                return Ok(None);
            }
        }
        Ok(Some(batches))
    }

    async fn batches_at(&self, offset: Offset, bytes: usize) -> Result<Vec<StoredBatch>, ReadError> {
        let read = std::pin::pin!(self.read_stored(offset, ReadOptions { bytes, past_durable: true }));
        if offset < self.eviction().evicted_end() {
            let (reply, timeout) = pair();
            self.queue.push(Command::Sleep { duration: BUCKET_WAIT, reply });
            let Either::Left((Ok(read), _)) = select(read, timeout).await else { return Ok(Vec::new()) };
            return Ok(read.batches);
        }
        match read.await {
            Err(ReadError::OutOfRange { .. } | ReadError::Corrupt { .. }) => Ok(Vec::new()),
            read => read.map(|read| read.batches),
        }
    }
}

fn is_whole(batch: &StoredBatch) -> bool {
    batch.end().since(batch.first()) == u64::from(batch.record_count())
}

fn checksum(batches: &[StoredBatch]) -> u32 {
    let add = |sum: Checksum, batch: &StoredBatch| {
        sum.with(&batch.first().0.to_le_bytes()).with(&batch.header().payload_crc.to_le_bytes())
    };
    batches.iter().fold(Checksum::new(), add).get()
}

/// Covers offsets, plaintext sizes and timestamps. A checksum of the plaintext would reveal something of it.
fn outline(batches: &[StoredBatch]) -> u16 {
    let fields = batches.iter().flat_map(|batch| {
        let bytes = batch.payload().len() - batch.key().map_or(0, |_| OVERHEAD_BYTES);
        [batch.end().0, bytes as u64, batch.header().client_time_max_ms.unwrap_or(i64::MIN) as u64]
    });
    fields.fold(Checksum::new(), |sum, field| sum.with(&field.to_le_bytes())).get() as u16
}
