//! Drives the facade's `Consumer`, which lives as long as its process and its group, and checks that it neither skips nor repeats.
//!
//! The application has no rule for resuming: after any error that is not final, it just calls the same consumer again.

use super::application::Application;
use super::clients::{id_of, impatiently};
use super::oracle::{PROCESSOR, Partition, Rule};
use std::ops::Range;
use strandline_embed::{AtomicWrite, Consumer, Error, ErrorKind};
use strandline_testkit::Random;

pub(crate) struct Reader {
    consumer: Consumer,
    /// The offset after all that it has delivered or reported as deleted.
    furthest: u64,
    /// It has no reason to deliver a record below this offset again.
    floor: u64,
    /// The epoch and the count of lost commits for which `floor` holds.
    term: (Option<u64>, u64),
    /// Its group was deleted, or another thread has opened a consumer meanwhile.
    has_ended: bool,
}

impl Application {
    /// Takes one turn of a group's consumer. Returns whether it has read anything.
    pub(crate) fn run_consumer(
        &self,
        group: &str,
        partition: Partition,
        count: usize,
        random: &mut Random,
    ) -> Result<bool, String> {
        let key = (group.to_owned(), partition);
        let known = self.readers.borrow_mut().remove(&key);
        let mut reader = match known {
            Some(reader) => reader,
            None => {
                let opened = impatiently(random, self.log(partition)?.consumer_async(group));
                let consumer = self.report(format_args!("{partition:?}.consumer({group:?})"), opened)?;
                Reader { consumer, furthest: 0, floor: 0, term: (None, 0), has_ended: false }
            }
        };
        let result = self.receive_and_commit(&mut reader, partition, count, random);
        if !reader.has_ended && self.log(partition).is_ok() && !random.one_in(30) {
            let _replaced = self.readers.borrow_mut().insert(key, reader);
        }
        result
    }

    fn term(&self, partition: Partition) -> (Option<u64>, u64) {
        (self.led_epoch(partition), self.cluster.oracle().commit_losses)
    }

    fn receive_and_commit(
        &self,
        reader: &mut Reader,
        partition: Partition,
        count: usize,
        random: &mut Random,
    ) -> Result<bool, String> {
        let group = reader.consumer.group().to_owned();
        let term = self.term(partition);
        let acknowledged = self.cluster.oracle().of(partition).group(&group).consumed;
        if reader.term != term {
            reader.term = term;
            reader.floor = 0;
        }
        if self.is_current(partition, term.0) {
            reader.floor = reader.floor.max(acknowledged);
        }
        let mut delivered = Vec::new();
        while delivered.len() < count {
            match self.receive(reader, partition, random) {
                Ok(Some(offset)) => delivered.push(offset),
                Ok(None) => break,
                Err(why) if delivered.is_empty() => return Err(why),
                Err(_) => break,
            }
        }
        let end = delivered.last().map_or(0, |last| last + 1);
        self.cluster.oracle().of(partition).group(&group).attempt(reader.furthest);
        let call = format!("consumer({group:?}, {partition:?}).commit() at {end}");
        if group != PROCESSOR {
            let result = impatiently(random, reader.consumer.commit_async());
            if result.as_ref().is_err_and(|error| matches!(error.kind(), ErrorKind::Conflict | ErrorKind::NotLeader)) {
                reader.floor = 0;
            }
            self.report(call, result)?;
        } else if let Some(first) = delivered.first() {
            let id = self.cluster.next_id();
            self.cluster.oracle().note_input(id, partition, *first, *first..end);
            let floor = std::mem::take(&mut reader.floor);
            let write = self.output(id, AtomicWrite::default(), random).inspect_err(|_| reader.consumer.rewind())?;
            let result = impatiently(random, reader.consumer.commit_with_async(write));
            self.note_write(id, &call, result)?;
            reader.floor = floor;
        }
        if end > 0 && self.term(partition) == term {
            let mut oracle = self.cluster.restrict();
            let group = oracle.of(partition).group(&group);
            group.acknowledge(end);
            group.consumed = group.consumed.max(end);
        }
        Ok(end > 0)
    }

    /// Returns the offset of the next record.
    fn receive(&self, reader: &mut Reader, partition: Partition, random: &mut Random) -> Result<Option<u64>, String> {
        let call = format!("consumer({:?}, {partition:?}).try_recv()", reader.consumer.group());
        let record = loop {
            match impatiently(random, reader.consumer.try_recv_async()) {
                Err(Error::Expired { offsets, .. }) => {
                    trace!("  node {}: {call} has missed {offsets:?}", self.node);
                    self.cluster.oracle().check_start(partition, offsets.end, crate::kernel::now());
                    self.check_next(reader, partition, offsets.clone());
                    self.note_skip(reader, partition, offsets.end);
                }
                Ok(Some(record)) => break record,
                Err(error) if matches!(error.kind(), ErrorKind::Deleted | ErrorKind::Fenced) => {
                    reader.has_ended = true;
                    return self.report(call, Err(error));
                }
                other => return self.report(call, other.map(|_| None)),
            }
        };
        let offset = self.report(call, Ok(record.offset()))?;
        self.cluster.oracle().note_record(partition, offset, id_of(record.value().unwrap_or_default()));
        let is_removed = self.cluster.oracle().of(partition).group(reader.consumer.group()).is_removed;
        if offset < reader.floor && reader.term == self.term(partition) && !is_removed {
            Rule::RepeatedInput.fail(format!("{:?} delivers {offset} of {partition:?} again", reader.consumer));
        }
        self.check_next(reader, partition, offset..offset + 1);
        reader.floor = offset + 1;
        Ok(Some(offset))
    }

    /// A consumer commits past deleted records by itself.
    fn note_skip(&self, reader: &Reader, partition: Partition, end: u64) {
        self.cluster.oracle().of(partition).group(reader.consumer.group()).attempt(end);
    }

    /// Checks that no record is left out before these offsets.
    fn check_next(&self, reader: &mut Reader, partition: Partition, offsets: Range<u64>) {
        let start = self.log(partition).map_or(u64::MAX, |log| log.offsets().start);
        let mut oracle = self.cluster.oracle();
        oracle.of(partition).check_unskipped(reader.consumer.group(), reader.furthest..offsets.start, start);
        reader.furthest = reader.furthest.max(offsets.end);
    }
}
