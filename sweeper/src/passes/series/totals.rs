//! Combines the values that several drives publish for one series.

use super::table::{self as s, Kind, Series};
use metrics::Label;
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};

type Key = (&'static str, Vec<Label>);
type Values = BTreeMap<Key, (Series, f64)>;

thread_local! {
    /// Scoped to the thread, as a local recorder is.
    static TOTALS: RefCell<Option<Values>> = const { RefCell::new(None) };
}

/// The series that report the worst drive. All others are summed.
const HIGHEST: [Series; 10] = [
    s::BACKUP_AGE,
    s::COMMIT_P50,
    s::COMMIT_P99,
    s::BUFFERED,
    s::STAGE,
    s::PENDING_AGE,
    s::USUAL_LATENCY,
    s::CLOCK_HELD,
    s::UPLOAD_BACKLOG_AGE,
    s::REMOTE_FAILING,
];
const LOWEST: [Series; 4] = [s::SURPLUS, s::PASS_DONE, s::WELL, s::SCRUB_NEXT];

/// Keeps counters monotonic when a drive is retired, or is reopened, which resets some of its counters.
#[derive(Debug, Default)]
pub(super) struct Totals {
    /// The last value of each counter, by the ID of its store.
    last: HashMap<u128, HashMap<Key, f64>>,
    counted: HashMap<Key, f64>,
    round: Values,
}

impl Totals {
    /// Adds what `publish` sets for one store.
    pub(super) fn add(&mut self, store: u128, publish: impl FnOnce()) {
        TOTALS.set(Some(Values::new()));
        publish();
        let mut before = self.last.remove(&store).unwrap_or_default();
        let last = self.last.entry(store).or_default();
        for (key, (series, mut value)) in TOTALS.take().into_iter().flatten() {
            if series.kind == Kind::Counter {
                last.insert(key.clone(), value);
                let counted = self.counted.entry(key.clone()).or_default();
                *counted += value - before.remove(&key).filter(|before| *before <= value).unwrap_or(0.0);
                value = *counted;
            }
            let add = |(_, total): &mut (Series, f64)| match series {
                _ if series.kind == Kind::Counter || HIGHEST.contains(&series) => *total = total.max(value),
                _ if LOWEST.contains(&series) => *total = total.min(value),
                _ => *total += value,
            };
            self.round.entry(key).and_modify(add).or_insert((series, value));
        }
        last.extend(before.into_iter().filter(|(key, _)| !is_of_topic(key)));
    }

    /// Sends one value for each series that was added since the last call.
    pub(super) fn send(&mut self) {
        self.counted.retain(|key, _| self.round.contains_key(key) || !is_of_topic(key));
        std::mem::take(&mut self.round)
            .into_iter()
            .for_each(|((_, labels), (series, value))| series.send(value, labels));
    }
}

/// Whether a series has a topic label, and so ends when the topic is deleted.
fn is_of_topic((_, labels): &Key) -> bool {
    labels.iter().any(|label| label.key() == "topic")
}

pub(super) fn set(series: &Series, value: f64, labels: Vec<Label>) {
    TOTALS.with_borrow_mut(|values| match values {
        Some(values) => _ = values.insert((series.name, labels), (*series, value)),
        None => series.send(value, labels),
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_keeps_rising_when_a_store_is_reopened_or_retired() {
        let mut totals = Totals::default();
        let mut round = |values: &[u64]| {
            (0..).zip(values).for_each(|(store, value)| totals.add(store, || s::DAMAGED.set(*value, &[])));
            std::mem::take(&mut totals.round).into_values().map(|(_, value)| value as u64).sum::<u64>()
        };
        assert_eq!([&[5, 3][..], &[0, 3], &[1, 3], &[1], &[2]].map(&mut round), [8, 8, 9, 9, 10]);
    }
}
