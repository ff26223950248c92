//! Requests about drives, and the choice of the drive that serves any other.

use super::{Desk, done};
use crate::error::OpsError;
use crate::text::count;
use crate::wire::Done;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use strandline::{Audited, LogId};
use strandline_sweeper::node::Node;

#[derive(Clone, Debug, Serialize, Deserialize, clap::Subcommand)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum DriveChange {
    /// Add an empty directory as a new drive, or take back a drive that was restored or moved to it.
    #[command(after_help = "Example:\n  strandline drive add /mnt/nvme1/strandline")]
    Add {
        /// Data directory.
        path: PathBuf,
    },
    /// Keep new partitions off a drive.
    #[command(after_help = "Example:\n  strandline drive cordon 1")]
    Cordon {
        /// Drive number, from `drive list`.
        drive: usize,
        /// Let it get new partitions again.
        #[arg(long)]
        undo: bool,
    },
    /// Cordon a drive and move its partitions to the others. The node must be stopped.
    #[command(after_help = "Example:\n  strandline drive drain 1")]
    Drain {
        /// Drive number, from `drive list`.
        drive: usize,
    },
    /// Remove a drained drive from the node.
    #[command(after_help = "Example:\n  strandline drive retire 1")]
    Retire {
        /// Drive number, from `drive list`.
        drive: usize,
        /// Permanently give up the records and offsets of an offline drive. Its partitions start empty elsewhere.
        #[arg(long)]
        discard: bool,
        /// Do not ask for confirmation.
        #[arg(long, requires = "discard")]
        yes: bool,
    },
    /// Create the partitions that a restored drive lacks, without their records.
    #[command(after_help = "Example:\n  strandline drive recreate 1")]
    Recreate {
        /// Drive number, from `drive list`.
        drive: usize,
    },
}

fn describe<T>(audited: Audited<T>, text: impl FnOnce(T) -> String) -> Done {
    done(text(audited.done), audited.unaudited)
}

impl Desk {
    /// The service for one drive of this node.
    pub(crate) fn on(&self, part: &Node) -> Desk {
        Desk { store: part.store().clone(), sweeper: part.sweeper().cloned(), is_of_one_drive: true, ..self.clone() }
    }

    pub(super) fn on_drive_of(&self, log: &LogId) -> Result<Desk, OpsError> {
        Ok(self.on(&self.node().on_drive_of(log, |part| Ok(part.clone()))?))
    }

    /// Moves to a drive that works, unless this one was asked for.
    pub(crate) fn serving(&self) -> Desk {
        let node = self.node();
        let own = node.parts().into_iter().find(|part| std::sync::Arc::ptr_eq(part.store(), &self.store));
        let part = own.filter(|_| self.is_of_one_drive).unwrap_or_else(|| node.lead());
        Desk { is_of_one_drive: self.is_of_one_drive, ..self.on(&part) }
    }

    pub(super) fn change_drive(&self, change: DriveChange, actor: &str) -> Result<Done, OpsError> {
        let node = self.node();
        let partitions = |number: usize| count(number as u64, "partition");
        Ok(match change {
            DriveChange::Add { path } => describe(node.add_drive(&path, actor)?, |drive| {
                format!(
                    "{} is drive {drive}. List it in `drives` or with --data, so that the node starts without any one drive",
                    path.display()
                )
            }),
            DriveChange::Cordon { drive, undo } => describe(node.cordon_drive(drive, !undo, actor)?, |()| {
                format!("drive {drive} gets {}new partitions", if undo { "" } else { "no " })
            }),
            DriveChange::Drain { drive } => describe(node.drain_drive(drive, actor)?, |moved| {
                format!("drive {drive} is cordoned and empty: moved {}", partitions(moved))
            }),
            DriveChange::Retire { drive, discard, .. } => describe(node.retire_drive(drive, discard, actor)?, |()| {
                format!("drive {drive} is retired. Remove its directory from the configuration")
            }),
            DriveChange::Recreate { drive } => describe(node.recreate_partitions(drive, actor)?, |created| {
                format!("created {} without records on drive {drive}", partitions(created))
            }),
        })
    }
}
