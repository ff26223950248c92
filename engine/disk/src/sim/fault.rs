//! Selects the operations that injected faults affect. The `apply` module applies their effects.

use crate::error::OperationKind;
use rustix::io::Errno;

/// An injected I/O fault.
#[derive(Clone, Debug)]
pub struct Fault {
    /// The operations to affect. Sleeps are ignored unless selected by `FaultTrigger::Kind(OperationKind::Sleep)`.
    pub when: FaultTrigger,
    /// The effect.
    pub what: FaultEffect,
    /// How often it fires.
    pub times: Times,
}

/// Selects operations for a fault. They are counted from 1 in start order, beginning at the injection.
#[derive(Clone, Debug)]
pub enum FaultTrigger {
    /// The k-th operation; with `Times::Forever`, all from the k-th on.
    KthOperation(u64),
    /// The k-th operation of this kind; with `Times::Forever`, all from the k-th on.
    KthOf(OperationKind, u64),
    /// Operations of this kind.
    Kind(OperationKind),
    /// Operations whose path (the source, for a rename) contains this string.
    PathContains(String),
    /// Operations of this kind whose path contains this string.
    KindOnPath(OperationKind, String),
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
pub enum FaultEffect {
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

impl FaultEffect {
    fn fits(&self, kind: OperationKind, durable: bool) -> bool {
        match self {
            FaultEffect::Errno(_) | FaultEffect::Delay(_) => true,
            FaultEffect::Short => kind == OperationKind::Read || kind.is_a(OperationKind::Write),
            FaultEffect::Nothing | FaultEffect::Misdirected => kind.is_a(OperationKind::Write),
            FaultEffect::FailedSyncDropsDirty | FaultEffect::FailedSyncDropsDevice => {
                matches!(kind, OperationKind::Sync | OperationKind::Barrier) || durable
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
    pub(super) fn fire(&mut self, kind: OperationKind, durable: bool, path: &str) -> Option<FaultEffect> {
        let mut effect = None;
        for armed in &mut self.armed {
            let fires = armed.count(kind, path) && armed.fault.what.fits(kind, durable) && effect.is_none();
            if fires {
                armed.spent |= armed.fault.times == Times::Once;
                effect = Some(armed.fault.what.clone());
            }
        }
        self.armed.retain(|armed| !armed.spent);
        self.fired += u64::from(effect.is_some());
        effect
    }
}

impl Armed {
    /// Counts the operation if it matches the fault's selector, and returns whether the fault is due.
    fn count(&mut self, kind: OperationKind, path: &str) -> bool {
        let (counts, first) = match &self.fault.when {
            FaultTrigger::KthOperation(k) => (kind != OperationKind::Sleep, *k),
            FaultTrigger::KthOf(wanted, k) => (kind.is_a(*wanted), *k),
            FaultTrigger::Kind(wanted) => return kind.is_a(*wanted),
            FaultTrigger::PathContains(part) => return kind != OperationKind::Sleep && path.contains(part),
            FaultTrigger::KindOnPath(wanted, part) => return kind.is_a(*wanted) && path.contains(part),
        };
        self.counted += u64::from(counts);
        counts && if self.fault.times == Times::Once { self.counted == first } else { self.counted >= first }
    }
}
