//! Lists segments for the orphan sweep, and restores or purges quarantined orphans.

use super::quarantine::{awaiting_removal, claim_directory};
use super::{Catalog, CatalogCompletion};
use crate::error::OrphanError;
use crate::format::manifest::Edit;
use crate::id::Uid;
use crate::layout;
use crate::manifest::state::{ListedFiles, ReleasedRecord, State};
use crate::pending::Answer;
use crate::removal::reclaim::pending::Outgoing;
use crate::removal::reclaim::release::FileRelease;
use crate::removal::reclaim::trash;
use crate::removal::reclaim::trash::{Orphan, Removed};
use crate::shard::context::Context;
use crate::shard::protocol::{HeldRecord, Listed, OrphanRequest, OrphanResponse, PurgeReport};
use std::sync::Arc;
use strandline_disk::{Disk, Errno, Name};

impl<D: Disk> Catalog<D> {
    pub(super) fn handle_orphans(&self, cx: &Context<D>, request: OrphanRequest) {
        match request {
            OrphanRequest::Listed { reply } => reply.give(Ok(self.list_segments(cx))),
            OrphanRequest::Held { reply } => reply.give(Ok(held_records(self.manifest.state()))),
            OrphanRequest::Quarantine { directories, hold_until_ms, reply } => {
                self.quarantine(cx, directories, hold_until_ms.max(1), reply)
            }
            OrphanRequest::Restore { uid, reply } => self.restore(cx, uid, reply),
            OrphanRequest::Purge { uids, now_ms, reply } => self.purge(cx, uids, now_ms, reply),
        }
    }

    fn list_segments(&self, cx: &Context<D>) -> Listed {
        let state = self.manifest.state();
        let (making, leaving) = (cx.common.claimed(), awaiting_removal(state).cloned().collect());
        Listed { store: cx.store, whole: !cx.common.degraded, segments: ListedFiles::of(state), making, leaving }
    }

    fn quarantined(&self, uid: Uid) -> Option<&ReleasedRecord> {
        self.manifest.state().released.get(&uid).filter(|record| trash::is_held(record))
    }

    fn restore(&self, cx: &Context<D>, uid: Uid, reply: Answer<OrphanResponse<String>>) {
        let Some(record) = self.quarantined(uid).filter(|_| cx.common.held.has(uid)) else {
            return reply.give(Err(OrphanError::NotHeld { uid }));
        };
        let (name, env) = (layout::directory_name(&record.segment), cx.env());
        let taken = OrphanError::Taken { uid, name: name.as_str().to_owned() };
        let Ok(claimed) = claim_directory(cx, name.as_str(), |id| self.occupies_directory(id)) else {
            return reply.give(Err(taken));
        };
        cx.common.held.take(uid);
        cx.spawn(&self.mailbox, async move {
            let mut result = move_back(&env.disk, (uid, &name), taken).await;
            if result.is_ok() {
                // Forgotten only once it is durably back in place.
                result = env.edits.submit(vec![Edit::Gone { uid }]).await.map_err(OrphanError::from);
            } else if trash::holds(&env.disk, uid).await.unwrap_or(false) {
                env.common.held.put(uid, None); // If this cannot be seen now, the next open checks.
            }
            CatalogCompletion::Restored(claimed, result, reply)
        });
    }

    /// Permanently removes those of `uids` whose quarantine has ended. The manifest lists each until it is gone.
    fn purge(&self, cx: &Context<D>, uids: Vec<Uid>, now_ms: u64, reply: Answer<OrphanResponse<PurgeReport>>) {
        let (live, common) = (Arc::new(ListedFiles::of(self.manifest.state())), cx.common.clone());
        let due = uids.into_iter().filter_map(|uid| {
            let record = self.quarantined(uid).filter(|record| record.hold_until_ms <= now_ms)?.clone();
            // Once taken, it cannot be restored.
            let (orphan, outcome) = Orphan::new(live.clone(), common.held.take(uid)?);
            Some((
                Outgoing::from_trash(FileRelease::new(uid, record), orphan, &common.services.pending),
                (uid, outcome),
            ))
        });
        let (outgoing, outcomes): (Vec<_>, Vec<_>) = due.unzip();
        if outcomes.is_empty() {
            return reply.give(Ok(PurgeReport::default()));
        }
        common.services.inbox.put(outgoing);
        cx.spawn_detached(async move {
            let mut purged = PurgeReport::default();
            for (uid, outcome) in outcomes {
                match outcome.await {
                    Ok(Removed::Gone) => purged.gone.push(uid),
                    Ok(Removed::Kept(reason)) => purged.kept.push((uid, reason)),
                    Err(_) => purged.kept.push((uid, "removal has stopped until the store is reopened".to_owned())),
                }
            }
            for (uid, _) in &purged.kept {
                common.held.put(*uid, None); // The attempt may have changed its contents.
            }
            reply.give(Ok(purged));
        });
    }
}

/// The quarantined orphans in the manifest.
fn held_records(state: &State) -> Vec<HeldRecord> {
    let held = state.released.iter().filter(|(_, record)| trash::is_held(record));
    let record = |(uid, record): (&Uid, &ReleasedRecord)| HeldRecord {
        uid: *uid,
        segment: record.segment.clone(),
        until_ms: record.hold_until_ms,
    };
    held.map(record).collect()
}

async fn move_back<D: Disk>(disk: &D, (uid, name): (Uid, &Name), taken: OrphanError) -> Result<(), OrphanError> {
    // A rename would silently replace an empty directory.
    match disk.stat(&disk.root(), name) {
        Ok(_) => return Err(taken),
        Err(error) if error.is_absent() => {}
        Err(error) => return Err(error.into()),
    }
    match trash::move_out(disk, uid, name).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(OrphanError::NotHeld { uid }),
        Err(error) if [Errno::NOTEMPTY, Errno::EXIST, Errno::NOTDIR].contains(&error.errno) => Err(taken),
        Err(error) => Err(error.into()),
    }
}
