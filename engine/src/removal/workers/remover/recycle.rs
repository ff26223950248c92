//! The stage that moves files into the spare pool.

use super::{Finished, Job, NAME_BYTES, Remover, ToCommit};
use crate::journal::filesystem_commit::FilesystemCommit;
use crate::outlined::boxed;
use crate::removal::pool::recycle::{self, SegmentFile};
use crate::removal::pool::spares::Spare;
use crate::removal::reclaim::release::{self, Inspection};
use crate::removal::workers::services::StoreServices;
use crate::scheduler::backlog::Work;
use crate::scheduler::need::duration_ns;
use crate::scheduler::{Class, Permit};
use futures_util::future::join_all;
use strandline_disk::{Directory, Disk, DiskError, transfer};

/// Recycling is paced only while the pool has this many files and does not shrink.
const STOCKED_FILES: usize = 4;
/// The scheduler charges this fraction (1/n) of a file's size, so that large files are not recycled needlessly fast.
const SIZE_FRACTION: u64 = 64;
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The rate at which files enter a pool that does not need them yet, and the longest wait for that.
const UNNEEDED_BYTES_PER_SECOND: u64 = 256 << 20;
const UNNEEDED_WAIT_NS_MAX: u64 = 250_000_000;

impl<D: Disk> Remover<D> {
    pub(super) async fn run_recycling(&self, to_commit: ToCommit) {
        let spares = &self.services.spares;
        let filesystem = FilesystemCommit::default();
        while self.to_recycle.wait().await {
            let Some(first) = self.to_recycle.take() else { continue };
            self.services.scheduler.approach_checkpoint(&self.disk, first.since_ns, || self.is_hurried()).await;
            let (jobs, cost) = self.next_to_recycle(first);
            let stocked = spares.count().0.max(STOCKED_FILES);
            if let Some(blocks) = jobs.first().and_then(|job| job.file.release.blocks) {
                self.wait_until_needed(blocks.size).await;
            }
            let permit = self.admit(Class::Removal, cost, || spares.count().0 < stocked).await;
            let results = match recycle::pool(&self.disk).await {
                Ok(pool) => self.recycle(&jobs, &pool, &filesystem, permit).await,
                Err(error) => vec![Err(error); jobs.len()],
            };
            for (job, result) in jobs.into_iter().zip(results) {
                match result {
                    Ok(None) => self.to_unlink.put([job]),
                    Ok(spare) => drop(to_commit.unbounded_send(Finished { job, spare })),
                    Err(error) => self.retry(job, &error),
                }
            }
        }
    }

    /// Recycling frees no space, so hurrying gains nothing until a spare is used, or files that the pool cannot take
    /// queue up behind.
    async fn wait_until_needed(&self, size: u64) {
        let StoreServices { spares, scheduler, .. } = &*self.services;
        let reused = spares.turnover().1;
        let is_needed = || {
            let backlog = scheduler.backlog(Work::Removal, |backlog| *backlog);
            self.is_closed()
                || spares.turnover().1 > reused
                || backlog.deficit() > 0
                || !spares.is_stocked(size, STOCKED_FILES, backlog.bytes())
        };
        let rate = UNNEEDED_BYTES_PER_SECOND.max(self.settings.rate_min);
        let wait_ns = duration_ns(size, rate).min(UNNEEDED_WAIT_NS_MAX);
        scheduler.defer(&self.disk, Class::Removal, wait_ns, is_needed).await;
    }

    /// The next batch, and what the scheduler charges for it: a rename per file, and its unwritten blocks.
    fn next_to_recycle(&self, first: Job) -> (Vec<Job>, u64) {
        let budget = self.piece_bytes(Class::Removal);
        let mut jobs = Vec::new();
        let mut cost = 0;
        let mut first = Some(first);
        while cost < budget
            && jobs.len() < self.settings.batch
            && let Some(job) = first.take().or_else(|| self.to_recycle.take())
        {
            cost += job.file.release.blocks.map_or(NAME_BYTES, |blocks| {
                (blocks.size / SIZE_FRACTION).clamp(NAME_BYTES, FILE_BYTES_MAX) + blocks.unwritten()
            });
            jobs.push(job);
        }
        (jobs, cost)
    }

    /// Moves a batch into the pool, once all its new headers are durable. `None` for a file that the pool does not take
    /// after all.
    async fn recycle(
        &self,
        jobs: &[Job],
        pool: &Directory,
        filesystem: &FilesystemCommit,
        permit: Permit<D>,
    ) -> Vec<Result<Option<Spare>, DiskError>> {
        let marked = join_all(jobs.iter().map(|job| boxed(self.mark(job)))).await;
        if self.services.scheduler.has_write_cache(&self.disk) {
            drop(permit); // The wait for a checkpoint is no part of the work.
        }
        let committed = &self.commit_headers(marked.iter().flatten().flatten().count(), filesystem).await;
        let finish = async |marked: Result<Option<(SegmentFile, Spare)>, DiskError>| {
            let Some((owned, spare)) = marked? else { return Ok(None) };
            let moved = async {
                if !committed.clone()? || !owned.file.is_direct() {
                    transfer::sync(&self.disk, &owned.file).await?;
                }
                recycle::move_in(&self.disk, pool, spare, &owned).await
            };
            let result = moved.await;
            if result.is_err() {
                self.services.spares.release_slot(spare.size);
            }
            result.map(|()| Some(spare))
        };
        join_all(marked.into_iter().map(|marked| boxed(finish(marked)))).await
    }

    /// Makes `count` new headers durable together. Returns false if each needs its own sync.
    async fn commit_headers(&self, count: usize, own: &FilesystemCommit) -> Result<bool, DiskError> {
        if count == 0 || !self.disk.commits_in_order() {
            return Ok(false);
        }
        // A backlog of batches cannot wait for one checkpoint each.
        let has_backlog = !self.to_recycle.is_empty();
        if self.services.scheduler.await_filesystem_commit(&self.disk, || has_backlog || self.is_hurried()).await {
            return Ok(true);
        }
        if count > 1 { own.run(&self.disk).await } else { Ok(false) }
    }

    /// Reserves a slot in the pool for a file, and gives it a `spare` header.
    async fn mark(&self, job: &Job) -> Result<Option<(SegmentFile, Spare)>, DiskError> {
        let release = &job.file.release;
        let spares = &self.services.spares;
        let Some(blocks) = release.blocks.filter(|blocks| job.file.is_alone() && spares.reserve_slot(blocks.size))
        else {
            return Ok(None);
        };
        let marked = async {
            match release::examine(&self.disk, self.store, release).await? {
                Inspection::Owned(owned) if owned.is_recyclable(&self.disk, blocks)? => {
                    let segment = &release.record.segment;
                    let spare = recycle::mark_spare(&self.disk, self.store, segment, &owned.file, blocks).await?;
                    Ok(Some((owned, spare)))
                }
                _ => Ok(None),
            }
        };
        let result = marked.await;
        if !matches!(result, Ok(Some(_))) {
            spares.release_slot(blocks.size);
        }
        result
    }
}
