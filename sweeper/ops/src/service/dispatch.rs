//! Passes each admin request to its handler.

use super::{AdminService, OffsetsReset, OnDrive, RecordsRead};
use crate::error::OpsError;
use crate::request::AdminRequest;
use crate::wire;
use serde::Serialize;
use strandline::{Audited, Rotated};

/// The response to an [`AdminRequest`]. It becomes JSON only on its way out of the service.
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

    pub(crate) fn execute(&self, request: AdminRequest, actor: &str) -> Result<Response, OpsError> {
        use Response::*;
        Ok(match request {
            AdminRequest::Topics {} => Topics(self.topics()?),
            AdminRequest::Explain { topic, range } => {
                Explained(self.on_drive_of(&AdminService::log_id(&topic, range)?)?.explain(&topic, range)?)
            }
            AdminRequest::Warnings {} => Lines(self.warnings()?),
            AdminRequest::Policies {} => Policies(self.policies()?),
            AdminRequest::TopicPolicy { topic } => TopicPolicy(self.topic_policy(&topic)?),
            AdminRequest::DefinePolicy { name, fields, force } => Done(self.define(&name, fields, force, actor)?),
            AdminRequest::SetGlobal { fields, force } => Done(self.set_global(fields, force, actor)?),
            AdminRequest::DeletePolicy { name, force } => Done(self.delete_policy(&name, None, force, actor)?),
            AdminRequest::BindPolicy { topic, policy, force } => {
                Done(self.bind(&topic, Some(&policy), None, force, actor)?)
            }
            AdminRequest::UnbindPolicy { topic, force } => Done(self.bind(&topic, None, None, force, actor)?),
            AdminRequest::ReplacePolicy { name, fields, version, force } => {
                Done(self.replace_policy(&name, fields, &version, force, actor)?)
            }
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
            AdminRequest::Finalize {} => Done(self.format_status()),
            AdminRequest::Capabilities {} => Capabilities(self.store.capabilities().clone().into()),
            AdminRequest::CreateTopic { topic, partitions, policy } => {
                Done(self.create_topic(&topic, partitions, policy.as_deref(), actor)?)
            }
            AdminRequest::DeleteTopic { topic } => Done(self.delete_topic(&topic, actor)?),
            AdminRequest::Seal { topic, range: Some(range) } => Done(self.seal(&topic, range, actor)?),
            AdminRequest::Seal { topic, range: None } => Done(self.seal_topic(&topic, actor)?),
            AdminRequest::AddPartitions { topic, partitions } => Done(self.add_partitions(&topic, partitions, actor)?),
            AdminRequest::SetTopic { topic, set, inherit, force } => {
                Done(self.set_topic(&topic, set, &inherit, force, actor)?)
            }
            AdminRequest::DeleteGroup { group } => Done(self.delete_group(&group, actor)?),
            AdminRequest::DeleteOffsets { group, topic } => Done(self.delete_offsets(&group, &topic, actor)?),
            AdminRequest::ResetOffsets(reset) => Reset(self.reset_offsets(&reset, actor)?),
            AdminRequest::Drives {} => Drives(self.node().drives()),
            AdminRequest::ChangeDrive { change } => Done(self.change_drive(change, actor)?),
            AdminRequest::OnEachDrive(request) => OnEachDrive { drives: self.on_each_drive(&request, actor) },
            AdminRequest::SnapshotNode { name } => Snapshots(self.snapshot_node(&name, actor)),
            AdminRequest::Replication {} => Replication(self.node().replication_status()?),
            AdminRequest::ResetReplica { topic, partition } => Done(self.reset_replica(&topic, partition, actor)?),
            AdminRequest::AcceptLoss { topic, partition } => Done(self.accept_loss(&topic, partition, actor)?),
            AdminRequest::RotateKeys {} => self.rotate_keys(actor)?,
            AdminRequest::RestoreKeys {} => Lines(self.restore_keys()?),
            AdminRequest::PendingRemovalAge {} => Milliseconds(self.store.reclaim_status().pending_age_ms),
            AdminRequest::Tiers { topic } => Tiers(self.tiers(topic.as_deref(), None)?),
            AdminRequest::ReadRecords(read) => Records(self.read_records(&read)?),
        })
    }

    fn rotate_keys(&self, actor: &str) -> Result<Response, OpsError> {
        let Audited { done: Rotated { master, keys, .. }, unaudited } = self.node().rotate_keys(actor)?;
        let keys = crate::text::count(keys, "topic key");
        let done = format!(
            "master key {master} is in use; rewrapped {keys}. Keep the earlier keys for as long as backups need them"
        );
        Ok(Response::Rotated(master.to_string(), super::done(done + &self.linked_keys_note(), unaudited)))
    }

    fn restore_keys(&self) -> Result<Vec<String>, OpsError> {
        let topics = strandline_sweeper::tiering::restore_keys(&self.store)?;
        Ok(topics.iter().map(crate::topic_text::show).collect())
    }
}
