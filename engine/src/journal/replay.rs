//! Copies journalled batches into their segments when a store opens, before any segment is scanned.

use super::extents;
use super::file::{self, JournalFile, Kind};
use super::patch::{self, Patch, Target};
use super::scan::FrameScanner;
use crate::config::{CheckedConfig, sabotaged};
use crate::format::journal::Entry;
use crate::id::{Offset, StoreId, Uid};
use crate::manifest::state::State;
use crate::outlined::{self, boxed};
use crate::segment::checkpoint::Saved;
use crate::segment::source::{SegmentSource, open_file};
use futures_util::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, hash_map};
use strandline_disk::{Disk, DiskError, Name, OpenFile, OperationKind, Position, transfer};

/// How many segments are written concurrently.
const CONCURRENCY: usize = 16;

/// What log recovery needs to know after replay.
#[derive(Debug, Default)]
pub(crate) struct Replayed {
    /// How far each segment is known to have been durable.
    pub durable_ends: HashMap<Uid, Offset>,
    /// Segments that may lack acknowledged batches. Their journals are kept for the next open.
    pub failed: BTreeMap<Uid, DiskError>,
    /// Segments whose files it has synced, after which their scans have nothing to make durable.
    pub synced: HashSet<Uid>,
    /// The checkpointed indexes of unsealed segments.
    pub indexes: HashMap<Uid, Saved>,
    /// Journals that the shards can reuse.
    pub reusable: Vec<Name>,
    /// Files that can be removed once the manifest no longer lists them.
    pub unused: Vec<Name>,
    /// Journals that were not fully replayed.
    pub kept: Vec<Name>,
    pub damage: Vec<String>,
    pub warnings: Vec<String>,
}

impl Replayed {
    /// Fails every target segment, since any may have batches in an unreadable journal. If its log accepted new
    /// appends, a later replay would overwrite them.
    fn fail_all(&mut self, targets: &BTreeMap<Uid, Target>, error: &DiskError) {
        self.failed.extend(targets.keys().map(|uid| (*uid, error.clone())));
        self.damage.push(format!(
            "cannot replay a journal: {error}. Logs that may need it reject appends until it is readable; deleting \
             the file discards their latest appends"
        ));
    }
}

/// Replays every journal, whichever shard wrote it.
pub(crate) async fn replay<D: Disk>(
    disk: &D,
    config: &CheckedConfig,
    store: StoreId,
    state: &State,
) -> Result<Replayed, DiskError> {
    let (targets, mut outcome) = (patch::targets(state), Replayed::default());
    for (kind, name) in file::list(disk).await? {
        let is_needed = kind != Kind::New
            && !targets.is_empty()
            && match file::open(disk, store, &name, OpenFile::ToRead).await {
                Ok(Some(journal)) => loop {
                    let mut pass = Pass {
                        disk,
                        config,
                        targets: &targets,
                        outcome: &mut outcome,
                        contents: Vec::new(),
                        is_incomplete: false,
                        flush_failed: false,
                    };
                    pass.run(&journal).await?;
                    // A failed flush may have dropped writes to the other segments too. The next pass leaves out its file.
                    if !pass.flush_failed {
                        break pass.is_incomplete;
                    }
                },
                Ok(None) => {
                    outcome.damage.push(format!(
                        "both headers of journal/{name} are invalid: unless the store was closed cleanly, its latest \
                         appends are lost. Delete the file to clear this report"
                    ));
                    true
                }
                Err(error) if error.kind == OperationKind::Read => {
                    outcome.fail_all(&targets, &error);
                    true
                }
                Err(error) => return Err(error),
            };
        if is_needed {
            outcome.warnings.push(format!("journal/{name} was not fully replayed and is kept for the next open"));
            outcome.kept.push(name);
        } else if kind == Kind::Ring && config.wants_journal() && outcome.reusable.len() < config.shards {
            outcome.reusable.push(name);
        } else {
            outcome.unused.push(name);
        }
    }
    outcome.damage.dedup();
    Ok(outcome)
}

