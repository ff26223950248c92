//! The files of topic keys, each with two copies of its record. Snapshots have such files too. Rotating or destroying a
//! key changes the snapshots' files first, so that after a crash the store's own file shows what is left to do.

use super::flush_watch::{FlushWatch, write_durably};
use crate::encryption::{Keyring, StoredKey};
use crate::format::key::KeyRecord;
use crate::id::StoreId;
use crate::layout::{KEYS_DIRECTORY, SNAPSHOTS_DIRECTORY, plain};
use crate::outlined::boxed;
use futures_util::{StreamExt, TryStreamExt, stream};
use strandline_disk::{
    Access, BLOCK, Directory, Disk, DiskError, EntryKind, Errno, File, Name, OpenFile, Position, transfer,
};

/// The suffix of a file that is not complete yet.
const NEW: &str = ".new";
/// The suffix that permits the next open to destroy a key, if its topic has no logs. A manifest that merely lacks the
/// topic is no reason: it may be an old one.
const MARKED: &str = ".deleting";
const READ_AT_ONCE: usize = 8;

fn name(file: u128, suffix: &str) -> Name {
    plain(&format!("{file:032x}{suffix}"))
}

pub(crate) fn name_of(stored: &StoredKey) -> Name {
    name(stored.file, if stored.is_marked { MARKED } else { "" })
}

fn found<T>(result: Result<T, DiskError>) -> Result<Option<T>, DiskError> {
    result.map(Some).or_else(|error| if error.is_absent() { Ok(None) } else { Err(error) })
}

pub(crate) struct KeyFiles<'a, D, W> {
    disk: &'a D,
    watch: &'a W,
    store: StoreId,
    directory: Directory,
}

/// What is in the directory besides keys.
#[derive(Debug, Default)]
pub(crate) struct Others {
    /// Files left by an interrupted creation or destruction.
    pub remains: Vec<Name>,
    pub damage: Vec<String>,
}

/// Reads the keys under the root into `keyring`, and changes nothing.
pub(crate) async fn load<D: Disk>(disk: &D, keyring: &Keyring) -> Result<Others, DiskError> {
    match found(transfer::open_directory(disk, &disk.root(), &plain(KEYS_DIRECTORY)).await)? {
        Some(directory) => load_from(disk, directory, keyring).await,
        None => Ok(Others::default()),
    }
}

async fn load_from<D: Disk>(disk: &D, directory: Directory, keyring: &Keyring) -> Result<Others, DiskError> {
    let ours = disk.list(&directory)?.into_iter().filter_map(|entry| {
        let text = entry.name.to_str()?;
        let file = u128::from_str_radix(text.get(..32)?, 16).ok()?;
        ["", MARKED, NEW].into_iter().find(|suffix| name(file, suffix).as_str() == text).map(|suffix| (file, suffix))
    });
    let read = async |(file, suffix)| {
        let opened = transfer::open(disk, &directory, &name(file, suffix), OpenFile::ToRead, Access::Auto).await;
        let Some(opened) = found(opened)? else { return Ok(None) };
        let (buffer, result) =
            transfer::read_around(disk, &opened, transfer::take_buffer(disk, 2 * BLOCK).await, Position(0)).await;
        let (length, unreadable) = result?;
        let mut bytes = buffer.get(..length).unwrap_or_default().to_vec();
        // Unreadable blocks come back as zeros, which must not pass for a destroyed key.
        bytes.extend((!unreadable.is_empty()).then_some(1));
        Ok::<_, DiskError>(Some((file, suffix, bytes)))
    };
    let (mut files, mut others) =
        (std::pin::pin!(stream::iter(ours).map(read).map(boxed).buffered(READ_AT_ONCE)), Others::default());
    while let Some(read) = files.try_next().await? {
        let Some((file, suffix, bytes)) = read else { continue };
        let [first, second] = [0, BLOCK].map(|at| bytes.get(at..).and_then(KeyRecord::decode));
        let (needs_repair, is_marked) = (first != second, suffix == MARKED);
        match first.or(second) {
            _ if suffix == NEW || bytes == [0; 2 * BLOCK] => others.remains.push(name(file, suffix)),
            Some((_, record)) => keyring.insert(StoredKey { record, file, is_marked, needs_repair, key: None }),
            None => others
                .damage
                .push(format!("{KEYS_DIRECTORY}/{} is damaged: restore it from a backup", name(file, suffix))),
        }
    }
    Ok(others)
}

impl<'a, D: Disk, W: FlushWatch> KeyFiles<'a, D, W> {
    /// Opens or creates the directory in `root`.
    pub(crate) async fn open(disk: &'a D, watch: &'a W, store: StoreId, root: &Directory) -> Result<Self, DiskError> {
        Ok(KeyFiles {
            disk,
            watch,
            store,
            directory: transfer::open_or_create_directory(disk, root, &plain(KEYS_DIRECTORY)).await?,
        })
    }

