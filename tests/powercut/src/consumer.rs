//! A node on the workload's store, with a topic, a consumer group and a table. The invariant: the group never skips a
//! record that it has not read, keeps its acknowledged commits, and the table equals its log.
//!
//! Values are ascending serial numbers, and a commit's metadata is the last one that the group has read.

use crate::job::{Job, load, save};
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use strandline::pending::block_on;
use strandline::{Level, Log, Offset, RangeNumber, ReadOptions, Record, Store, Topic};
use strandline_sweeper::node::{Committed, NewPolicy, Node, Table};
use strandline_testkit::Random;

type Fallible<T> = Result<T, Box<dyn Error>>;

const GROUP: &str = "group";
const ACTOR: &str = "test";

/// A disk event count, and a lower bound from then on for the committed serial number. A deletion resets it to 0.
type LowerBound = (u64, u64);

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct LowerBounds {
    group: Vec<LowerBound>,
    /// Lower bounds for the highest value in the table. A truncation resets them.
    table: Vec<LowerBound>,
}

fn lower_bound_at(lower_bounds: &[LowerBound], position: u64) -> u64 {
    lower_bounds.iter().rfind(|(events, _)| *events <= position).map_or(0, |(_, serial)| *serial)
}

fn stream() -> Topic {
    Topic::new("stream").expect("a short name")
}

fn table() -> Topic {
    Topic::new("table").expect("a short name")
}

fn append(log: &Log, serial: u64, level: Level) -> Fallible<()> {
    let mut batch = log.batch();
    batch.push(&Record { value: Some(&serial.to_be_bytes()), ..Record::default() })?;
    log.append_with(batch.build()?, level)?.wait()?;
    Ok(())
}

/// The highest serial number below `end`, or 0.
fn highest_below(log: &Log, end: Offset) -> Fallible<u64> {
    let (mut next, mut highest) = (log.earliest(), 0);
    while next < end {
        let read = log.read_with(next, ReadOptions { bytes: 64 << 10, past_durable: true }).wait()?;
        for record in read.batches.iter().flat_map(|batch| batch.records()) {
            let record = record?;
            if record.offset < end {
                highest = highest.max(u64::from_be_bytes(record.value.unwrap_or_default().try_into()?));
            }
        }
        if read.next <= next {
            return Err(format!("the group is at {end}, past the end {next} of its log").into());
        }
        next = read.next;
    }
    Ok(highest)
}

/// Checks the group, and returns its committed serial number.
fn check_group(node: &Node) -> Fallible<u64> {
    node.require_offsets()?;
    let Some(log) = block_on(node.find(&stream(), RangeNumber::default()))? else { return Ok(0) };
    let Some(committed) = node.committed(GROUP, log.id()) else { return Ok(0) };
    let read = committed.metadata.parse()?;
    match highest_below(&log, Offset(committed.offset as u64))? {
        unread if unread > read => Err(format!("{committed:?} skips record {unread}").into()),
        _ => Ok(read),
    }
}

fn check_table(node: &Node, open: &Table) -> Fallible<()> {
    let mut rows = BTreeMap::<Vec<u8>, Vec<u8>>::new();
    block_on(node.log(&table(), RangeNumber::default()))?.table().catch_up(&mut rows)?;
    let held = BTreeMap::from(block_on(open.rows())?);
    if held == rows { Ok(()) } else { Err(format!("the table has {held:?}, and its log {rows:?}").into()) }
}

/// The workload.
pub(crate) struct Consumer {
    node: Node,
    table: Table,
    serial: u64,
    lower_bounds: LowerBounds,
}

impl Consumer {
    pub(crate) fn new(store: &Arc<Store>) -> Fallible<Consumer> {
        let node = Node::attach(store.clone(), None);
        node.recover();
        Ok(Consumer { table: node.table(&table(), ACTOR)?, node, serial: 0, lower_bounds: LowerBounds::default() })
    }

    /// `now` reads the disk's clock.
    pub(crate) fn step(&mut self, random: &mut Random, now: impl Fn() -> Result<u64, String>) -> Fallible<()> {
        let log = self.node.ensure_topic(&stream(), 2, &NewPolicy::Inherited, ACTOR)?.remove(0);
        self.serial += 1;
        match random.below(16) {
            0..=5 => append(&log, self.serial, random.pick(&[Level::Durable, Level::Written]))?,
            6..=9 => {
                let mut committed = Committed::new(log.bounds().written_end.0 as i64);
                committed.metadata = self.serial.to_string();
                block_on(self.node.commit(GROUP, &[(log, Some(committed))]))?;
                self.lower_bounds.group.push((now()?, self.serial));
            }
            10..=11 => {
                block_on(self.table.set(&[random.below(3) as u8], Some(&self.serial.to_be_bytes())))?;
                self.lower_bounds.table.push((now()?, self.serial));
            }
            12..=13 => {
                let of_table = block_on(self.node.log(&table(), RangeNumber::default()))?;
                let log = if random.one_in(3) {
                    self.lower_bounds.table.push((now()?, 0));
                    of_table
                } else {
                    log
                };
                let end = block_on(log.flush())?.0.saturating_sub(1 + random.below_u64(3)).max(log.earliest().0);
                // Evicted and compacted records cannot be truncated.
                let _refused = log.truncate_to(Offset(end)).wait();
            }
            14 => _ = log.seal().wait()?,
            _ => {
                self.lower_bounds.group.push((now()?, 0));
                self.node.delete_topic(&stream(), ACTOR)?;
            }
        }
        check_group(&self.node)?;
        check_table(&self.node, &self.table)
    }

    pub(crate) fn save(self, job: &Job) -> std::io::Result<()> {
        save(&job.result_path.with_file_name("commits"), &self.lower_bounds)
    }
}

/// Checks a store that was cut before event `position`, and again after appending new records.
pub(crate) fn check(job: &Job, store: &Arc<Store>, position: u64) -> Fallible<()> {
    let node = Node::attach(store.clone(), None);
    node.recover();
    let lower_bounds: LowerBounds = load(&job.result_path.with_file_name("commits"))?;
    let minimum = lower_bound_at(&lower_bounds.group, position);
    let committed_serial = check_group(&node)?;
    if committed_serial < minimum {
        return Err(
            format!("the commit at record {minimum} was acknowledged, and the group is at {committed_serial}").into()
        );
    }
    if let Some(entry) = node.topic(&stream())? {
        if entry.partitions.len() != 2 {
            return Err(format!("the topic has {} of its 2 partitions", entry.partitions.len()).into());
        }
        (0..4).try_for_each(|_| append(&entry.partitions[&RangeNumber::default()], u64::MAX, Level::Durable))?;
    }
    check_group(&node)?;
    let open = node.table(&table(), ACTOR)?;
    let put = lower_bound_at(&lower_bounds.table, position);
    if put > 0 && block_on(open.rows())?.into_values().max() < Some(put.to_be_bytes().into()) {
        return Err(format!("the table lacks its acknowledged value {put}").into());
    }
    check_table(&node, &open)
}

/// Checks a store that was restored from the bucket. It may lack the latest commits.
pub(crate) fn check_restored(store: &Arc<Store>) -> Fallible<()> {
    let node = Node::attach(store.clone(), None);
    node.recover();
    check_group(&node).map(drop).map_err(|error| format!("after a restore: {error}").into())
}
