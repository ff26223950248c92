//! Drives Strandline's openraft log storage as openraft would, with many Raft groups sharing one log.

use super::Engine;
use super::ours::NAME;
use anyhow::{Context as _, Result};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{CommittedLeaderId, Entry, EntryPayload, LogId};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::io::Cursor;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use strandline::{Backend, Config, LogOptions, Store, Topic};
use strandline_measure::{Until, Window};
use strandline_openraft::Groups as Logs;
use tokio::runtime::Runtime;

/// Entries that each group retains, the same as for raft-engine.
const KEPT: u64 = 64;

/// Serialized as a byte string rather than a sequence of numbers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Value(#[serde(with = "serde_bytes")] Vec<u8>);

openraft::declare_raft_types!(
    /// Values are appended but never applied.
    pub Types: D = Value, R = ()
);

/// The store, and the last index of each group.
pub struct Groups {
    store: Store,
    logs: Logs<Types>,
    last: Vec<AtomicU64>,
    purged: Vec<AtomicU64>,
    runtime: Runtime,
}

impl Groups {
    pub fn open(directory: &Path, groups: usize, backend: Backend) -> Result<Groups> {
        let runtime = Runtime::new().context("cannot start a runtime")?;
        let store = Store::open(Config { backend, ..Config::new(directory.join(NAME)) });
        let store = store.context("cannot open the store")?;
        let topic = Topic::new("raft").context("cannot name a topic")?;
        let logs = runtime.block_on(Logs::open(&store, &topic, LogOptions::default()));
        let logs = logs.context("cannot open the Raft groups")?;
        let [last, purged] = [(); 2].map(|()| (0..groups).map(|_| AtomicU64::new(0)).collect());
        Ok(Groups { store, logs, last, purged, runtime })
    }

    /// Each group has one writer, which waits for an entry before it appends the next.
    async fn append_to(&self, number: usize, value: &[u8]) -> Result<()> {
        let index = self.last[number].load(Ordering::Relaxed);
        let entry = Entry { log_id: id(index), payload: EntryPayload::Normal(Value(value.to_vec())) };
        let appended = self.logs.group(number as u64).blocking_append([entry]).await;
        appended.context("cannot append")?;
        self.last[number].store(index + 1, Ordering::Relaxed);
        Ok(())
    }
}

fn id(index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(1, 1), index)
}

impl Engine for Groups {
    fn append(&self, producer: usize, value: &[u8]) -> Result<()> {
        self.runtime.block_on(self.append_to(producer, value))
    }

    /// One task per group.
    fn outstanding(&self, depth: usize, value: &[u8], until: Until<'_>, window: &mut Window) -> Result<()> {
        let (load, window, started) = (&until.appending(value.len()), &RefCell::new(window), Instant::now());
        let task = |producer: usize| async move {
            let mut now = Instant::now();
            while load.claim(now - started) {
                self.append_to(producer, value).await?;
                now = window.borrow_mut().completed(now, 1, value.len() as u64);
            }
            Ok(())
        };
        self.runtime.block_on(futures_util::future::join_all((0..depth).map(task))).into_iter().collect()
    }

    fn reclaim(&self) -> Result<()> {
        for (number, last) in self.last.iter().enumerate() {
            let (last, purged) = (last.load(Ordering::Relaxed), &self.purged[number]);
            if last > purged.load(Ordering::Relaxed) + 4 * KEPT {
                let through = last - KEPT;
                let result = self.runtime.block_on(self.logs.group(number as u64).purge(id(through)));
                result.context("cannot purge")?;
                purged.store(through, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    fn close(self: Box<Self>) -> Result<()> {
        drop((self.logs, self.runtime));
        self.store.close().context("cannot close the store")
    }
}
