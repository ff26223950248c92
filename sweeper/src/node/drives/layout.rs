//! The layout: a node's drives, the drive of each partition, and the policies. Every drive holds a numbered copy.

use crate::topic_text;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher24;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline::{LogId, Policies, RangeNumber, Topic};

/// They are overwritten in place, one after the other, so that a full drive still takes changes.
const FILES: [&str; 2] = ["strandline.drives.0", "strandline.drives.1"];
const PADDING_BYTES: usize = 16 << 10;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Layout {
    /// Rises with each start that reaches a majority. A copy of term 0 is from a join that was not completed.
    pub term: u64,
    pub version: u64,
    /// The highest term that a start has reserved, so that no two use the same.
    pub reserved_term: u64,
    /// A drive's number is its index.
    pub drives: Vec<DriveRecord>,
    pub topics: BTreeMap<Name, TopicRecord>,
    #[serde(with = "super::policies")]
    pub policies: Arc<Policies>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DriveRecord {
    pub store: u128,
    /// Where it was last seen.
    pub path: PathBuf,
    /// Below the node's URL in the bucket.
    pub prefix: String,
    pub is_cordoned: bool,
    pub is_retired: bool,
    pub pending: Pending,
}

/// What a drive has yet to do. Nothing else is ever created or deleted on it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pending {
    pub deleted_topics: BTreeSet<Name>,
    /// Copies of partitions that live on another drive.
    pub stale: BTreeSet<Partition>,
    pub new: BTreeSet<Partition>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicRecord {
    pub id: u128,
    /// The drive of each.
    pub partitions: BTreeMap<u32, usize>,
    /// Tell each from an earlier log of its name, which a restore may bring back.
    pub incarnations: BTreeMap<u32, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(pub Topic);

impl std::borrow::Borrow<Topic> for Name {
    fn borrow(&self) -> &Topic {
        &self.0
    }
}

impl TryFrom<String> for Name {
    type Error = String;

    fn try_from(text: String) -> Result<Name, String> {
        topic_text::read(&text).map(Name)
    }
}

impl From<Name> for String {
    fn from(name: Name) -> String {
        topic_text::show(&name.0)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "(Name, u32)", into = "(Name, u32)")]
pub struct Partition(pub LogId);

impl TryFrom<(Name, u32)> for Partition {
    type Error = &'static str;

    fn try_from((Name(topic), number): (Name, u32)) -> Result<Partition, &'static str> {
        Ok(Partition(LogId { topic, range: RangeNumber::new(number).ok_or("invalid partition number")? }))
    }
}

impl From<Partition> for (Name, u32) {
    fn from(Partition(log): Partition) -> (Name, u32) {
        (Name(log.topic), log.range.get())
    }
}

impl Layout {
    pub fn number(&self) -> (u64, u64) {
        (self.term, self.version)
    }

    /// Identifies the node.
    pub fn first_store(&self) -> Option<u128> {
        self.drives.first().map(|drive| drive.store)
    }

    pub fn find(&self, store: u128) -> Option<usize> {
        self.drives.iter().position(|drive| drive.store == store)
    }

    pub fn has_retired(&self, store: u128) -> bool {
        self.find(store).is_some_and(|number| self.drives[number].is_retired)
    }

    /// The drives that are not retired.
    pub fn active(&self) -> impl Iterator<Item = (usize, &DriveRecord)> {
        self.drives.iter().enumerate().filter(|(_, drive)| !drive.is_retired)
    }

    /// The first drive breaks a tie.
    pub fn is_majority(&self, drives: &[usize]) -> bool {
        let votes = Vec::from_iter(self.active().map(|(number, _)| drives.contains(&number)));
        2 * votes.iter().filter(|vote| **vote).count() + usize::from(votes.first() == Some(&true)) > votes.len()
    }

    pub fn drive_of(&self, log: &LogId) -> Option<usize> {
        self.topics.get(&log.topic)?.partitions.get(&log.range.get()).copied()
    }

    /// False if the log is known to be another one than the partition of its name.
    pub fn is_current(&self, log: &strandline::Log) -> bool {
        let known = self.topics.get(&log.id().topic).and_then(|topic| topic.incarnations.get(&log.id().range.get()));
        let (store, incarnation) = log.identity();
        store == 0 || known.is_none_or(|known| *known == incarnation)
    }

    pub fn logs_on(&self, drive: usize) -> impl Iterator<Item = LogId> {
        self.topics.iter().flat_map(move |(Name(topic), record)| {
            let own = record.partitions.iter().filter(move |(_, placed)| **placed == drive);
            own.filter_map(|(number, _)| Some(LogId { topic: topic.clone(), range: RangeNumber::new(*number)? }))
        })
    }

    /// `id` is that of the topic, if it is new.
    pub fn place(&mut self, log: &LogId, drive: usize, id: u128) {
        let topic = self.topics.entry(Name(log.topic.clone()));
        topic
            .or_insert(TopicRecord { id, partitions: BTreeMap::new(), incarnations: BTreeMap::new() })
            .partitions
            .insert(log.range.get(), drive);
    }

    /// A line with the checksum, a line of JSON, and padding.
    pub fn encode(&self) -> io::Result<Arc<[u8]>> {
        let json = serde_json::to_string(self)?;
        let mut bytes = format!("{}\n{json}\n", checksum(json.as_bytes())).into_bytes();
        bytes.resize((bytes.len() + PADDING_BYTES / 2).next_multiple_of(PADDING_BYTES), b' ');
        Ok(bytes.into())
    }
}

fn checksum(bytes: &[u8]) -> String {
    format!("{:016x}", SipHasher24::new().hash(bytes))
}

/// The JSON of a file, unless that is missing or torn.
fn read_file(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let sum = lines.next();
    Ok(lines.next().filter(|json| sum == Some(checksum(json).as_bytes())).map(<[u8]>::to_vec))
}

pub fn exists(root: &Path) -> io::Result<bool> {
    Ok(root.join(FILES[0]).try_exists()? || root.join(FILES[1]).try_exists()?)
}

/// A drive's copy, if it is one of several.
pub fn read(root: &Path) -> io::Result<Option<Layout>> {
    let mut copies = Vec::new();
    for name in FILES {
        copies.extend(read_file(&root.join(name))?.map(|json| serde_json::from_slice::<Layout>(&json)).transpose()?);
    }
    if copies.is_empty() && FILES.iter().all(|name| root.join(name).exists()) {
        return Err(io::Error::other(format!("{} and {} are both corrupt", FILES[0], FILES[1])));
    }
    Ok(copies.into_iter().filter(|copy| copy.term > 0).max_by_key(Layout::number))
}

/// Durably replaces a drive's copy. One file is intact at any moment.
pub fn write(root: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut paths = FILES.map(|name| root.join(name));
    if read_file(&paths[0])?.is_some() {
        paths.reverse();
    }
    for path in paths {
        let mut file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
        file.write_all(bytes)?;
        file.sync_data()?;
    }
    // The files may be new.
    File::open(root)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_any_two_disjoint_sets_of_drives_exactly_one_is_a_majority() {
        for count in 1..=6 {
            let layout = Layout { drives: vec![DriveRecord::default(); count], ..Layout::default() };
            for set in 0..1 << count {
                let (some, others): (Vec<_>, Vec<_>) = (0..count).partition(|drive| set >> drive & 1 == 1);
                assert_ne!(layout.is_majority(&some), layout.is_majority(&others), "{some:?} of {count}");
            }
        }
    }

    #[test]
    fn one_damaged_file_loses_nothing_and_two_are_an_error() {
        let root = tempfile::tempdir().expect("a directory");
        let mut layout = Layout { term: 1, ..Layout::default() };
        layout.policies = super::super::policies::empty().into();
        layout.place(&LogId { topic: Topic::new(b"a\n\xff").expect("a name"), range: RangeNumber::default() }, 0, 7);
        for name in FILES {
            write(root.path(), &layout.encode().expect("encoded")).expect("written");
            std::fs::write(root.path().join(name), "0\n{}\n").expect("damaged");
            assert_eq!(read(root.path()).expect("read").as_ref(), Some(&layout));
        }
        std::fs::write(root.path().join(FILES[0]), "").expect("damaged");
        assert!(read(root.path()).is_err());
    }
}
