//! openraft's state machine. It is kept in memory, and rebuilt from the last snapshot and the log.

use super::unblock;
use crate::metadata::Metadata;
use crate::net::protocol::{Types, encode};
use antidote::Mutex;
use openraft::storage::RaftStateMachine;
use openraft::{AnyError, BasicNode, Entry, EntryPayload, LogId, RaftSnapshotBuilder, Snapshot, SnapshotMeta};
use openraft::{Membership, StorageError, StorageIOError, StoredMembership};
use std::io::{self, Cursor};
use std::path::PathBuf;
use std::sync::Arc;
use strandline_embed::ErrorReport;
use strandline_openraft::Snapshots;
use tokio::sync::watch;

type Stored<T> = Result<T, StorageError<u64>>;
type Meta = SnapshotMeta<u64, BasicNode>;

pub(crate) struct Machine {
    pub metadata: watch::Sender<Arc<Metadata>>,
    /// The last entry and the last membership that were applied.
    meta: Meta,
    snapshots: SnapshotFile,
}

/// The state at one entry.
pub(crate) struct Builder {
    meta: Meta,
    metadata: Arc<Metadata>,
    snapshots: SnapshotFile,
}

fn failed(error: impl std::error::Error + 'static) -> StorageError<u64> {
    StorageIOError::write_snapshot(None, AnyError::new(&error)).into()
}

/// The last snapshot. openraft may still be building one after it has shut down, so closing this rejects later writes.
#[derive(Clone)]
pub(crate) struct SnapshotFile(Arc<Mutex<Option<Snapshots>>>);

impl SnapshotFile {
    pub(crate) async fn open(directory: PathBuf) -> io::Result<SnapshotFile> {
        let snapshots = unblock(move || Snapshots::open(&directory)).await?;
        Ok(SnapshotFile(Arc::new(Mutex::new(Some(snapshots)))))
    }

    async fn with<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Snapshots) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let shared = self.0.clone();
        unblock(move || {
            let snapshots = shared.lock();
            call(snapshots.as_ref().ok_or_else(|| io::Error::other("the node has stopped"))?)
        })
        .await
    }

    pub(crate) async fn keep(&self, meta: Meta, data: Vec<u8>) -> io::Result<()> {
        self.with(move |snapshots| snapshots.keep(meta.last_log_id.map_or(0, |last| last.index), &meta, &data)).await
    }

    async fn last(&self) -> io::Result<Option<(Meta, Vec<u8>)>> {
        self.with(Snapshots::last).await
    }

    pub(crate) async fn close(&self) {
        let shared = self.0.clone();
        unblock(move || *shared.lock() = None).await;
    }
}

pub(crate) fn set_membership(metadata: &mut Metadata, members: &Membership<u64, BasicNode>) {
    let nodes = members.nodes().map(|(node, own)| (*node, own.addr.clone()));
    metadata.set_membership(nodes.collect(), members.voter_ids().collect());
}

impl Machine {
    pub(crate) async fn open(snapshots: SnapshotFile) -> anyhow::Result<Machine> {
        let (meta, metadata) = match snapshots.last().await? {
            Some((meta, data)) => (meta, rmp_serde::from_slice(&data)?),
            None => Default::default(),
        };
        Ok(Machine { metadata: watch::Sender::new(Arc::new(metadata)), meta, snapshots })
    }
}

impl RaftSnapshotBuilder<Types> for Builder {
    async fn build_snapshot(&mut self) -> Stored<Snapshot<Types>> {
        let data = encode(&*self.metadata);
        self.snapshots.keep(self.meta.clone(), data.clone()).await.map_err(failed)?;
        Ok(Snapshot { meta: self.meta.clone(), snapshot: Box::new(Cursor::new(data)) })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Stored<(Option<LogId<u64>>, StoredMembership<u64, BasicNode>)> {
        Ok((self.meta.last_log_id, self.meta.last_membership.clone()))
    }

    async fn apply<I: IntoIterator<Item = Entry<Types>> + Send>(
        &mut self,
        entries: I,
    ) -> Stored<Vec<Result<(), ErrorReport>>> {
        let mut metadata = Metadata::clone(&self.metadata.borrow());
        let mut results = Vec::new();
        for Entry { log_id, payload } in entries {
            self.meta.last_log_id = Some(log_id);
            metadata.index = log_id.index;
            results.push(match payload {
                EntryPayload::Blank => Ok(()),
                EntryPayload::Normal(command) => metadata.apply(command).map_err(|error| ErrorReport::from(&error)),
                EntryPayload::Membership(members) => {
                    set_membership(&mut metadata, &members);
                    self.meta.last_membership = StoredMembership::new(Some(log_id), members);
                    Ok(())
                }
            });
        }
        self.metadata.send_replace(Arc::new(metadata));
        Ok(results)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let meta = Meta { snapshot_id: format!("{:?}", self.meta.last_log_id), ..self.meta.clone() };
        Builder { meta, metadata: self.metadata.borrow().clone(), snapshots: self.snapshots.clone() }
    }

    async fn begin_receiving_snapshot(&mut self) -> Stored<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(&mut self, meta: &Meta, snapshot: Box<Cursor<Vec<u8>>>) -> Stored<()> {
        let metadata = rmp_serde::from_slice(snapshot.get_ref()).map_err(failed)?;
        self.snapshots.keep(meta.clone(), snapshot.into_inner()).await.map_err(failed)?;
        self.meta = meta.clone();
        self.metadata.send_replace(Arc::new(metadata));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Stored<Option<Snapshot<Types>>> {
        let last = self.snapshots.last().await.map_err(failed)?;
        Ok(last.map(|(meta, data)| Snapshot { meta, snapshot: Box::new(Cursor::new(data)) }))
    }
}
