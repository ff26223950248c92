//! A member's node ID, which lasts only as long as its disk does.
//!
//! A node that has forgotten votes or records must not keep its ID. A lost disk has lost the ID too. A restored one is
//! recognised by a counter, which rises on the disk several times a second, and which the other members remember.

use crate::protocol::{Ping, encode};
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

const FILE: &str = "identity";
/// One sector, which is overwritten in place. That is atomic, and works on a full disk.
const FILE_BYTES: usize = 512;

#[derive(Clone, Serialize, Deserialize)]
struct Record {
    node: u64,
    /// The ID of the store that has the node's records.
    store: u64,
    count: u64,
    /// The node, process and count that each other member has last sent.
    seen: BTreeMap<String, (u64, u64, u64)>,
}

struct State {
    record: Record,
    first_count: u64,
}

pub struct Identity {
    /// It also has the Raft state, which goes with the ID.
    pub directory: PathBuf,
    process: u64,
    state: Mutex<State>,
}

/// Fits a JSON number.
fn random() -> u64 {
    RandomState::new().hash_one(0) >> 11
}

fn save(directory: &Path, record: &Record) -> io::Result<()> {
    let mut bytes = encode(record);
    assert!(bytes.len() <= FILE_BYTES, "the members and their names are limited");
    bytes.resize(FILE_BYTES, 0);
    let file = File::options().write(true).open(directory.join(FILE))?;
    file.write_all_at(&bytes, 0)?;
    file.sync_data()
}

/// Deletes the Raft state, and durably takes a new ID.
fn create(directory: &Path, store: u64) -> io::Result<Record> {
    if directory.exists() {
        // The ID goes first, so that no crash leaves it with a part of its Raft state.
        remove(directory)?;
        std::fs::remove_dir_all(directory)?;
    }
    std::fs::create_dir(directory)?;
    let record = Record { node: random(), store, count: 0, seen: BTreeMap::new() };
    File::create(directory.join(FILE))?;
    save(directory, &record)?;
    File::open(directory)?.sync_all()?;
    File::open(directory.join(".."))?.sync_all()?;
    Ok(record)
}

fn remove(directory: &Path) -> io::Result<()> {
    match std::fs::remove_file(directory.join(FILE)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => File::open(directory)?.sync_all(),
    }
}

impl Identity {
    /// Blocks.
    pub fn open(directory: PathBuf, store: u64, members: &[&str]) -> Result<Identity> {
        let path = directory.join(FILE);
        let stored: Option<Record> = match std::fs::read(&path) {
            Ok(bytes) => rmp_serde::from_slice(&bytes).ok(),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
        };
        let mut record = match stored.filter(|record| record.store == store) {
            Some(record) => record,
            None => create(&directory, store).with_context(|| format!("cannot create {}", directory.display()))?,
        };
        record.seen.retain(|name, _| members.contains(&name.as_str()));
        let state = Mutex::new(State { first_count: record.count, record });
        let identity = Identity { directory, process: random(), state };
        identity.tick().with_context(|| format!("cannot write {}", path.display()))?;
        Ok(identity)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn node(&self) -> u64 {
        self.state().record.node
    }

    /// Call it only before Raft and the ticks start. Blocks.
    pub fn renew(&self) -> io::Result<()> {
        let store = self.state().record.store;
        let record = create(&self.directory, store)?;
        let mut state = self.state();
        state.record = Record { seen: std::mem::take(&mut state.record.seen), ..record };
        state.first_count = 0;
        Ok(())
    }

    /// Durably deletes the ID, so that the next start takes a new one. Blocks.
    pub fn forget(&self) -> io::Result<()> {
        remove(&self.directory)
    }

    /// Raises the counter. No member learns of a count before it is durable. Blocks.
    pub fn tick(&self) -> io::Result<()> {
        let mut record = self.state().record.clone();
        record.count += 1;
        save(&self.directory, &record)?;
        self.state().record.count = record.count;
        Ok(())
    }

    pub fn ping(&self, name: &str) -> Ping {
        let State { record, first_count } = &*self.state();
        Ping {
            name: name.to_owned(),
            node: record.node,
            process: self.process,
            first_count: *first_count,
            count: record.count,
        }
    }

    /// Returns false if the sender has started from an earlier count than a previous process of its node had reached.
    pub fn observe(&self, ping: &Ping) -> bool {
        let seen = &mut self.state().record.seen;
        if let Some((node, process, count)) = seen.get(&ping.name)
            && *node == ping.node
            && *process != ping.process
            && *count > ping.first_count
        {
            return false;
        }
        seen.insert(ping.name.clone(), (ping.node, ping.process, ping.count));
        true
    }
}
