//! Groups: the logs of many Raft groups over a store, asked as openraft asks: each group appends an entry, waits until it is durable, and appends the next.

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

/// Entries that a group keeps behind what it has given up, and between two times at which it gives something up.
const KEPT: u64 = 64;
const PURGED_EVERY: u64 = 256;

openraft::declare_raft_types!(
    /// Values are appended; nobody applies them.
    pub Types: D = String, R = ()
);

/// The groups, and where each of them ends.
pub struct RaftGroups {
    groups: Groups<Types>,
    runtime: Runtime,
    ends: Vec<u64>,
}

/// What one group did in a window.
struct Done {
    end: u64,
    took: Vec<(Instant, Duration)>,
}

impl Subject {
    /// Opens so many groups, in one log of the store.
    pub fn raft_groups(&self, count: usize) -> Result<RaftGroups> {
        let runtime = Runtime::new().context("cannot start a runtime")?;
        let topic = Topic::new("raft").context("cannot name a topic")?;
        let options = LogOptions { segment_bytes: Some(self.segment_bytes), ..LogOptions::default() };
        let groups = runtime.block_on(Groups::open(&self.store, &topic, options)).context("cannot open groups")?;
        Ok(RaftGroups { groups, runtime, ends: vec![0; count] })
    }
}

impl RaftGroups {
    /// Has every group append for so long.
    pub fn append(&mut self, value: &str, time: Duration, window: &mut Window) -> Result<()> {
        let until = Instant::now() + time;
        let start = |(number, end): (usize, &u64)| {
            let group = self.groups.group(number as u64);
            self.runtime.spawn(go_on(group, *end, value.to_owned(), until))
        };
        let working: Vec<_> = self.ends.iter().enumerate().map(start).collect();
        for (end, task) in self.ends.iter_mut().zip(working) {
            let done = self.runtime.block_on(task).context("cannot append")?.context("cannot append")?;
            done.took.iter().for_each(|(ended, took)| window.took_until(*ended, *took));
            window.records += done.took.len() as u64;
            window.bytes += (done.took.len() * value.len()) as u64;
            *end = done.end;
        }
        Ok(())
    }
}

fn id(index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(1, 1), index)
}

async fn go_on(
    mut group: Group<Types>,
    mut end: u64,
    value: String,
    until: Instant,
) -> Result<Done, openraft::StorageError<u64>> {
    let (mut took, mut now) = (Vec::new(), Instant::now());
    while now < until {
        let entry = Entry { log_id: id(end), payload: EntryPayload::Normal(value.clone()) };
        group.blocking_append([entry]).await?;
        let started = std::mem::replace(&mut now, Instant::now());
        took.push((now, now - started));
        end += 1;
        if end.is_multiple_of(PURGED_EVERY) {
            group.purge(id(end - KEPT)).await?;
            now = Instant::now();
        }
    }
    Ok(Done { end, took })
}
