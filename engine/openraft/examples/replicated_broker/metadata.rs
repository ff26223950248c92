//! What Raft replicates: the topics, and who leads each partition.

use openraft::storage::RaftStateMachine;
use openraft::{AnyError, EmptyNode, Entry, EntryPayload, LogId, RaftSnapshotBuilder, Snapshot, SnapshotMeta};
use openraft::{StorageError, StorageIOError, StoredMembership};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use strandline_openraft::Snapshots;
use tokio::sync::watch;

openraft::declare_raft_types!(pub Types: D = Command, R = (), Node = EmptyNode);

/// A topic and a partition number.
pub type PartitionId = (String, u32);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    CreateTopic {
        name: String,
        partitions: u32,
    },
    /// Takes effect only if the assignment still has this `version`.
    Assign {
        partition: PartitionId,
        version: u64,
        change: Change,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Change {
    Elect { leader: u64, process: u128 },
    InSync(BTreeSet<u64>),
}

/// The version and the epoch are indexes in the Raft log, so they only rise.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Assignment {
    pub version: u64,
    pub epoch: u64,
    pub leader: u64,
    /// The leader's process. A restarted one has forgotten which replicas it was adding, so it needs a new epoch.
    pub process: u128,
    /// The other members that have every acknowledged write. Only they can be elected.
    pub in_sync: BTreeSet<u64>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Metadata {
    pub topics: BTreeMap<String, Vec<Assignment>>,
    pub members: StoredMembership<u64, EmptyNode>,
    applied: Option<LogId<u64>>,
}

impl Metadata {
    fn apply(&mut self, index: u64, command: Command) {
        match command {
            Command::CreateTopic { name, partitions } => {
                let members = Vec::from_iter(self.members.voter_ids());
                let assign = |leader: &u64| {
                    let in_sync = members.iter().filter(|member| *member != leader).copied().collect();
                    Assignment { version: index, epoch: index, leader: *leader, process: 0, in_sync }
                };
                self.topics
                    .entry(name)
                    .or_insert(members.iter().cycle().take(partitions as usize).map(assign).collect());
            }
            Command::Assign { partition: (topic, number), version, change } => {
                let found = self.topics.get_mut(&topic).and_then(|all| all.get_mut(number as usize));
                let Some(assignment) = found.filter(|assignment| assignment.version == version) else { return };
                assignment.version = index;
                match change {
                    Change::InSync(replicas) => assignment.in_sync = replicas,
                    Change::Elect { leader, process } => {
                        assignment.in_sync.remove(&leader);
                        (assignment.epoch, assignment.leader, assignment.process) = (index, leader, process);
                    }
                }
            }
        }
    }
}

#[derive(Clone)]
pub struct Machine {
    pub metadata: watch::Sender<Metadata>,
    snapshots: Snapshots,
}

type Stored<T> = Result<T, StorageError<u64>>;
type Meta = SnapshotMeta<u64, EmptyNode>;

fn failed(error: impl std::error::Error + 'static) -> StorageError<u64> {
    StorageIOError::write_snapshot(None, AnyError::new(&error)).into()
}

impl Machine {
    pub fn open(directory: &std::path::Path) -> crate::Result<Machine> {
        let snapshots = Snapshots::open(directory)?;
        let last = snapshots.last::<Meta>()?.map(|(_, data)| rmp_serde::from_slice(&data)).transpose()?;
        Ok(Machine { metadata: watch::Sender::new(last.unwrap_or_default()), snapshots })
    }

    fn keep(&self, meta: &Meta, data: &[u8]) -> std::io::Result<()> {
        tokio::task::block_in_place(|| self.snapshots.keep(meta.last_log_id.map_or(0, |last| last.index), meta, data))
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    async fn build_snapshot(&mut self) -> Stored<Snapshot<Types>> {
        let state = self.metadata.borrow().clone();
        let data = rmp_serde::to_vec(&state).map_err(failed)?;
        let meta = Meta {
            last_log_id: state.applied,
            snapshot_id: format!("{:?}", state.applied),
            last_membership: state.members,
        };
        self.keep(&meta, &data).map_err(failed)?;
        Ok(Snapshot { meta, snapshot: Box::new(Cursor::new(data)) })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Machine;

    async fn applied_state(&mut self) -> Stored<(Option<LogId<u64>>, StoredMembership<u64, EmptyNode>)> {
        let state = self.metadata.borrow();
        Ok((state.applied, state.members.clone()))
    }

    async fn apply<I: IntoIterator<Item = Entry<Types>> + Send>(&mut self, entries: I) -> Stored<Vec<()>> {
        let apply = |Entry { log_id, payload }| {
            self.metadata.send_modify(|state| {
                state.applied = Some(log_id);
                match payload {
                    EntryPayload::Blank => {}
                    EntryPayload::Normal(command) => state.apply(log_id.index, command),
                    EntryPayload::Membership(members) => state.members = StoredMembership::new(Some(log_id), members),
                }
            })
        };
        Ok(entries.into_iter().map(apply).collect())
    }

    async fn get_snapshot_builder(&mut self) -> Machine {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Stored<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(&mut self, meta: &Meta, snapshot: Box<Cursor<Vec<u8>>>) -> Stored<()> {
        self.keep(meta, snapshot.get_ref()).map_err(failed)?;
        self.metadata.send_replace(rmp_serde::from_slice(snapshot.get_ref()).map_err(failed)?);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Stored<Option<Snapshot<Types>>> {
        let last = self.snapshots.last().map_err(failed)?;
        Ok(last.map(|(meta, data)| Snapshot { meta, snapshot: Box::new(Cursor::new(data)) }))
    }
}
