//! `replication`: shows roles and lag, resets a replica, and accepts the loss of records.

use super::prompt;
use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::print::{print_json, print_text, titled};
use crate::request::AdminRequest;
use crate::store_handle::StoreHandle;
use crate::text::escaped;
use strandline_sweeper::node::{DriveInfo, DriveStatus, ReplicaStatus, ReplicationStatus};

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum ReplicationCommand {
    /// List the partitions that have a role. The exit code is 1 if one is in conflict, stalled or damaged.
    #[command(after_help = "Example:\n  strandline replication list")]
    List,
    /// Delete the records and offsets of one replica, so that it copies its leader from the start.
    #[command(after_help = "Example:\n  strandline replication reset orders --partition 3")]
    Reset(Target),
    /// Let a copy lead that was damaged or emptied, if no whole copy is left.
    #[command(after_help = "Example:\n  strandline replication accept-loss orders --partition 3")]
    AcceptLoss(Target),
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Target {
    /// Topic name.
    topic: String,
    /// Partition number.
    #[arg(long)]
    partition: u32,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
}

impl ReplicationCommand {
    pub(super) fn run(self, globals: &Globals) -> Result<Exit, OpsError> {
        let request = match self {
            ReplicationCommand::List => return list(globals),
            ReplicationCommand::Reset(Target { topic, partition, yes }) => {
                prompt::require(
                    yes,
                    "This permanently deletes this node's copy of the partition, with the records that its leader lacks.",
                )?;
                AdminRequest::ResetReplica { topic, partition }
            }
            ReplicationCommand::AcceptLoss(Target { topic, partition, yes }) => {
                prompt::require(yes, "This lets the copy lead without the acknowledged records that it lacks.")?;
                AdminRequest::AcceptLoss { topic, partition }
            }
        };
        super::topic::perform(globals, request)
    }
}

fn list(globals: &Globals) -> Result<Exit, OpsError> {
    let handle = StoreHandle::open(globals)?;
    let all: Vec<ReplicationStatus> = handle.request(AdminRequest::Replication {})?;
    let drives: Vec<DriveInfo> = handle.request(AdminRequest::Drives {})?;
    handle.close()?;
    let mut text = titled(["TOPIC", "PARTITION", "ROLE", "EPOCH", "WATERMARK", "END", "REPLICAS"], all.iter().map(row));
    for ReplicationStatus { topic, partition, cause, .. } in &all {
        text.extend(cause.iter().map(|cause| format!("{topic}-r{partition}: {}\n", escaped(cause))));
    }
    if globals.json { print_json(&all) } else { print_text(&text) }?;
    let has_trouble = all.iter().any(|status| status.in_conflict || status.stalled || status.damaged);
    let offline = drives.iter().filter(|drive| drive.status == DriveStatus::Offline);
    let gaps = offline.map(|drive| format!("drive {} is offline, so its partitions may not be listed", drive.number));
    Ok(super::scope::report_damage(&Vec::from_iter(gaps), if has_trouble { Exit::Found } else { Exit::Well }))
}

fn row(status: &ReplicationStatus) -> [String; 7] {
    let mut role = status.role.name().to_owned();
    role.extend(status.leader.map(|leader| format!(" of {leader}")));
    if status.damaged {
        role += ", damaged";
    } else if status.recopying {
        role += if status.leader.is_some() { ", recopying" } else { ", incomplete" };
    }
    let lag = |ReplicaStatus { node, in_sync, lag, lag_ms, .. }: &ReplicaStatus| {
        format!("{node}: lag {lag}, {:.1} s{}", *lag_ms as f64 / 1e3, if *in_sync { "" } else { ", not in sync" })
    };
    [
        status.topic.clone(),
        status.partition.to_string(),
        role,
        status.epoch.to_string(),
        status.high_watermark.to_string(),
        status.end.to_string(),
        Vec::from_iter(status.replicas.iter().map(lag)).join("; "),
    ]
}
