//! The calls of producers and consumers. Each tells the oracle what it attempts, and what it has seen.

use super::application::{Application, REPLICA_TIMEOUT};
use super::coverage::Check;
use super::oracle::{Id, PROCESSOR, Partition, RESULTS, Records, RowWrite, Rule, STATE, Topic};
use crate::kernel::now;
use std::ops::Range;
use std::time::{Duration, Instant};
use strandline::pending::block_until;
use strandline_embed::{AtomicWrite, Batch, Error, ErrorKind, Log, Record, Role, Table};
use strandline_testkit::Random;

pub(crate) const KEYS: u8 = 6;

/// The ID and the size, repeated.
pub(crate) fn value_of(id: Id, bytes: usize) -> Vec<u8> {
    (id << 32 | bytes as u64).to_le_bytes().repeat(bytes / 8)
}

pub(crate) fn id_of(value: &[u8]) -> Id {
    let id = value.first_chunk().map_or(0, |word| u64::from_le_bytes(*word) >> 32);
    if value != value_of(id, value.len()) {
        Rule::ForeignRecord.fail(format!("a value of {} bytes was never written", value.len()));
    }
    id
}

/// Sometimes drops the future before it is complete.
pub(crate) fn impatiently<T>(random: &mut Random, call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let deadline = random.one_in(12).then(|| Instant::now() + Duration::from_micros(random.below_u64(3_000)));
    block_until(call, deadline).unwrap_or_else(|| Err(Error::Unconfirmed("it was cancelled".to_owned())))
}

impl Application {
    /// The epoch in which the node takes itself for the leader.
    pub(crate) fn led_epoch(&self, partition: Partition) -> Option<u64> {
        match self.log(partition).ok()?.role() {
            Some(Role::Leader(epoch)) => Some(epoch),
            _ if self.cluster.is_replicated() => None,
            _ => Some(self.roles.borrow().get(&partition)?.epoch),
        }
    }

    pub(crate) fn is_current(&self, partition: Partition, epoch: Option<u64>) -> bool {
        self.cluster.metadata.borrow().partitions.get(&partition).is_some_and(|own| Some(own.epoch) == epoch)
    }

    fn open_table(&self) -> Result<Table, String> {
        self.log(STATE)?;
        Ok(self.table.borrow().clone().expect("it is open before it has a role"))
    }

    fn batch(&self, partition: Partition, log: &Log, ids: &[Id], bytes: usize) -> Batch {
        let mut batch = log.batch();
        for id in ids {
            self.cluster.oracle().note_sent(partition, *id, bytes as u64, now());
            batch.push(&Record::new(&value_of(*id, bytes))).expect("it fits");
        }
        batch
    }

    pub(crate) fn append(&self, partition: Partition, bytes: usize, random: &mut Random) -> Result<(), String> {
        let log = self.log(partition)?;
        let ids = Vec::from_iter((0..=random.below(3)).map(|_| self.cluster.next_id()));
        let version = self.version.get();
        let batch = self.batch(partition, &log, &ids, bytes);
        let result = if ids.len() == 1 {
            impatiently(random, log.append_batch_async(batch))
        } else {
            impatiently(random, log.append_replicated_async(batch, REPLICA_TIMEOUT))
        };
        if matches!(result, Err(Error::NotLeader(_) | Error::BacklogFull(_))) {
            for id in &ids {
                self.cluster.oracle().note_refused(partition, *id);
            }
        }
        let offsets = self.report(format_args!("{partition:?}.append({ids:?} of {bytes} B)"), result)?;
        for (offset, id) in offsets.clone().zip(&ids) {
            self.cluster.oracle().note_record(partition, offset, *id);
        }
        self.check_replicas(partition, version, offsets.end);
        Ok(())
    }

    /// Checks that the replicas have made an acknowledged append durable, unless the metadata has changed.
    fn check_replicas(&self, partition: Partition, version: u64, end: u64) {
        let metadata = self.cluster.snapshot();
        let Some(assignment) = metadata.partitions.get(&partition).filter(|_| metadata.version == version) else {
            return;
        };
        for node in &assignment.in_sync {
            let replica = self.cluster.machines[*node].application.get();
            if let Some(log) = replica.and_then(|replica| replica.log(partition).ok()) {
                Check::ReplicaDurable.note();
                let durable = log.engine().bounds().end.0;
                if durable < end {
                    Rule::LostRecord
                        .fail(format!("{partition:?} is acknowledged to {end}, and node {node} has {durable}"));
                }
            }
        }
    }

    pub(crate) fn write(&self, id: Id, write: AtomicWrite, what: &str, random: &mut Random) -> Result<(), String> {
        let store = self.store()?;
        let write = self.output(id, write, random)?;
        self.note_write(id, what, impatiently(random, store.write_async(write)))
    }

