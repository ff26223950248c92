//! Shows a view the batches that are only in a journal, as if they had been written back.

use crate::format::journal::{Entry, FRAME_HEADER_BYTES};
use crate::id::{Cut, StoreId, Uid};
use crate::journal::file::{self, JournalFile, Kind};
use crate::journal::patch::{self, Patch, Target};
use crate::journal::scan::{Scanned, Scanner};
use crate::manifest::state::State;
use crate::segment::source::SegmentSource;
use std::collections::BTreeMap;
use strandline_disk::reader::ReadDisk;
use strandline_disk::{DiskError, Name, OpenFile, Position, Verb};

/// Less than the whole ring that replay searches, because every [`super::View::read`] pays for it.
const SEARCH_BYTES: u64 = 16 << 20;

/// Where the journals have each segment's batches.
#[derive(Debug, Default)]
pub struct JournalIndex {
    files: Vec<JournalFile>,
    targets: BTreeMap<Uid, Target>,
    /// With the file's index, and the position in it.
    entries: BTreeMap<Uid, Vec<(usize, Position, Entry)>>,
    durable_ends: BTreeMap<Uid, Cut>,
}

impl JournalIndex {
    /// Scans the journals, and adds any corruption to `damage`.
    pub async fn build(
        disk: &ReadDisk,
        store: StoreId,
        state: &State,
        damage: &mut Vec<String>,
    ) -> Result<JournalIndex, DiskError> {
        let mut index = JournalIndex { targets: patch::targets(state), ..JournalIndex::default() };
        if index.targets.is_empty() {
            return Ok(index);
        }
        for (_, name) in file::list(disk).await?.into_iter().filter(|(kind, _)| *kind != Kind::New) {
            match file::open(disk, store, &name, OpenFile::ToRead).await {
                Ok(Some(journal)) => damage.extend(index.scan(disk, &name, journal).await?),
                Ok(None) => damage.push(format!("both headers of journal/{name} are invalid")),
                Err(error) if error.is_absent() => {}
                Err(error) if error.verb == Verb::Read => damage.push(error.to_string()),
                Err(error) => return Err(error),
            }
        }
        Ok(index)
    }

    /// Indexes one journal, and describes its damage if it has any.
    async fn scan(
        &mut self,
        disk: &ReadDisk,
        name: &Name,
        mut journal: JournalFile,
    ) -> Result<Option<String>, DiskError> {
        let first = journal.header;
        loop {
            let mut scanner = Scanner::new(disk, &journal, SEARCH_BYTES);
            while let Some(scanned) = scanner.next().await? {
                self.add(&scanned);
            }
            let reopened = file::open(disk, first.store, name, OpenFile::ToRead).await;
            let now = reopened.ok().flatten().map(|journal| journal.header);
            // A live store may have overtaken the scan. After a whole lap, all that preceded the scan is written back.
            let ahead = scanner.lsn().saturating_add(1)..first.tail.saturating_add(first.capacity);
            if let Some(now) = now.filter(|now| now.salt == first.salt && ahead.contains(&now.tail)) {
                journal.header = now;
                continue;
            }
            let damage = scanner
                .corrupt_at
                .map(|position| format!("journal/{name} has a corrupt frame at {position}"))
                .or(scanner.unreadable_end.map(|error| error.to_string()))
                .or(journal.is_truncated().then(|| format!("journal/{name} is truncated")))
                .filter(|_| now == Some(journal.header)); // Otherwise frames may have been overwritten during the scan.
            self.files.push(journal);
            return Ok(damage);
        }
    }

    fn add(&mut self, scanned: &Scanned<'_>) {
        let mut at = scanned.position.plus(FRAME_HEADER_BYTES);
        for (entry, _) in scanned.frame.entries() {
            match self.targets.get(&entry.uid).is_some_and(|target| target.accepts(&entry)) {
                false => {}
                true if entry.length > 0 => {
                    self.entries.entry(entry.uid).or_default().push((self.files.len(), at, entry))
                }
                true => {
                    let known = self.durable_ends.entry(entry.uid).or_default();
                    *known = Cut { end: known.end.max(entry.end), epoch: entry.epoch };
                }
            }
            at = at.plus(entry.length);
        }
    }

    /// How far a segment is known to have been durable.
    pub fn durable_end(&self, uid: Uid) -> Option<Cut> {
        self.durable_ends.get(&uid).copied()
    }

    /// Reads a segment's journalled batches. Any that were overwritten since the scan are in the segment by now.
    pub async fn load(&self, disk: &ReadDisk, uid: Uid) -> Result<Patch, DiskError> {
        let mut patch = Patch::default();
        for (file, at, entry) in self.entries.get(&uid).into_iter().flatten() {
            if let (Some(JournalFile { file, header }), Some(target)) = (self.files.get(*file), self.targets.get(&uid))
            {
                patch.add(
                    header,
                    target,
                    (entry, &SegmentSource::new(disk, file).read(*at..at.plus(entry.length)).await?),
                    false,
                );
            }
        }
        Ok(patch)
    }
}
