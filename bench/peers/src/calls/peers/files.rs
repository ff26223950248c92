//! Kafka's design at its plainest: one buffered file for each log, a checksum for each batch, and an index in memory.

use crate::calls::workloads::logs::{Batch, Data, EPOCH_MS, Logs, Settings};
use anyhow::{Context as _, Result, ensure};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const READ_BYTES: usize = 256 << 10;
const LENGTH_BYTES: usize = size_of::<u32>();
const CHECKSUM_BYTES: usize = size_of::<u32>();

pub struct Files {
    directory: PathBuf,
    files: Vec<File>,
    data: Data,
    /// The timestamp of each batch, which is the same in every log.
    timestamps: Vec<i64>,
}

/// Appends each record, after its length.
pub fn encode(batch: Batch<'_>, bytes: &mut Vec<u8>) {
    bytes.reserve(batch.values.len() + LENGTH_BYTES * batch.records().len());
    for value in batch.records() {
        bytes.extend((value.len() as u32).to_le_bytes());
        bytes.extend(value);
    }
}

pub fn decode(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = u32::from_le_bytes(bytes.split_off(..LENGTH_BYTES)?.try_into().ok()?);
        bytes.split_off(..length as usize)
    })
}

/// A frame is a batch's records, followed by their checksum.
fn write_frame(mut file: &File, batch: Batch<'_>) -> Result<()> {
    let mut bytes = Vec::new();
    encode(batch, &mut bytes);
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    Ok(file.write_all(&bytes)?)
}

fn records_of(frame: &[u8]) -> Result<impl Iterator<Item = &[u8]>> {
    let (records, checksum) = frame.split_last_chunk().context("a batch is cut off")?;
    ensure!(crc32fast::hash(records) == u32::from_le_bytes(*checksum), "a batch is corrupt");
    Ok(decode(records))
}

impl Files {
    fn frame_bytes(&self) -> usize {
        self.data.batch * (LENGTH_BYTES + self.data.record_bytes) + CHECKSUM_BYTES
    }

    fn topic_directory(&self, topic: usize) -> PathBuf {
        self.directory.join(format!("topic-{topic}"))
    }
}

impl Logs for Files {
    fn open(directory: &Path, settings: Settings) -> Result<Files> {
        let data = settings.data;
        fs::create_dir_all(directory)?;
        let mut files = Vec::new();
        for log in 0..data.logs {
            files.push(File::options().create(true).append(true).read(true).open(directory.join(log.to_string()))?);
        }
        Ok(Files { directory: directory.into(), files, data, timestamps: (EPOCH_MS..).take(data.batches()).collect() })
    }

    fn append(&self, log: usize, batch: Batch<'_>) -> Result<()> {
        write_frame(&self.files[log], batch)?;
        Ok(self.files[log].sync_data()?)
    }

    /// **Not durable.** Only a fill may use it.
    async fn append_async(&self, log: usize, batch: Batch<'_>) -> Result<()> {
        write_frame(&self.files[log], batch)
    }

    fn create(&self, topic: usize, batch: Batch<'_>) -> Result<()> {
        let directory = self.topic_directory(topic);
        fs::create_dir(&directory)?;
        let file = File::create(directory.join("0"))?;
        write_frame(&file, batch)?;
        // These protect the batch, the file's name and the directory's name.
        file.sync_all()?;
        File::open(directory)?.sync_all()?;
        File::open(&self.directory)?.sync_all()?;
        Ok(())
    }

    fn created_records(&self, topic: usize) -> Result<usize> {
        let frame = fs::read(self.topic_directory(topic).join("0"))?;
        Ok(records_of(&frame)?.count())
    }

    fn scan(&self, log: usize, mut visit: impl FnMut(&[u8]) -> bool) -> Result<()> {
        let mut buffer = vec![0; READ_BYTES.next_multiple_of(self.frame_bytes())];
        let mut position = 0;
        while let length @ 1.. = self.files[log].read_at(&mut buffer, position)? {
            position += length as u64;
            for frame in buffer[..length].chunks(self.frame_bytes()) {
                if !records_of(frame)?.all(&mut visit) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn read(&self, log: usize, offset: usize, visit: impl FnOnce(&[u8])) -> Result<()> {
        let mut frame = vec![0; self.frame_bytes()];
        self.files[log].read_exact_at(&mut frame, (offset / self.data.batch * self.frame_bytes()) as u64)?;
        visit(records_of(&frame)?.nth(offset % self.data.batch).context("a record is missing")?);
        Ok(())
    }

    fn offset_at(&self, _log: usize, timestamp_ms: i64) -> Result<usize> {
        Ok(self.timestamps.partition_point(|own| *own < timestamp_ms) * self.data.batch)
    }
}
