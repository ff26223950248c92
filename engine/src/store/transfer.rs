//! Copies whole logs from another store, file by file, so that offsets, seal times, keys and tiers stay as they are.

use super::encryption::change_keys;
use super::node::ENTRIES_PER_COMMIT;
use super::{Log, Store};
use crate::format::manifest::Edit;
use crate::format::remote_edit::{RemoteEdit, UploadState};
use crate::format::segment::SegmentHeader;
use crate::id::{LogId, SegmentId};
use crate::layout::{data_file_name, directory_name};
use crate::manifest::state::{SegmentRecord, Stage, State};
use crate::pending::block_on;
use crate::remote::Condition;
use crate::shard::protocol::{KeyChange, Operation, OperationResult};
use std::error::Error;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::Path;
use std::time::{Duration, Instant};
use strandline_disk::BLOCK;
use strandline_disk::host::RootLock;

/// Holds the copies until the manifest lists them. Under their own names they could keep the store from opening.
const STAGING_DIRECTORY: &str = "strandline.incoming";
const REMOVAL_WAIT: Duration = Duration::from_secs(60);

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

#[doc(hidden)]
impl Store {
    /// Copies logs that this store lacks. Nothing else may use either store, and both must be reopened afterwards.
    /// After an error or a crash, delete the logs here and call [`Store::discard_import`].
    pub fn import_logs(&self, source: &Store, logs: &[LogId]) -> Outcome {
        let own = self.state_without(logs)?;
        source.suspend();
        // A clean close leaves nothing in the journal.
        source.end_session().ok_or("the source is offline")?()?;
        let _lock = RootLock::acquire(&source.config().root, Duration::ZERO)?;
        let mut from = crate::view::View::open(&source.config().root)?.read()?.state;
        // The store incarnation in batch headers must never decrease along a log.
        let mut moved =
            State { store_incarnation: own.store_incarnation.max(from.store_incarnation), ..State::default() };
        for id in logs {
            moved.logs.insert(id.clone(), from.logs.remove(id).ok_or(format!("the source has no log {id}"))?);
            let keys =
                Vec::from_iter(source.reopen_state.keyring.of_topic(&id.topic).iter().map(|key| key.record.wrapped));
            if !keys.is_empty() {
                change_keys(self.manifest_queue(), KeyChange::Import(id.topic.clone(), keys)).wait()?;
            }
        }
        let root = &self.config().root;
        let staging = root.join(STAGING_DIRECTORY);
        self.discard_import()?;
        DirBuilder::new().mode(0o700).create(&staging)?;
        let owner_epoch = own.remote.claim.as_ref().map_or(0, |claim| claim.term);
        let mut entries = Vec::new();
        for (id, record) in moved.records() {
            self.copy_file(source, &id, record, &staging).map_err(|error| format!("segment {id}: {error}"))?;
            self.copy_objects(source, record, owner_epoch).map_err(|error| format!("segment {id}: {error}"))?;
            // Cancel the pending deletion of an earlier copy, which had the same objects.
            if own.remote.deletions.contains_key(&record.uid) {
                entries.push(Edit::Remote(RemoteEdit::Deleted(record.uid)));
            }
        }
        entries.extend(moved.edits().filter_map(|entry| for_import(entry, owner_epoch)));
        entries.chunks(ENTRIES_PER_COMMIT).try_for_each(|some| self.commit(some.to_vec()))?;
        for directory in fs::read_dir(&staging)?.collect::<Result<Vec<_>, _>>()? {
            fs::rename(directory.path(), root.join(directory.file_name()))?;
        }
        fs::remove_dir(&staging)?;
        // The caller deletes the originals next.
        Ok(File::open(root)?.sync_all()?)
    }

    /// Removes the files of an interrupted import.
    pub fn discard_import(&self) -> std::io::Result<()> {
        match fs::remove_dir_all(self.config().root.join(STAGING_DIRECTORY)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Waits until no file of these logs is pending removal, since the removal could delete a new copy instead.
    fn state_without(&self, logs: &[LogId]) -> Outcome<State> {
        let started = Instant::now();
        loop {
            let (_, state) = self.tiers().state().wait()?;
            if let Some(log) = logs.iter().find(|log| state.logs.contains_key(log)) {
                return Err(format!("the target has a log {log} already").into());
            }
            match state.released.values().find(|file| logs.contains(&file.segment.log)) {
                None => return Ok(state),
                Some(file) if started.elapsed() > REMOVAL_WAIT => {
                    return Err(format!("an earlier copy of {} is still being removed", file.segment).into());
                }
                Some(_) => std::thread::sleep(Duration::from_millis(20)),
            }
        }
    }

    fn copy_file(&self, source: &Store, id: &SegmentId, record: &SegmentRecord, staging: &Path) -> Outcome {
        let name = data_file_name(record.generation);
        let from = source.config().root.join(directory_name(id).as_str()).join(name.as_str());
        if record.is_remote() || (record.stage == Stage::Prepared && !from.try_exists()?) {
            return Ok(());
        }
        let directory = staging.join(directory_name(id).as_str());
        DirBuilder::new().mode(0o700).create(&directory)?;
        fs::copy(from, directory.join(name.as_str()))?;
        let file = File::options().read(true).write(true).open(directory.join(name.as_str()))?;
        let mut header = [0; BLOCK];
        let length = file.read_at(&mut header, 0)?;
        self.set_store_in_header(&mut header);
        file.write_all_at(&header[..length], 0)?;
        // Both are durable before the manifest lists the file.
        file.sync_all()?;
        Ok(File::open(directory)?.sync_all()?)
    }

    fn copy_objects(&self, source: &Store, record: &SegmentRecord, owner_epoch: u16) -> Outcome {
        let Some(objects) = record.objects().filter(|_| record.tier.location.is_uploaded()) else { return Ok(()) };
        let buckets = source.config().bucket().zip(self.config().bucket());
        let (from, to) = buckets.ok_or("it has objects in a bucket: set remote.url, as with --config")?;
        for part in 0..objects.parts() {
            let mut bytes = block_on(from.get(&objects.key(part), None))?.bytes;
            bytes
                .first_chunk_mut()
                .filter(|_| part == 0)
                .into_iter()
                .for_each(|header| self.set_store_in_header(header));
            let key = crate::format::object::Objects { term: owner_epoch, ..objects }.key(part);
            block_on(to.put(&key, bytes.into(), Condition::Always))?;
        }
        Ok(())
    }

    /// Makes a segment header name this store. A damaged one stays as it is.
    fn set_store_in_header(&self, block: &mut [u8; BLOCK]) {
        if let Ok(header) = SegmentHeader::decode(block) {
            *block = SegmentHeader { store: self.id(), ..header }.encode();
        }
    }
}

/// Adapts a manifest entry of the source to this store. Returns `None` for policies and unfinished uploads.
fn for_import(entry: Edit, owner_epoch: u16) -> Option<Edit> {
    match entry {
        Edit::Policy(_) => None,
        Edit::Remote(RemoteEdit::Moved { segment, uid, tier, .. }) => {
            let moved = RemoteEdit::Moved {
                segment,
                uid,
                tier: UploadState { term: owner_epoch, ..tier },
                releases_file: false,
            };
            tier.location.is_uploaded().then_some(Edit::Remote(moved))
        }
        other => Some(other),
    }
}

impl Log {
    /// Deletes a log that lives on in another store. Its topic's keys stay, since snapshots may need them.
    pub fn delete_copy(&self) -> OperationResult<()> {
        self.request(|reply| Operation::Delete { reply }).wait()
    }
}
