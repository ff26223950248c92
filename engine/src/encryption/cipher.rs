//! AES-256-GCM under subkeys. A subkey comes from the key and a random salt, and is used only by the process that drew
//! that salt, so its counter never repeats, whatever becomes of offsets and files.

use crate::batch::Batch;
use crate::format::batch::{BatchHeader, ENCRYPTED};
use crate::format::checksum::crc32c;
use crate::format::key::{KEY_BYTES, KeyId, OVERHEAD_BYTES, Trailer, WRAP_COUNTER_MIN, WrappedKey};
use crate::id::Offset;
use arc_swap::ArcSwapOption;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use ring::hkdf::{HKDF_SHA256, KeyType, Salt};
use ring::rand::{SecureRandom, SystemRandom};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use zeroize::Zeroizing;

/// A message advances the counter by one for each 4 KiB that it starts, so a subkey covers about 64 GiB at most.
const COUNTER_MAX: u64 = 1 << 24;
const COUNTED_BYTES: usize = 4 << 10;

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the kernel supplies random bytes");
    bytes
}

pub(crate) struct Key {
    pub id: KeyId,
    secret: Zeroizing<[u8; KEY_BYTES]>,
    sealing: ArcSwapOption<Subkey>,
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Key({})", self.id)
    }
}

pub(super) struct Subkey {
    salt: [u8; 16],
    cipher: LessSafeKey,
    counter: AtomicU64,
}

struct Length(usize);

impl KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

/// Derives bytes that reveal nothing of `secret`.
fn expand<const N: usize>(secret: &[u8], info: &[&[u8]]) -> [u8; N] {
    let mut bytes = [0; N];
    let extracted = Salt::new(HKDF_SHA256, &[]).extract(secret);
    extracted.expand(info, Length(N)).and_then(|output| output.fill(&mut bytes)).expect("a short output");
    bytes
}

fn nonce(counter: u32) -> Nonce {
    let [a, b, c, d] = counter.to_le_bytes();
    Nonce::assume_unique_for_key([a, b, c, d, 0, 0, 0, 0, 0, 0, 0, 0])
}

impl Key {
    pub(crate) fn new(secret: Zeroizing<[u8; KEY_BYTES]>) -> Key {
        let id = expand(&*secret, &[b"strandline key id"]);
        Key { id: KeyId(u64::from_le_bytes(id)), secret, sealing: ArcSwapOption::empty() }
    }

    pub(crate) fn generate() -> Key {
        Key::new(Zeroizing::new(random()))
    }

    fn derive(&self, salt: [u8; 16]) -> Arc<Subkey> {
        let extracted = Salt::new(HKDF_SHA256, &salt).extract(&*self.secret);
        let output = extracted.expand(&[b"strandline subkey"], &AES_256_GCM).expect("a short output");
        Arc::new(Subkey { salt, cipher: LessSafeKey::new(output.into()), counter: AtomicU64::new(0) })
    }

    /// Encrypts the bytes from index `start` on. `covered` is the additional authenticated data.
    fn seal(&self, covered: &[u8], bytes: &mut Vec<u8>, start: usize) {
        loop {
            if let Some(Subkey { salt, cipher, counter }) = self.sealing.load().as_deref()
                && let counter @ ..COUNTER_MAX =
                    counter.fetch_add(((bytes.len() - start) / COUNTED_BYTES + 1) as u64, Ordering::Relaxed)
            {
                bytes.reserve_exact(OVERHEAD_BYTES);
                let tag = cipher
                    .seal_in_place_separate_tag(nonce(counter as u32), Aad::from(covered), bytes.split_at_mut(start).1)
                    .expect("a short message");
                bytes.extend(tag.as_ref());
                return bytes.extend(Trailer { key: self.id, salt: *salt, counter: counter as u32 }.encode());
            }
            self.sealing.store(Some(self.derive(random())));
        }
    }

