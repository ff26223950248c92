//! 64 workers share the backlog of a queue. Each takes one job, acknowledges it, and waits for the confirmation before
//! it takes the next. An operation is a job.

use super::await_stored;
use super::queue::{JOB_BYTES, Partitioned, Queue, Settings, filled};
use crate::calls::measure::{Figures, Run, runtime, together};
use crate::calls::part::Setup;
use crate::calls::values::{position_of, stamp_of};
use anyhow::Result;
use futures_util::future::try_join_all;
use std::cell::Cell;

const WORKERS: usize = 64;

/// A queue whose jobs can finish in any order.
pub trait Pool: Queue {
    /// The number of jobs that it has stored as finished, of the backlog that `settings` describe.
    async fn finished(&self, settings: Settings) -> Result<u64>;
}

impl<Q: Partitioned> Pool for Q {
    async fn finished(&self, settings: Settings) -> Result<u64> {
        let mut jobs = 0;
        for partition in 0..settings.partitions {
            jobs += self.progress(partition).await?.committed;
        }
        Ok(jobs)
    }
}

pub fn run<P: Pool>(setup: &Setup, settings: Settings) -> Result<Figures> {
    let runtime = runtime()?;
    let pool = &runtime.block_on(filled::<P>(setup, settings))?;
    let mut workers = runtime.block_on(try_join_all((0..WORKERS).map(|number| pool.worker(number))))?;
    // A worker claims a job here before it requests one, so that none waits at an empty partition.
    let backlogs = &vec![Cell::new(settings.jobs_per_partition()); settings.partitions];
    let is_received = &vec![vec![Cell::new(false); settings.jobs_per_partition()]; settings.partitions];
    let check_new = &|job: &[u8]| {
        assert_eq!(job.len(), JOB_BYTES, "a job has the wrong length");
        let (partition, offset) = position_of(stamp_of(job));
        assert!(!is_received[partition][offset].replace(true), "job {offset} of partition {partition} has come twice");
    };

    let figures = Run::new(setup).with_servers(pool.servers()).without_warm_up().measure(|window| {
        let tasks = workers.iter_mut().enumerate().map(|(number, worker)| {
            let backlog = &backlogs[number % settings.partitions];
            window.repeat_async(async move || {
                if backlog.get() == 0 {
                    return Ok(0);
                }
                backlog.update(|jobs| jobs - 1);
                pool.receive(worker, check_new).await?;
                pool.commit(worker, None).await?;
                Ok(1)
            })
        });
        runtime.block_on(together(tasks))
    })?;

    let acknowledged = is_received.iter().flatten().filter(|is_received| is_received.get()).count() as u64;
    runtime.block_on(await_stored("the finished jobs", acknowledged, async || pool.finished(settings).await))?;
    Ok(figures)
}
