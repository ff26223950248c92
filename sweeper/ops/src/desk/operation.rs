//! Every admin request: the released [`AdminRequest`], whose variants are fixed, and those that were added since.

use super::groups::Reset;
use super::records::ReadRecords;
use super::{AdminService, OffsetsReset, OnDrive, RecordsRead};
use crate::ask::{AdminRequest, Role};
use crate::error::OpsError;
use crate::wire;
use serde::{Deserialize, Serialize};
use strandline::{Audited, Rotated};

/// The admin socket's route for these requests.
pub(crate) const OPERATION_ROUTE: &str = "/operation";

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Operation {
    #[serde(skip)] // It has a route of its own.
    Request(AdminRequest),
    CreateTopic {
        topic: String,
        partitions: u32,
        policy: Option<String>,
    },
    DeleteTopic {
        topic: String,
    },
    Seal {
        topic: String,
        range: u32,
    },
    SealTopic {
        topic: String,
    },
    AddPartitions {
        topic: String,
        partitions: u32,
    },
    SetTopic {
        topic: String,
        set: strandline::Fields,
        inherit: Vec<String>,
    },
    DeleteGroup {
        group: String,
    },
    DeleteOffsets {
        group: String,
        topic: String,
    },
    /// Binds or unbinds a topic even if that ends its compaction.
    ForceBinding {
        topic: String,
        policy: Option<String>,
    },
    ResetOffsets(Reset),
    Drives {},
    Replication {},
    ResetReplica {
        topic: String,
        partition: u32,
    },
    AcceptLoss {
        topic: String,
        partition: u32,
    },
    /// Runs a single-drive request on every drive.
    OnEachDrive(AdminRequest),
    SnapshotNode {
        name: String,
    },
    ChangeDrive(super::DriveChange),
    RotateKeys {},
    /// Takes lost topic keys from the bucket, and responds with their topics.
    RestoreKeys {},
    /// How long the oldest file has been pending removal, in ms.
    PendingRemovalAge {},
    /// The state of tiered storage, with the locations of the segments of `topic`.
    Tiers {
        topic: Option<String>,
    },
    /// For `dump --follow`.
    ReadRecords(ReadRecords),
}

/// The response to an [`Operation`]. It becomes JSON only on its way out of the service.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Response {
    Done(wire::Done),
    Topics(wire::Topics),
    Explained(wire::Explained),
    Policies(wire::Policies),
    TopicPolicy(wire::TopicPolicy),
    Preview(wire::PolicyPreview),
    Swept(wire::SweepReport),
    Compacted(wire::Compacted),
    Orphans(wire::Orphans),
    Repaired(wire::Repaired),
    Snapshot(wire::SnapshotTaken),
    Tiers(Option<wire::Tiers>),
    Capabilities(Box<strandline::Capabilities>),
    Reset(OffsetsReset),
    Records(RecordsRead),
    Rotated(String, wire::Done),
    Drives(Vec<strandline_sweeper::node::DriveInfo>),
    Replication(Vec<strandline_sweeper::node::ReplicationStatus>),
    OnEachDrive { drives: Vec<OnDrive<serde_json::Value>> },
    Snapshots(Vec<OnDrive<wire::SnapshotTaken>>),
    Lines(Vec<String>),
    Milliseconds(u64),
}

impl Operation {
    /// Seals one partition, or all.
    pub(crate) fn seal(topic: String, range: Option<u32>) -> Operation {
        match range {
            Some(range) => Operation::Seal { topic, range },
            None => Operation::SealTopic { topic },
        }
    }

    pub(crate) fn covers_one_drive(&self) -> bool {
        matches!(
            self,
            Operation::Request(
                AdminRequest::Sweep { .. }
                    | AdminRequest::Compact { .. }
                    | AdminRequest::Orphans {}
                    | AdminRequest::Capabilities {}
            )
        )
    }

    /// The minimum role.
    pub(crate) fn needs(&self) -> Role {
        match self {
            Operation::Request(request) | Operation::OnEachDrive(request) => request.needs(),
            Operation::ResetOffsets(Reset { dry_run: true, .. }) | Operation::Drives {} | Operation::Replication {} => {
                Role::Reader
            }
            _ => Role::Administrator,
        }
    }
}

impl AdminService {
    /// A note listing key files whose other hard links still hold the old key. Empty if there are none.
    pub(super) fn linked_keys_note(&self) -> String {
        let files =
            Vec::from_iter(self.node.all_drives().iter().flat_map(|drive| drive.store().take_linked_key_files()));
        match crate::text::escaped(&files.join(", ")).to_string() {
            files if files.is_empty() => files,
            files => format!(". Other hard links to these files keep the old key: {files}"),
        }
    }

