//! The stage that returns files to the file system: large ones shrink in steps, and then all are unlinked in batches.

use super::commit::COMMITTED_AT_ONCE;
use super::{Finished, Job, Remover, ToCommit};
use crate::outlined::boxed;
use crate::removal::pool::recycle;
use crate::removal::reclaim::release::{self, Inspection, Removable, Unlinked};
use crate::removal::reclaim::trash::{self, Removed};
use crate::removal::space::pressure;
use crate::scheduler::backlog::Work;
use crate::scheduler::{Class, Permit};
use futures_util::future::join_all;
use strandline_disk::{Disk, DiskError, transfer};

/// A shrinking file is synced this often. Discards follow the file system's commits, and would come in bursts.
const SYNC_EVERY_BYTES: u64 = 16 << 20;

/// Passes unlinked files to the commit stage. Nothing needs an orphan's name, so a run of orphans shares one commit.
struct Output {
    to_commit: ToCommit,
    orphans: Vec<Job>,
}

impl Output {
    fn push(&mut self, mut job: Job, now_ns: u64) {
        job.tracked.advance(u64::MAX, now_ns);
        let can_wait = job.file.orphan.is_some() && self.orphans.len() < COMMITTED_AT_ONCE;
        self.orphans.push(job);
        if !can_wait {
            self.flush();
        }
    }

    fn flush(&mut self) {
        self.orphans.drain(..).for_each(|job| drop(self.to_commit.unbounded_send(Finished { job, spare: None })));
    }
}

impl<D: Disk> Remover<D> {
    pub(super) async fn run_unlinking(&self, to_commit: ToCommit) {
        let mut output = Output { to_commit, orphans: Vec::new() };
        let mut class = Class::Removal;
        while self.to_unlink.wait().await {
            if let Err(error) = self.unlink_spare().await {
                self.monitor.warn(&error); // The next open finds the file again.
                self.escalate(&error);
            }
            let mut batch = Vec::new();
            let mut batch_cost = 0;
            let jobs = self.to_unlink.take_up_to(self.batch_files(class));
            for (mut job, mut removable) in self.open(jobs, &mut output).await {
                class = job.class();
                let note_freed = |bytes| {
                    job.tracked.advance(bytes, self.now_ns());
                    self.services.progress.note_freed(0, bytes);
                };
                match self.shrink(class, &mut removable, note_freed).await {
                    Ok(()) if self.is_closed() => return,
                    Ok(()) => {
                        batch_cost += self.cost(class, &removable);
                        batch.push((job, removable));
                    }
                    Err(error) => self.retry(job, &error),
                }
                if batch_cost >= self.piece_bytes(class) {
                    batch_cost = 0;
                    self.unlink(std::mem::take(&mut batch), &mut output).await;
                }
            }
            self.unlink(batch, &mut output).await;
            if self.to_unlink.is_empty() {
                output.flush();
            }
        }
    }

    /// What the scheduler charges for unlinking.
    fn cost(&self, class: Class, removable: &Removable) -> u64 {
        removable.bytes.max((removable.files() + 1) * self.name_bytes(class))
    }

    /// Identifies the files, and returns those that are to be unlinked.
    async fn open(&self, jobs: Vec<Job>, output: &mut Output) -> Vec<(Job, Removable)> {
        let has_orphans = jobs.iter().any(|job| job.file.orphan.is_some());
        let trash = if has_orphans { trash::open(&self.disk).await.ok() } else { None };
        let examine = async |job: &Job| match &job.file.orphan {
            Some(orphan) => trash::examine(&self.disk, trash.as_ref(), job.file.release.uid, orphan).await,
            None => release::examine(&self.disk, self.store, &job.file.release).await,
        };
        let found = join_all(jobs.iter().map(examine).map(boxed)).await;
        let mut opened = Vec::new();
        for (job, found) in jobs.into_iter().zip(found) {
            match found {
                Ok(Inspection::Owned(owned)) => opened.push((job, Removable::at(&self.disk, self.disk.root(), owned))),
                Ok(Inspection::Removable(removable)) => opened.push((job, removable)),
                Ok(Inspection::Gone) => output.push(job, self.now_ns()),
                Ok(Inspection::Kept(reason)) if job.file.orphan.is_some() => job.file.end(Removed::Kept(reason)),
                Ok(Inspection::Kept(reason)) => {
                    let record = &job.file.release.record;
                    tracing::warn!(segment = %record.segment, generation = %record.generation, reason, "skipped removing a released file");
                    job.abandon();
                }
                Err(error) => self.retry(job, &error),
            }
        }
        opened
    }

