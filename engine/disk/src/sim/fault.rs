//! Selects the operations that injected faults affect. The `land` module applies their effects.

use crate::error::Verb;
use rustix::io::Errno;

/// An injected I/O fault.
#[derive(Clone, Debug)]
pub struct Fault {
    /// The operations to affect. Sleeps are ignored unless selected by `When::Verb(Verb::Sleep)`.
    pub when: When,
    /// The effect.
    pub what: What,
    /// How often it fires.
    pub times: Times,
}

/// Selects operations for a fault. They are counted from 1 in start order, beginning at the injection.
#[derive(Clone, Debug)]
pub enum When {
    /// The k-th operation; with `Times::Forever`, all from the k-th on.
    KthOperation(u64),
    /// The k-th operation of this kind; with `Times::Forever`, all from the k-th on.
    KthOf(Verb, u64),
    /// Operations of this kind.
    Verb(Verb),
    /// Operations whose path (the source, for a rename) contains this string.
    PathContains(String),
    /// Operations of this kind whose path contains this string.
    VerbOnPath(Verb, String),
}

/// How often a fault fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Times {
    /// Once.
    Once,
    /// Every time.
    Forever,
}

/// A fault's effect. Operations to which it cannot apply, such as a short sync, run normally.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    /// Fails with this errno and no effect, except that a write failing with `EIO` may partly overwrite written blocks.
    Errno(Errno),
    /// A short transfer, in whole blocks if direct and whole sectors (if several) if buffered. A one-block direct write
    /// transfers nothing; a one-block direct read is unaffected, because 0 would mean end of file.
    Short,
    /// A write transfers 0 bytes.
    Nothing,
    /// A sync, barrier or durable write fails with `EIO` and drops the file's non-durable data. The page cache still
    /// shows that data for a buffered file, and later syncs succeed.
    FailedSyncDropsDirty,
    /// Like `FailedSyncDropsDirty`, for every file on the device. Models a failed drive cache flush.
    FailedSyncDropsDevice,
    /// A write reports success but goes to another block or file.
    Misdirected,
    /// Completion is delayed by this many turns.
    Delay(u32),
}

impl What {
    fn fits(&self, verb: Verb, durable: bool) -> bool {
        match self {
            What::Errno(_) | What::Delay(_) => true,
            What::Short => verb == Verb::Read || verb.is_a(Verb::Write),
            What::Nothing | What::Misdirected => verb.is_a(Verb::Write),
            What::FailedSyncDropsDirty | What::FailedSyncDropsDevice => {
                matches!(verb, Verb::Sync | Verb::Barrier) || durable
            }
        }
    }
}

/// The armed faults and their counters.
#[derive(Clone, Debug, Default)]
pub(super) struct Faults {
    armed: Vec<Armed>,
    fired: u64,
}

#[derive(Clone, Debug)]
struct Armed {
    fault: Fault,
    counted: u64,
    spent: bool,
}

impl Faults {
    pub(super) fn inject(&mut self, fault: Fault) {
        self.armed.push(Armed { fault, counted: 0, spent: false });
    }

    pub(super) fn clear(&mut self) {
        self.armed.clear();
    }

    pub(super) fn fired(&self) -> u64 {
        self.fired
    }

    /// Counts a starting operation and returns its fault, if any. If several match, the oldest fires.
    pub(super) fn strike(&mut self, verb: Verb, durable: bool, path: &str) -> Option<What> {
        let mut struck = None;
        for armed in &mut self.armed {
            let strikes = armed.count(verb, path) && armed.fault.what.fits(verb, durable) && struck.is_none();
            if strikes {
                armed.spent |= armed.fault.times == Times::Once;
                struck = Some(armed.fault.what.clone());
            }
        }
        self.armed.retain(|armed| !armed.spent);
        self.fired += u64::from(struck.is_some());
        struck
    }
}

impl Armed {
    /// Counts the operation if it matches the fault's selector, and returns whether the fault is due.
    fn count(&mut self, verb: Verb, path: &str) -> bool {
        let (counts, first) = match &self.fault.when {
            When::KthOperation(k) => (verb != Verb::Sleep, *k),
            When::KthOf(wanted, k) => (verb.is_a(*wanted), *k),
            When::Verb(wanted) => return verb.is_a(*wanted),
            When::PathContains(part) => return verb != Verb::Sleep && path.contains(part),
            When::VerbOnPath(wanted, part) => return verb.is_a(*wanted) && path.contains(part),
        };
        self.counted += u64::from(counts);
        counts && if self.fault.times == Times::Once { self.counted == first } else { self.counted >= first }
    }
}
