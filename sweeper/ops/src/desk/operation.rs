//! Every admin request: the released [`Ask`], whose variants are fixed, and those that were added since.

use super::groups::Reset;
use super::records::ReadRecords;
use super::{Desk, json};
use crate::ask::{Ask, Role};
use crate::error::OpsError;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use strandline::{Audited, Rotated};

/// The admin socket's route for these requests.
pub(crate) const OPERATION_ROUTE: &str = "/operation";

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Operation {
    #[serde(skip)] // It has a route of its own.
    Ask(Ask),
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
    DeleteGroup {
        group: String,
    },
    /// Binds or unbinds a topic even if that ends its compaction.
    ForceBinding {
        topic: String,
        policy: Option<String>,
    },
    ResetOffsets(Reset),
    RotateKeys {},
    /// Takes lost topic keys from the bucket, and responds with their topics.
    RestoreKeys {},
    /// How long the oldest file has been pending removal, in ms.
    PendingRemovalAge {},
    /// With the locations of the segments of `topic`.
    Tiers {
        topic: Option<String>,
    },
    /// Only the admin socket offers this: HTTP tokens give no access to records.
    ReadRecords(ReadRecords),
}

impl Operation {
    /// The minimum role.
    pub(crate) fn needs(&self) -> Role {
        match self {
            Operation::Ask(ask) => ask.needs(),
            Operation::ResetOffsets(Reset { dry_run: true, .. }) => Role::Reader,
            _ => Role::Administrator,
        }
    }
}

impl Desk {
    /// A sentence about the copies of topic keys that a change could not reach, if there are any.
    pub(super) fn linked_keys_note(&self) -> String {
        match crate::text::escaped(&self.store.take_linked_key_files().join(", ")).to_string() {
            files if files.is_empty() => files,
            files => format!(". Other hard links to these files keep the old key: {files}"),
        }
    }

    pub(crate) fn perform(&self, operation: Operation, actor: &str) -> Result<Value, OpsError> {
        match operation {
            Operation::Ask(ask) => self.answer(ask, actor),
            Operation::CreateTopic { topic, partitions, policy } => {
                json(&self.create_topic(&topic, partitions, policy.as_deref(), actor)?)
            }
            Operation::DeleteTopic { topic } => json(&self.delete_topic(&topic, actor)?),
            Operation::Seal { topic, range } => json(&self.seal(&topic, range, actor)?),
            Operation::SealTopic { topic } => json(&self.seal_topic(&topic, actor)?),
            Operation::AddPartitions { topic, partitions } => json(&self.add_partitions(&topic, partitions, actor)?),
            Operation::DeleteGroup { group } => json(&self.delete_group(&group, actor)?),
            Operation::ForceBinding { topic, policy: Some(policy) } => json(&self.bind(&topic, &policy, actor)?),
            Operation::ForceBinding { topic, policy: None } => json(&self.unbind(&topic, actor)?),
            Operation::ResetOffsets(reset) => json(&self.reset_offsets(&reset, actor)?),
            Operation::RotateKeys {} => {
                let Audited { done: Rotated { master, keys, .. }, unaudited } = self.store.rotate_keys(actor)?;
                let keys = crate::text::count(keys, "topic key");
                let done = format!(
                    "master key {master} is in use; rewrapped {keys}. Keep the earlier keys for as long as backups need them"
                );
                json(&(master.to_string(), super::done(done + &self.linked_keys_note(), unaudited)))
            }
            Operation::RestoreKeys {} => {
                let topics = strandline_sweeper::tiering::restore_keys(&self.store)?;
                json(&Vec::from_iter(topics.iter().map(crate::topic_text::show)))
            }
            Operation::PendingRemovalAge {} => json(&self.store.reclaim_status().pending_age_ms),
            Operation::Tiers { topic } => json(&self.tiers(topic.as_deref(), None)?),
            Operation::ReadRecords(read) => json(&self.read_records(&read)?),
        }
    }
}
