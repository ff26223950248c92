//! `ls`: the topics of a store, or the segments of one topic.

use crate::cli::Globals;
use crate::client::Client;
use crate::error::{Exit, OpsError};
use crate::offline_inventory;
use crate::print::{print, table};
use crate::request::AdminRequest;
use crate::service::no_such_topic;
use crate::text::{bytes, count, instant};
use crate::wire::{Segment, Tiers, Topic, Topics, WithRemote};
use clap::Args;
use serde::Serialize;
use std::fmt;
use strandline::view::View;

/// Arguments of `ls`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Ls {
    /// List this topic's segments.
    topic: Option<String>,
}

impl Ls {
    pub(super) fn run(&self, globals: &Globals) -> Result<Exit, OpsError> {
        let root = globals.root()?;
        let mut listing = None;
        let node =
            super::scope::layout(globals).map(|_| crate::store_handle::StoreHandle::open(globals)).transpose()?;
        let mut all: Topics = match Client::find(root) {
            // Only the server knows which logs have failed.
            Some(client) => crate::store_handle::StoreHandle::Socket(client).request(AdminRequest::Topics {})?,
            None if let Some(handle) = &node => handle.request(AdminRequest::Topics {})?,
            None => {
                let view = View::open(root)?;
                offline_inventory::topics(&view, listing.insert(view.read()?))?
            }
        };
        let topic = self.topic.as_deref().map(crate::service::canonical);
        let tiers = match node {
            Some(handle) => handle.request(AdminRequest::Tiers { topic: Some(topic.unwrap_or_default()) })?,
            None => offline_inventory::tiers(globals, listing.as_ref(), topic.as_deref())?,
        };
        let remote = tiers.as_ref();
        let Some(name) = &self.topic else {
            print(globals, &WithRemote { report: ByTopic(&all, remote), remote })?;
            return Ok(exit_code(&all.topics));
        };
        let shown = crate::service::canonical(name);
        all.topics.retain(|topic| topic.topic == shown);
        let topic = all.topics.first().ok_or_else(|| no_such_topic(name))?;
        print(globals, &WithRemote { report: OneTopic(topic, remote), remote })?;
        Ok(exit_code(std::slice::from_ref(topic)))
    }
}

/// Exits with `Found` if any log has failed and rejects appends.
fn exit_code(topics: &[Topic]) -> Exit {
    let has_failed = topics.iter().flat_map(|topic| &topic.ranges).any(|log| log.failed.is_some());
    if has_failed { Exit::Found } else { Exit::Well }
}

#[derive(Serialize)]
#[serde(transparent)]
struct ByTopic<'a>(&'a Topics, #[serde(skip)] Option<&'a Tiers>);

impl fmt::Display for ByTopic<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.topics.is_empty() {
            return writeln!(f, "no topics");
        }
        let mut rows = vec![["TOPIC", "RANGES", "SEGMENTS", "OFFSETS", "BYTES", "POLICY"].map(str::to_owned).to_vec()];
        rows.extend(self.0.topics.iter().map(|topic| {
            let offsets: u64 = topic.ranges.iter().map(|log| log.end.saturating_sub(log.start)).sum();
            let failed = topic.ranges.iter().filter(|log| log.failed.is_some()).count();
            let policy = topic.policy.as_deref().map_or_else(|| "-".to_owned(), crate::text::policy_name);
            vec![
                topic.topic.clone(),
                topic.ranges.len().to_string(),
                topic.segments().count().to_string(),
                offsets.to_string(),
                bytes(topic.logical_bytes()),
                if failed > 0 {
                    format!("{policy} ({} without appends)", count(failed as u64, "range"))
                } else {
                    policy
                },
            ]
        }));
        if let Some(tiers) = self.1 {
            rows[0].splice(5..5, ["REMOTE ONLY", "TO UPLOAD"].map(str::to_owned));
            for (row, topic) in rows[1..].iter_mut().zip(&self.0.topics) {
                let usage = tiers.topics.get(&topic.topic).copied().unwrap_or_default();
                row.splice(5..5, [usage.remote_only_bytes, usage.backlog_bytes].map(bytes));
            }
        }
        f.write_str(&table(&rows))
    }
}

#[derive(Serialize)]
#[serde(transparent)]
struct OneTopic<'a>(&'a Topic, #[serde(skip)] Option<&'a Tiers>);

impl fmt::Display for OneTopic<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rows = vec![["SEGMENT", "STATE", "OFFSETS", "BYTES", "OPENED", "SEALED"].map(str::to_owned).to_vec()];
        rows.extend(self.0.segments().map(row));
        if let Some(tiers) = self.1 {
            rows[0].push("WHERE".to_owned());
            rows[1..].iter_mut().for_each(|row| row.push(tiers.location(&row[0]).to_owned()));
        }
        f.write_str(&table(&rows))?;
        self.0.ranges.iter().try_for_each(|log| match &log.failed {
            Some(why) => writeln!(f, "range {} rejects appends: {why}", log.range),
            None => Ok(()),
        })
    }
}

fn row(segment: &Segment) -> Vec<String> {
    let opened = if segment.opened_at_ms == 0 { "-".to_owned() } else { instant(segment.opened_at_ms) };
    vec![
        segment.name.clone(),
        segment.state.clone(),
        format!("{}..{}", segment.base, segment.end),
        bytes(segment.logical_bytes),
        opened,
        segment.sealed_at_ms.map_or_else(|| "-".to_owned(), instant),
    ]
}
