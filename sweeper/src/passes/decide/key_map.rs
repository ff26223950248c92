//! The key map of compaction. Cache misses dominate its cost, so callers [prefetch](KeyMap::fetch) a batch's keys.

use siphasher::sip128::SipHasher13;
use strandline::Offset;

/// One entry, with 80 bits of the key's hash above its latest offset. The offset is stored relative to the map's start,
/// plus one. Zero marks a free slot, so a large map costs only the pages that are written. No slot spans cache lines.
type Slot = u128;

const SLOT_BYTES: u64 = size_of::<Slot>() as u64;
const OFFSET_BITS: u32 = 48;
const OFFSET_MASK: Slot = (1 << OFFSET_BITS) - 1;

/// Limits the load factor to 3/4. In a fuller table, probing for an absent key takes too long.
const SLOTS_PER_THREE_KEYS: u64 = 4;

/// A fixed-size map from key to latest offset.
///
/// A key is identified by its slot and 80 bits of a keyed hash. With ten million keys, one map in 2^54 has a collision,
/// and producers cannot construct one without the secret.
#[derive(Default)]
pub struct KeyMap {
    slots: Vec<Slot>,
    from: Offset,
    keys: u64,
    keys_max: u64,
    hasher: SipHasher13,
}

/// A key's hash, valid only for the map that produced it.
#[derive(Clone, Copy, Debug)]
pub struct HashedKey {
    /// The hash bits that are stored in the slot.
    tag: Slot,
    /// The first slot to probe.
    home: usize,
}

/// The key map cannot take another key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MapIsFull;

impl std::fmt::Debug for KeyMap {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let KeyMap { keys, keys_max, .. } = self;
        f.debug_struct("KeyMap").field("keys", keys).field("keys_max", keys_max).finish_non_exhaustive()
    }
}

impl KeyMap {
    /// Creates a map sized for the offsets `from..to`, limited to `bytes_max`. It fits at least one key.
    #[must_use]
    pub fn new(bytes_max: u64, (from, to): (Offset, Offset), secret: &[u8; 16]) -> KeyMap {
        let wanted = to.since(from).saturating_mul(SLOTS_PER_THREE_KEYS).div_ceil(3);
        let slots = wanted.min(bytes_max.checked_div(SLOT_BYTES).unwrap_or_default()).max(2);
        let keys_max = slots.saturating_mul(3).checked_div(SLOTS_PER_THREE_KEYS).unwrap_or_default().max(1);
        let slots = vec![Slot::default(); usize::try_from(slots).unwrap_or(usize::MAX)];
        KeyMap { slots, from, keys: 0, keys_max, hasher: SipHasher13::new_with_key(secret) }
    }

    /// Hashes a key for use with this map.
    #[must_use]
    pub fn hash(&self, key: &[u8]) -> HashedKey {
        let hash = self.hasher.hash(key);
        // The upper half of the product maps the hash to any number of slots without a division.
        let home = (u128::from(hash.h1).wrapping_mul(self.slots.len() as u128) >> 64) as usize;
        let tag = u128::from(hash.h2) << 64 | u128::from(hash.h1 as u16) << OFFSET_BITS;
        HashedKey { tag, home }
    }

    /// Prefetches the keys' slots, so that their cache misses overlap.
    pub fn fetch(&self, keys: impl Iterator<Item = HashedKey>) {
        // In a new map, each access is a page fault.
        let slots = keys
            .inspect(strandline::cooperate::check_every(32))
            .map(|key| self.slots.get(key.home).copied().unwrap_or_default());
        // Keep the compiler from removing the loads.
        std::hint::black_box(slots.fold(0, |all, slot| all ^ slot));
    }

    /// Records a key's offset and returns the superseded offset, if any.
    ///
    /// # Errors
    /// [`MapIsFull`] if a new key does not fit, or the offset is too far from the map's start.
    pub fn note(&mut self, key: HashedKey, offset: Offset) -> Result<Option<Offset>, MapIsFull> {
        let (at, has_space) = (self.find(key), self.keys < self.keys_max);
        let next = u128::from(offset.since(self.from)).saturating_add(1);
        let Some(slot) = self.slots.get_mut(at).filter(|_| next <= OFFSET_MASK) else { return Err(MapIsFull) };
        let newest = *slot & OFFSET_MASK;
        if newest == 0 && !has_space {
            return Err(MapIsFull);
        }
        *slot = key.tag | next.max(newest);
        if newest == 0 {
            self.keys = self.keys.saturating_add(1);
            return Ok(None);
        }
        Ok((newest != next).then(|| self.offset(next.min(newest))).flatten())
    }

