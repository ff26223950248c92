//! `group`: lists the consumer groups of a running broker and resets their offsets.

use super::prompt;
use crate::cli::Globals;
use crate::client::Client;
use crate::error::{Exit, OpsError};
use crate::print::{print_json, print_text, titled};
use crate::request::{AdminRequest, Reset};
use crate::service::{ConsumerLag, Group, OffsetsReset, no_such_group};
use crate::store_handle::{StoreHandle, check_store};
use crate::topic_text::{read_bytes, show_bytes};
use clap::Subcommand;
use serde::Serialize;
use strandline_sweeper::node::JobCounts;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List groups with their total lag, or the partitions of one group.
    #[command(after_help = "Example:\n  strandline group list\n  strandline group list billing")]
    List {
        /// Group name.
        group: Option<String>,
    },
    /// List the waiting, in-flight, delayed and dead jobs of the queues with workers that this node leads.
    #[command(after_help = "Example:\n  strandline group jobs")]
    Jobs,
    /// Delete a group that has no members, with its committed offsets.
    #[command(after_help = "Example:\n  strandline group delete billing")]
    Delete {
        /// Group name.
        group: String,
        /// Delete only its offsets in this topic. The group may have members that read other topics.
        #[arg(long)]
        topic: Option<String>,
        /// Do not ask. Required without a terminal.
        #[arg(long, short)]
        yes: bool,
    },
    /// Move the committed offsets of a group that has no members.
    #[command(after_help = "Example:\n  strandline group reset billing --topic clicks --to earliest")]
    Reset {
        /// Group name.
        group: String,
        /// Topic name.
        #[arg(long)]
        topic: String,
        /// Only this partition. Default: all.
        #[arg(long, visible_alias = "partition")]
        range: Option<u32>,
        /// `earliest`, `latest`, an offset, or a time such as 2026-01-31T12:00:00Z.
        #[arg(long, value_name = "POSITION")]
        to: String,
        /// Print the new offsets without changing anything.
        #[arg(long)]
        dry_run: bool,
        /// Do not ask. Required without a terminal.
        #[arg(long, short)]
        yes: bool,
    },
}

impl GroupCommand {
    pub(super) fn run(self, globals: &Globals) -> Result<Exit, OpsError> {
        check_store(globals.root()?)?;
        let stopped = || OpsError::new(Exit::Refused, "not_running", "consumer groups need a running broker: start it");
        let client = Client::find(globals.root()?).ok_or_else(stopped)?;
        match self {
            GroupCommand::List { group: None } => list(globals, &client),
            GroupCommand::List { group: Some(group) } => list_one(globals, &client, &name(&group)?),
            GroupCommand::Jobs => list_jobs(globals, &client),
            GroupCommand::Delete { group, topic: Some(topic), yes } => {
                prompt::require(
                    yes,
                    &format!("This permanently deletes the offsets of group {group} in topic {topic}."),
                )?;
                super::topic::perform(globals, AdminRequest::DeleteOffsets { group: name(&group)?, topic }).map(drop)
            }
            GroupCommand::Delete { group, topic: None, yes } => {
                prompt::require(yes, &format!("This permanently deletes the committed offsets of group {group}."))?;
                super::topic::perform(globals, AdminRequest::DeleteGroup { group: name(&group)? }).map(drop)
            }
            GroupCommand::Reset { group, topic, range, to, dry_run, yes } => {
                let (handle, reset) =
                    (StoreHandle::Socket(client), Reset { group: name(&group)?, topic, range, to, dry_run });
                let send = |dry_run| {
                    handle.request::<OffsetsReset>(AdminRequest::ResetOffsets(Reset { dry_run, ..reset.clone() }))
                };
                if !dry_run && !yes {
                    let plan = moves(&send(true)?);
                    prompt::require(
                        false,
                        &format!("Group {group} would skip or repeat records:\n{plan}The old offsets are not kept."),
                    )?;
                }
                let done = send(dry_run)?;
                let action = if dry_run { "would reset" } else { "reset" };
                let unaudited =
                    done.unaudited.iter().map(|why| format!("warning: not yet recorded in the audit log: {why}\n"));
                output(
                    globals,
                    &done,
                    &format!("{action} the offsets:\n{}{}", moves(&done), unaudited.collect::<String>()),
                )
            }
        }
        .map(|()| Exit::Well)
    }
}

/// Group names are escaped like topic names.
fn name(text: &str) -> Result<String, OpsError> {
    let name =
        read_bytes(text).and_then(|bytes| String::from_utf8(bytes).map_err(|_| format!("{text:?} is not UTF-8")));
    name.map_err(|why| OpsError::new(Exit::Usage, "bad_group", format!("group {why}")))
}

fn list(globals: &Globals, client: &Client) -> Result<(), OpsError> {
    let groups: Vec<Group> = client.call("GET /groups", &())?;
    let row = |Group { group, members, partitions, lag }: &Group| {
        [show_bytes(group.as_bytes()), or_dash(*members), partitions.to_string(), lag.to_string()]
    };
    output(globals, &groups, &titled(["GROUP", "MEMBERS", "PARTITIONS", "LAG"], groups.iter().map(row)))
}

fn list_one(globals: &Globals, client: &Client, group: &str) -> Result<(), OpsError> {
    if !client.call::<Vec<Group>>("GET /groups", &())?.iter().any(|known| known.group == group) {
        return Err(no_such_group(group));
    }
    let mut lags: Vec<ConsumerLag> = client.call("GET /consumers", &())?;
    lags.retain(|lag| lag.group == group);
    lags.sort_by(|one, other| (&one.topic, one.partition).cmp(&(&other.topic, other.partition)));
    let row = |lag: &ConsumerLag| {
        [
            lag.topic.clone(),
            lag.partition.to_string(),
            or_dash((!lag.is_assumed).then_some(lag.committed)),
            lag.lag.to_string(),
        ]
    };
    output(globals, &lags, &titled(["TOPIC", "PARTITION", "COMMITTED", "LAG"], lags.iter().map(row)))
}

fn list_jobs(globals: &Globals, client: &Client) -> Result<(), OpsError> {
    let all: Vec<JobCounts> = client.call("GET /queues", &())?;
    if all.is_empty() {
        return output(globals, &all, "This node leads no queue with workers. Only a queue's leader lists its jobs.\n");
    }
    let row = |counts: &JobCounts| {
        [
            counts.queue.clone(),
            show_bytes(counts.group.as_bytes()),
            counts.waiting.to_string(),
            counts.in_flight.to_string(),
            counts.delayed.to_string(),
            counts.dead.to_string(),
            or_dash(counts.oldest_ms.map(strandline_sweeper::units::duration)),
        ]
    };
    let titles = ["QUEUE", "GROUP", "WAITING", "IN FLIGHT", "DELAYED", "DEAD", "OLDEST"];
    output(globals, &all, &titled(titles, all.iter().map(row)))
}

fn moves(reset: &OffsetsReset) -> String {
    let rows =
        reset.partitions.iter().map(|moved| [moved.partition.to_string(), or_dash(moved.from), moved.to.to_string()]);
    titled(["PARTITION", "FROM", "TO"], rows)
}

fn or_dash(number: Option<impl ToString>) -> String {
    number.map_or("-".to_owned(), |number| number.to_string())
}

fn output(globals: &Globals, json: &impl Serialize, text: &str) -> Result<(), OpsError> {
    if globals.json { print_json(json) } else { print_text(text) }
}
