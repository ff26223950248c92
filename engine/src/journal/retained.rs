//! Journals that an open had to keep because their batches could not be written to some segment. They also hold the
//! records of other logs, so `erase_within` reduces them to the batches that are still needed.

use super::file::{self, Kind};
use super::rescue::RescueWriter;
use super::scan::FrameScanner;
use crate::id::{LogId, StoreId, Uid};
use crate::manifest::state::State;
use antidote::{Mutex, MutexGuard};
use std::collections::{BTreeMap, HashMap, HashSet};
use strandline_disk::{Disk, DiskError, Errno, Name, OpenFile, OperationKind};

#[derive(Debug, Default)]
pub(crate) struct Retained(Mutex<Files>);

#[derive(Debug, Default)]
struct Files {
    /// The segments that still need these journals. This only shrinks.
    needed: HashMap<Uid, LogId>,
    /// Each file, and how many segments needed it when it was last reduced.
    names: Vec<(Name, Option<usize>)>,
}

impl Retained {
    fn lock(&self) -> MutexGuard<'_, Files> {
        self.0.lock()
    }

    pub(crate) fn set(&self, names: Vec<Name>, needed: impl Iterator<Item = Uid>, state: &State) {
        let mut targets = if names.is_empty() { BTreeMap::new() } else { super::patch::targets(state) };
        let needed = needed.filter_map(|uid| Some((uid, targets.remove(&uid)?.id.log))).collect();
        *self.lock() = Files { needed, names: names.into_iter().map(|name| (name, None)).collect() };
    }

    /// Call it once the log's deletion is durable.
    pub(crate) fn forget_log(&self, log: &LogId) {
        self.lock().needed.retain(|_, other| other != log);
    }

    pub(crate) fn forget_segment(&self, uid: Uid) {
        self.lock().needed.remove(&uid);
    }

    /// Rewrites or removes the files that may hold batches which nothing needs. A failed one is left for the next call.
    pub(crate) async fn erase<D: Disk>(&self, disk: &D, store: StoreId) -> Result<(), DiskError> {
        let (needed, names) = {
            let files = self.lock();
            (HashSet::from_iter(files.needed.keys().copied()), files.names.clone())
        };
        let mut result = Ok(());
        for (name, _) in names.into_iter().filter(|(_, count)| *count != Some(needed.len())) {
            result = result.and(self.reduce(disk, store, &name, &needed).await);
        }
        result
    }

    async fn reduce<D: Disk>(
        &self,
        disk: &D,
        store: StoreId,
        name: &Name,
        needed: &HashSet<Uid>,
    ) -> Result<(), DiskError> {
        let journal = match needed.is_empty() {
            true => None,
            false => file::open(disk, store, name, OpenFile::ToRead)
                .await
                .or_else(|error| if error.is_absent() { Ok(None) } else { Err(error) })?,
        };
        // Without a valid header nothing of it can be replayed.
        if let Some(journal) = journal {
            let mut copied = 0;
            let copy = async |file: &_| {
                let mut scanner = FrameScanner::new(disk, &journal, journal.header.capacity);
                let mut writer = RescueWriter::new(disk, file, journal.header);
                while let Some(scanned) = scanner.next().await? {
                    for (entry, data) in scanned.frame.entries().filter(|(entry, _)| needed.contains(&entry.uid)) {
                        writer.push(entry, |space| space.copy_from_slice(data)).await?;
                        copied += usize::from(entry.verifies(data, journal.header.store_incarnation));
                    }
                }
                scanner.unreadable_end.map_or(Ok(()), Err)?;
                writer.finish().await
            };
            // Durable before the original is removed.
            let reduced = file::create(disk, Kind::Rescue, copy).await?;
            // A failed flush of another file may have dropped these writes.
            let found = intact_entries(disk, store, &reduced).await;
            if found != Ok(copied) {
                file::remove(disk, &reduced).await;
                return found.and(Err(DiskError::new(OperationKind::Read, reduced.as_str(), Errno::IO)));
            }
            self.lock().names.push((reduced, Some(needed.len())));
        }
        file::erase(disk, name).await?;
        self.lock().names.retain(|(other, _)| other != name);
        Ok(())
    }
}

async fn intact_entries<D: Disk>(disk: &D, store: StoreId, name: &Name) -> Result<usize, DiskError> {
    let Some(journal) = file::open(disk, store, name, OpenFile::ToRead).await? else { return Ok(0) };
    let (mut scanner, mut count) = (FrameScanner::new(disk, &journal, journal.header.capacity), 0);
    while let Some(scanned) = scanner.next().await? {
        count += scanned
            .frame
            .entries()
            .filter(|(entry, data)| entry.verifies(data, journal.header.store_incarnation))
            .count();
    }
    Ok(count)
}
