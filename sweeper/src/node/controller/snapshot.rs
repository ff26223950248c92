//! Takes snapshots that hold each atomic write whole or not at all, and pauses those writes only briefly.
//!
//! All logs are linked while writes and topic changes go on. The logs that atomic writes have used meanwhile are then
//! linked again, the last time during a pause. That pause also covers the replicas, and links those that have changed.

use super::saved::write_text;
use super::{Controller, files};
use crate::internal::has_internal_name;
use crate::node::atomic::Tracker;
use crate::node::drive::Drive;
use crate::node::error::NodeError;
use futures_util::future::join_all;
use rustix::io::Errno;
use std::collections::HashSet;
use std::sync::Arc;
use strandline::pending::block_on;
use strandline::{Audited, DiskError, LogId, OperationError, Snapshot, SnapshotDraft, SnapshotError};
use strandline_disk::OperationKind;

/// How often the logs that were used meanwhile are linked again before the pause. Each round is shorter than the last.
const CATCH_UP_ROUNDS: usize = 2;

pub(in crate::node) type Taken = Result<Audited<Snapshot>, SnapshotError>;

/// One drive's snapshot, between its steps.
struct Part {
    drive: Drive,
    /// A drive that was reopened may have lost links that were not synced.
    opens: u64,
    /// `None` before the first step.
    draft: Result<Option<SnapshotDraft>, SnapshotError>,
}

impl Part {
    fn new(drive: &Drive) -> Part {
        Part { drive: drive.clone(), opens: drive.opens().0, draft: Ok(None) }
    }

    fn refuse(&mut self, subject: &str) {
        if self.draft.is_ok() {
            self.draft = Err(DiskError::new(OperationKind::Open, subject, Errno::BUSY).into());
        }
    }

    fn link(self, name: &str, used: &HashSet<LogId>) -> Part {
        let store = &self.drive.store;
        let has_changed = |log: &LogId| used.contains(log) || has_internal_name(&log.topic);
        let draft = self.draft.and_then(|draft| match draft {
            Some(draft) => store.update_snapshot(draft, &has_changed),
            None => store.begin_snapshot(name),
        });
        Part { draft: draft.map(Some), ..self }
    }

    /// Call it while atomic writes are paused.
    fn finish(self, name: &str, used: &HashSet<LogId>, actor: &str) -> Taken {
        let drive = self.drive.clone();
        let _exclusive = drive.exclusive();
        let mut part = self.link(name, used);
        if drive.opens().0 != part.opens {
            part.refuse("a snapshot of a drive that was reopened meanwhile");
        }
        let draft = part.draft.map(|draft| draft.expect("it was linked"));
        let taken = drive.store.finish_snapshot(name, draft, actor)?;
        let config = drive.store.config();
        let directory = config.root.join(&taken.done.path);
        if let Err(error) = crate::passes::inputs::audit::save(&config.root, &directory, config.audit_bytes) {
            tracing::warn!(%error, "the snapshot lacks the audit trail");
        }
        Ok(taken)
    }
}

/// The logs that atomic writes have used since the last call. The writes must be paused.
fn take_used(tracker: &Tracker, parts: &mut [Part]) -> HashSet<LogId> {
    // Recovery would append the missing parts untracked.
    for part in parts.iter_mut().filter(|part| part.drive.intents().has_missing_parts()) {
        part.refuse("a snapshot before an atomic write is complete (see `strandline doctor`)");
    }
    tracker.take()
}

fn drive_failure(error: &NodeError) -> SnapshotError {
    tracing::warn!(%error, "cannot take a drive's snapshot");
    OperationError::ShardGone.into()
}

impl Controller {
    /// Takes a snapshot of one drive on the caller's thread, without the drive layout.
    pub(super) fn snapshot_directly(&self, drive: &Drive, name: &str, actor: &str) -> Taken {
        let tracker = self.atomic.track();
        let link = |mut parts: Vec<Part>, used: Arc<HashSet<LogId>>| vec![parts.remove(0).link(name, &used)];
        let ends = self.replication.ends();
        let mut parts = self.link_unpaused(vec![Part::new(drive)], &tracker, &link);
        self.replication.with_replicas_paused(|| {
            let _paused = self.atomic.pause(&self.own);
            let _links = self.replication.keep_links();
            let mut used = self.replication.changed_since(&ends);
            used.extend(take_used(&tracker, &mut parts));
            parts.remove(0).finish(name, &used, actor)
        })
    }

    /// Takes a snapshot of each of `drives` concurrently. They have the same topics, and the same atomic writes.
    pub(crate) fn snapshot(&self, drives: &[Drive], name: &str, actor: &str) -> Vec<Taken> {
        if let Some(drive) = self.only() {
            return vec![self.snapshot_directly(drive, name, actor)];
        }
        let drive_count = self.layout().drives.len();
        let tracker = self.atomic.track();
        let link = |parts: Vec<Part>, used: Arc<HashSet<LogId>>| {
            block_on(join_all(parts.into_iter().map(|part| link_on_drive(part, name.to_owned(), used.clone()))))
        };
        let ends = self.replication.ends();
        let mut parts = self.link_unpaused(drives.iter().map(Part::new).collect(), &tracker, &link);
        self.replication.with_replicas_paused(|| {
            let mut session = self.session();
            session.sync();
            let _paused = self.atomic.pause(&self.own);
            let _links = self.replication.keep_links();
            let mut used = self.replication.changed_since(&ends);
            used.extend(take_used(&tracker, &mut parts));
            if self.layout().drives.len() != drive_count {
                for part in &mut parts {
                    part.refuse("a snapshot of a node that has gained a drive meanwhile");
                }
            }
            let Ok(layout) = files::encode_layout(&self.layout()) else {
                return vec![Err(OperationError::ShardGone.into())];
            };
            let used = Arc::new(used);
            let shared = Arc::new((name.to_owned(), actor.to_owned(), layout.text));
            block_on(join_all(parts.into_iter().map(|part| finish_on_drive(part, used.clone(), shared.clone()))))
        })
    }

    fn link_unpaused(
        &self,
        mut parts: Vec<Part>,
        tracker: &Tracker,
        link: &dyn Fn(Vec<Part>, Arc<HashSet<LogId>>) -> Vec<Part>,
    ) -> Vec<Part> {
        for round in 0..=CATCH_UP_ROUNDS {
            let paused = self.atomic.pause(&self.own);
            let used = take_used(tracker, &mut parts);
            drop(paused);
            let is_last = round > 0 && used.is_empty();
            parts = link(parts, Arc::new(used));
            if is_last {
                break;
            }
        }
        parts
    }
}

async fn link_on_drive(part: Part, name: String, used: Arc<HashSet<LogId>>) -> Part {
    let drive = part.drive.clone();
    let linked = drive.call_async(move |_| Ok(part.link(&name, &used))).await;
    linked.unwrap_or_else(|error| Part { draft: Err(drive_failure(&error)), ..Part::new(&drive) })
}

/// `shared` has the name, the actor and the encoded drive layout.
async fn finish_on_drive(part: Part, used: Arc<HashSet<LogId>>, shared: Arc<(String, String, String)>) -> Taken {
    let drive = part.drive.clone();
    let finish = move |drive: &Drive| {
        let (name, actor, layout) = &*shared;
        let taken = part.finish(name, &used, actor);
        if let Ok(taken) = &taken {
            write_text(&drive.store.config().root.join(&taken.done.path), layout)?;
        }
        Ok(taken)
    };
    drive.call_in_order(finish).await.unwrap_or_else(|error| Err(drive_failure(&error)))
}
