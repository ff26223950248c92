//! Named pins that protect segments from retention and compaction.
//!
//! Pins are not persisted: after a restart, set them before the first pass. An expiry that has begun may miss a
//! new pin; [`strandline::Log::pin`] takes effect immediately.

use crate::passes::decide::Pin;
use antidote::{Mutex, MutexGuard};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use strandline::LogId;

/// Default limit on the bytes that one pin retains.
pub const PIN_BYTES_MAX: u64 = 16 << 30;

/// A store's named pins. Clones share the same set.
#[derive(Clone, Debug, Default)]
pub struct PinBoard {
    pins: Arc<Mutex<Pins>>,
    changes: Arc<AtomicU64>,
}

/// By log and holder, each with the count of changes when it was added or last widened.
type Pins = HashMap<LogId, BTreeMap<String, (Pin, u64)>>;

impl PinBoard {
    /// Sets a pin, replacing the holder's previous pin on that log.
    pub fn hold(&self, log: &LogId, pin: Pin) {
        let mut pins = self.pins();
        let of_log = pins.entry(log.clone()).or_default();
        let changes = match of_log.get(&pin.holder) {
            Some((old, changes)) if old.from <= pin.from && old.bytes_max >= pin.bytes_max => *changes,
            _ => self.changes.fetch_add(1, SeqCst) + 1,
        };
        of_log.insert(pin.holder.clone(), (pin, changes));
    }

    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(SeqCst)
    }

    /// The lowest pin that was added or widened since that count of changes.
    pub(crate) fn lowest_since(&self, log: &LogId, changes: u64) -> Option<strandline::Offset> {
        self.pins().get(log)?.values().filter(|(_, own)| *own > changes).map(|(pin, _)| pin.from).min()
    }

    /// Removes a holder's pin and returns whether it existed.
    pub fn let_go(&self, log: &LogId, holder: &str) -> bool {
        let mut pins = self.pins();
        let Some(of_log) = pins.get_mut(log) else { return false };
        let was_there = of_log.remove(holder).is_some();
        if of_log.is_empty() {
            pins.remove(log);
        }
        was_there
    }

    /// A log's pins, each limited to `bytes_max`.
    #[must_use]
    pub fn of(&self, log: &LogId, bytes_max: u64) -> Vec<Pin> {
        let bounded = |(pin, _): &(Pin, u64)| Pin { bytes_max: pin.bytes_max.min(bytes_max), ..pin.clone() };
        self.pins().get(log).into_iter().flat_map(BTreeMap::values).map(bounded).collect()
    }

    /// Removes the pins of a deleted log.
    pub(crate) fn forget(&self, log: &LogId) {
        self.pins().remove(log);
    }

    fn pins(&self) -> MutexGuard<'_, Pins> {
        self.pins.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline::{Offset, RangeNumber, Topic};

    #[test]
    fn a_holder_has_one_pin_per_log_and_pins_are_limited() {
        let (board, topic) = (PinBoard::default(), Topic::new("t").expect("a name"));
        let log = LogId { topic, partition: RangeNumber::default() };
        let pin = |holder: &str, from| Pin { holder: holder.to_owned(), from: Offset(from), bytes_max: 100 };
        board.hold(&log, pin("a", 1));
        board.hold(&log, pin("b", 2));
        board.hold(&log, pin("a", 3));
        assert_eq!(board.of(&log, 1_000), [pin("a", 3), pin("b", 2)]);
        assert_eq!(board.of(&log, 7).iter().map(|pin| pin.bytes_max).collect::<Vec<_>>(), [7, 7]);
        assert!(board.let_go(&log, "a") && !board.let_go(&log, "a"));
        assert!(board.let_go(&log, "b") && board.of(&log, 7).is_empty());
    }
}
