//! A running hash of all events, with an optional text log.

use super::random::mix;

#[derive(Clone, Debug, Default)]
pub(super) struct Trace {
    hash: u64,
    lines: Option<Vec<String>>,
}

impl Trace {
    /// Records an event. Calls `text` only if the text log is enabled.
    pub(super) fn record(&mut self, parts: &[u64], text: impl FnOnce() -> String) {
        for part in parts {
            self.hash = mix(self.hash.wrapping_add(*part).wrapping_add(0x9e37_79b9_7f4a_7c15));
        }
        if let Some(lines) = &mut self.lines {
            lines.push(text());
        }
    }

    pub(super) fn keep_text(&mut self, keep: bool) {
        self.lines = keep.then(|| self.lines.take().unwrap_or_default());
    }

    pub(super) fn hash(&self) -> u64 {
        self.hash
    }

    pub(super) fn lines(&self) -> Vec<String> {
        self.lines.clone().unwrap_or_default()
    }
}

/// Hashes the bytes of a write for the trace. Four independent lanes let the multiplications overlap.
pub(super) fn digest(bytes: &[u8]) -> u64 {
    let add = |lane: u64, word: u64| (lane ^ word).wrapping_mul(0x9fb2_1c65_1e98_df25).rotate_left(29);
    // Split once: a test build checks each split, which would take a third of a simulation's time.
    let (rows, _) = bytes.as_chunks::<8>().0.as_chunks::<4>();
    let rest = &bytes[rows.len() * 32..];
    let mut lanes = [bytes.len() as u64, 1, 2, 3];
    for [first, second, third, fourth] in rows {
        lanes[0] = add(lanes[0], u64::from_le_bytes(*first));
        lanes[1] = add(lanes[1], u64::from_le_bytes(*second));
        lanes[2] = add(lanes[2], u64::from_le_bytes(*third));
        lanes[3] = add(lanes[3], u64::from_le_bytes(*fourth));
    }
    let hash = lanes.into_iter().fold(0, |hash, lane| mix(hash ^ lane));
    mix(rest.iter().fold(hash, |hash, byte| add(hash, u64::from(*byte))))
}
