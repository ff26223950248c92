//! What the clients of a cluster have asked for and seen. It uses no logic of the product, and knows no roles: whatever
//! member a call has gone to, its result has to be one that a single node could have given.

use crate::simulation::oracle::Rule;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_cluster::WriteId;

/// A log whose records are distinct numbers.
#[derive(Default)]
pub(super) struct LogHistory {
    /// By offset: each record that was acknowledged or read, and since when that is known.
    known: BTreeMap<u64, (u64, Duration)>,
}

impl LogHistory {
    pub(super) fn note(&mut self, offset: u64, value: u64, now: Duration) {
        let (known, _) = *self.known.entry(offset).or_insert((value, now));
        if known != value {
            Rule::LostRecord.fail(format!("offset {offset} had {known}, and has {value} now"));
        }
    }

    pub(super) fn check_distinct(&self) {
        let mut offsets = BTreeMap::new();
        for (offset, (value, _)) in &self.known {
            if let Some(earlier) = offsets.insert(value, offset) {
                Rule::TornWrite.fail(format!("{value} is stored at both {earlier} and {offset}"));
            }
        }
    }

    /// Checks a read that began at `started`, and has found that the log ends at `end`.
    pub(super) fn check_end(&self, end: u64, started: Duration) {
        if let Some((offset, (value, at))) = self.known.range(end..).find(|(_, (_, at))| *at < started) {
            Rule::StaleRead
                .fail(format!("a read at {started:?} ends at {end}, but offset {offset} has {value} since {at:?}"));
        }
    }

    pub(super) fn end(&self) -> u64 {
        self.known.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = u64> {
        self.known.values().map(|(value, _)| *value)
    }
}

/// A row or a committed offset, whose writes have distinct values.
#[derive(Default)]
pub(super) struct Register {
    /// By value: when its write began, and since when it is known to have taken effect.
    writes: BTreeMap<u64, (Duration, Option<Duration>)>,
}

impl Register {
    /// Returns false if the value was written before.
    pub(super) fn begin(&mut self, value: u64, now: Duration) -> bool {
        let is_new = !self.writes.contains_key(&value);
        self.writes.entry(value).or_insert((now, None));
        is_new
    }

    pub(super) fn note(&mut self, value: u64, now: Duration) {
        let Some((_, known_at)) = self.writes.get_mut(&value) else {
            Rule::WrongRow.fail(format!("{value} was never written"))
        };
        known_at.get_or_insert(now);
    }

    /// A value is outdated once a write that began after it took effect has taken effect too.
    pub(super) fn check_read(&mut self, what: &str, value: Option<u64>, started: Duration, now: Duration) {
        value.inspect(|value| self.note(*value, now));
        let since = value.and_then(|value| self.writes[&value].1);
        let is_later = |(began, known_at): &(Duration, Option<Duration>)| {
            Some(*began) > since && known_at.is_some_and(|at| at < started)
        };
        if let Some((later, _)) = self.writes.iter().find(|(_, write)| is_later(write)) {
            Rule::StaleRead.fail(format!("{what} at {started:?} is {value:?}, after it was {later}"));
        }
    }
}

/// A producer's last call of `append_once`.
#[derive(Clone, Copy)]
pub(super) struct LastWrite {
    pub id: WriteId,
    pub value: u64,
    pub has_succeeded: bool,
}

#[derive(Default)]
pub(super) struct Oracle {
    pub producers: BTreeMap<usize, LastWrite>,
    pub events: LogHistory,
    pub jobs: LogHistory,
    pub tasks: super::workers::Tasks,
    pub row: Register,
    pub commit: Register,
    /// When a write to each topic last succeeded.
    pub written_at: BTreeMap<&'static str, Duration>,
    pub counts: BTreeMap<String, u64>,
    last_value: u64,
}

impl Oracle {
    pub(super) fn next_value(&mut self) -> u64 {
        self.last_value += 1;
        self.last_value
    }

    pub(super) fn count(&mut self, name: &str) {
        *self.counts.entry(name.to_owned()).or_default() += 1;
    }
}
