//! What other work does to append latency. Durable batches of 1 KiB records arrive at random for 100 logs, each with a
//! consumer. Only Strandline runs it.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    pub records_per_second: u32,
    /// Records in a batch.
    pub batch: usize,
    /// The size of each partition that is scanned, deleted or compacted.
    pub partition_mib: u64,
    pub work: Work,
}

/// What the appends meet. A replica and bursts begin with the warm-up, and the rest after it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Work {
    /// Four threads each read an old partition, over and over.
    pub scans: bool,
    /// A topic of eight partitions is deleted.
    pub deletes: bool,
    /// A topic of four partitions is compacted, which copies half of it.
    pub compacts: bool,
    /// A second consumer of each log catches up from its start.
    pub has_late_consumers: bool,
    /// Appends wait for a second store on the same drive.
    pub has_replica: bool,
    /// Appends arrive at twice the rate for a second, and then pause for a second.
    pub has_bursts: bool,
}