    /// Writes the two copies one after the other, so that a crash leaves one intact.
    async fn write(&self, file: &File, block: &[u8; BLOCK]) -> Result<(), DiskError> {
        for at in [0, BLOCK as u64] {
            write_durably(self.disk, self.watch, file, transfer::buffer_of(self.disk, block).await, Position(at))
                .await
                .1?;
        }
        Ok(())
    }

    async fn open_file(&self, name: &Name, how: OpenFile) -> Result<File, DiskError> {
        transfer::open(self.disk, &self.directory, name, how, Access::Auto).await
    }

    pub(crate) async fn sync(&self) -> Result<(), DiskError> {
        transfer::sync_directory(self.disk, &self.directory).await
    }

    /// Durably adds a file, and returns its number.
    pub(crate) async fn create(&self, number: u128, record: &KeyRecord) -> Result<u128, DiskError> {
        let created = self.replace(number, &name(number, ""), record).await;
        for suffix in [NEW, ""].iter().filter(|_| created.is_err()) {
            let _absent = self.remove(&name(number, suffix)).await;
        }
        created.map(|()| number)
    }

    /// Atomically and durably replaces `target` with a new file.
    async fn replace(&self, number: u128, target: &Name, record: &KeyRecord) -> Result<(), DiskError> {
        let failures = self.watch.failures();
        let file = self.open_file(&name(number, NEW), OpenFile::New).await?;
        self.write(&file, &record.encode(self.store)).await?;
        // The new file must be durable before it takes the place of a live key.
        transfer::sync(self.disk, &file).await?;
        self.watch.failure_since(failures).await.map_or(Ok(()), Err)?;
        transfer::rename(self.disk, &self.directory, &name(number, NEW), target).await?;
        self.sync().await?;
        self.watch.failure_since(failures).await.map_or(Ok(()), Err)
    }

    /// Calls `visit` with the path and the key files of each snapshot.
    async fn for_each_snapshot(
        &self,
        mut visit: impl AsyncFnMut(&str, &Self) -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        let open =
            async |parent: &Directory, name: &Name| found(transfer::open_directory(self.disk, parent, name).await);
        let Some(all) = open(&self.disk.root(), &plain(SNAPSHOTS_DIRECTORY)).await? else { return Ok(()) };
        let entries = self.disk.list(&all)?.into_iter().filter(|entry| entry.kind == EntryKind::Directory);
        for name in entries.filter_map(|entry| Name::new(entry.name.to_str()?).ok()) {
            if let Some(snapshot) = open(&all, &name).await?
                && let Some(directory) = open(&snapshot, &plain(KEYS_DIRECTORY)).await?
            {
                visit(&format!("{SNAPSHOTS_DIRECTORY}/{name}/"), &KeyFiles { directory, ..*self }).await?;
            }
        }
        Ok(())
    }

    /// The file number under which snapshots keep a lost key. The restored file must reuse it, or destroying the key
    /// would miss the snapshots' copies.
    pub(crate) async fn number_in_snapshots(&self, record: &KeyRecord) -> Result<Option<u128>, DiskError> {
        let copies = Keyring::default();
        self.for_each_snapshot(async |_, files| load_from(self.disk, files.directory.clone(), &copies).await.map(drop))
            .await?;
        let mut of_topic = copies.of_topic(&record.topic).into_iter();
        Ok(of_topic.find(|stored| stored.record.wrapped.id == record.wrapped.id).map(|stored| stored.file))
    }

    /// Calls `change` for this key's file in each snapshot, and then for the store's own. It gets `None` for a file
    /// with another hard link, since that link belongs to a backup that must not change.
    async fn for_each_copy(
        &self,
        keyring: &Keyring,
        number: u128,
        change: impl AsyncFn(&Self, &Name, Option<File>) -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        let apply = async |path: &str, files: &Self| {
            // The file may have been marked since the caller took the key from the keyring.
            for name in ["", MARKED, NEW].map(|suffix| name(number, suffix)) {
                match files.open_file(&name, OpenFile::Existing).await {
                    Err(error) if error.is_absent() => {}
                    Err(error) if error.errno == Errno::MLINK => {
                        change(files, &name, None).await?;
                        keyring.note_hard_linked(format!("{path}{KEYS_DIRECTORY}/{name}"));
                    }
                    file => change(files, &name, Some(file?)).await?,
                }
            }
            Ok(())
        };
        self.for_each_snapshot(&apply).await?;
        apply("", self).await
    }

