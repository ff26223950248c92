//! Appends the same records to an uncompacted log (the ledger) and a compacted one (the table). After any fault, both
//! must replay to the same state.

use super::protocol::Message;
use super::workload::LoadContext;
use crate::check::{self, Read};
use crate::content::{self, LOGS};
use crate::history::{Held, LogState};
use crate::table;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;
use strandline::policy::{Bound, Policy};
use strandline::{Cleanup, Log, RangeNumber, Topic};
use strandline_tests::tiers::promise::Promise;

/// The log index that determines the contents of both logs.
const OF: usize = LOGS;

/// Both logs are replaced after this many records.
const RECORDS_MAX: u64 = 2_000;

/// The logs are compared after this many batches.
const COMPARED_EVERY: u64 = 100;
const REST: Duration = Duration::from_millis(5);

const POLICY: &str = "of-tables";

/// A pair exists exactly when its ledger does: the table is created first and deleted last.
struct Pair {
    ledger: Log,
    table: Log,
}

/// Writes and compares until shutdown. A failed call may still take effect, so an error stops this thread until the
/// store is reopened.
pub(crate) fn run(shared: &Arc<LoadContext>) {
    if let Err(refused) = work(shared) {
        shared.reporter.refused("tables", refused);
    }
}

fn work(shared: &LoadContext) -> Result<(), String> {
    let definition =
        Policy { cleanup: Some(Cleanup::Compact), min_cleanable_dirty_ratio: Bound::Is(0), ..Policy::default() };
    shared.store.policies().define(POLICY, &definition, "soak").map_err(context("a policy"))?;
    let mut pair = find(shared)?;
    pair.catch_up(shared)?;
    for number in shared.opening << 24.. {
        if number % COMPARED_EVERY == 0 || shared.is_over() {
            pair.compare(shared)?;
        }
        if shared.is_over() {
            break;
        }
        if pair.table.bounds().end.0 > RECORDS_MAX {
            let (ledger, table) = (pair.ledger.id().topic.clone(), pair.table.id().topic.clone());
            drop(pair);
            shared.store.delete_topic(&ledger).map_err(context("deleting a ledger"))?;
            shared.store.delete_topic(&table).map_err(context("deleting a table"))?;
            pair = create(shared, number)?;
        }
        pair.append(shared, number)?;
        shared.sleep(REST);
    }
    Ok(())
}

fn context<E: Display>(doing: &'static str) -> impl FnOnce(E) -> String {
    move |error| format!("{doing}: {error}")
}

fn topics(number: u64) -> [Topic; 2] {
    ["ledger", "table"].map(|name| Topic::new(format!("{name}-{number}")).expect("short names are topics"))
}

/// Opens the current pair, and deletes any table left by an interrupted creation or deletion.
fn find(shared: &LoadContext) -> Result<Pair, String> {
    let known: Vec<String> =
        shared.store.topics().map_err(context("topics"))?.into_keys().map(|topic| topic.to_string()).collect();
    let of = |name: &str| -> BTreeSet<u64> {
        known.iter().filter_map(|topic| topic.strip_prefix(name)?.parse().ok()).collect()
    };
    let (ledgers, tables) = (of("ledger-"), of("table-"));
    for alone in tables.difference(&ledgers) {
        shared.store.delete_topic(&topics(*alone)[1]).map_err(context("deleting the rest of a pair"))?;
    }
    let Some(number) = ledgers.last() else { return create(shared, shared.opening << 24) };
    if ledgers.len() > 1 || !tables.contains(number) {
        let seen = format!("there are the ledgers {ledgers:?} and the tables {tables:?}");
        shared.reporter.add_violation(Promise::Kept, seen);
    }
    create(shared, *number)
}

/// Creates or opens a pair.
fn create(shared: &LoadContext, number: u64) -> Result<Pair, String> {
    let log = |topic: &Topic| shared.store.log(topic, RangeNumber::default()).map_err(context("making a table"));
    let [ledger, table] = topics(number);
    let created = log(&table)?;
    shared.store.policies().bind(&table, POLICY, "soak").map_err(context("binding a table to a policy"))?;
    Ok(Pair { table: created, ledger: log(&ledger)? })
}

impl Pair {
    fn append(&self, shared: &LoadContext, number: u64) -> Result<(), String> {
        let append =
            |log: &Log| log.append_blocking(content::batch(log, OF, number)).map_err(context("an append to a table"));
        // The ledger is written first, so that the table is never ahead.
        let first = append(&self.ledger)?.first;
        let second = append(&self.table)?.first;
        if first != second {
            shared
                .reporter
                .add_violation(Promise::Right, format!("what is at {first} of the ledger is at {second} of its table"));
        }
        Ok(())
    }

    /// Appends to the table the batch, at most one, that only reached the ledger.
    fn catch_up(&self, shared: &LoadContext) -> Result<(), String> {
        let (end, ledger) = (self.table.bounds().end.0, read(&self.ledger)?);
        let missing: Vec<&Held> = ledger.found.batches.iter().filter(|held| held.end > end).collect();
        if missing.len() > 1 || ledger.found.end < end {
            let seen = format!("a table ends at {end}, and its ledger at {}", ledger.found.end);
            shared.reporter.add_violation(Promise::Kept, seen);
        }
        for held in missing {
            let batch = content::batch(&self.table, OF, held.number);
            self.table.append_blocking(batch).map_err(context("an append to a table"))?;
        }
        self.compare(shared)
    }

    fn compare(&self, shared: &LoadContext) -> Result<(), String> {
        let (ledger, table) = (read(&self.ledger)?, read(&self.table)?);
        let whole = ledger.offsets.len() as u64 == ledger.found.end;
        let state = LogState::Present { start: (0, 0), batches: ledger.found.batches, min_end: ledger.found.end };
        let same = table::allows(&state, OF, Some(&table.found), &table.offsets);
        if !whole {
            shared.reporter.add_violation(Promise::Kept, "a ledger has lost records");
        }
        if let Err(broken) = same {
            shared.reporter.send(&Message::Violation(broken.of("a table")));
        }
        Ok(())
    }
}

fn read(log: &Log) -> Result<Read, String> {
    check::read_all(log, OF).map_err(context("reading a table"))
}