    pub(super) fn execute(&self, request: AdminRequest, actor: &str) -> Result<Response, OpsError> {
        use Response::*;
        Ok(match request {
            AdminRequest::Topics {} => Topics(self.topics()?),
            AdminRequest::Explain { topic, range } => {
                Explained(self.on_drive_of(&AdminService::log_id(&topic, range)?)?.explain(&topic, range)?)
            }
            AdminRequest::Warnings {} => Lines(self.warnings()?),
            AdminRequest::Policies {} => Policies(self.policies()?),
            AdminRequest::TopicPolicy { topic } => TopicPolicy(self.topic_policy(&topic)?),
            AdminRequest::DefinePolicy { name, fields } => Done(self.define(&name, fields, actor)?),
            AdminRequest::SetGlobal { fields } => Done(self.set_global(fields, actor)?),
            AdminRequest::DeletePolicy { name, force } => Done(self.delete_policy(&name, force, actor)?),
            AdminRequest::BindPolicy { topic, policy } => Done(self.bind(&topic, Some(&policy), false, actor)?),
            AdminRequest::UnbindPolicy { topic } => Done(self.bind(&topic, None, false, actor)?),
            AdminRequest::PreviewPolicy { topic, policy } => Preview(self.preview(&topic, &policy)?),
            AdminRequest::Sweep { dry_run } => Swept(self.sweep(dry_run, actor)?),
            AdminRequest::Compact { dry_run } => Compacted(self.compact(dry_run, actor)?),
            AdminRequest::Orphans {} => Orphans(self.orphans()?),
            AdminRequest::RestoreOrphan { uid } => Done(self.on_drive_of_orphan(&uid).restore_orphan(&uid, actor)?),
            AdminRequest::DropOrphan { uid } => Done(self.on_drive_of_orphan(&uid).drop_orphan(&uid, actor)?),
            AdminRequest::Trim { topic, range, before } => Done(self.trim(&topic, range, before, actor)?),
            AdminRequest::Restamp { segment } => {
                Done(self.on_drive_of(&super::segment(&segment)?.log)?.restamp(&segment, actor)?)
            }
            AdminRequest::Repair { segment } => Repaired(self.repair(&segment, actor)?),
            AdminRequest::TakeSnapshot { name } => Snapshot(self.take_snapshot(&name, actor)?),
            AdminRequest::ConfirmClock {} => Done(self.confirm_clock(actor)?),
            AdminRequest::Finalize {} => Done(self.finalize(actor)?),
            AdminRequest::Capabilities {} => Capabilities(self.store.capabilities().clone().into()),
        })
    }

    pub(crate) fn perform(&self, operation: Operation, actor: &str) -> Result<Response, OpsError> {
        use Response::Done;
        Ok(match operation {
            Operation::Request(request) => self.execute(request, actor)?,
            Operation::CreateTopic { topic, partitions, policy } => {
                Done(self.create_topic(&topic, partitions, policy.as_deref(), actor)?)
            }
            Operation::DeleteTopic { topic } => Done(self.delete_topic(&topic, actor)?),
            Operation::Seal { topic, range } => Done(self.seal(&topic, range, actor)?),
            Operation::SealTopic { topic } => Done(self.seal_topic(&topic, actor)?),
            Operation::AddPartitions { topic, partitions } => Done(self.add_partitions(&topic, partitions, actor)?),
            Operation::SetTopic { topic, set, inherit } => Done(self.set_topic(&topic, set, &inherit, actor)?),
            Operation::DeleteGroup { group } => Done(self.delete_group(&group, actor)?),
            Operation::DeleteOffsets { group, topic } => Done(self.delete_offsets(&group, &topic, actor)?),
            Operation::ForceBinding { topic, policy } => Done(self.bind(&topic, policy.as_deref(), true, actor)?),
            Operation::ResetOffsets(reset) => Response::Reset(self.reset_offsets(&reset, actor)?),
            Operation::Drives {} => Response::Drives(self.node().drives()),
            Operation::Replication {} => Response::Replication(self.node().replication_status()?),
            Operation::ResetReplica { topic, partition } => {
                let log = self.log(&topic, partition)?;
                let Audited { unaudited, .. } = self.node().reset_replica(&log, actor)?;
                Done(super::done(
                    format!("replica {} is empty, and copies its leader from the start", log.id()),
                    unaudited,
                ))
            }
            Operation::AcceptLoss { topic, partition } => {
                let log = self.log(&topic, partition)?;
                let Audited { unaudited, .. } = self.node().accept_loss(&log, actor)?;
                Done(super::done(format!("this copy of {} can lead", log.id()), unaudited))
            }
            Operation::OnEachDrive(request) => Response::OnEachDrive { drives: self.on_each_drive(&request, actor) },
            Operation::SnapshotNode { name } => Response::Snapshots(self.snapshot_node(&name, actor)),
            Operation::ChangeDrive(change) => Done(self.change_drive(change, actor)?),
            Operation::RotateKeys {} => {
                let Audited { done: Rotated { master, keys, .. }, unaudited } = self.node().rotate_keys(actor)?;
                let keys = crate::text::count(keys, "topic key");
                let done = format!(
                    "master key {master} is in use; rewrapped {keys}. Keep the earlier keys for as long as backups need them"
                );
                Response::Rotated(master.to_string(), super::done(done + &self.linked_keys_note(), unaudited))
            }
            Operation::RestoreKeys {} => {
                let topics = strandline_sweeper::tiering::restore_keys(&self.store)?;
                Response::Lines(topics.iter().map(crate::topic_text::show).collect())
            }
            Operation::PendingRemovalAge {} => Response::Milliseconds(self.store.reclaim_status().pending_age_ms),
            Operation::Tiers { topic } => Response::Tiers(self.tiers(topic.as_deref(), None)?),
            Operation::ReadRecords(read) => Response::Records(self.read_records(&read)?),
        })
    }
}