    pub(crate) async fn rewrite(&self, keyring: &Keyring, stored: &StoredKey) -> Result<(), DiskError> {
        let block = stored.record.encode(self.store);
        let second = Position(BLOCK as u64);
        self.for_each_copy(keyring, stored.file, async |files, target, file| {
            let Some(file) = file else {
                found(files.remove(&name(stored.file, NEW)).await)?;
                return files.replace(stored.file, target, &stored.record).await;
            };
            let (buffer, read) =
                transfer::read(self.disk, &file, transfer::take_buffer(self.disk, BLOCK).await, second).await;
            // The first copy is not touched while it may be the only good one.
            if read != Ok(BLOCK) || KeyRecord::decode(&buffer).is_none() {
                write_durably(self.disk, self.watch, &file, transfer::buffer_of(self.disk, &block).await, second)
                    .await
                    .1?;
            }
            files.write(&file, &block).await
        })
        .await
    }

    /// Adds or removes the `.deleting` suffix. The rename is durable after [`KeyFiles::sync`].
    pub(crate) async fn set_mark(&self, stored: &mut StoredKey, is_marked: bool) -> Result<(), DiskError> {
        let next = StoredKey { is_marked, ..stored.clone() };
        transfer::rename(self.disk, &self.directory, &name_of(stored), &name_of(&next)).await.map(|()| *stored = next)
    }

    pub(crate) async fn destroy(&self, keyring: &Keyring, stored: &StoredKey) -> Result<(), DiskError> {
        self.for_each_copy(keyring, stored.file, async |files, name, file| {
            if let Some(file) = file {
                match files.write(&file, &[0; BLOCK]).await {
                    Err(error) if error.is_full() => {} // Removing it is all that a full copy-on-write file system allows.
                    zeroed => zeroed?,
                }
            }
            files.remove(name).await?;
            files.sync().await
        })
        .await
    }

    /// Undoes [`KeyFiles::create`].
    pub(crate) async fn discard(&self, stored: &StoredKey) -> Result<(), DiskError> {
        self.remove(&name_of(stored)).await?;
        self.sync().await
    }

    pub(crate) async fn remove(&self, name: &Name) -> Result<(), DiskError> {
        strandline_disk::files::remove(self.disk, &self.directory, name).await
    }

    /// Wraps every key that is unwrapped here with the current master key, repairs files, and counts those rewritten.
    pub(crate) async fn rewrap(&self, keyring: &Keyring) -> Result<u64, DiskError> {
        let (master, mut count) = (keyring.master(), 0);
        for mut stored in keyring.all() {
            match master.as_ref().zip(stored.key.as_ref()) {
                Some((master, key)) if stored.record.wrapped.master() != master.id => {
                    let previous = stored.record.wrapped;
                    stored.record.wrapped =
                        keyring.rewrap(key, &previous, crate::encryption::random()).unwrap_or(previous);
                }
                _ if stored.needs_repair => {}
                _ => continue,
            }
            let written = self.rewrite(keyring, &stored).await;
            match &written {
                Ok(()) => keyring.update(StoredKey { needs_repair: false, ..stored }),
                Err(_) => keyring.update(StoredKey { needs_repair: true, ..stored }),
            }
            count += written.map(|()| 1)?;
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::key::{KeyId, WrappedKey};
    use std::cell::Cell;
    use strandline_disk::OperationKind;
    use strandline_disk::sim::{SimWorld, drive};

    /// Reports a failed flush after this many checks.
    struct FailsAfter(Cell<u32>);

    impl FlushWatch for FailsAfter {
        fn failures(&self) -> u64 {
            0
        }

        async fn failure_since(&self, _: u64) -> Option<DiskError> {
            let left = self.0.replace(self.0.get().saturating_sub(1));
            (left == 0).then(|| DiskError::new(OperationKind::DurableWrite, "other", Errno::IO))
        }
    }

    #[test]
    fn a_file_that_a_failed_flush_may_have_lost_does_not_replace_a_key() {
        let world = SimWorld::new(1);
        let disk = world.open();
        let watch = FailsAfter(Cell::new(u32::MAX));
        let wrapped = WrappedKey { id: KeyId(1), sealed: [1; _] };
        let mut record = KeyRecord { topic: crate::Topic::new("t").expect("a name"), is_own: true, wrapped };
        let files = drive(&disk, KeyFiles::open(&disk, &watch, StoreId(1), &disk.root())).expect("a directory");
        drive(&disk, files.create(7, &record)).expect("a file");
        let contents = || world.read_file(&format!("{KEYS_DIRECTORY}/{}", name(7, ""))).expect("a file");
        let before = contents();
        record.wrapped.sealed[0] = 2;
        watch.0.set(2); // Both copies are written, and the sync is in doubt.
        drive(&disk, files.replace(7, &name(7, ""), &record)).expect_err("a failed flush");
        assert!(contents() == before);
    }
}
