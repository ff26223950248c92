//! Creates the file into which a segment is rewritten. It has a unique generation, and is durably released before it is
//! created, so that after any failure it is removed unless the segment has switched to it.

use super::services::StoreServices;
use crate::error::OperationError;
use crate::format::manifest::{Edit, ReleaseReason};
use crate::id::{Generation, Uid};
use crate::layout;
use crate::manifest::Edits;
use crate::removal::reclaim::pending::Outgoing;
use crate::segment::closed::Closed;
use std::sync::Arc;
use strandline_disk::{Access, Directory, Disk, DiskError, Errno, File, Name, OpenFile, OperationKind, transfer};

const REMOVAL_WAIT_NS: u64 = 30_000_000_000;

/// A rewrite's output file. Dropping this removes the file, unless [`Successor::keep`] was called.
#[derive(Debug)]
pub struct Successor {
    pub uid: Uid,
    pub generation: Generation,
    outgoing: Option<Outgoing>,
    services: Arc<StoreServices>,
}

impl Successor {
    /// False if the store was reopened since, which removes the file.
    pub(crate) fn belongs_to(&self, services: &Arc<StoreServices>) -> bool {
        Arc::ptr_eq(&self.services, services)
    }
    /// Creates an empty file for the segment's next generation, and returns it with its directory.
    ///
    /// # Errors
    /// [`OperationError::NoSuchSegment`] if the current file is pending removal, or a disk or manifest error.
    pub async fn begin<D: Disk>(
        disk: &D,
        edits: &Edits,
        services: &Arc<StoreServices>,
        old: &Closed,
    ) -> Result<(Successor, File, Directory), OperationError> {
        if !old.is_in_bucket() {
            return Successor::create(disk, edits, services, old).await;
        }
        // A segment in the bucket may have no directory, and removing another rewrite's output may delete an empty one.
        let until_ns = disk.now().boot_ns + REMOVAL_WAIT_NS;
        while disk.now().boot_ns < until_ns && !services.inbox.is_closed() {
            if !services.pending.has(&old.id, old.uid) {
                let created = Successor::create(disk, edits, services, old).await;
                if !matches!(&created, Err(OperationError::Disk(error)) if error.is_absent()) {
                    // The directory must be durable before the manifest lists the file, even if it already existed.
                    transfer::sync_directory(disk, &disk.root()).await?;
                    return created;
                }
            }
            transfer::sleep(disk, std::time::Duration::from_millis(10)).await?;
        }
        let reason = "its evicted file is still being removed; try again".to_owned();
        Err(OperationError::Host { segment: old.id.clone(), reason })
    }

    async fn create<D: Disk>(
        disk: &D,
        edits: &Edits,
        services: &Arc<StoreServices>,
        old: &Closed,
    ) -> Result<(Successor, File, Directory), OperationError> {
        let Closed { id: ref segment, uid: uid_now, generation: generation_now, .. } = *old;
        let outgoing = Outgoing::next(segment, (Uid(disk.random()), generation_now), &services.pending);
        let (uid, generation) = (outgoing.release.uid, outgoing.release.record.generation);
        // Recycling moves the whole directory of a file that is alone in it. The reservation above prevents that from
        // now on, and any file that passed the check earlier is pending removal, which is detected here.
        if services.pending.has(segment, uid_now) || services.pending.has_replacement(segment, generation_now) {
            return Err(OperationError::NoSuchSegment { segment: segment.clone() });
        }
        let directory_name = layout::directory_name(segment);
        let existing = match transfer::open_directory(disk, &disk.root(), &directory_name).await {
            Err(error) if error.is_absent() && old.is_in_bucket() => None,
            opened => Some(opened?),
        };
        let name = layout::data_file_name(generation);
        // An existing file of this name is not ours. Releasing it, even briefly, could get it deleted.
        match transfer::open(disk, &disk.root(), &directory_name.of(&name), OpenFile::Existing, Access::Auto).await {
            Err(error) if error.is_absent() => {}
            found => return Err(name_conflict(outgoing, found.map(drop), &name).into()),
        }
        edits.submit(vec![Edit::released(segment, uid, generation, ReleaseReason::Orphan)]).await?;
        let open = async {
            // Only after that edit, so that a crash leaves no empty directory behind.
            let directory = match existing {
                Some(directory) => directory,
                None => transfer::open_or_create_directory(disk, &disk.root(), &directory_name).await?,
            };
            transfer::open(disk, &directory, &name, OpenFile::New, Access::Auto).await.map(|file| (file, directory))
        };
        match open.await {
            Ok((file, directory)) => {
                let successor = Successor { uid, generation, outgoing: Some(outgoing), services: services.clone() };
                Ok((successor, file, directory))
            }
            Err(error) if error.errno == Errno::EXIST => {
                edits.submit(vec![Edit::Gone { uid }]).await?;
                Err(name_conflict(outgoing, Err(error), &name).into())
            }
            Err(error) => {
                services.inbox.put([outgoing]);
                Err(error.into())
            }
        }
    }

    /// Cancels the removal: the segment uses the file now, or the next open decides whether it does.
    pub fn keep(mut self) {
        if let Some(outgoing) = self.outgoing.take() {
            outgoing.cancel();
        }
    }
}

impl Drop for Successor {
    fn drop(&mut self) {
        self.services.inbox.put(self.outgoing.take());
    }
}

/// Keeps the name reserved if another file has it, so that the next attempt uses a different generation.
fn name_conflict(outgoing: Outgoing, found: Result<(), DiskError>, name: &Name) -> DiskError {
    let error = found.err().unwrap_or_else(|| DiskError::new(OperationKind::Open, name.as_str(), Errno::EXIST));
    if [Errno::EXIST, Errno::MLINK].contains(&error.errno) {
        outgoing.keep_name_reserved();
    }
    error
}
