//! Raw I/O baselines, which use a bare ring on their own files and run between the measurements of the store.
//!
//! A machine's performance varies from second to second, so only alternating measurements are comparable.

use crate::paced::Schedule;
use anyhow::Result;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use strandline::format::checksum::crc32c;
use strandline_disk::bare::{BareRing, Shape};
use strandline_disk::{BLOCK, DiskError};
use strandline_measure::{Interrupt, Window, workdir};

/// The size of the file that durable writes wrap around in. It equals the default segment size.
pub(crate) const APPEND_FILE_BYTES: u64 = 64 << 20;

/// No baseline write is larger than the largest commit.
const APPEND_BLOCK_BYTES_MAX: usize = 4 << 20;

/// The size of each file in the many-files baseline. It is small because there are many, and writes wrap around.
const ROUND_FILE_BYTES: u64 = 256 << 10;

/// Records for the report which limits of the host affected this ring.
fn with_limits_recorded(ring: BareRing) -> BareRing {
    crate::limits::note_baseline(&ring);
    ring
}

/// Durable sequential writes, by default around a prewritten file.
pub(crate) struct AppendBaseline {
    ring: BareRing,
    path: PathBuf,
    length: u64,
    shape: Shape,
    payload: Payload,
    next: u64,
    wraps: bool,
}

/// The payload that each baseline write represents.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Payload {
    /// Payload bytes.
    pub bytes: f64,
    /// Records.
    pub records: f64,
}

impl AppendBaseline {
    /// Prewrites a file of `length` bytes. Writes start with one in flight and one record each, padded to whole blocks.
    pub(crate) fn create(path: &Path, length: u64, record_bytes: usize) -> Result<AppendBaseline, DiskError> {
        let shape = Shape { block: record_bytes.next_multiple_of(BLOCK), depth: 1 };
        let ring = with_limits_recorded(BareRing::create(path, length, shape)?);
        let payload = Payload { bytes: record_bytes as f64, records: 1.0 };
        Ok(AppendBaseline { ring, path: path.to_owned(), length, shape, payload, next: 0, wraps: true })
    }

    /// From now on each write is as large as `payload` in whole blocks, and `depth` of them are in flight.
    pub(crate) fn reshape(&mut self, payload: Payload, depth: usize) -> Result<(), DiskError> {
        let bytes = (payload.bytes.max(1.0).ceil() as usize).next_multiple_of(BLOCK);
        let shape = Shape { block: bytes.min(APPEND_BLOCK_BYTES_MAX), depth };
        if shape != self.shape {
            self.ring = with_limits_recorded(BareRing::reopen(&self.path, shape)?);
        }
        (self.shape, self.payload, self.next) = (shape, payload, 0);
        Ok(())
    }

    /// Switches to a new fallocated file. It is written only once, so a window ends when it is full.
    pub(crate) fn use_new_file(&mut self, path: PathBuf, length: u64) -> Result<()> {
        workdir::allocate(&path, length)?;
        self.ring = with_limits_recorded(BareRing::reopen(&path, self.shape)?);
        (self.path, self.length, self.next, self.wraps) = (path, length, 0, false);
        Ok(())
    }

    /// Opens the file for synchronous writes, direct where possible. Also returns its length.
    pub(crate) fn durable_file(&self) -> Result<(std::fs::File, u64)> {
        use rustix::fs::{Mode, OFlags};
        let open = |flags| rustix::fs::open(&self.path, OFlags::WRONLY | OFlags::DSYNC | flags, Mode::empty());
        Ok((open(OFlags::DIRECT).or_else(|_| open(OFlags::empty()))?.into(), self.length))
    }

    /// Runs group commit on a schedule. Each durable write includes all due records, and latency counts from the due
    /// time.
    pub(crate) fn open_loop(&self, schedule: Schedule<'_>) -> Result<Window> {
        self.open_loop_in(Window::new(), schedule)
    }

