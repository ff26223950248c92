//! Drives the logs of many Raft groups as openraft would. Each group waits until an entry is durable before it appends
//! the next.

use super::Subject;
use anyhow::{Context as _, Result};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{CommittedLeaderId, Entry, EntryPayload, LogId};
use std::io::Cursor;
use std::time::{Duration, Instant};
use strandline::{LogOptions, Topic};
use strandline_measure::Window;
use strandline_openraft::{Group, Groups};
use tokio::runtime::Runtime;

/// The entries that a group retains after a purge, and the entries between purges.
const KEPT: u64 = 64;
const PURGED_EVERY: u64 = 256;

openraft::declare_raft_types!(
    /// Values are appended but never applied.
    pub Types: D = String, R = ()
);

/// The groups, and the next index of each.
pub struct RaftGroups {
    groups: Groups<Types>,
    runtime: Runtime,
    ends: Vec<u64>,
}

/// One group's results in a window.
struct GroupResult {
    end: u64,
    /// The completion time and latency of each append.
    latencies: Vec<(Instant, Duration)>,
}

impl Subject {
    /// Opens `count` groups that share one log.
    pub fn raft_groups(&self, count: usize) -> Result<RaftGroups> {
        let runtime = Runtime::new().context("cannot start a runtime")?;
        let topic = Topic::new("raft").context("cannot name a topic")?;
        let options = LogOptions { segment_bytes: Some(self.segment_bytes), ..LogOptions::default() };
        let groups = runtime.block_on(Groups::open(&self.store, &topic, options)).context("cannot open groups")?;
        Ok(RaftGroups { groups, runtime, ends: vec![0; count] })
    }
}

impl RaftGroups {
    /// Appends to all groups concurrently for `time`.
    pub fn append(&mut self, value: &str, time: Duration, window: &mut Window) -> Result<()> {
        let until = Instant::now() + time;
        let start = |(number, end): (usize, &u64)| {
            let group = self.groups.group(number as u64);
            self.runtime.spawn(append_until(group, *end, value.to_owned(), until))
        };
        let working: Vec<_> = self.ends.iter().enumerate().map(start).collect();
        for (end, task) in self.ends.iter_mut().zip(working) {
            let done = self.runtime.block_on(task).context("cannot append")?.context("cannot append")?;
            done.latencies.iter().for_each(|(ended, latency)| window.took_until(*ended, *latency));
            window.records += done.latencies.len() as u64;
            window.bytes += (done.latencies.len() * value.len()) as u64;
            *end = done.end;
        }
        Ok(())
    }
}

fn id(index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(1, 1), index)
}

async fn append_until(
    mut group: Group<Types>,
    mut end: u64,
    value: String,
    until: Instant,
) -> Result<GroupResult, openraft::StorageError<u64>> {
    let (mut latencies, mut now) = (Vec::new(), Instant::now());
    while now < until {
        let entry = Entry { log_id: id(end), payload: EntryPayload::Normal(value.clone()) };
        group.blocking_append([entry]).await?;
        let started = std::mem::replace(&mut now, Instant::now());
        latencies.push((now, now - started));
        end += 1;
        if end.is_multiple_of(PURGED_EVERY) {
            group.purge(id(end - KEPT)).await?;
            now = Instant::now();
        }
    }
    Ok(GroupResult { end, latencies })
}
