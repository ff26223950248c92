//! Handles drive requests, and selects the drive that serves each other request.

use super::{AdminService, done};
use crate::error::OpsError;
use crate::request::{AdminRequest, DriveChange};
use crate::text::count;
use crate::wire::{Done, Refusal, SnapshotTaken};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::Path;
use strandline::{Audited, LogId};
use strandline_sweeper::node::{Drive, Node};

/// The result of a request on one drive.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OnDrive<T> {
    pub number: usize,
    pub path: String,
    pub result: Option<T>,
    pub error: Option<Refusal>,
}

impl<T> OnDrive<T> {
    pub(crate) fn new(number: usize, path: &Path, result: Result<T, OpsError>) -> OnDrive<T> {
        let error = result.as_ref().err().map(OpsError::refusal);
        OnDrive { number, path: path.to_string_lossy().into_owned(), result: result.ok(), error }
    }

    fn of(drive: &Drive, result: Result<T, OpsError>) -> OnDrive<T> {
        OnDrive::new(drive.number(), &drive.store().config().root, result)
    }
}

fn describe<T>(audited: Audited<T>, text: impl FnOnce(T) -> String) -> Done {
    done(text(audited.done), audited.unaudited)
}

impl AdminService {
    /// The service for one drive of this node.
    pub(crate) fn on(&self, drive: &Drive) -> AdminService {
        let node = self.node.on(drive);
        let sweeper = node.sweeper().cloned();
        AdminService { store: drive.store().clone(), sweeper, is_pinned_to_drive: true, node, ..self.clone() }
    }

    pub(crate) fn is_pinned_to_drive(&self) -> bool {
        self.is_pinned_to_drive
    }

    pub(super) fn on_drive_of(&self, log: &LogId) -> Result<AdminService, OpsError> {
        Ok(self.on(&self.node.drive_of(log)?.call(|drive| Ok(drive.clone()))?))
    }

    /// The first drive for which `has` is true, or else this one.
    pub(crate) fn on_drive_with(&self, has: impl Fn(&AdminService) -> bool) -> AdminService {
        let drives = self.node.all_drives();
        let others = drives.iter().filter(|drive| drive.store().is_available()).map(|drive| self.on(drive));
        [self.clone()].into_iter().chain(others).find(has).unwrap_or_else(|| self.clone())
    }

    /// The lag of every group. Fails while a drive is offline, since the list would lack its partitions.
    pub(crate) fn all_consumers(&self) -> Result<Vec<super::ConsumerLag>, OpsError> {
        self.node.require_all_drives()?;
        Ok(self.consumers())
    }

    /// Selects a working drive, unless the caller chose this drive.
    pub(crate) fn serving(&self) -> AdminService {
        let drives = self.node.all_drives();
        let own =
            drives.iter().find(|drive| self.is_pinned_to_drive && std::sync::Arc::ptr_eq(drive.store(), &self.store));
        AdminService {
            is_pinned_to_drive: self.is_pinned_to_drive,
            ..self.on(&own.cloned().unwrap_or_else(|| self.node.lead()))
        }
    }

    /// Executes a request on each drive in turn.
    pub(super) fn on_each_drive(&self, request: &AdminRequest, actor: &str) -> Vec<OnDrive<Value>> {
        let execute = |drive: &Drive| {
            let (service, request, actor) = (self.on(drive), request.clone(), actor.to_owned());
            drive.call(move |_| Ok(service.execute(request, &actor).and_then(|response| super::json(&response))))?
        };
        self.node.all_drives().iter().map(|drive| OnDrive::of(drive, execute(drive))).collect()
    }

    /// Takes a snapshot of every drive, with the same topics in all.
    pub(super) fn snapshot_node(&self, name: &str, actor: &str) -> Vec<OnDrive<SnapshotTaken>> {
        let drives = self.node.all_drives();
        let taken = |Audited { done, unaudited }| SnapshotTaken::new(done, unaudited.map(|error| error.to_string()));
        let results = drives.iter().zip(self.node.snapshot_drives(&drives, name, actor));
        results.map(|(drive, result)| OnDrive::of(drive, result.map(taken).map_err(Into::into))).collect()
    }

    pub(super) fn change_drive(&self, change: DriveChange, actor: &str) -> Result<Done, OpsError> {
        let node = self.node();
        let partitions = |number: usize| count(number as u64, "partition");
        Ok(match change {
            DriveChange::Add { path, discard_newer } => {
                let add = if discard_newer { Node::add_drive_discarding } else { Node::add_drive };
                describe(add(node, &path, actor)?, |drive| {
                    format!(
                        "{} is drive {drive}. List it in `drives` or with --data, so that the node starts without any one drive",
                        path.display()
                    )
                })
            }
            DriveChange::Cordon { drive, undo } => describe(node.cordon_drive(drive, !undo, actor)?, |()| {
                format!("drive {drive} gets {}new partitions", if undo { "" } else { "no " })
            }),
            DriveChange::Drain { drive } => describe(node.drain_drive(drive, actor)?, |moved| {
                format!("drive {drive} is cordoned and empty: moved {}", partitions(moved))
            }),
            DriveChange::Retire { drive, discard, .. } => describe(node.retire_drive(drive, discard, actor)?, |()| {
                format!(
                    "drive {drive} is retired. Remove its directory from the configuration. Its snapshots and keys stay there until you erase it"
                )
            }),
            DriveChange::Recreate { drive } => describe(node.recreate_partitions(drive, actor)?, |created| {
                format!("created {} without records on drive {drive}", partitions(created))
            }),
        })
    }
}
