//! openraft's state machine. It is kept in memory, and rebuilt from the last snapshot and the log.

use crate::metadata::Metadata;
use crate::protocol::encode;
use crate::raft::Types;
use openraft::storage::RaftStateMachine;
use openraft::{AnyError, BasicNode, Entry, EntryPayload, LogId, RaftSnapshotBuilder, Snapshot, SnapshotMeta};
use openraft::{StorageError, StorageIOError, StoredMembership};
use std::io::{self, Cursor};
use std::path::Path;
use std::sync::Arc;
use strandline_openraft::Snapshots;
use tokio::sync::watch;

type Stored<T> = Result<T, StorageError<u64>>;
type Meta = SnapshotMeta<u64, BasicNode>;

pub struct Machine {
    pub metadata: watch::Sender<Arc<Metadata>>,
    /// The last entry and the last membership that were applied.
    meta: Meta,
    snapshots: Snapshots,
}

/// The state at one entry.
pub struct Builder {
    meta: Meta,
    metadata: Arc<Metadata>,
    snapshots: Snapshots,
}

fn failed(error: impl std::error::Error + 'static) -> StorageError<u64> {
    StorageIOError::write_snapshot(None, AnyError::new(&error)).into()
}

fn keep(snapshots: &Snapshots, meta: &Meta, data: &[u8]) -> io::Result<()> {
    tokio::task::block_in_place(|| snapshots.keep(meta.last_log_id.map_or(0, |last| last.index), meta, data))
}

impl Machine {
    pub fn open(directory: &Path) -> anyhow::Result<Machine> {
        let snapshots = Snapshots::open(directory)?;
        let (meta, metadata) = match snapshots.last()? {
            Some((meta, data)) => (meta, rmp_serde::from_slice(&data)?),
            None => Default::default(),
        };
        Ok(Machine { metadata: watch::Sender::new(Arc::new(metadata)), meta, snapshots })
    }
}

impl RaftSnapshotBuilder<Types> for Builder {
    async fn build_snapshot(&mut self) -> Stored<Snapshot<Types>> {
        let data = encode(&*self.metadata);
        keep(&self.snapshots, &self.meta, &data).map_err(failed)?;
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
    ) -> Stored<Vec<Result<(), String>>> {
        let mut metadata = Metadata::clone(&self.metadata.borrow());
        let mut results = Vec::new();
        for Entry { log_id, payload } in entries {
            self.meta.last_log_id = Some(log_id);
            metadata.index = log_id.index;
            results.push(match payload {
                EntryPayload::Blank => Ok(()),
                EntryPayload::Normal(command) => metadata.apply(command),
                EntryPayload::Membership(members) => {
                    let named = |node| Some((node, members.get_node(&node)?.addr.clone()));
                    metadata.set_voters(members.voter_ids().filter_map(named).collect());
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
        keep(&self.snapshots, meta, snapshot.get_ref()).map_err(failed)?;
        self.meta = meta.clone();
        self.metadata.send_replace(Arc::new(metadata));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Stored<Option<Snapshot<Types>>> {
        let last = self.snapshots.last().map_err(failed)?;
        Ok(last.map(|(meta, data)| Snapshot { meta, snapshot: Box::new(Cursor::new(data)) }))
    }
}
