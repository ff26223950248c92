//! Creates a snapshot's directory and, once the logs are linked into it, its manifest. The marker file is written
//! last: without it there is no snapshot, only harmless hard links.

use super::{Catalog, CatalogCompletion};
use crate::error::SnapshotError;
use crate::format::remote_edit::Claim;
use crate::id::{Generation, SegmentId};
use crate::layout;
use crate::manifest::identity;
use crate::manifest::remote::RemoteState;
use crate::manifest::state::State;
use crate::shard::context::Context;
use crate::shard::protocol::{SnapshotRequest, SnapshotResponse};
use strandline_disk::{Directory, Disk, DiskError, Errno, Name, transfer};

impl<D: Disk> Catalog<D> {
    pub(super) fn handle_snapshot(&self, cx: &Context<D>, request: SnapshotRequest) {
        let (env, state, bytes) = (cx.env(), self.manifest.state(), self.manifest.bytes());
        match request {
            SnapshotRequest::Begin { name, reply } => cx
                .spawn(&self.mailbox, async move { CatalogCompletion::Snapshot(begin(&env.disk, &name).await, reply) }),
            SnapshotRequest::End { name, logs, stale, reply } => {
                // A restored snapshot must not pass for the bucket's owner.
                let claim =
                    state.remote.claim.clone().map(|claim| Claim { tokens: [0; 2], is_read_only: true, ..claim });
                let remote = RemoteState { claim, ..RemoteState::default() };
                let logs = logs.into_iter().map(|(id, record)| (id, record.into())).collect();
                let state = State {
                    store_incarnation: state.store_incarnation,
                    logs,
                    policies: state.policies.clone(),
                    clock_sure_ms: state.clock_sure_ms,
                    clock_jump: state.clock_jump,
                    remote,
                    ..State::default()
                };
                let end = async move {
                    let directory = open_snapshot(&env.disk, &name).await?;
                    for (segment, generation) in stale {
                        unlink(&env.disk, &directory, &segment, generation).await?;
                    }
                    super::keys::copy(&env, &directory, |topic| state.has_topic(topic)).await?;
                    Ok(identity::make(&env.disk, &directory, layout::SNAPSHOT_FILE, env.store, (&state, bytes)).await?)
                };
                cx.spawn(&self.mailbox, async move { CatalogCompletion::Snapshot(end.await, reply) });
            }
        }
    }
}

async fn begin<D: Disk>(disk: &D, name: &Name) -> SnapshotResponse {
    let all = transfer::open_or_create_directory(disk, &disk.root(), &plain(layout::SNAPSHOTS_DIRECTORY)).await?;
    match transfer::create_directory(disk, &all, name).await {
        Err(error) if error.errno == Errno::EXIST => Err(SnapshotError::Taken { name: name.as_str().to_owned() }),
        made => Ok(made.and(transfer::sync_directory(disk, &all).await)?),
    }
}

/// Removes a segment's link, and its directory unless that has another.
async fn unlink<D: Disk>(
    disk: &D,
    snapshot: &Directory,
    segment: &SegmentId,
    generation: Generation,
) -> Result<(), DiskError> {
    let name = layout::directory_name(segment);
    let directory = transfer::open_directory(disk, snapshot, &name).await?;
    transfer::unlink(disk, &directory, &layout::data_file_name(generation)).await?;
    match transfer::remove_directory(disk, snapshot, &name).await {
        Err(error) if error.errno == Errno::NOTEMPTY => transfer::sync_directory(disk, &directory).await,
        removed => removed,
    }
}

/// The directory of a snapshot.
pub(crate) async fn open_snapshot<D: Disk>(disk: &D, name: &Name) -> Result<Directory, DiskError> {
    let all = transfer::open_directory(disk, &disk.root(), &plain(layout::SNAPSHOTS_DIRECTORY)).await?;
    transfer::open_directory(disk, &all, name).await
}

#[expect(clippy::expect_used, reason = "the store's own names")]
fn plain(name: &str) -> Name {
    Name::new(name).expect("the store's own names are plain")
}