    /// Appends the plaintext to `output`. False if it is not authentic. `last` caches the subkey between calls.
    pub(super) fn open(
        &self,
        covered: &[u8],
        payload: &[u8],
        output: &mut Vec<u8>,
        last: &mut Option<Arc<Subkey>>,
    ) -> bool {
        let Some((sealed, Trailer { salt, counter, .. })) = Trailer::split(payload) else { return false };
        let (matches, start) = (|subkey: &Arc<Subkey>| subkey.salt == salt, output.len());
        let known = last.take().filter(matches).or_else(|| self.sealing.load_full().filter(matches));
        let subkey = last.insert(known.unwrap_or_else(|| self.derive(salt)));
        output.extend_from_slice(sealed);
        let opened = subkey.cipher.open_in_place(nonce(counter), Aad::from(covered), output.split_at_mut(start).1);
        let length = opened.map(|plain| plain.len());
        output.truncate(start + length.unwrap_or(0));
        length.is_ok()
    }

    /// A tag that only holders of this key can compute.
    pub(crate) fn authenticate(&self, message: &[u8]) -> [u8; 16] {
        expand(&*self.secret, &[b"strandline fingerprint", message])
    }

    /// Encrypts the topic key `key` with this master key. `salt` must never be used for another key.
    pub(crate) fn wrap(&self, key: &Key, generation: u32, salt: [u8; 16]) -> WrappedKey {
        let counter = WRAP_COUNTER_MIN.saturating_add(generation);
        let mut bytes = Vec::with_capacity(KEY_BYTES + OVERHEAD_BYTES);
        bytes.extend(key.secret.iter());
        self.derive(salt)
            .cipher
            .seal_in_place_append_tag(nonce(counter), Aad::from(key.id.0.to_le_bytes()), &mut bytes)
            .expect("a short message");
        bytes.extend(Trailer { key: self.id, salt, counter }.encode());
        WrappedKey { id: key.id, sealed: bytes.try_into().expect("a fixed overhead") }
    }

    pub(crate) fn unwrap(&self, wrapped: &WrappedKey) -> Option<Key> {
        let mut secret = Zeroizing::new(Vec::new());
        self.open(&wrapped.id.0.to_le_bytes(), &wrapped.sealed, &mut secret, &mut None);
        Some(Key::new(Zeroizing::new(secret.as_slice().try_into().ok()?)))
    }

    /// Encrypts a payload in place, and returns its header.
    pub(crate) fn encrypt(&self, header: BatchHeader, payload: &mut Vec<u8>) -> BatchHeader {
        self.seal(&header.authenticated(), payload, 0);
        let (payload_bytes, payload_crc) = (payload.len() as u32, crc32c(payload));
        BatchHeader { payload_bytes, payload_crc, uncompressed_bytes: header.uncompressed_bytes | ENCRYPTED, ..header }
    }

    pub(crate) fn encrypt_batch(&self, batch: &mut Batch) {
        self.seal(&batch.header(Offset(0)).authenticated(), &mut batch.buffer, batch.payload_start.into());
        batch.payload_crc = crc32c(batch.payload());
        batch.uncompressed_bytes |= ENCRYPTED;
    }

    /// Undoes [`Key::encrypt_batch`], for a batch that goes back to its caller.
    pub(crate) fn decrypt_batch(&self, batch: &mut Batch) {
        let mut plain = Vec::new();
        if self.open(&batch.header(Offset(0)).authenticated(), batch.payload(), &mut plain, &mut None) {
            (batch.payload_crc, batch.buffer, batch.payload_start) = (crc32c(&plain), plain, 0);
            batch.uncompressed_bytes &= !ENCRYPTED;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_used_up_subkey_is_replaced_and_its_messages_still_open() {
        let key = Key::generate();
        let sealed = [0, 0, COUNTER_MAX].map(|skipped| {
            key.sealing.load().iter().for_each(|subkey| _ = subkey.counter.fetch_add(skipped, Ordering::Relaxed));
            let mut bytes = vec![7; 5_000];
            key.seal(b"header", &mut bytes, 0);
            bytes
        });
        let [first, second, third] = sealed.each_ref().map(|bytes| Trailer::split(bytes).expect("a trailer").1);
        assert_eq!([first.counter, second.counter, third.counter], [0, 2, 0]);
        assert!(first.salt == second.salt && second.salt != third.salt);
        let (mut plain, mut last) = (Vec::new(), None);
        assert!(sealed.iter().all(|bytes| key.open(b"header", bytes, &mut plain, &mut last)));
        assert!(!key.open(b"Header", &sealed[0], &mut plain, &mut last) && plain == [7; 15_000]);
    }
}
