//! The thread pools of a POSIX disk. The shards of a store share theirs, so threads follow the drives and not the cores.

use super::thread_pool::ThreadPool;
use crate::error::DiskError;
use crate::host::lane::{SYNCS_MAX, TRANSFERS_MAX, Workers};
use crate::host::{DiskOptions, RootLock};
use antidote::Mutex;
use std::sync::{Arc, Weak};

static OF_SHARDS: Mutex<Vec<(Weak<RootLock>, Weak<Pools>)>> = Mutex::new(Vec::new());

pub(super) struct Pools {
    /// The workers for reads and writes.
    pub(super) transfers: ThreadPool,
    /// The workers for syncs, on a shard's disk.
    pub(super) syncs: Option<ThreadPool>,
    /// The workers for all other calls.
    pub(super) others: ThreadPool,
}

impl Pools {
    pub(super) fn of(lock: &Arc<RootLock>, options: &DiskOptions, workers: Workers) -> Result<Arc<Pools>, DiskError> {
        let (pools, transfers) = match workers {
            Workers::Shared => (Pools::start(None)?, options.transfer_threads),
            Workers::PerLane => (Pools::of_shards(lock)?, TRANSFERS_MAX),
        };
        pools.transfers.allow(transfers);
        pools.syncs.iter().for_each(|syncs| syncs.allow(SYNCS_MAX));
        pools.others.allow(options.workers);
        Ok(pools)
    }

    fn start(syncs: Option<ThreadPool>) -> Result<Arc<Pools>, DiskError> {
        let transfers = ThreadPool::start("strandline-io")?;
        Ok(Arc::new(Pools { transfers, syncs, others: ThreadPool::start("strandline-fs")? }))
    }

    fn of_shards(lock: &Arc<RootLock>) -> Result<Arc<Pools>, DiskError> {
        let mut all = OF_SHARDS.lock();
        all.retain(|(_, pools)| pools.strong_count() > 0);
        let mut own = all.iter().filter(|(root, _)| root.as_ptr() == Arc::as_ptr(lock));
        if let Some(pools) = own.find_map(|(_, pools)| pools.upgrade()) {
            return Ok(pools);
        }
        let pools = Pools::start(Some(ThreadPool::start("strandline-sync")?))?;
        all.push((Arc::downgrade(lock), Arc::downgrade(&pools)));
        Ok(pools)
    }
}
