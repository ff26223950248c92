//! A state machine that keeps the committed lines in memory and its snapshots in files.

use openraft::storage::RaftStateMachine;
use openraft::{
    AnyError, BasicNode, Entry, EntryPayload, LogId, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageError,
    StorageIOError, StoredMembership,
};
use serde::{Deserialize, Serialize};
use std::io::Cursor;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use strandline_openraft::Snapshots;

openraft::declare_raft_types!(
    /// A request appends a line, and the response is the new line count.
    pub Types: D = String, R = u64
);

type StorageResult<T> = Result<T, StorageError<u64>>;

/// What has been applied.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Applied {
    /// The lines.
    pub lines: Vec<String>,
    last: Option<LogId<u64>>,
    membership: StoredMembership<u64, BasicNode>,
}

/// The state machine. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    applied: Arc<Mutex<Applied>>,
    snapshots: Snapshots,
}

fn failed(error: std::io::Error) -> StorageError<u64> {
    StorageIOError::write_snapshot(None, AnyError::new(&error)).into()
}

impl Machine {
    /// Restores the latest snapshot, if there is one.
    ///
    /// # Errors
    /// The snapshot cannot be read.
    pub(crate) fn open(directory: &Path) -> std::io::Result<Machine> {
        let snapshots = Snapshots::open(directory)?;
        let last = snapshots.last::<SnapshotMeta<u64, BasicNode>>()?;
        let applied = last.map(|(_, data)| serde_json::from_slice(&data)).transpose()?.unwrap_or_default();
        Ok(Machine { applied: Arc::new(Mutex::new(applied)), snapshots })
    }

    /// What has been applied so far.
    pub(crate) fn applied(&self) -> MutexGuard<'_, Applied> {
        self.applied.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Saves a snapshot on a blocking thread.
    async fn save(&self, meta: SnapshotMeta<u64, BasicNode>, data: Vec<u8>) -> StorageResult<Snapshot<Types>> {
        let snapshots = self.snapshots.clone();
        let kept = tokio::task::spawn_blocking(move || {
            snapshots.keep(meta.last_log_id.map_or(0, |last| last.index), &meta, &data)?;
            Ok(Snapshot { meta, snapshot: Box::new(Cursor::new(data)) })
        });
        kept.await.unwrap_or_else(|error| Err(std::io::Error::other(error))).map_err(failed)
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    async fn build_snapshot(&mut self) -> StorageResult<Snapshot<Types>> {
        let applied = self.applied().clone();
        let data = serde_json::to_vec(&applied).map_err(|error| failed(error.into()))?;
        let Applied { last: last_log_id, membership: last_membership, lines } = applied;
        let snapshot_id = format!("{last_log_id:?}-{}", lines.len());
        self.save(SnapshotMeta { last_log_id, last_membership, snapshot_id }, data).await
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Machine;

    async fn applied_state(&mut self) -> StorageResult<(Option<LogId<u64>>, StoredMembership<u64, BasicNode>)> {
        let applied = self.applied();
        Ok((applied.last, applied.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> StorageResult<Vec<u64>>
    where
        I: IntoIterator<Item = Entry<Types>> + Send,
        I::IntoIter: Send,
    {
        let mut applied = self.applied();
        let responses = entries.into_iter().map(|entry| {
            applied.last = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(line) => applied.lines.push(line),
                EntryPayload::Membership(members) => {
                    applied.membership = StoredMembership::new(Some(entry.log_id), members);
                }
            }
            applied.lines.len() as u64
        });
        Ok(responses.collect())
    }

    async fn get_snapshot_builder(&mut self) -> Machine {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> StorageResult<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, BasicNode>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> StorageResult<()> {
        let data = snapshot.into_inner();
        let applied = serde_json::from_slice(&data).map_err(|error| failed(error.into()))?;
        self.save(meta.clone(), data).await?;
        *self.applied() = applied;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> StorageResult<Option<Snapshot<Types>>> {
        let last = self.snapshots.last().map_err(failed)?;
        Ok(last.map(|(meta, data)| Snapshot { meta, snapshot: Box::new(Cursor::new(data)) }))
    }
}
