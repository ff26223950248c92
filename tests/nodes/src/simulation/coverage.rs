//! Counts how often each check could have failed, so that a clean run means something.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

macro_rules! checks {
    ($($name:ident: $when:literal,)*) => {
        #[derive(Clone, Copy, Debug)]
        pub(crate) enum Check { $($name),* }

        /// Each check, and the situation that is counted for it.
        pub(crate) const CHECKS: &[(Check, &str)] = &[$((Check::$name, $when)),*];
    };
}

checks! {
    Durable: "acknowledged records are read after a kill or a power cut",
    Footer: "a sealed file is inspected after a power cut",
    Corruption: "a damaged log is read",
    WholeTopic: "a crash interrupts the creation or deletion of a topic",
    AtomicWrite: "an atomic write ends without a known outcome",
    WholeWrite: "a crash or a failing drive interrupts an atomic write to logs, rows and offsets",
    Lookup: "single records are read at random offsets",
    Failover: "acknowledged records are read on a new leader",
    ReplicaDurable: "an in-sync replica is inspected at an acknowledgement",
    Watermark: "a record that is due or requested lacks an in-sync copy",
    Role: "a node without the right to write or to lead tries it",
    FailedDrive: "a drive returns while its node runs",
    HealthyDrive: "a log takes calls beside a failed drive",
    UndefinedPolicy: "the global limits would delete from a topic with an undefined policy",
    ClockJump: "data is due only by a wrong clock",
    Registry: "data is due while the metadata service fails or refuses",
    Erasure: "files are searched for deleted records",
    AgeLimit: "a segment is due by age",
    SizeLimit: "a segment is due by size",
    InheritedLimit: "a segment is due by a global or default limit",
    LimitOff: "a policy turns off a limit that would delete",
    Backstop: "a segment is due by the backstop",
    KafkaRules: "a segment is due by Kafka's rules",
    Roll: "an active segment is due to roll",
    Pin: "a pin holds data that is due",
    Hold: "data is due while retention is on hold",
    PassCap: "more segments are due than one pass may delete",
    DryRun: "data is due in a dry run or in report mode",
    Orphan: "an orphan is due for quarantine",
    OrphanCap: "more orphans are due than one pass may remove",
    CircuitBreaker: "orphans are due in a mass",
    Stray: "an old directory must never be removed",
    Quarantine: "an orphan waits in the trash",
    Superseded: "compaction has to remove a record",
    CompactionLag: "a superseded record is too young or pinned",
    Tombstone: "a key's last tombstone is within its retention",
    Eviction: "a segment is due for eviction",
    OnlyCopy: "a segment is due for eviction without a good object",
    Restore: "evicted records are restored from the bucket",
    Leftover: "the bucket has objects that the manifest does not list",
    Repair: "an object, a catalog page or the file of an uploaded segment is damaged",
    ObjectDeletion: "objects are no longer needed",
    Fencing: "a node has a bucket that it does not own",
    Consumed: "every group has consumed a record",
    IdleMember: "a group holds a partition in which it has no offset",
    Admission: "a worker writes to a full queue or disk",
    TrimmedSpace: "a segment is partly or wholly trimmed",
    Backlog: "a producer meets a backlog limit",
}

static COUNTS: [AtomicU64; CHECKS.len()] = [const { AtomicU64::new(0) }; CHECKS.len()];

impl Check {
    pub(crate) fn note(self) {
        self.note_if(true);
    }

    pub(crate) fn note_if(self, could_fail: bool) {
        COUNTS[self as usize].fetch_add(could_fail.into(), Relaxed);
    }

    /// In this process, which runs one history.
    pub(crate) fn count(self) -> u64 {
        COUNTS[self as usize].load(Relaxed)
    }
}