    pub(crate) fn open_loop_in(&self, mut window: Window, schedule: Schedule<'_>) -> Result<Window> {
        let Schedule { rate, count, bytes, interrupt } = schedule;
        let ((file, _), write_bytes_max) = (self.durable_file()?, bytes.max(APPEND_BLOCK_BYTES_MAX));
        let memory = strandline_measure::noise(write_bytes_max + 2 * BLOCK);
        let aligned = &memory[memory.as_ptr().align_offset(BLOCK)..];
        window.timed(|window| {
            let (started, mut position) = (Instant::now(), 0);
            while window.records < count && !interrupt.is_set() {
                let due = (started.elapsed().as_secs_f64() * rate) as u64 + 1;
                let records = window.records..due.min(count).min(window.records + (write_bytes_max / bytes) as u64);
                let length = ((records.end - records.start) as usize * bytes).next_multiple_of(BLOCK);
                position = if position + length as u64 > self.length { 0 } else { position };
                std::os::unix::fs::FileExt::write_all_at(&file, &aligned[..length], position)?;
                (position, window.commits) = (position + length as u64, window.commits + u64::from(length > 0));
                for record in records {
                    window.completed(started + Duration::from_secs_f64(record as f64 / rate), 1, bytes as u64);
                }
            }
            interrupt.check()
        })?;
        Ok(window)
    }

    /// Writes for `time`.
    pub(crate) fn window(&mut self, time: Duration, interrupt: &Interrupt) -> Result<Window, DiskError> {
        let mut window = Window::new();
        let AppendBaseline { ring, length, shape, payload, next, wraps, .. } = self;
        let block = shape.block as u64;
        window.timed(|window| {
            let end = Instant::now() + time;
            let positions = std::iter::from_fn(|| {
                let position = *next;
                *next = if *wraps && position + 2 * block > *length { 0 } else { position + block };
                (position + block <= *length && Instant::now() < end && !interrupt.is_set()).then_some(position)
            });
            let tally = ring.write_loop(positions, |latency| window.took(latency))?;
            let of_all = |of_one: f64| (tally.transfers as f64 * of_one).round() as u64;
            (window.records, window.bytes) = (of_all(payload.records), of_all(payload.bytes));
            (window.commits, window.enters) = (tally.transfers, tally.enters);
            Ok(())
        })?;
        Ok(window)
    }
}

/// Writes one block to each of many files per round, like a store with that many logs.
pub(crate) struct ManyFilesBaseline {
    ring: BareRing,
    files: u64,
    next: u64,
}

impl ManyFilesBaseline {
    /// Creates and prewrites the files in `directory`.
    pub(crate) fn create(directory: &Path, files: usize) -> Result<ManyFilesBaseline, DiskError> {
        let paths: Vec<PathBuf> = (0..files).map(|file| directory.join(format!("baseline-{file}"))).collect();
        let ring = with_limits_recorded(BareRing::create_many(
            &paths,
            ROUND_FILE_BYTES,
            Shape { block: BLOCK, depth: files },
        )?);
        Ok(ManyFilesBaseline { ring, files: files as u64, next: 0 })
    }

    /// Writes to all files repeatedly for `time`. If `durable`, each write is synced individually; otherwise none is.
    pub(crate) fn window(&mut self, time: Duration, durable: bool, interrupt: &Interrupt) -> Result<Window, DiskError> {
        let mut window = Window::new();
        window.timed(|window| {
            let end = Instant::now() + time;
            loop {
                let started = Instant::now();
                if started >= end || interrupt.is_set() {
                    return Ok(());
                }
                self.ring.write_round(self.next, durable)?;
                window.took(started.elapsed());
                window.records += self.files;
                window.bytes += self.files * BLOCK as u64;
                self.next = (self.next + BLOCK as u64) % ROUND_FILE_BYTES;
            }
        })?;
        Ok(window)
    }
}

/// Reads of one size, a fixed number of them in flight.
pub(crate) struct ReadBaseline {
    ring: BareRing,
    shape: Shape,
    record_bytes: u64,
}

impl ReadBaseline {
    /// Creates a file of `length` bytes to read from.
    pub(crate) fn create(path: &Path, length: u64, shape: Shape, record_bytes: u64) -> Result<ReadBaseline, DiskError> {
        // Reopen the file read-only after writing it, as the store does.
        drop(BareRing::create(path, length, shape)?);
        ReadBaseline::open(path, shape, record_bytes)
    }

