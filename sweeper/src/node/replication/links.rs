//! Stores [links](Link) among a partition's consumer offsets, under reserved group names. So they are replicated, moved
//! and deleted with those.

use super::Replication;
use super::rules::writes::{Gap, Link, Share, Stage, WriteId};
use crate::node::drive::{Committed, Drive, GroupChange};
use crate::node::error::Result;
use crate::topic_text;
use std::collections::HashSet;
use std::sync::Arc;
use strandline::{Log, LogId, Offset, RangeNumber, outlined};

const RESERVED: &str = "\0strandline:";
const LINK: &str = "\0strandline:link:";
/// Holds the highest sequence number of a link that was released.
const RELEASED: &str = "\0strandline:released";

pub(in crate::node) fn is_reserved_group(group: &str) -> bool {
    group.starts_with(RESERVED)
}

pub(super) fn row(metadata: String) -> Option<Committed> {
    let mut row = Committed::new(-1);
    row.metadata = metadata;
    Some(row)
}

fn group_of(write: WriteId) -> String {
    format!("{LINK}{write:016x}")
}

pub(super) fn stored(link: &Link) -> GroupChange {
    (group_of(link.write), row(serde_json::to_string(link).expect("plain data")))
}

pub(super) fn removed(link: &Link) -> GroupChange {
    (group_of(link.write), None)
}

pub(super) fn released_through(sequence: u64) -> GroupChange {
    (RELEASED.to_owned(), row(sequence.to_string()))
}

pub(super) fn decode(row: &Committed) -> Option<Link> {
    serde_json::from_str(&row.metadata).ok()
}

pub(super) fn find(drive: &Drive, log: &LogId, write: WriteId) -> Option<Link> {
    decode(&drive.committed(&group_of(write), log)?)
}

/// A partition's links, in order. Does not block.
fn all(drive: &Drive, log: &LogId) -> Vec<Link> {
    let mut links = Vec::from_iter(drive.committed_under(LINK, log).iter().filter_map(decode));
    outlined::sort_by_key(&mut links, |link| link.sequence);
    links
}

pub(super) fn shares(drive: &Drive, log: &Log) -> Vec<Share> {
    let share = |link: Link| Share {
        stage: if link.decided { Stage::Decided } else { Stage::Pending },
        is_present: is_present(&link, log),
        is_replicated: false,
        link: Arc::new(link),
    };
    all(drive, log.id()).into_iter().map(share).collect()
}

pub(super) fn last_released(drive: &Drive, log: &LogId) -> u64 {
    drive.committed(RELEASED, log).and_then(|row| row.metadata.parse().ok()).unwrap_or(0)
}

/// The partition of the write's next link.
pub(super) fn next_log(link: &Link) -> Option<LogId> {
    Some(LogId { topic: topic_text::read(&link.next.0).ok()?, partition: RangeNumber::new(link.next.1)? })
}

/// Trimmed and compacted records count as present.
pub(super) fn is_present(link: &Link, log: &Log) -> bool {
    let end = Offset(link.end);
    end <= log.earliest() || (end <= log.latest() && log.epoch_before(end) == link.epoch)
}

/// What it means that `log`, which this node leads, lacks the link after `previous`.
pub(super) fn gap(drive: &Drive, log: &Log, previous: &Link) -> Gap {
    // A copy that has records but no ID was made without links.
    let has_all_links = log.provenance().id.is_some() || log.latest() == Offset(0);
    if has_all_links && previous.next.2 > last_released(drive, log.id()) { Gap::Missing } else { Gap::Unknown }
}

impl Replication {
    /// On a replica that is short of space: the end of the records that a queue's worker waits for.
    pub(super) fn worker_end(&self, log: &Log) -> Result<Offset> {
        let drive = self.drive_of(log.id())?;
        if drive.store.pressure().stage == strandline::Stage::Calm {
            return Ok(Offset(0));
        }
        let last =
            all(&drive, log.id()).into_iter().rfind(|link| link.appends() && self.is_workers(log.id(), link.write));
        Ok(Offset(last.map_or(0, |link| link.end)))
    }

    /// Whether a write commits in a queue or changes its jobs. It follows the write's links, as far as this node has them.
    fn is_workers(&self, first: &LogId, write: WriteId) -> bool {
        let policies = self.host().policies();
        let mut visited = HashSet::new();
        let mut next = Some(first.clone());
        while let Some(log) = next.filter(|log| visited.insert(log.clone())) {
            let Some(link) = self.drive_of(&log).ok().and_then(|drive| find(&drive, &log, write)) else { break };
            let commits_in_queue = link.commits().next().is_some() && policies.is_queue(&log.topic);
            if commits_in_queue || strandline::Claimant::of(&log.topic) == strandline::Claimant::Worker {
                return true;
            }
            next = next_log(&link);
        }
        false
    }
}