    /// Truncates a file until one piece is left, or the store closes.
    async fn shrink(
        &self,
        class: Class,
        removable: &mut Removable,
        mut note_freed: impl FnMut(u64),
    ) -> Result<(), DiskError> {
        let mut unsynced = 0;
        loop {
            let step = self.piece_bytes(class);
            if removable.file.is_none() || removable.bytes <= step || self.is_closed() {
                return Ok(());
            }
            let _permit = self.admit_freeing(class, step).await;
            note_freed(removable.shrink(&self.disk, step).await?);
            unsynced += step;
            if let Some(file) = removable.file.as_ref().filter(|_| unsynced >= SYNC_EVERY_BYTES) {
                unsynced = 0;
                transfer::sync(&self.disk, file).await?;
            }
        }
    }

    async fn unlink(&self, mut batch: Vec<(Job, Removable)>, output: &mut Output) {
        let Some(class) = batch.first().map(|(job, _)| job.class()) else { return };
        let _permit =
            self.admit_freeing(class, batch.iter().map(|(_, removable)| self.cost(class, removable)).sum()).await;
        let unlink = async |removable: &mut Removable| match removable.unlink(&self.disk).await? {
            // Without this sync the name could come back after the manifest has dropped it.
            Unlinked::File(directory) => transfer::sync_directory(&self.disk, &directory).await,
            Unlinked::Directory => Ok(()),
        };
        let results = join_all(batch.iter_mut().map(|(_, removable)| boxed(unlink(removable)))).await;
        for ((job, removable), result) in batch.into_iter().zip(results) {
            match result {
                Ok(()) => {
                    self.services.progress.note_freed(removable.files(), removable.bytes);
                    output.push(job, self.now_ns());
                }
                Err(error) => self.retry(job, &error),
            }
        }
    }

    /// Removes one file that the pool no longer wants, so that no more are removed than a shortage needs.
    async fn unlink_spare(&self) -> Result<(), DiskError> {
        let Some(uid) = self.services.spares.take_to_remove() else { return Ok(()) };
        self.to_unlink.nudge();
        let _tracked = self.services.progress.track(0, 0, self.now_ns());
        let note_progress =
            |_| self.services.scheduler.backlog(Work::Removal, |backlog| backlog.note_progress(self.now_ns()));
        note_progress(0);
        let pool = recycle::pool(&self.disk).await?;
        let Some(mut removable) = release::examine_spare(&self.disk, self.store, &pool, uid).await? else {
            return Ok(());
        };
        self.shrink(Class::Removal, &mut removable, note_progress).await?;
        let _permit = self.admit_freeing(Class::Removal, self.cost(Class::Removal, &removable)).await;
        removable.unlink(&self.disk).await?;
        // Its blocks are available only after this.
        transfer::sync_directory(&self.disk, &pool).await?;
        self.monitor.note_freed();
        Ok(())
    }

    /// Waits for the scheduler: less if the disk is filling up, and not at all if erasure is late.
    async fn admit_freeing(&self, class: Class, bytes: u64) -> Permit<D> {
        let waited_ns = self.services.scheduler.backlog(Work::Removal, |backlog| backlog.busy_ns(self.now_ns()));
        let is_late = self.settings.erase_step.is_some_and(|step| u128::from(waited_ns) >= step.as_nanos());
        let rate_min = pressure::rate_min(self.services.gauge.stage(), self.settings.rate_min);
        self.services.scheduler.set_rate_min(class, rate_min.filter(|_| self.settings.governed && !is_late));
        let permit = self.admit(class, bytes, || false).await;
        // Restore the normal rate for orphans: quarantining uses that class too, and frees no space.
        self.services.scheduler.set_rate_min(Class::Orphans, self.settings.governed.then_some(self.settings.rate_min));
        permit
    }
}
