//! The stage that moves files into the spare pool.

use super::{Finished, Job, NAME_BYTES, Remover, ToCommit};
use crate::removal::pool::recycle;
use crate::removal::pool::spares::Spare;
use crate::removal::reclaim::release::{self, Found};
use crate::scheduler::Class;
use futures_util::future::join_all;
use strandline_disk::{Directory, Disk, DiskError};

/// Recycling is paced only while the pool has this many files and does not shrink.
const STOCKED_FILES: usize = 4;

impl<D: Disk> Remover<D> {
    pub(super) async fn run_recycling(&self, to_commit: ToCommit) {
        let spares = &self.exchange.spares;
        while self.to_recycle.wait().await {
            let (jobs, cost) = self.next_to_recycle();
            let stocked = spares.count().0.max(STOCKED_FILES);
            let _permit = self.admit(Class::Removal, cost, || spares.count().0 < stocked).await;
            let results = match recycle::pool(&self.disk).await {
                Ok(pool) => join_all(jobs.iter().map(|job| self.recycle(job, &pool))).await,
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

    /// The next batch, and what the scheduler charges for it: a rename per file, and its unwritten blocks.
    fn next_to_recycle(&self) -> (Vec<Job>, u64) {
        let budget = self.piece_bytes(Class::Removal);
        let mut jobs = Vec::new();
        let mut cost = 0;
        while cost < budget
            && jobs.len() < self.settings.batch
            && let Some(job) = self.to_recycle.take()
        {
            cost += NAME_BYTES + job.file.release.blocks.map_or(0, |blocks| blocks.unwritten());
            jobs.push(job);
        }
        (jobs, cost)
    }

    /// `None` if the pool does not take the file after all.
    async fn recycle(&self, job: &Job, pool: &Directory) -> Result<Option<Spare>, DiskError> {
        let release = &job.file.release;
        let spares = &self.exchange.spares;
        let Some(blocks) = release.blocks.filter(|blocks| job.file.is_alone() && spares.reserve_slot(blocks.size))
        else {
            return Ok(None);
        };
        let recycled = async {
            match release::examine(&self.disk, self.store, release).await? {
                Found::Owned(place) if place.is_recyclable(&self.disk, blocks)? => {
                    let spare =
                        recycle::destroy(&self.disk, self.store, &release.record.segment, &place.file, blocks).await?;
                    recycle::move_in(&self.disk, pool, spare, &place).await.map(|()| Some(spare))
                }
                _ => Ok(None),
            }
        };
        let result = recycled.await;
        if !matches!(result, Ok(Some(_))) {
            spares.give_room_back(blocks.size);
        }
        result
    }
}
