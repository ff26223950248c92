//! The compacted table of tier T2, whose keys are overwritten continuously. After each kill, every key must have its
//! last acknowledged value or a later one.

use crate::harness::violation::{Checked, broken, ensure};
use crate::real::{self, log_of, topic};
use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use strandline::policy::{Bound, Policy};
use strandline::{Batch, Cleanup, Log, Offset, Record, Store};
use strandline_sweeper::clock;
use strandline_sweeper::compact::{CompactLimits, CompactSweep};
use strandline_sweeper::decide::ClockGuard;

const NAME: &str = "table";
const KEYS: u64 = 16;

/// The guarantee that this module checks.
pub const KEPT: &str = "the newest value of each key survives compaction and kills";

/// The child's line for a pass that removed records.
pub(super) const COMPACTED: &str = "compacted\n";

/// Compacts the table continuously on a background thread.
///
/// # Panics
/// When the store refuses a policy, or a pass fails.
pub(super) fn compact(store: &Arc<Store>) {
    let keeps =
        Policy { cleanup: Some(Cleanup::Compact), min_cleanable_dirty_ratio: Bound::Is(0), ..Policy::default() };
    store.policies().define(NAME, &keeps, "test").expect("a policy");
    store.policies().bind(&topic(NAME), NAME, "test").expect("bound");
    let store = store.clone();
    std::thread::spawn(move || {
        let mut sweep = CompactSweep::new(ClockGuard::open(clock::read(), None));
        loop {
            let report = sweep.pass(&store, clock::read(), &CompactLimits::default()).expect("a pass");
            if let Some(failed) = report.logs.iter().find(|log| log.has_failed()) {
                panic!("{failed}");
            }
            if report.logs.iter().any(|log| log.outcome.tally.superseded > 0) {
                std::io::stderr().write_all(COMPACTED.as_bytes()).expect("the parent listens");
            }
        }
    });
}

/// The table's log.
pub(super) fn log(store: &Store) -> Log {
    log_of(store, NAME)
}

/// A batch with value `number` of this incarnation. It is about a kilobyte, so that segments fill.
pub(super) fn batch(log: &Log, incarnation: u64, number: u64) -> Batch {
    let value = [&(incarnation << 40 | number).to_be_bytes()[..], &[7; 1_000]].concat();
    let mut batch = log.batch();
    let key = (number % KEYS).to_be_bytes();
    batch.push(&Record { key: Some(&key), value: Some(&value), ..Record::default() }).expect("queue capacity");
    batch.build().expect("a record")
}

/// The newest acknowledged value of each key.
#[derive(Debug, Default)]
pub(super) struct KnownTable(BTreeMap<u64, u64>);

impl KnownTable {
    /// Records an acknowledgement line from the child, which holds the incarnation and the number.
    pub(super) fn note(&mut self, line: &str) -> Option<()> {
        let mut numbers = line.trim_end().split(' ').skip(1).map(str::parse::<u64>);
        let (incarnation, number) = (numbers.next()?.ok()?, numbers.next()?.ok()?);
        let newest = self.0.entry(number % KEYS).or_default();
        *newest = (*newest).max(incarnation << 40 | number);
        Some(())
    }

    /// Checks every key, and returns how many records compaction has dropped.
    pub(super) fn check(&self, store: &Store) -> Checked<u64> {
        let log = log(store);
        let mut rows: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
        if let Err(error) = log.table().catch_up(&mut rows) {
            return broken(KEPT, error.to_string());
        }
        for (key, newest) in &self.0 {
            let value = rows.get(&key.to_be_bytes()[..]).and_then(|value| value.first_chunk::<8>());
            let found = value.map(|value| u64::from_be_bytes(*value));
            ensure(found.is_some_and(|found| found >= *newest), KEPT, || {
                format!("key {key}: {newest:#x} was acknowledged, and there is {found:#x?}")
            })?;
        }
        let batches = real::read_from(&log, Offset(0)).or_else(|error| broken(KEPT, error.to_string()))?;
        let records: u64 = batches.iter().map(|batch| u64::from(batch.record_count())).sum();
        Ok(batches.last().map_or(0, |last| last.end().0) - records)
    }
}
