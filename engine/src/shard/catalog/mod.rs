//! Store-wide state: the manifest, policies, the audit log and quarantined orphans. Only the first shard has a catalog.

pub(crate) mod keys;
mod orphans;
pub(crate) mod policies;
mod quarantine;
pub(crate) mod snapshot;
mod stray;

use crate::error::OperationError;
use crate::format::manifest::{Edit, ScrubCursor};
use crate::id::SegmentId;
use crate::manifest::state::State;
use crate::manifest::{Manifest, ManifestCommit};
use crate::pending::Answer;
use crate::shard::context::clock::ClockRecord;
use crate::shard::context::{Context, Mailbox};
use crate::shard::core::Core;
use crate::shard::protocol::{Admitted, Command, OperationResult, OrphanResponse, SnapshotResponse};
use policies::{PolicyQueue, PolicyTask};
use quarantine::{Claimed, Inspected, PendingMove, PerDirectory, QuarantineResponse, awaiting_removal};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use strandline_disk::Disk;

pub(crate) enum CatalogCompletion {
    Committed(ManifestCommit),
    Saved(Option<Progress>, OperationResult<()>, Answer<OperationResult<()>>, Admitted),
    StrayDeleted(OperationResult<()>, Answer<OperationResult<()>>),
    Snapshot(SnapshotResponse, Answer<SnapshotResponse>),
    Inspected {
        directories: PerDirectory<Option<Inspected>>,
        hold_until_ms: u64,
        reply: QuarantineResponse,
    },
    Quarantined {
        directories: PerDirectory<Option<PendingMove>>,
        moved: PerDirectory<Option<u64>>,
        reply: QuarantineResponse,
    },
    Restored(Claimed, OrphanResponse<()>, Answer<OrphanResponse<String>>),
}

/// A store-wide value that survives restarts.
pub(crate) enum Progress {
    Clock(ClockRecord),
    Scrub(ScrubCursor),
}

pub(crate) struct Catalog<D> {
    manifest: Manifest<D>,
    policy_queue: Rc<PolicyQueue>,
    mailbox: Mailbox<CatalogCompletion>,
}

impl<D: Disk> Catalog<D> {
    pub(crate) fn new(manifest: Manifest<D>) -> Catalog<D> {
        Catalog { manifest, policy_queue: Rc::default(), mailbox: Mailbox::default() }
    }

    pub(crate) fn manifest(&self) -> &Manifest<D> {
        &self.manifest
    }

    /// Starts committing the edits that all shards have submitted. Returns whether it did.
    pub(crate) fn commit(&mut self, cx: &Context<D>) -> bool {
        self.manifest.may_stage() && self.start_commit(cx)
    }

    /// Out of line, so that an idle manifest does not pay for its stack frame.
    #[inline(never)]
    fn start_commit(&mut self, cx: &Context<D>) -> bool {
        let Some(commit) = self.manifest.stage_watched(cx.env()) else { return false };
        cx.spawn(&self.mailbox, async move { CatalogCompletion::Committed(commit.await) });
        true
    }

    /// Handles a command that concerns no single log.
    pub(crate) fn handle(&mut self, cx: &Context<D>, command: Command) {
        match command {
            Command::Checkpoint { reply, admitted } => {
                let done = self.manifest.request_checkpoint();
                cx.spawn_detached(async move {
                    admitted.respond(reply, done.await.map_or(Err(OperationError::Closed), |done| Ok(done?)))
                });
            }
            Command::State { only, reply, admitted } => {
                let (store, all, durable) = (cx.store, self.manifest.state(), self.durable(cx));
                let state = match only {
                    Some(log) => all.of_log(&log),
                    None => {
                        let keys = cx.common.services.keyring.all().into_iter().map(|stored| stored.record);
                        State { keys: keys.filter(|record| all.has_topic(&record.topic)).collect(), ..all.clone() }
                    }
                };
                cx.spawn_detached(async move { admitted.respond(reply, durable.await.map(|()| (store, state))) });
            }
            Command::DestroyKeys { topic, reply } => self.destroy_keys(cx, &topic, reply),
            Command::Commit { entries, reply, admitted } => {
                let durable = cx.edits.submit(entries);
                cx.spawn(&self.mailbox, async move {
                    CatalogCompletion::Saved(None, durable.await.map_err(OperationError::from), reply, admitted)
                });
            }
            Command::DeleteDirectory { name, reply, admitted } => {
                drop(admitted);
                self.delete_stray(cx, name, reply);
            }
            Command::Orphan { request, admitted } => {
                drop(admitted);
                self.handle_orphans(cx, request);
            }
            Command::Snapshot { request, admitted } => {
                drop(admitted);
                self.handle_snapshot(cx, request);
            }
            Command::ScrubCursor { cursor, reply, admitted } => self.save(cx, Progress::Scrub(cursor), reply, admitted),
            Command::SureTime { wall_ms, reply, admitted } => {
                self.save(cx, Progress::Clock(ClockRecord::Sure(wall_ms)), reply, admitted)
            }
            Command::SaveClock { reply, admitted } => match cx.common.clock.unsaved(cx.disk.now()) {
                Some(record) => self.save(cx, Progress::Clock(record), reply, admitted),
                None => admitted.respond(reply, Ok(())),
            },
            Command::Policy(request) => self.enqueue(cx, PolicyTask::Change(request)),
            Command::Note(entry) => self.enqueue(cx, PolicyTask::Note(entry)),
            _ => unreachable!("the event loop dispatches commands for logs"),
        }
    }

