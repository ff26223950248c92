//! What a workload on embedded logs does, and on which data.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    pub operation: Operation,
    pub data: Data,
    /// The files to recycle that raft-engine starts with when it appends, since it is fastest in those.
    pub prefill_mib: u64,
}

impl Settings {
    /// The workload that stores what this one reads.
    pub fn fill(self) -> Option<Settings> {
        self.operation.readers().map(|_| Settings { operation: Operation::Fill, ..self })
    }
}

/// The logs and their records.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Data {
    pub logs: usize,
    pub record_bytes: usize,
    /// The records of an append.
    pub batch: usize,
    /// The values of all logs together, once they are filled.
    pub mib: usize,
    /// Whether the values are JSON, and the engine compresses them with LZ4.
    pub is_compressed: bool,
}

impl Default for Data {
    fn default() -> Data {
        Data { logs: 1, record_bytes: 100, batch: 1, mib: 64, is_compressed: false }
    }
}

impl Data {
    pub fn with(self, operation: Operation) -> Settings {
        Settings { operation, data: self, prefill_mib: 512 }
    }

    /// The batches of each filled log.
    pub fn batches(self) -> usize {
        (self.mib << 20) / (self.logs * self.record_bytes * self.batch)
    }

    /// The records of each filled log.
    pub fn records(self) -> usize {
        self.batches() * self.batch
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Operation {
    /// Appends durably, on threads that block.
    Append { threads: usize },
    /// Appends durably, in tasks on one thread.
    AppendAsync { tasks: usize },
    /// Stores the data that `Scan` and `Seek` read.
    Fill,
    /// Stores the data for `Reopen`, prints a line, and waits to be killed.
    FillAndWait,
    /// Reads logs from their starts.
    Scan(Readers, Reader),
    /// Reads single random records. A limit on `calls` keeps the cache cold.
    Seek { readers: Readers, key: Key, calls: Option<usize> },
    /// Opens an empty store, and appends once. That is one operation.
    Open,
    /// Opens a store that was filled and killed, with a cold cache, and appends once. That is one operation.
    Reopen,
    /// Creates up to 1,000 topics, and appends once to each. An operation is a topic.
    Create { threads: usize },
}

impl Operation {
    /// `Some` if it reads filled logs.
    pub fn readers(self) -> Option<Readers> {
        match self {
            Operation::Scan(readers, _) | Operation::Seek { readers, .. } => Some(readers),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Readers {
    pub threads: usize,
    pub cache: Cache,
}

impl Readers {
    pub fn cold(threads: usize) -> Readers {
        Readers { threads, cache: Cache::Cold }
    }

    /// One thread, which reads only the first `logs`.
    pub fn warm(logs: usize) -> Readers {
        Readers { threads: 1, cache: Cache::Warm { logs } }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Cache {
    Cold,
    /// The run reads only this many logs, which were read before.
    Warm {
        logs: usize,
    },
}

/// The call with which Strandline scans.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reader {
    Records,
    Consumer,
}

/// What a record is looked up by.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Key {
    Offset,
    Time,
}
