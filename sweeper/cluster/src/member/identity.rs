//! A member's node ID, which lasts only as long as its disk does.
//!
//! A node that has forgotten votes or records must not keep its ID. A lost disk has lost the ID too. A restored one is
//! recognised by a counter, which rises on the disk several times a second, and which the other members remember. The
//! records' directory has a copy of the counter, which shows if only they or only the Raft state were restored.

use crate::metadata::Roster;
use crate::net::protocol::{Ping, Verdict};
use antidote::{Mutex, MutexGuard};
use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const FILE: &str = "identity";
/// The directories of the Raft state, beside the file.
pub(crate) const LOG: &str = "log";
pub(crate) const SNAPSHOTS: &str = "snapshots";
/// A sector is overwritten in place, which is atomic and works on a full disk. The first has the record. In a large
/// cluster, further ones have the rest of `seen`, and each is valid by itself.
const SECTOR_BYTES: usize = 512;
const SEEN_PER_SECTOR: usize = 6;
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
    seen: Seen,
    /// Set once the cluster's members can change, to whether it had only this one until then.
    #[serde(default)]
    began_alone: Option<bool>,
}

type Seen = BTreeMap<String, (u64, u64, u64)>;

struct State {
    record: Record,
    first_count: u64,
    /// Whether this process has created the ID, which then cannot have been restored.
    is_fresh: bool,
}

pub(crate) struct Identity {
    /// It also has the Raft state, which goes with the ID.
    pub directory: PathBuf,
    /// The records' directory.
    data: PathBuf,
    pub process: u64,
    state: Mutex<State>,
    /// Held while the files are written.
    disk: Mutex<()>,
}

/// Fits a JSON number.
fn random() -> u64 {
    RandomState::new().hash_one(0) >> 11
}

