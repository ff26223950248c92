//! The last stage: one sync per directory and one manifest commit for all files that have finished meanwhile.

use super::{Finished, Remover};
use crate::format::manifest::Edit;
use crate::manifest::ManifestError;
use crate::removal::pool::recycle;
use crate::removal::reclaim::trash::{self, Removed};
use futures_channel::mpsc;
use futures_util::StreamExt;
use strandline_disk::{Disk, DiskError, transfer};

pub(super) const COMMITTED_AT_ONCE: usize = 4_096;

impl<D: Disk> Remover<D> {
    pub(super) async fn run_commits(
        &self,
        mut finished: mpsc::UnboundedReceiver<Finished>,
    ) -> Result<(), ManifestError> {
        while let Some(first) = finished.next().await {
            // `ready_chunks` would allocate almost 2 MiB even for one file.
            let mut batch = vec![first];
            batch.extend(std::iter::from_fn(|| finished.try_recv().ok()).take(COMMITTED_AT_ONCE - 1));
            self.commit(batch).await?;
        }
        Ok(())
    }

    async fn commit(&self, batch: Vec<Finished>) -> Result<(), ManifestError> {
        let spares = &self.services.spares;
        if let Err(error) = self.sync_directories(&batch).await {
            for Finished { job, spare } in batch {
                spare.inspect(|spare| spares.release_slot(spare.size));
                self.retry(job, &error);
            }
            return Ok(());
        }
        let edits = batch.iter().map(|done| Edit::Gone { uid: done.job.file.release.uid }).collect();
        if let Err(error) = self.edits.submit(edits).await {
            if let ManifestError::Disk(source) | ManifestError::ReadOnly(source) = &error {
                (self.alarm)(source);
            }
            self.services.close(); // Before any job is dropped, so that their names stay reserved.
            return Err(error);
        }
        let now_ns = self.now_ns();
        for Finished { mut job, spare } in batch {
            if let Some(spare) = spare {
                spares.put(spare, now_ns);
                self.services.inbox.nudge(); // For its expiry timer.
            }
            job.tracked.advance(u64::MAX, now_ns);
            drop(job.tracked);
            job.file.end(Removed::Gone);
        }
        self.monitor.note_freed();
        Ok(())
    }

    /// Without these syncs, a name could come back after the manifest has dropped it.
    async fn sync_directories(&self, batch: &[Finished]) -> Result<(), DiskError> {
        let disk = &self.disk;
        // The orphan sweep waits for its directories.
        let has_orphans = batch.iter().any(|done| done.job.file.orphan.is_some());
        // Without a journal, a stale entry would refer to whatever reuses its inode.
        let is_urgent = has_orphans || disk.capabilities().filesystem.is_ext4_without_journal();
        if self.services.scheduler.await_filesystem_commit(disk, || is_urgent || self.is_hurried()).await {
            return Ok(());
        }
        if batch.iter().any(|done| done.spare.is_some()) {
            transfer::sync_directory(disk, &recycle::pool(disk).await?).await?;
        }
        if has_orphans {
            transfer::sync_directory(disk, &trash::open(disk).await?).await?;
        }
        if batch.iter().any(|done| done.job.file.orphan.is_none()) {
            transfer::sync_directory(disk, &disk.root()).await?;
        }
        Ok(())
    }
}
