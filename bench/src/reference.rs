//! The baseline for appends: the simplest log that checksums records and makes them durable.
//!
//! A producer copies and checksums each record, hands it to a writer thread and is woken when it is durable. The writer
//! commits everything that has arrived with one direct, synchronous write to a prewritten file. Unlike the store, it
//! has no index, segments, retention or recovery.

use crate::raw_baseline::AppendBaseline;
use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Condvar, Mutex, MutexGuard};
use strandline::format::checksum::crc32c;
use strandline_disk::{BLOCK, Buffer, Pool};
use strandline_measure::{Producers, Until, Window};

/// A record's length and checksum.
const HEADER_BYTES: usize = 8;
/// Large enough for huge pages, which the store's buffers have too.
const ARENA_BYTES_MIN: usize = 4 << 20;

/// Appends `value` from `producers`, using the file of `raw`.
pub(crate) fn append(raw: &AppendBaseline, producers: Producers, value: &[u8], until: Until<'_>) -> Result<Window> {
    let (Producers::Threads(in_flight) | Producers::Outstanding(in_flight)) = producers;
    let mut writer = Writer::new(raw, in_flight * (HEADER_BYTES + value.len()))?;
    let (queue, load, mut window) = (&Queue::default(), until.appending(value.len()), Window::new());
    std::thread::scope(|scope| {
        let producing = scope.spawn(|| {
            let produced = window.timed(|window| match producers {
                Producers::Outstanding(depth) => {
                    load.pipelined(depth, window, || Ok(queue.submit(value)), |number| queue.wait(number))
                }
                Producers::Threads(count) => load.threads(count, window, |_| || queue.wait(queue.submit(value))),
            });
            queue.stop();
            produced
        });
        let written = queue.commit_until_stopped(&mut writer);
        queue.stop();
        written.and(producing.join().expect("a producer panicked"))
    })?;
    window.commits = writer.commits;
    Ok(window)
}

/// Appends one record at a time without a writer thread, like a producer that drives its shard.
pub(crate) fn append_inline(raw: &AppendBaseline, value: &[u8], until: Until<'_>) -> Result<Window> {
    let (mut writer, mut record, mut window) =
        (Writer::new(raw, HEADER_BYTES + value.len())?, Vec::new(), Window::new());
    let append = || {
        record.clear();
        encode(&mut record, value, crc32c(value));
        writer.commit(&record)
    };
    window.timed(|window| until.appending(value.len()).pipelined(1, window, append, Ok))?;
    window.commits = writer.commits;
    Ok(window)
}

fn encode(records: &mut Vec<u8>, value: &[u8], checksum: u32) {
    for part in [&(value.len() as u32).to_le_bytes(), &checksum.to_le_bytes(), value] {
        records.extend_from_slice(part);
    }
}

struct Writer {
    file: File,
    length: u64,
    position: u64,
    aligned: Buffer,
    commits: u64,
}

impl Writer {
    fn new(raw: &AppendBaseline, commit_bytes_max: usize) -> Result<Writer> {
        let ((file, length), bytes) = (raw.durable_file()?, commit_bytes_max.next_multiple_of(BLOCK));
        let pool = Pool::new(bytes.next_power_of_two().max(ARENA_BYTES_MIN))?;
        let mut aligned = pool.take(bytes).context("cannot allocate the baseline's buffer")?;
        aligned.fill(0); // Takes the page faults before the measurement.
        Ok(Writer { file, length, position: 0, aligned, commits: 0 })
    }

    fn commit(&mut self, records: &[u8]) -> Result<()> {
        let padded = records.len().next_multiple_of(BLOCK);
        if self.position + padded as u64 > self.length {
            self.position = 0;
        }
        self.aligned[..records.len()].copy_from_slice(records);
        self.aligned[records.len()..padded].fill(0);
        self.file.write_all_at(&self.aligned[..padded], self.position).context("the baseline cannot write")?;
        (self.position, self.commits) = (self.position + padded as u64, self.commits + 1);
        Ok(())
    }
}

#[derive(Default)]
struct Queue {
    state: Mutex<State>,
    arrived: Condvar,
    committed: Condvar,
}

#[derive(Default)]
struct State {
    records: Vec<u8>,
    submitted: u64,
    durable: u64,
    is_stopped: bool,
}

impl Queue {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread panicked")
    }

    /// Returns the record's number, counted from 1.
    fn submit(&self, value: &[u8]) -> u64 {
        let (checksum, mut state) = (crc32c(value), self.state());
        let (is_first, number) = (state.records.is_empty(), state.submitted + 1);
        encode(&mut state.records, value, checksum);
        state.submitted = number;
        drop(state);
        if is_first {
            self.arrived.notify_one();
        }
        number
    }

    fn wait(&self, number: u64) -> Result<()> {
        let state = self.committed.wait_while(self.state(), |state| state.durable < number && !state.is_stopped);
        ensure!(state.expect("no thread panicked").durable >= number, "the baseline's writer has stopped");
        Ok(())
    }

    fn commit_until_stopped(&self, writer: &mut Writer) -> Result<()> {
        let mut records = Vec::new();
        loop {
            let state = self.arrived.wait_while(self.state(), |state| state.records.is_empty() && !state.is_stopped);
            let mut state = state.expect("no thread panicked");
            if state.is_stopped {
                return Ok(());
            }
            records.clear();
            std::mem::swap(&mut records, &mut state.records);
            let last = state.submitted;
            drop(state);
            writer.commit(&records)?;
            self.state().durable = last;
            self.committed.notify_all();
        }
    }

    fn stop(&self) {
        self.state().is_stopped = true;
        self.arrived.notify_one();
        self.committed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use strandline_measure::{Interrupt, noise};

    #[test]
    fn every_acknowledged_record_is_in_the_file_with_its_checksum() {
        let (value, interrupt, mut record) = (noise(100), Interrupt::default(), Vec::new());
        encode(&mut record, &value, crc32c(&value));
        let until = Until::new(Duration::MAX, 20 * 100, &interrupt);
        for producers in [None, Some(Producers::Outstanding(8)), Some(Producers::Threads(4))] {
            let directory = tempfile::tempdir().expect("a directory");
            let path = directory.path().join("file");
            let raw = AppendBaseline::create(&path, 1 << 20, value.len()).expect("a file");
            let window = match producers {
                None => append_inline(&raw, &value, until),
                Some(producers) => append(&raw, producers, &value, until),
            };
            let (window, file) = (window.expect("appends"), std::fs::read(&path).expect("the file"));
            let blocks = file.chunks(BLOCK).filter(|block| block.starts_with(&record));
            let stored = blocks.clone().flat_map(|block| block.chunks(record.len())).filter(|found| *found == record);
            assert_eq!((window.records, blocks.count() as u64), (20, window.commits));
            assert_eq!(stored.count(), 20);
        }
    }
}
