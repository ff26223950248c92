//! Detects the store's background operations by polling its counters and file headers.

use crate::operation::{Operation, Span};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use strandline::Counters;
use strandline::format::block::BLOCK_BYTES;
use strandline::format::journal::JournalHeader;
use strandline::format::manifest::RegionHeader;
use strandline::layout::{JOURNAL_DIRECTORY, MANIFEST_DIRECTORY};

/// How often each background operation was seen.
type Counted = [(Operation, u64); 4];

#[derive(Debug)]
pub(crate) struct Watch {
    /// One copy of the manifest, and where its two regions start.
    manifest: File,
    starts: [u64; 2],
    first_sequence: u64,
    /// Each journal, with its header as last seen.
    journals: Vec<(File, JournalHeader)>,
    checkpoints: u64,
    last: Counted,
    /// The disk's event count before the previous poll.
    since: u64,
    spans: Vec<Span>,
}

impl Watch {
    /// Watches the store that was just opened at `root`.
    pub(crate) fn new(root: &Path) -> std::io::Result<Watch> {
        let none = || std::io::Error::from(std::io::ErrorKind::NotFound);
        let copy = std::fs::read_dir(root.join(MANIFEST_DIRECTORY))?.next().ok_or_else(none)??;
        let manifest = File::open(copy.path())?;
        let starts = [0, manifest.metadata()?.len() / 2];
        let last =
            [(Operation::Roll, 0), (Operation::Recycle, 0), (Operation::Snapshot, 0), (Operation::Checkpoint, 0)];
        let mut journals = Vec::new();
        for entry in std::fs::read_dir(root.join(JOURNAL_DIRECTORY)).into_iter().flatten() {
            let file = File::open(entry?.path())?;
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random)?; // Keeps frames out of the page cache.
            journals.push((file, JournalHeader::default()));
        }
        let mut watch =
            Watch { manifest, starts, first_sequence: 0, journals, checkpoints: 0, last, since: 0, spans: Vec::new() };
        watch.first_sequence = watch.region_sequence();
        Ok(watch)
    }

    /// The sequence number of the manifest's current region.
    fn region_sequence(&self) -> u64 {
        let header = |start: u64| {
            let mut bytes = [0; BLOCK_BYTES];
            self.manifest.read_exact_at(&mut bytes, start).ok()?;
            RegionHeader::decode(&bytes).ok()
        };
        self.starts.into_iter().filter_map(header).map(|header| header.sequence).max().unwrap_or(0)
    }

    pub(crate) fn has_journal(&self) -> bool {
        !self.journals.is_empty()
    }

    /// How often the journals have wrapped.
    pub(crate) fn laps(&self) -> u64 {
        self.journals.iter().filter_map(|(_, header)| header.tail.checked_div(header.capacity)).sum()
    }

    fn count_checkpoints(&mut self) -> u64 {
        let mut bytes = [0; BLOCK_BYTES];
        for (file, last) in &mut self.journals {
            if let Some(header) = file.read_exact_at(&mut bytes, 0).ok().and_then(|()| JournalHeader::decode(&bytes)) {
                self.checkpoints += u64::from(header.tail > last.tail);
                *last = header;
            }
        }
        self.checkpoints
    }

    /// Polls once. `before` and `after` are the disk's event counts before and after `counters` was read.
    pub(crate) fn poll(&mut self, before: u64, counters: &Counters, after: u64) {
        let snapshots = self.region_sequence().saturating_sub(self.first_sequence);
        let now = [
            (Operation::Roll, counters.rolls),
            (Operation::Recycle, counters.reused),
            (Operation::Snapshot, snapshots),
            (Operation::Checkpoint, self.count_checkpoints()),
        ];
        for ((operation, was), (_, is)) in self.last.into_iter().zip(now) {
            if is > was {
                self.spans.push(Span { operation, begun: self.since, responded: after });
            }
        }
        (self.last, self.since) = (now, before);
    }

    /// Returns how often each operation was seen, and when.
    pub(crate) fn end(self) -> (Counted, Vec<Span>) {
        (self.last, self.spans)
    }
}