    /// The latest recorded offset of a key.
    #[must_use]
    pub fn newest(&self, key: HashedKey) -> Option<Offset> {
        self.offset(*self.slots.get(self.find(key))? & OFFSET_MASK)
    }

    /// The number of keys.
    #[must_use]
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// The capacity in keys.
    #[must_use]
    pub fn keys_max(&self) -> u64 {
        self.keys_max
    }

    /// Allocated bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        (self.slots.capacity() as u64).saturating_mul(SLOT_BYTES)
    }

    fn offset(&self, next: Slot) -> Option<Offset> {
        next.checked_sub(1).map(|since| self.from.plus(since as u64))
    }

    /// Returns the key's slot, or the free slot for it. Probing ends because the map always has a free slot.
    fn find(&self, key: HashedKey) -> usize {
        let mut at = key.home;
        while let Some(&slot) = self.slots.get(at)
            && slot != 0
            && slot & !OFFSET_MASK != key.tag
        {
            at = at.wrapping_add(1);
            if at == self.slots.len() {
                at = 0;
            }
        }
        at
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::HashMap;

    const OFFSETS: (Offset, Offset) = (Offset(7 << 50), Offset(u64::MAX));

    fn inserts(map: &mut KeyMap, key: u64) -> bool {
        let hashed = map.hash(&key.to_le_bytes());
        map.note(hashed, map.from.plus(key)).is_ok()
    }

    proptest! {
        #[test]
        fn a_map_returns_the_latest_offset_and_rejects_only_new_keys_when_full(
            notes in prop::collection::vec((0..40_u32, 0..1_000_u64), 0..200), bytes_max in 0..2_000_u64, secret in any::<[u8; 16]>(),
        ) {
            let (mut map, mut model) = (KeyMap::new(bytes_max, OFFSETS, &secret), HashMap::new());
            for (key, offset) in notes {
                let (offset, has_space) = (OFFSETS.0.plus(offset), (model.len() as u64) < map.keys_max());
                let hashed = map.hash(&key.to_le_bytes());
                let noted = map.note(hashed, offset);
                match model.get_mut(&key) {
                    Some(newest) => {
                        prop_assert_eq!(noted, Ok((offset != *newest).then_some(offset.min(*newest))));
                        *newest = offset.max(*newest);
                    }
                    None if has_space => {
                        prop_assert_eq!(noted, Ok(None));
                        model.insert(key, offset);
                    }
                    None => prop_assert_eq!(noted, Err(MapIsFull)),
                }
            }
            map.fetch((0..40_u32).map(|key| map.hash(&key.to_le_bytes())));
            for key in 0..40_u32 {
                prop_assert_eq!(map.newest(map.hash(&key.to_le_bytes())), model.get(&key).copied());
            }
            prop_assert_eq!(map.keys(), model.len() as u64);
        }
    }

    #[test]
    fn cp_03_a_map_takes_no_more_than_its_bytes_however_many_keys_come() {
        let mut map = KeyMap::new(1 << 20, OFFSETS, &[7; 16]);
        let taken = (0..10_000_000_u64).filter(|key| inserts(&mut map, *key)).count() as u64;
        assert!(map.bytes() <= 1 << 20, "{} bytes", map.bytes());
        assert_eq!((taken, map.keys()), (map.keys_max(), map.keys_max()));
        assert!(taken > 49_000, "{taken} keys in a MiB");
    }

    #[test]
    fn a_map_for_few_keys_is_small_and_holds_them_all() {
        for keys in 1..100_u64 {
            let mut map = KeyMap::new(1 << 20, (Offset(3), Offset(3 + keys)), &[7; 16]);
            assert!((0..keys).all(|key| inserts(&mut map, key)), "{keys} keys");
            assert!(map.bytes() <= (keys + 2) * 22 + 16, "{} bytes for {keys} keys", map.bytes());
        }
    }

    #[test]
    fn an_offset_too_far_from_the_start_needs_a_new_map() {
        let far = Offset(1 << 60);
        for (from, noted) in [(Offset(0), Err(MapIsFull)), (far, Ok(None))] {
            let mut map = KeyMap::new(1 << 10, (from, Offset(u64::MAX)), &[7; 16]);
            let key = map.hash(b"key");
            assert_eq!(map.note(key, far), noted);
            assert_eq!(map.newest(key), noted.is_ok().then_some(far));
        }
    }
}
