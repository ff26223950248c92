//! `topic` and `seal`: create and delete topics, and seal a log.

use super::prompt;
use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::print::print;
use crate::request::AdminRequest;
use crate::service;
use crate::store_handle::StoreHandle;
use crate::text::{any_count, bytes, count};
use crate::topic_text::show;
use crate::wire::{Done, Topics};
use clap::{Args, Subcommand};

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// Create a topic.
    #[command(after_help = "Example:\n  strandline topic create clicks --partitions 12 --policy week")]
    Create {
        /// Topic name.
        topic: String,
        /// Number of partitions.
        #[arg(long, default_value_t = 1, value_name = "N", value_parser = any_count::<u32>)]
        partitions: u32,
        /// Bind the topic to this policy.
        #[arg(long, value_name = "NAME")]
        policy: Option<String>,
    },
    /// Raise a topic's partition count. Producers may then map keys to other partitions.
    #[command(after_help = "Example:\n  strandline topic add-partitions clicks --to 24")]
    AddPartitions {
        /// Topic name.
        topic: String,
        /// The new number of partitions in all.
        #[arg(long, value_name = "N", value_parser = any_count::<u32>)]
        to: u32,
    },
    /// Change some settings of a topic, and keep the others. A topic that shares a policy gets its own copy of it.
    #[command(after_help = "Example:\n  strandline topic set clicks retention.max_age_ms=3d")]
    Set {
        /// Topic name.
        topic: String,
        /// The fields to set. Numbers accept units, such as 7d or 10GiB, or "off".
        #[arg(value_name = "FIELD=VALUE", required_unless_present = "inherit")]
        set: Vec<String>,
        /// Let a field follow the global value again.
        #[arg(long, value_name = "FIELD")]
        inherit: Vec<String>,
        /// Do it even if an inherited value then endangers the topic's records.
        #[arg(long, visible_alias = "yes", short = 'y')]
        force: bool,
    },
    /// Permanently delete a topic and its records.
    #[command(after_help = "Example:\n  strandline topic delete clicks")]
    Delete {
        /// Topic name.
        topic: String,
        /// Do not ask. Required without a terminal.
        #[arg(long, short)]
        yes: bool,
    },
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Seal {
    /// Topic name.
    topic: String,
    /// Partition number. Default: all.
    #[arg(long, visible_alias = "partition")]
    range: Option<u32>,
}

impl TopicCommand {
    pub(super) fn run(self, globals: &Globals) -> Result<Exit, OpsError> {
        let request = match self {
            TopicCommand::Create { topic, partitions, policy } => {
                AdminRequest::CreateTopic { topic, partitions, policy }
            }
            TopicCommand::AddPartitions { topic, to } => AdminRequest::AddPartitions { topic, partitions: to },
            TopicCommand::Set { topic, set, inherit, force } => {
                AdminRequest::SetTopic { topic, set: super::policy::assignments(&set)?, inherit, force }
            }
            TopicCommand::Delete { topic, yes } => {
                if !yes {
                    prompt::require(false, &describe_loss(globals, &topic)?)?;
                }
                AdminRequest::DeleteTopic { topic }
            }
        };
        perform(globals, request)
    }
}

impl Seal {
    pub(super) fn run(self, globals: &Globals) -> Result<Exit, OpsError> {
        perform(globals, AdminRequest::Seal { topic: self.topic, range: self.range })
    }
}

/// Describes what deleting the topic would lose. Closes the store again, so that it is not locked while the user
/// decides.
fn describe_loss(globals: &Globals, name: &str) -> Result<String, OpsError> {
    let (shown, handle) = (show(&service::topic(name)?), StoreHandle::open(globals)?);
    let Topics { topics } = handle.request(AdminRequest::Topics {})?;
    handle.close()?;
    let topic = topics.iter().find(|topic| topic.topic == shown).ok_or_else(|| service::no_such_topic(name))?;
    let (partitions, size) = (count(topic.ranges.len() as u64, "partition"), bytes(topic.logical_bytes()));
    let key = if crate::offline_inventory::has_keys(globals.root()?) {
        " Its key is destroyed, in the store's snapshots too."
    } else {
        ""
    };
    let more = if topic.ranges.iter().any(|range| range.failed.is_some()) {
        ", and whatever its failed or offline partitions hold"
    } else {
        ""
    };
    Ok(format!("This permanently deletes topic {shown}: {partitions}, {size}{more}.{key}"))
}

pub(super) fn perform(globals: &Globals, request: AdminRequest) -> Result<Exit, OpsError> {
    let handle = StoreHandle::open_for(globals, &request)?;
    print(globals, &handle.request::<Done>(request)?)?;
    handle.wait_for_removal();
    handle.close().map(|()| Exit::Well)
}
