//! One change to the drive layout, as it is stored.

use super::{DriveRecord, TopicRecord, is_default};
use crate::topic_text;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use strandline::format::manifest::PolicyEdit;
use strandline::{LogId, RangeNumber, Topic};

/// The fields replace those of the [layout](super::Layout), except that only the changed topics, policies and
/// tombstones are listed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Change {
    pub term: u64,
    pub version: u64,
    pub reserved_term: u64,
    pub drives: Vec<DriveRecord>,
    /// `None` deletes the topic.
    pub topics: BTreeMap<Name, Option<TopicRecord>>,
    #[serde(with = "super::policies")]
    pub policies: Vec<PolicyEdit>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub transition: Option<usize>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub tombstones: Vec<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub lineage: u64,
    /// Whether one drive is enough to commit it.
    #[serde(skip)]
    pub is_forced: bool,
    /// Whether it was forced on a layout that may be outdated.
    #[serde(skip)]
    pub is_unconfirmed: bool,
}

impl Change {
    /// Whether every partition is on a listed drive.
    pub fn is_valid(&self) -> bool {
        self.topics.values().flatten().flat_map(|topic| topic.partitions.values()).all(|on| *on < self.drives.len())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(pub Topic);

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
        Ok(Partition(LogId { topic, partition: RangeNumber::new(number).ok_or("invalid partition number")? }))
    }
}

impl From<Partition> for (Name, u32) {
    fn from(Partition(log): Partition) -> (Name, u32) {
        (Name(log.topic), log.partition.get())
    }
}