fn load(directory: &Path) -> Result<Option<Record>> {
    let path = directory.join(FILE);
    match std::fs::read(&path) {
        Ok(bytes) => Ok(decode(&bytes)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

fn decode(bytes: &[u8]) -> Option<Record> {
    let mut sectors = bytes.chunks(SECTOR_BYTES);
    let mut record: Record = rmp_serde::from_slice(sectors.next()?).ok()?;
    for sector in sectors {
        for (name, seen) in rmp_serde::from_slice::<Seen>(sector).unwrap_or_default() {
            record.seen.entry(name).or_insert(seen);
        }
    }
    Some(record)
}

fn sector(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = rmp_serde::to_vec(value).expect("plain data");
    assert!(bytes.len() <= SECTOR_BYTES, "the names are limited");
    bytes.resize(SECTOR_BYTES, 0);
    bytes
}

fn save(directory: &Path, record: &Record) -> io::Result<()> {
    let seen = Vec::from_iter(record.seen.clone());
    let mut parts = seen.chunks(SEEN_PER_SECTOR).map(|part| Seen::from_iter(part.iter().cloned()));
    let mut bytes = sector(&Record { seen: parts.next().unwrap_or_default(), ..record.clone() });
    for part in parts {
        bytes.extend(sector(&part));
    }
    let file = File::options().write(true).open(directory.join(FILE))?;
    file.write_all_at(&bytes, 0)?;
    file.sync_data()
}

/// Deletes the Raft state, and durably takes a new ID.
fn create(directory: &Path, data: &Path, previous: Record) -> io::Result<Record> {
    std::fs::create_dir_all(directory)?;
    // The ID goes first, so that no crash leaves it with a part of its Raft state.
    ignore_missing(std::fs::remove_file(directory.join(FILE)))?;
    File::open(directory)?.sync_all()?;
    for part in [LOG, SNAPSHOTS] {
        ignore_missing(std::fs::remove_dir_all(directory.join(part)))?;
    }
    // Nor may a crash bring that state back beside the new ID.
    File::open(directory)?.sync_all()?;
    let record = Record { node: random(), count: 0, ..previous };
    for directory in [data, directory] {
        File::create(directory.join(FILE))?;
        save(directory, &record)?;
        File::open(directory)?.sync_all()?;
    }
    if let Some(parent) = std::path::absolute(directory)?.parent() {
        File::open(parent)?.sync_all()?;
    }
    Ok(record)
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

impl Identity {
    /// Refuses the directory of another member, or of a cluster with other members. Blocks.
    pub(crate) fn open(directory: PathBuf, data: PathBuf, name: &str, others: &BTreeSet<&str>) -> Result<Identity> {
        let stored = load(&directory)?;
        let copy = load(&data)?;
        let has_members = |record: &Record| match record.began_alone {
            Some(began_alone) => began_alone || !others.is_empty(),
            None => record.seen.keys().eq(others.iter()),
        };
        let is_own = |record: &Record| record.name == name && has_members(record);
        for record in stored.iter().chain(&copy).filter(|record| record.cluster.is_some()) {
            ensure!(
                is_own(record),
                "this directory is that of member {} beside {:?}: correct the member's name, its list of members or its directory, or empty that",
                record.name,
                record.seen.keys()
            );
        }
        // The copy is written first.
        let is_whole = |record: &Record| {
            copy.as_ref().is_some_and(|copy| copy.node == record.node && copy.count.wrapping_sub(record.count) <= 1)
        };
        let (record, is_fresh) = match stored.filter(is_own) {
            Some(record) if is_whole(&record) => (record, false),
            stored => {
                let seen = others.iter().map(|other| ((*other).to_owned(), (0, 0, 0))).collect();
                let new = Record { name: name.to_owned(), cluster: None, node: 0, count: 0, seen, began_alone: None };
                let previous = stored.or(copy.filter(is_own)).unwrap_or(new);
                let created = create(&directory, &data, previous);
                (created.with_context(|| format!("cannot create {}", directory.display()))?, true)
            }
        };
        let state = Mutex::new(State { first_count: record.count, record, is_fresh });
        let identity = Identity { directory, data, process: random(), state, disk: Mutex::default() };
        identity.tick().with_context(|| format!("cannot write {}", identity.directory.join(FILE).display()))?;
        Ok(identity)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn node(&self) -> u64 {
        self.state().record.node
    }

    pub(crate) fn is_fresh(&self) -> bool {
        self.state().is_fresh
    }

    pub(crate) fn cluster(&self) -> Option<u64> {
        self.state().record.cluster
    }

    /// Follows a cluster whose members can change. The next tick stores it.
    pub(crate) fn set_others(&self, others: &BTreeSet<&String>) {
        let record = &mut self.state().record;
        record.began_alone.get_or_insert(record.seen.is_empty());
        record.seen.retain(|name, _| others.contains(name));
        for name in others {
            record.seen.entry((*name).clone()).or_default();
        }
    }

    /// The next tick stores it.
    pub(crate) fn join(&self, cluster: u64) {
        self.state().record.cluster = Some(cluster);
    }

    /// Deletes the Raft state, which has to be closed, and takes a new ID. Blocks.
    pub(crate) fn renew(&self) -> io::Result<()> {
        let _disk = self.disk.lock();
        let previous = self.state().record.clone();
        let node = create(&self.directory, &self.data, previous)?.node;
        let mut state = self.state();
        state.record.node = node;
        state.record.count = 0;
        state.first_count = 0;
        state.is_fresh = true;
        Ok(())
    }

    /// Raises the counter. No member learns of a count before it is durable. Blocks.
    pub(crate) fn tick(&self) -> io::Result<()> {
        let _disk = self.disk.lock();
        let mut record = self.state().record.clone();
        record.count += 1;
        save(&self.data, &record)?;
        save(&self.directory, &record)?;
        self.state().record.count = record.count;
        Ok(())
    }

    pub(crate) fn ping(&self, roster: Roster) -> Ping {
        let State { record, first_count, .. } = &*self.state();
        Ping {
            name: record.name.clone(),
            cluster: record.cluster,
            node: record.node,
            process: self.process,
            first_count: *first_count,
            count: record.count,
            roster,
        }
    }

    pub(crate) fn is_of_other_cluster(&self, ping: &Ping) -> bool {
        self.state().record.cluster.zip(ping.cluster).is_some_and(|(own, other)| own != other)
    }

    /// Compares the count from which the sender has started with the last one of its earlier process.
    pub(crate) fn observe(&self, ping: &Ping) -> Verdict {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counts_of_a_large_cluster_survive_a_restart_and_a_new_id_keeps_foreign_files() {
        let place = tempfile::tempdir().expect("a directory");
        let directory = place.path().join("raft");
        let names = Vec::from_iter((0..31).map(|index| format!("m{index:019}")));
        let others = BTreeSet::from_iter(names.iter().map(String::as_str));
        let open = || Identity::open(directory.clone(), place.path().to_owned(), "own", &others).expect("opened");
        let ping = |name: &String, process, count| Ping {
            name: name.clone(),
            cluster: None,
            node: u64::MAX,
            process,
            first_count: count,
            count: count + 2,
            roster: Roster::default(),
        };
        let first = open();
        for name in &names {
            assert_eq!(first.observe(&ping(name, u64::MAX, u64::MAX - 2)), Verdict::Accepted);
        }
        first.tick().expect("written");
        std::fs::write(directory.join("notes"), "").expect("written");

        let second = open();
        assert!(second.node() == first.node() && !second.is_fresh());
        assert!(names.iter().all(|name| second.observe(&ping(name, 1, 5)) == Verdict::Rejected));
        second.renew().expect("renewed");
        assert!(second.node() != first.node() && directory.join("notes").exists());
    }
}
