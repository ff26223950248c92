//! Decrypts the batches of one topic into separate buffers, since the ciphertext is shared with caches and other
//! readers.

use super::cipher::{Key, Subkey};
use super::{KeyError, Keyring};
use crate::batch::{ReadMemory, StoredBatch};
use crate::format::batch::BatchHeader;
use crate::format::checksum::crc32c;
use crate::format::key::Trailer;
use crate::id::Topic;
use std::sync::Arc;

/// Plaintext buffers are pooled, since a new one costs a page fault for every 4 KiB.
const POOLED_BUFFERS: usize = 4;
const POOLED_BYTES_MAX: usize = 2 << 20;

#[derive(Clone, Debug)]
pub(crate) enum NotDecrypted {
    NoKey(KeyError),
    /// The checksums match, but the tag does not.
    Forged,
}

#[derive(Clone)]
pub(crate) struct Decryptor {
    keyring: Arc<Keyring>,
    pub topic: Topic,
    last: Option<(Arc<Key>, Option<Arc<Subkey>>)>,
}

impl std::fmt::Debug for Decryptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Decryptor").field(&self.topic).finish()
    }
}

impl Decryptor {
    pub(crate) fn new(keyring: &Arc<Keyring>, topic: &Topic) -> Decryptor {
        Decryptor { keyring: keyring.clone(), topic: topic.clone(), last: None }
    }

    /// Whether the store has destroyed any topic's keys since it was opened.
    pub(crate) fn has_destroyed_keys(&self) -> bool {
        self.keyring.destructions() > 0
    }

    /// Appends the plaintext to `output`. Returns its header, and the key.
    pub(crate) fn open(
        &mut self,
        header: &BatchHeader,
        payload: &[u8],
        output: &mut Vec<u8>,
    ) -> Result<(BatchHeader, &Key), NotDecrypted> {
        let (id, start) = (Trailer::split(payload).ok_or(NotDecrypted::Forged)?.1.key, output.len());
        let (key, subkey) = match self.last.take().filter(|(key, _)| key.id == id) {
            Some(last) => self.last.insert(last),
            None => self.last.insert((self.keyring.key(&self.topic, id).map_err(NotDecrypted::NoKey)?, None)),
        };
        if !key.open(&header.authenticated(), payload, output, subkey) {
            return Err(NotDecrypted::Forged);
        }
        let (plain, mut header) = (output.split_at(start).1, *header);
        header.set_plaintext(plain.len(), crc32c(plain));
        Ok((header, key))
    }

    /// Replaces encrypted batches with their plaintext. Stops at the first failure, and returns its index.
    pub(crate) fn open_all(&mut self, batches: &mut [StoredBatch]) -> Result<(), (usize, NotDecrypted)> {
        let encrypted = || batches.iter().enumerate().filter(|(_, batch)| batch.header().is_encrypted());
        let memory = self.keyring.memory.get_or_init(|| ReadMemory::new(POOLED_BUFFERS, POOLED_BYTES_MAX)).clone();
        let mut opened = Vec::with_capacity(batches.len());
        let mut output = memory.buffer(encrypted().map(|(_, batch)| batch.payload().len()).sum());
        let result = encrypted().try_for_each(|(index, batch)| {
            let start = output.len();
            let (header, _) = self.open(batch.header(), batch.payload(), &mut output).map_err(|why| (index, why))?;
            opened.push((header.payload_crc, start..output.len()));
            Ok(())
        });
        let bytes = Arc::new(memory.share(output));
        for (batch, (payload_crc, payload)) in
            batches.iter_mut().filter(|batch| batch.header().is_encrypted()).zip(opened)
        {
            batch.set_plaintext(bytes.clone(), payload, payload_crc);
        }
        result
    }
}