    /// Opens an existing file. `record_bytes` is the size that counts as one record.
    pub(crate) fn open(path: &Path, shape: Shape, record_bytes: u64) -> Result<ReadBaseline, DiskError> {
        Ok(ReadBaseline { ring: with_limits_recorded(BareRing::open(path, shape)?), shape, record_bytes })
    }

    /// Reads a block at each of `positions` and adds them to `window`.
    pub(crate) fn read_raw(
        &mut self,
        window: &mut Window,
        positions: impl Iterator<Item = u64>,
    ) -> Result<(), DiskError> {
        self.read(window, positions, |_| {})
    }

    /// Like [`ReadBaseline::read_raw`], but checksums every record, as the store must.
    pub(crate) fn verify(
        &mut self,
        window: &mut Window,
        positions: impl Iterator<Item = u64>,
    ) -> Result<(), DiskError> {
        let record_bytes = self.record_bytes as usize;
        self.read(window, positions, |block| {
            block.chunks(record_bytes).for_each(|record| _ = std::hint::black_box(crc32c(record)));
        })
    }

    fn read(
        &mut self,
        window: &mut Window,
        positions: impl Iterator<Item = u64>,
        inspect: impl FnMut(&[u8]),
    ) -> Result<(), DiskError> {
        let ReadBaseline { ring, shape, record_bytes } = self;
        window.timed(|window| {
            let tally = ring.inspect_loop(positions, inspect, |latency| window.took(latency))?;
            let bytes = tally.transfers * shape.block as u64;
            window.bytes += bytes;
            window.records += bytes / *record_bytes;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{self, Metric};

    #[test]
    fn a_baseline_writes_for_its_time_and_counts_one_call_per_write() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut baseline =
            AppendBaseline::create(&directory.path().join("file"), 8 << 20, 1 << 10).expect("a baseline");
        let window = baseline.window(Duration::from_millis(20), &Interrupt::default()).expect("writes");
        assert!(window.records > 0);
        assert_eq!(window.bytes, window.records << 10);
        let calls = (baseline.ring.backend() == strandline::Backend::Uring).then_some(&1.0);
        assert_eq!(metrics::figures(&window).get(&Metric::SyscallsPerCommit), calls);
    }

    #[test]
    fn a_baseline_counts_every_record_of_a_write() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut baseline =
            AppendBaseline::create(&directory.path().join("file"), 8 << 20, 1 << 10).expect("a baseline");
        baseline.reshape(Payload { bytes: 51_200.0, records: 50.0 }, 2).expect("a shape");
        assert_eq!(baseline.shape, Shape { block: 52 << 10, depth: 2 });
        let window = baseline.window(Duration::from_millis(20), &Interrupt::default()).expect("writes");
        assert!(window.commits > 1);
        assert_eq!((window.records, window.bytes), (50 * window.commits, 51_200 * window.commits));
    }

    #[test]
    fn a_new_file_is_never_overwritten() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut baseline =
            AppendBaseline::create(&directory.path().join("old"), 1 << 20, 64 << 10).expect("a baseline");
        baseline.use_new_file(directory.path().join("new"), 256 << 10).expect("a file");
        let window = baseline.window(Duration::from_secs(10), &Interrupt::default()).expect("writes");
        assert_eq!(window.bytes, 256 << 10);
    }

    #[test]
    fn a_round_counts_a_write_per_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut baseline = ManyFilesBaseline::create(directory.path(), 3).expect("a baseline");
        for durable in [false, true] {
            let window = baseline.window(Duration::from_millis(20), durable, &Interrupt::default()).expect("rounds");
            assert_eq!(window.records, 3 * window.latency().len());
        }
    }

    #[test]
    fn a_read_baseline_counts_what_it_reads() {
        let directory = tempfile::tempdir().expect("a directory");
        let shape = Shape { block: 1 << 20, depth: 2 };
        let mut baseline = ReadBaseline::create(&directory.path().join("file"), 4 << 20, shape, 16 << 10).expect("one");
        let mut window = Window::new();
        for half in [0..2, 2..4] {
            baseline.read_raw(&mut window, half.map(|block| block << 20)).expect("reads");
        }
        assert_eq!((window.bytes, window.records), (4 << 20, 256));
    }
}
