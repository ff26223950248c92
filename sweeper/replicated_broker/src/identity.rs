//! A member's node ID, which lasts only as long as its disk does.
//!
//! A node that has forgotten votes or records must not keep its ID. A lost disk has lost the ID too. A restored one is
//! recognised by a counter, which rises on the disk several times a second, and which the other members remember. The
//! records' directory has a copy of the counter, which shows if only they or only the Raft state were restored.

use crate::protocol::{Ping, Verdict, encode};
use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

const FILE: &str = "identity";
/// One sector, which is overwritten in place. That is atomic, and works on a full disk.
const FILE_BYTES: usize = 512;
/// A member that has missed more of another's counts has not seen it stop.
const COUNTS_MISSED_MAX: u64 = 10;

#[derive(Clone, Serialize, Deserialize)]
struct Record {
    name: String,
    /// It is known once the node has joined.
    cluster: Option<u64>,
    node: u64,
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
    /// The records' directory.
    data: PathBuf,
    process: u64,
    state: Mutex<State>,
}

/// Fits a JSON number.
fn random() -> u64 {
    RandomState::new().hash_one(0) >> 11
}

fn load(directory: &Path) -> Result<Option<Record>> {
    let path = directory.join(FILE);
    match std::fs::read(&path) {
        Ok(bytes) => Ok(rmp_serde::from_slice(&bytes).ok()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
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
fn create(directory: &Path, data: &Path, previous: Record) -> io::Result<Record> {
    if directory.exists() {
        // The ID goes first, so that no crash leaves it with a part of its Raft state.
        remove(directory)?;
        std::fs::remove_dir_all(directory)?;
    }
    std::fs::create_dir(directory)?;
    let record = Record { node: random(), count: 0, ..previous };
    for directory in [data, directory] {
        File::options().append(true).create(true).open(directory.join(FILE))?;
        save(directory, &record)?;
        File::open(directory)?.sync_all()?;
    }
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
    /// Refuses the directory of another member, or of a cluster with other members. Blocks.
    pub fn open(directory: PathBuf, data: PathBuf, name: &str, others: &BTreeSet<&str>) -> Result<Identity> {
        let stored = load(&directory)?;
        let copy = load(&data)?;
        let is_own = |record: &Record| record.name == name && record.seen.keys().eq(others.iter());
        for record in stored.iter().chain(&copy).filter(|record| record.cluster.is_some()) {
            ensure!(
                is_own(record),
                "this directory is that of member {} beside {:?}: correct --name, --members or --directory, or empty it",
                record.name,
                record.seen.keys()
            );
        }
        // The copy is written first.
        let is_whole = |record: &Record| {
            copy.as_ref().is_some_and(|copy| copy.node == record.node && copy.count.wrapping_sub(record.count) <= 1)
        };
        let record = match stored.filter(is_own) {
            Some(record) if is_whole(&record) => record,
            stored => {
                let seen = others.iter().map(|other| ((*other).to_owned(), (0, 0, 0))).collect();
                let new = Record { name: name.to_owned(), cluster: None, node: 0, count: 0, seen };
                let previous = stored.or(copy.filter(is_own)).unwrap_or(new);
                create(&directory, &data, previous).with_context(|| format!("cannot create {}", directory.display()))?
            }
        };
        let state = Mutex::new(State { first_count: record.count, record });
        let identity = Identity { directory, data, process: random(), state };
        identity.tick().with_context(|| format!("cannot write {}", identity.directory.join(FILE).display()))?;
        Ok(identity)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn node(&self) -> u64 {
        self.state().record.node
    }

    /// The next tick stores it.
    pub fn join(&self, cluster: u64) {
        self.state().record.cluster = Some(cluster);
    }

    /// Call it only before Raft and the ticks start. Blocks.
    pub fn renew(&self) -> io::Result<()> {
        let previous = self.state().record.clone();
        let record = create(&self.directory, &self.data, previous)?;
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
        save(&self.data, &record)?;
        save(&self.directory, &record)?;
        self.state().record.count = record.count;
        Ok(())
    }

    pub fn ping(&self) -> Ping {
        let State { record, first_count } = &*self.state();
        Ping {
            name: record.name.clone(),
            cluster: record.cluster,
            node: record.node,
            process: self.process,
            first_count: *first_count,
            count: record.count,
        }
    }

    pub fn is_of_other_cluster(&self, ping: &Ping) -> bool {
        self.state().record.cluster.zip(ping.cluster).is_some_and(|(own, other)| own != other)
    }

    /// Compares the count from which the sender has started with the last one of its earlier process.
    pub fn observe(&self, ping: &Ping) -> Verdict {
        let mut state = self.state();
        let Some(seen) = state.record.seen.get_mut(&ping.name) else { return Verdict::Unknown };
        let (node, process, count) = *seen;
        let last_count = if node == ping.node { count } else { 0 };
        if process != ping.process {
            if last_count > ping.first_count {
                return Verdict::Rejected;
            }
            // Its counter rests until it has enough verdicts.
            let is_waiting = ping.count <= ping.first_count + 1;
            if is_waiting && last_count + COUNTS_MISSED_MAX < ping.first_count {
                return Verdict::Unknown;
            }
        }
        *seen = (ping.node, ping.process, ping.count);
        Verdict::Accepted
    }
}