/// One pass over one journal.
struct Pass<'a, D> {
    disk: &'a D,
    config: &'a CheckedConfig,
    targets: &'a BTreeMap<Uid, Target>,
    outcome: &'a mut Replayed,
    /// The bytes of the patches. Reusing one buffer saves most page faults.
    contents: Vec<u8>,
    is_incomplete: bool,
    flush_failed: bool,
}

/// What a pass has found for one segment.
struct Found<'a> {
    target: &'a Target,
    end: Offset,
    patch: Patch,
}

fn take_patches(found: &mut HashMap<Uid, Found<'_>>) -> BTreeMap<Uid, Patch> {
    let mut patches = BTreeMap::new();
    for (uid, found) in found {
        if !found.patch.is_empty() {
            patches.insert(*uid, std::mem::take(&mut found.patch));
        }
    }
    patches
}

impl<'a, D: Disk> Pass<'a, D> {
    /// The segment that an entry applies to, if any.
    fn find<'m>(&self, found: &'m mut HashMap<Uid, Found<'a>>, entry: &Entry) -> Option<&'m mut Found<'a>> {
        let applies = |target: &Target| target.accepts(entry) || sabotaged!(self.config, ReplayIgnoresTruncation);
        match found.entry(entry.uid) {
            hash_map::Entry::Occupied(known) => applies(known.get().target).then(|| known.into_mut()),
            hash_map::Entry::Vacant(new) => {
                let target = self.targets.get(&entry.uid).filter(|target| applies(target))?;
                Some(new.insert(Found { target, end: Offset(0), patch: Patch::default() }))
            }
        }
    }

    async fn run(&mut self, journal: &JournalFile) -> Result<(), DiskError> {
        let (mut scanner, JournalFile { file, header }) =
            (FrameScanner::new(self.disk, journal, journal.header.capacity), journal);
        scanner.skip_unwritten();
        let mut found = HashMap::new();
        let mut buffered = 0;
        let mut affected = BTreeSet::new();
        // The entries that are not applied yet, and whether their batches were left in the file.
        let (mut pending, mut defers) = (BTreeMap::<Uid, Vec<_>>::new(), false);
        let may_defer = self.targets.len() >= self.config.spill_from();
        while let Some(scanned) = scanner.next().await? {
            for (at, entry, data) in scanned.entries() {
                let Some(Found { target, end, patch }) = self.find(&mut found, &entry) else { continue };
                let is_corrupt = !scanned.is_intact && !entry.verifies(data, header.store_incarnation);
                // Everything before an entry is in the segment or in an earlier frame, so a gap there is damage.

                *end = entry.end.max(*end);
                affected.extend(is_corrupt.then(|| format!(", with batches of log {}", target.id.log)));
                if !data.is_empty() && may_defer {
                    pending.entry(entry.uid).or_default().push((at, entry));
                }
                if !data.is_empty() && !defers {
                    patch.add(&mut self.contents, header, target, (&entry, data), !is_corrupt);
                    buffered += Patch::bytes_of(&entry);
                }
            }
            if buffered >= self.config.write_back_bytes() {
                let patches = take_patches(&mut found);
                // With many logs, defer the writes to the end. Otherwise each log would get a small write and a sync
                // every time the buffer fills.
                defers = patches.len() >= self.config.spill_from();

                if !defers {
                    self.apply(patches).await?;
                    pending.clear();
                }
                self.contents.clear();
                buffered = 0;
            }
        }
        for (uid, found) in &found {
            let end = self.outcome.durable_ends.entry(*uid).or_default();
            *end = found.end.max(*end);
        }
        if defers {
            self.apply_from(journal, pending).await?
        } else {
            self.apply(take_patches(&mut found)).await?
        }
        if let Some(position) = scanner.corrupt_at {
            let (path, logs) = (file.path(), String::from_iter(affected));
            self.outcome
                .damage
                .push(format!("{path} has a corrupt frame at {position}{logs}; lost offsets are reported by segment"));
        }
        if journal.is_truncated() {
            self.outcome.damage.push(format!("{} is truncated; the latest appends may be lost", file.path()));
        }
        if let Some(error) = scanner.unreadable_end {
            self.outcome.fail_all(self.targets, &error);
            self.is_incomplete = true;
        }
        Ok(())
    }

    /// Reads the entries' batches again, for a buffer's worth of segments at a time.
    async fn apply_from(
        &mut self,
        journal: &JournalFile,
        pending: BTreeMap<Uid, Vec<(Position, Entry)>>,
    ) -> Result<(), DiskError> {
        let (mut segments, source) =
            (Vec::from_iter(pending.into_values()), SegmentSource::new(self.disk, &journal.file));
        // Sort by file position, so that reads merge: logs that are adjacent in one lap of a spill file's ring are
        // adjacent in every lap.
        outlined::sort_by_key(&mut segments, |entries| entries.last().map(|(at, _)| *at));
        let mut entries = segments.into_iter().flatten().peekable();
        while entries.peek().is_some() {
            let mut space = self.config.write_back_bytes() / 2;
            let group = Vec::from_iter(std::iter::from_fn(|| {
                entries
                    .next_if(|_| space > 0)
                    .inspect(|(_, entry)| space = space.saturating_sub(Patch::bytes_of(entry)))
            }));
            let ranges = Vec::from_iter(group.iter().map(|(at, entry)| *at..at.plus(entry.length)));
            let mut patches = BTreeMap::<Uid, Patch>::new();
            self.contents.clear();
            for ((_, entry), part) in group.iter().zip(extents::read_all(&source, &ranges).await) {
                match part {
                    Ok(data) => {
                        let (target, is_intact) =
                            (&self.targets[&entry.uid], entry.verifies(&data, journal.header.store_incarnation));
                        patches.entry(entry.uid).or_default().add(
                            &mut self.contents,
                            &journal.header,
                            target,
                            (entry, &data),
                            is_intact,
                        );
                    }
                    Err(error) => self.fail(entry.uid, error),
                }
            }
            self.apply(patches).await?;
        }
        Ok(())
    }

    async fn apply(&mut self, mut patches: BTreeMap<Uid, Patch>) -> Result<(), DiskError> {
        let (disk, targets, count) = (self.disk, self.targets, patches.len());
        patches.retain(|uid, _| !self.outcome.failed.contains_key(uid));
        self.is_incomplete |= patches.len() < count;
        self.outcome.synced.extend(patches.keys());
        let contents = &self.contents;
        let writes = patches.into_iter().map(|(uid, patch)| async move {
            let write = async {
                let file =
                    open_file(disk, &targets[&uid].id, targets[&uid].record.generation, OpenFile::Existing).await?;
                patch.write(contents, disk, &file).await?;
                // The journal is reused after this.
                transfer::sync(disk, &file).await
            };
            write.await.err().map(|error| (uid, error))
        });
        let concurrency = CONCURRENCY.min(self.config.descriptors_of_a_shard() / 4);
        for (uid, error) in stream::iter(writes)
            .map(boxed)
            .buffer_unordered(concurrency)
            .collect::<Vec<_>>()
            .await
            .into_iter()
            .flatten()
        {
            if error.is_out_of_descriptors() {
                return Err(error);
            }
            self.fail(uid, error);
        }
        Ok(())
    }

    fn fail(&mut self, uid: Uid, error: DiskError) {
        // Recovery assumes that a segment listed only as preallocated is empty, and would only warn.
        if let Target { id, record, .. } = &self.targets[&uid]
            && record.opening().is_none()
        {
            self.outcome.damage.push(format!("cannot restore the journalled batches of segment {id}: {error}"));
        }
        self.is_incomplete = true;
        self.flush_failed |= error.is_failed_flush();
        self.outcome.failed.insert(uid, error);
    }
}