    /// Resolves once the manifest's present state is durable.
    fn durable(&self, cx: &Context<D>) -> impl Future<Output = OperationResult<()>> + use<D> {
        // A no-op edit is the barrier: it commits after those being written.
        let barrier = self
            .manifest
            .is_committing()
            .then_some(Edit::Opened { store_incarnation: self.manifest.state().store_incarnation });
        let (edits, durable) = (cx.edits.clone(), cx.edits.submit(Vec::from_iter(barrier)));
        async move { durable.await.err().or(edits.refusal()).map_or(Ok(()), |error| Err(error.into())) }
    }

    fn save(&self, cx: &Context<D>, progress: Progress, reply: Answer<OperationResult<()>>, admitted: Admitted) {
        let durable = cx.edits.submit(vec![match &progress {
            Progress::Clock(record) => record.edit(),
            Progress::Scrub(cursor) => Edit::Scrubbed(cursor.clone()),
        }]);
        cx.spawn(&self.mailbox, async move {
            CatalogCompletion::Saved(Some(progress), durable.await.map_err(OperationError::from), reply, admitted)
        });
    }

    /// Like [`Command::SaveClock`], for a store that is closing.
    pub(crate) fn save_clock(&self, cx: &Context<D>) {
        let Some(record) = cx.common.clock.unsaved(cx.disk.now()) else { return };
        let durable = cx.edits.submit(vec![record.edit()]);
        cx.spawn_detached(async move {
            if let Err(error) = durable.await {
                tracing::warn!(%error, "cannot persist whether the wall clock is trusted");
            }
        });
    }

    pub(crate) fn completion(&self) -> Option<CatalogCompletion> {
        self.mailbox.take()
    }

    pub(crate) fn complete(&mut self, core: &mut Core<D>, completion: CatalogCompletion) {
        match completion {
            CatalogCompletion::Committed(commit) => {
                self.manifest.settle(commit);
                core.cx.common.manifest_commits.fetch_add(1, Ordering::Relaxed);
                core.cx.common.enforcement.check(&self.manifest.policies().read(), core.cx.now().boot_ns);
            }
            CatalogCompletion::Saved(progress, result, reply, admitted) => {
                match (&result, progress) {
                    (Err(error), _) => core.fail_on_flush_error(error),
                    (Ok(()), Some(Progress::Clock(record))) => core.cx.common.clock.note_saved(record),
                    (Ok(()), Some(Progress::Scrub(cursor))) => core.cx.common.scrub.note(cursor),
                    (Ok(()), None) => {}
                }
                admitted.respond(reply, result);
            }
            CatalogCompletion::StrayDeleted(result, reply) => {
                core.fail_on_flush_error(&result);
                reply.give(result);
            }
            CatalogCompletion::Snapshot(result, reply) => {
                core.fail_on_flush_error(&result);
                reply.give(result);
            }
            CatalogCompletion::Inspected { directories, hold_until_ms, reply } => {
                self.record_orphans(&core.cx, directories, hold_until_ms, reply)
            }
            CatalogCompletion::Quarantined { directories, moved, reply } => {
                reply.give(Ok(quarantine::finish(core, directories, moved)))
            }
            CatalogCompletion::Restored(claimed, result, reply) => {
                core.fail_on_flush_error(&result);
                reply.give(result.map(move |()| claimed.into_name()));
            }
        }
    }

    /// Whether the manifest lists a segment, or has released it and its directory is still in place.
    fn occupies_directory(&self, id: &SegmentId) -> bool {
        self.manifest.state().lists(id) || awaiting_removal(self.manifest.state()).any(|other| other == id)
    }
}
