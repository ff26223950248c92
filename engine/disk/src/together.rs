//! Coalesced directory syncs. Each caller is served by a sync that started after its request.

use crate::disk::Disk;
use crate::error::DiskError;
use crate::handle::Directory;
use crate::transfer;
use futures_channel::oneshot;
use futures_util::future::{Either, select};
use futures_util::lock::Mutex;
use std::cell::RefCell;
use std::rc::Rc;

/// Syncs of one directory, shared by the tasks of one thread. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct DirectorySyncer(Rc<SyncState>);

#[derive(Debug, Default)]
struct SyncState {
    /// Held by the caller that runs the sync for all waiting callers.
    leader: Mutex<()>,
    /// The callers that the next sync serves.
    waiting: RefCell<Vec<oneshot::Sender<Result<(), DiskError>>>>,
}

impl DirectorySyncer {
    /// Makes the current entries of `directory` durable. Every call must pass the same directory.
    ///
    /// # Errors
    /// A failed sync is reported to all its waiters and is not retried.
    pub async fn sync<D: Disk>(&self, disk: &D, directory: &Directory) -> Result<(), DiskError> {
        // A caller runs at most one sync for the others. Otherwise a steady stream of them could keep it from
        // returning.
        let _leader = loop {
            let (sender, response) = oneshot::channel();
            self.0.waiting.borrow_mut().push(sender);
            match select(response, self.0.leader.lock()).await {
                Either::Left((Ok(result), _)) => return result,
                Either::Left((Err(oneshot::Canceled), _)) => {} // The caller that ran the sync was dropped.
                Either::Right((leader, _)) => break leader,
            }
        };
        let waiting = self.0.waiting.take();
        let result = transfer::sync_directory(disk, directory).await;
        waiting.into_iter().for_each(|sender| drop(sender.send(result.clone())));
        result
    }
}