    /// Completes a write with both results, and sometimes with a row.
    pub(crate) fn output(&self, id: Id, mut write: AtomicWrite, random: &mut Random) -> Result<AtomicWrite, String> {
        for partition in RESULTS {
            let log = self.log(partition)?;
            write.append(&log, self.batch(partition, &log, &[id], random.pick(&[16, 16, 3_000])));
        }
        let mut row = String::new();
        if random.one_in(4)
            && let Ok(table) = self.open_table()
        {
            let key = random.below(KEYS.into()) as u8;
            self.cluster.oracle().rows.insert(id, RowWrite { key, value: Some(id), during: now()..Duration::MAX });
            write.put(&table, [key], value_of(id, 16));
            row = format!(", with put({key})");
        }
        trace!("  node {}: write {id} begins{row}", self.node);
        Ok(write)
    }

    pub(crate) fn note_write(&self, id: Id, what: &str, result: Result<Vec<Range<u64>>, Error>) -> Result<(), String> {
        if result.as_ref().is_err_and(|error| !matches!(error.kind(), ErrorKind::Unconfirmed | ErrorKind::Closed)) {
            for partition in RESULTS {
                self.cluster.oracle().note_refused(partition, id);
            }
        }
        Check::AtomicWrite.note_if(result.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unconfirmed));
        self.note_row(id, &result);
        let offsets = self.report(format_args!("write(append({id}), {what})"), result)?;
        for (partition, offsets) in RESULTS.into_iter().zip(offsets) {
            self.cluster.oracle().note_record(partition, offsets.start, id);
        }
        Ok(())
    }

    fn note_row<T>(&self, id: Id, result: &Result<T, Error>) {
        let rows = &mut self.cluster.oracle().rows;
        match result {
            Ok(_) => _ = rows.entry(id).and_modify(|row| row.during.end = now()),
            Err(Error::NotLeader(_) | Error::Conflict(_)) => _ = rows.remove(&id),
            Err(_) => {}
        }
    }

    pub(crate) fn write_row(&self, random: &mut Random) -> Result<(), String> {
        let table = self.open_table()?;
        let id = self.cluster.next_id();
        let key = random.below(KEYS.into()) as u8;
        let deletes = random.one_in(3);
        self.cluster
            .oracle()
            .rows
            .insert(id, RowWrite { key, value: (!deletes).then_some(id), during: now()..Duration::MAX });
        let (call, result) = if deletes {
            (format!("delete({key})"), impatiently(random, table.delete_async([key])))
        } else {
            (format!("put({key}, {id})"), impatiently(random, table.put_async([key], value_of(id, 200))))
        };
        self.note_row(id, &result);
        self.report(format_args!("state.{call}"), result)
    }

    pub(crate) fn read_rows(&self) -> Result<Records, String> {
        let started = now();
        let epoch = self.led_epoch(STATE);
        let decode = |rows: strandline_embed::Rows| {
            Records::from_iter(rows.iter().map(|(key, value)| (key[0].into(), id_of(value))))
        };
        let rows = self.report("state.local().rows()", self.open_table()?.local().rows().map(decode))?;
        if self.is_current(STATE, epoch) {
            for key in 0..KEYS {
                self.cluster.oracle().check_row(key, rows.get(&key.into()).copied(), started);
            }
        }
        Ok(rows)
    }

    /// Reads up to `count` records, from an offset or the log's start. Returns them with the offset to continue from.
    pub(crate) fn read(&self, partition: Partition, from: u64, count: usize) -> Result<(Records, u64), String> {
        let log = self.log(partition)?;
        let epoch = self.led_epoch(partition);
        let acknowledged = self.cluster.oracle().of(partition).end();
        let offsets = log.offsets();
        let from = from.max(offsets.start);
        self.cluster.oracle().check_start(partition, offsets.start, now());
        let mut records = Records::new();
        let scanned = log.local().records(from).take(count).try_for_each(|record| {
            record.map(|record| _ = records.insert(record.offset(), id_of(record.value().unwrap_or_default())))
        });
        let mut end = records.last_key_value().map_or(from, |(offset, _)| offset + 1);
        self.report(format_args!("{partition:?}.records({from})"), scanned.map(|()| from..end))?;
        self.cluster.oracle().check_read(partition, from..end, &records);
        if records.len() < count && self.is_current(partition, epoch) {
            if end < acknowledged {
                Rule::ShortScan.fail(format!("{partition:?} ends at {end} on its leader, after {acknowledged}"));
            }
            // A repair may have dropped the last records.
            end = end.max(offsets.end);
        }
        Ok((records, end))
    }

    /// Waits until the replicas have everything, which also proves that this node leads.
    pub(crate) fn confirm(&self, partition: Partition) -> Result<(), String> {
        let log = self.log(partition)?;
        let latest = self.cluster.oracle().of(partition).epoch;
        self.report(
            format_args!("{partition:?}.append_replicated([])"),
            log.append_replicated(log.batch(), REPLICA_TIMEOUT),
        )?;
        if let Some(Role::Leader(epoch)) = log.role()
            && epoch < latest
        {
            Rule::DeposedLeader.fail(format!("{partition:?} confirms epoch {epoch}, after {latest} has begun"));
        }
        Ok(())
    }

    /// Takes one turn of a group. Returns whether it has read anything.
    pub(crate) fn consume(
        &self,
        group: &str,
        partition: Partition,
        count: usize,
        random: &mut Random,
    ) -> Result<bool, String> {
        let consumer = (group.to_owned(), partition);
        if !self.consumers.borrow_mut().insert(consumer.clone()) {
            // The conditions of atomic writes order the members of their group.
            if group == PROCESSOR {
                return self.read_and_commit(group, partition, count, random);
            }
            return Err(format!("{group} is reading already"));
        }
        // Half of the other groups keep their own positions, as the clients of a broker do.
        let result = if group == PROCESSOR || group.ends_with(['0', '2', '4', '6', '8']) {
            self.run_consumer(group, partition, count, random)
        } else {
            self.read_and_commit(group, partition, count, random)
        };
        self.consumers.borrow_mut().remove(&consumer);
        result
    }

    fn read_and_commit(
        &self,
        group: &str,
        partition: Partition,
        count: usize,
        random: &mut Random,
    ) -> Result<bool, String> {
        let store = self.store()?;
        let log = self.log(partition)?;
        let epoch = self.led_epoch(partition);
        let committed =
            self.report(format_args!("committed({group:?}, {partition:?})"), store.committed(group, &log.local()))?;
        let position = committed.unwrap_or(0);
        let (records, end) = self.read(partition, position, count)?;
        if epoch.is_none() || epoch != self.led_epoch(partition) {
            return Err(format!("node {} does not lead {partition:?}", self.node));
        }
        if end == position {
            return Ok(false);
        }
        self.cluster.oracle().of(partition).group(group).attempt(end);
        let call = format!("commit({group:?}, {partition:?}, {end})");
        if group == PROCESSOR {
            let id = self.cluster.next_id();
            let first = records.keys().next().copied().unwrap_or(end);
            self.cluster.oracle().note_input(id, partition, position, first..end);
            let mut write = AtomicWrite::default();
            write.expect_committed(group, &log, committed).commit(group, &log, end);
            self.write(id, write, &call, random)?;
        } else {
            self.report(call, impatiently(random, store.commit_async(group, &log, end)))?;
        }
        self.cluster.restrict().of(partition).group(group).acknowledge(end);
        Ok(true)
    }

    pub(crate) fn register(&self, group: &str) -> Result<(), String> {
        let partitions = self.cluster.metadata.borrow().of(Topic::Jobs);
        let epochs = Vec::from_iter(partitions.iter().map(|partition| self.led_epoch(*partition)));
        // The queue may be an earlier one of this name.
        self.log(*partitions.last().ok_or("there is no queue")?)?;
        self.report(
            format_args!("register_consumer_group({group:?}, \"jobs\")"),
            self.store()?.register_consumer_group(group, "jobs"),
        )?;
        for (partition, epoch) in partitions.into_iter().zip(epochs) {
            if epoch.is_some() && epoch == self.led_epoch(partition) {
                self.cluster.restrict().of(partition).group(group).acknowledge(0);
            }
        }
        Ok(())
    }

    pub(crate) fn delete_group(&self, group: &str) -> Result<(), String> {
        self.report(format_args!("delete_consumer_group({group:?})"), self.store()?.delete_consumer_group(group))
    }

    pub(crate) fn trim(&self, partition: Partition, random: &mut Random) -> Result<(), String> {
        let log = self.log(partition)?;
        let offsets = log.offsets();
        let before = offsets.end.min(offsets.start + random.below_u64(12));
        self.cluster.oracle().of(partition).release(before);
        self.report(format_args!("{partition:?}.trim({before})"), impatiently(random, log.trim_async(before))).map(drop)
    }

    pub(crate) fn seal(&self, log: &Log) -> Result<(), String> {
        let sealed = log.engine().seal().wait().map(drop).map_err(Error::from);
        self.report(format_args!("{}[{}].engine().seal()", log.topic(), log.partition()), sealed)
    }
}
