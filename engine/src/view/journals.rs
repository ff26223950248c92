//! Shows a view the batches that are only in a journal, as if they had been written back.

use crate::format::journal::Entry;
use crate::id::{Cut, StoreId, Uid};
use crate::journal::file::{self, JournalFile, Kind};
use crate::journal::patch::{Patch, Target};
use crate::journal::scan::{FrameScanner, ScannedFrame};
use crate::segment::source::SegmentSource;
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use strandline_disk::reader::ReadDisk;
use strandline_disk::{DiskError, Name, OpenFile, OperationKind, Position};

/// Less than the whole ring that replay searches, because every [`super::View::read`] pays for it.
const SEARCH_BYTES: u64 = 16 << 20;

/// Where the journals have each segment's batches.
#[derive(Debug, Default)]
pub(crate) struct JournalIndex {
    files: Vec<JournalFile>,
    targets: Rc<BTreeMap<Uid, Target>>,
    /// Each segment's journal entries, with the index in `files` and the position in that file.
    entries: HashMap<Uid, Vec<(usize, Position, Entry)>>,
    durable_ends: HashMap<Uid, Cut>,
}

impl JournalIndex {
    /// Scans the journals, and adds any corruption to `damage`.
    pub(crate) async fn build(
        disk: &ReadDisk,
        store: StoreId,
        targets: Rc<BTreeMap<Uid, Target>>,
        damage: &mut Vec<String>,
    ) -> Result<JournalIndex, DiskError> {
        let mut index = JournalIndex { targets, ..JournalIndex::default() };
        if index.targets.is_empty() {
            return Ok(index);
        }
        // Journals first, then the files that a live store moves their batches to.
        for wanted in [Kind::Ring, Kind::Rescue] {
            for (_, name) in file::list(disk).await?.into_iter().filter(|(kind, _)| *kind == wanted) {
                match file::open(disk, store, &name, OpenFile::ToRead).await {
                    Ok(Some(journal)) => damage.extend(index.scan(disk, &name, journal).await?),
                    Ok(None) => damage.push(format!("both headers of journal/{name} are invalid")),
                    Err(error) if error.is_absent() => {}
                    Err(error) if error.kind == OperationKind::Read => damage.push(error.to_string()),
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(index)
    }

    /// A new index, if batches that have left a journal may be in a spill file instead of their segment.
    pub(crate) async fn refresh(&self, disk: &ReadDisk, store: StoreId) -> Result<Option<JournalIndex>, DiskError> {
        if file::list(disk).await?.iter().all(|(kind, _)| *kind != Kind::Rescue) {
            return Ok(None);
        }
        JournalIndex::build(disk, store, self.targets.clone(), &mut Vec::new()).await.map(Some)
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
            let mut scanner = FrameScanner::new(disk, &journal, SEARCH_BYTES);
            while let Some(scanned) = scanner.next().await? {
                self.add(&scanned);
            }
            let reopened = file::open(disk, first.store, name, OpenFile::ToRead).await;
            let now = reopened.ok().flatten().map(|journal| journal.header);
            // A live store may have overtaken the scan. If it did by a whole lap of the ring, all earlier batches are
            // written back.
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

    fn add(&mut self, scanned: &ScannedFrame<'_>) {
        for (at, entry, _) in scanned.entries() {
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
        }
    }

    /// How far a segment is known to have been durable.
    pub(crate) fn durable_end(&self, uid: Uid) -> Option<Cut> {
        self.durable_ends.get(&uid).copied()
    }

    /// Reads a segment's journalled batches. Also returns false if some have left the journal since the scan.
    pub(crate) async fn load(&self, disk: &ReadDisk, uid: Uid) -> Result<(Vec<(Position, Vec<u8>)>, bool), DiskError> {
        let mut contents = Vec::new();
        let (mut patch, mut is_current) = (Patch::default(), true);
        for (file, at, entry) in self.entries.get(&uid).into_iter().flatten() {
            if let (Some(JournalFile { file, header }), Some(target)) = (self.files.get(*file), self.targets.get(&uid))
            {
                let data = SegmentSource::new(disk, file).read(*at..at.plus(entry.length)).await?;
                let is_intact = entry.verifies(&data, header.store_incarnation);
                patch.add(&mut contents, header, target, (entry, &data), is_intact);
                is_current &= is_intact;
            }
        }
        Ok((patch.to_ranges(&contents), is_current))
    }
}
