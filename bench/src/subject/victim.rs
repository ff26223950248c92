//! A topic of written segments that a scenario deletes while it measures appends.

use super::Subject;
use anyhow::{Context as _, Result};
use std::path::Path;
use std::time::{Duration, Instant};
use strandline::Topic;
use strandline_measure::{Interrupt, noise};

const TOPIC: &str = "victim";
const VALUE_BYTES: u64 = 256 << 10;

/// Progress is polled at this fraction (1/n) of the time so far. Each poll takes a core from the measured appends.
const POLL_FRACTION: u32 = 50;

/// The segments to remove.
pub struct Victim<'a> {
    subject: &'a Subject,
    bytes: u64,
}

/// The result of a removal.
#[derive(Clone, Copy, Debug)]
pub struct Removed {
    /// Bytes of the files that were recycled or unlinked.
    pub bytes: u64,
    /// The time from the deletion until the removal finished or timed out.
    pub time: Duration,
}

impl Victim<'_> {
    /// Writes segments with `bytes` of payload in total.
    pub fn write<'a>(subject: &'a Subject, bytes: u64, interrupt: &Interrupt) -> Result<Victim<'a>> {
        let logs = subject.logs_of(TOPIC, 1, subject.segment_bytes)?;
        logs[0].fill(&noise(VALUE_BYTES as usize), bytes / VALUE_BYTES, interrupt)?;
        Ok(Victim { subject, bytes: bytes_below(&subject.root)? })
    }

    /// Deletes the topic, and waits until all its files are removed or the timeout expires.
    pub fn remove(self, timeout: Duration) -> Result<Removed> {
        let (topic, started) = (Topic::new(TOPIC).context("cannot name a topic")?, Instant::now());
        self.subject.store.delete_topic(&topic).context("cannot delete a topic")?;
        loop {
            let time = started.elapsed();
            // Blocks are freed when a file is closed, which may be well after it is unlinked. Listing the files at
            // every poll would delay the appends that are measured.
            if self.subject.store.counters().removal.waiting == 0 || time > timeout {
                let left = bytes_below(&self.subject.root)?;
                if left == 0 || time > timeout {
                    return Ok(Removed { bytes: self.bytes.saturating_sub(left), time });
                }
            }
            std::thread::sleep((time / POLL_FRACTION).max(Duration::from_millis(1)));
        }
    }
}

/// The total size of the files in the topic's directories. Files removed during the scan do not count.
fn bytes_below(root: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(root).with_context(|| format!("cannot list {}", root.display()))?.flatten() {
        if entry.file_name().to_string_lossy().starts_with(TOPIC) {
            let files = std::fs::read_dir(entry.path()).into_iter().flatten().flatten();
            bytes += files.filter_map(|file| file.metadata().ok()).map(|found| found.len()).sum::<u64>();
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subject::{config, with_segments_of};

    #[test]
    fn a_victim_is_as_large_as_its_files_and_is_gone_when_it_was_removed() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut config = with_segments_of(config(&directory.path().join("store")), 2 << 20);
        config.spare_bytes_max = 0;
        let subject = Subject::open(config).expect("a store");
        let victim = Victim::write(&subject, 5 << 20, &Interrupt::default()).expect("written");
        let bytes = victim.bytes;
        assert!(bytes >= 6 << 20, "{bytes}");
        let removed = victim.remove(Duration::from_secs(20)).expect("removed");
        assert_eq!((removed.bytes, bytes_below(&subject.root).expect("listed")), (bytes, 0));
        subject.close().expect("closed");
    }
}
