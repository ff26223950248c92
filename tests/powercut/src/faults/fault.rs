//! Counts file system operations and decides which of them fail, and how. Does no I/O.

use rustix::io::Errno;
use serde::Serialize;
use std::fmt;
use std::time::Duration;

/// A kind of operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Read,
    Write,
    /// A write that is durable before it completes.
    DurableWrite,
    Sync,
    SyncDirectory,
    /// Allocating space, or punching a hole.
    Allocate,
    Truncate,
    Create,
    /// Opening an existing file.
    Open,
    CreateDirectory,
    /// Listing a directory.
    List,
    Rename,
    Unlink,
    RemoveDirectory,
    /// Any operation that modifies or syncs.
    Change,
}

pub(crate) const KINDS: [Kind; 15] = [
    Kind::Read,
    Kind::Write,
    Kind::DurableWrite,
    Kind::Sync,
    Kind::SyncDirectory,
    Kind::Allocate,
    Kind::Truncate,
    Kind::Create,
    Kind::Open,
    Kind::CreateDirectory,
    Kind::List,
    Kind::Rename,
    Kind::Unlink,
    Kind::RemoveDirectory,
    Kind::Change,
];

/// The number of operations of each kind.
pub(crate) type Counts = [u64; KINDS.len()];

impl Kind {
    /// Whether an operation of this kind changes or syncs something.
    fn changes(self) -> bool {
        !matches!(self, Kind::Read | Kind::Open | Kind::List)
    }

    /// A transfer that always fails with EAGAIN takes too long: io_uring repeats each of the engine's thousand attempts
    /// about 128 times. That includes the sync within a durable write. A read that is always short is the end of the
    /// file.
    fn never_completes(self, failure: FailureMode) -> bool {
        (self.is_transfer() || self == Kind::Sync) && failure == FailureMode::Errno(Errno::AGAIN)
            || self == Kind::Read && failure == FailureMode::Short
    }

    fn is_transfer(self) -> bool {
        matches!(self, Kind::Read | Kind::Write | Kind::DurableWrite)
    }

    /// The kind's index in [`Counts`].
    pub(crate) fn index(self) -> usize {
        self as usize
    }

    /// The failure modes that apply to this kind, each with its useful repetitions.
    pub(crate) fn failure_modes(self) -> Vec<(FailureMode, Repeat)> {
        let errnos: &[Errno] = match self {
            Kind::Read | Kind::Open | Kind::List => &[Errno::IO, Errno::INTR, Errno::AGAIN, Errno::CANCELED],
            Kind::Change => &[Errno::IO, Errno::NOSPC, Errno::ROFS],
            _ => &ERRNOS,
        };
        let more: &[FailureMode] = match self {
            Kind::Read => &[FailureMode::Short],
            Kind::Write => {
                &[FailureMode::Late, FailureMode::Torn(Errno::IO), FailureMode::Torn(Errno::NOSPC), FailureMode::Short]
            }
            Kind::DurableWrite => &[
                FailureMode::Late,
                FailureMode::Torn(Errno::IO),
                FailureMode::Torn(Errno::NOSPC),
                FailureMode::Short,
                FailureMode::DropsFile,
                FailureMode::DropsAll,
            ],
            Kind::Sync => &[FailureMode::DropsFile, FailureMode::DropsAll],
            // A rename that succeeds but reports failure would leave the kernel's dentry cache stale.
            Kind::Rename => &[],
            Kind::Open | Kind::List | Kind::SyncDirectory | Kind::Change => &[],
            _ => &[FailureMode::Late],
        };
        let failure_modes = errnos.iter().map(|errno| FailureMode::Errno(*errno)).chain(more.iter().copied());
        let twice = failure_modes.flat_map(|failure| [(failure, Repeat::Once), (failure, Repeat::Forever)]);
        let ends = |(failure, times): &(FailureMode, Repeat)| *times == Repeat::Once || !self.never_completes(*failure);
        twice.filter(ends).chain([(FailureMode::Delay, Repeat::Once)]).collect()
    }
}

/// How an operation fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureMode {
    /// It has no effect and returns this error.
    Errno(Errno),
    /// It takes effect but returns EIO.
    Late,
    /// Half of the write is applied, and it returns this error.
    Torn(Errno),
    /// Half of the bytes are transferred, and it returns that count.
    Short,
    /// It returns EIO, and the file's unsynced data is lost.
    DropsFile,
    /// It returns EIO, and the unsynced data of all files is lost.
    DropsAll,
    /// It succeeds after a delay.
    Delay,
}

/// The duration of an injected delay.
pub(crate) const DELAY: Duration = Duration::from_millis(200);

/// How often a fault fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeat {
    Once,
    /// On every matching operation from the first failure on.
    Forever,
}

/// The errors that a modifying or syncing operation can return.
const ERRNOS: [Errno; 8] =
    [Errno::IO, Errno::NOSPC, Errno::DQUOT, Errno::ROFS, Errno::FBIG, Errno::INTR, Errno::AGAIN, Errno::CANCELED];

/// A fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub kind: Kind,
    /// Which operation of that kind fails, counting from 1.
    pub k: u64,
    pub failure: FailureMode,
    pub times: Repeat,
}

impl Fault {
    /// Whether the store must hide this fault from callers: a delay, or a single short or interrupted transfer.
    pub(crate) fn is_harmless(&self) -> bool {
        match self.failure {
            FailureMode::Delay => true,
            FailureMode::Short | FailureMode::Errno(Errno::INTR | Errno::AGAIN) => {
                self.kind.is_transfer() && self.times == Repeat::Once
            }
            _ => false,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Fault { kind, k, failure, times } = self;
        let times = if *times == Repeat::Once { "once" } else { "from then on" };
        write!(f, "{kind:?} {k}: {failure:?} {times}")
    }
}

/// Counts operations and fails the chosen ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Faults {
    armed: Option<Fault>,
    counts: Counts,
    fired: Fired,
}

/// The effect of an armed fault.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Fired {
    /// How often it fired.
    pub times: u64,
    /// The first operation that it affected.
    pub first: Option<String>,
}

impl Faults {
    /// Resets the counts and arms `fault`.
    pub(crate) fn arm(&mut self, fault: Option<Fault>) {
        *self = Faults { armed: fault, ..Faults::default() };
    }

    /// Disarms the fault and keeps the counts.
    pub(crate) fn disarm(&mut self) {
        self.armed = None;
    }

    pub(crate) fn counts(&self) -> Counts {
        self.counts
    }

    pub(crate) fn fired(&self) -> &Fired {
        &self.fired
    }

    /// Counts an operation on `path`, and returns how it should fail, if at all.
    pub(crate) fn next(&mut self, kind: Kind, path: impl FnOnce() -> String) -> Option<FailureMode> {
        self.counts[kind.index()] += 1;
        if kind.changes() {
            self.counts[Kind::Change.index()] += 1;
        }
        let fault = self.armed?;
        if fault.kind != kind && !(fault.kind == Kind::Change && kind.changes()) {
            return None;
        }
        let at = self.counts[fault.kind.index()];
        let fires = if fault.times == Repeat::Once { at == fault.k } else { at >= fault.k };
        if !fires {
            return None;
        }
        self.fired.times += 1;
        self.fired.first.get_or_insert_with(|| format!("{kind:?} {}", path()));
        Some(fault.failure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn affected(fault: Fault, kinds: &[Kind]) -> Vec<bool> {
        let mut faults = Faults::default();
        faults.arm(Some(fault));
        kinds.iter().map(|kind| faults.next(*kind, String::new).is_some()).collect()
    }

    #[test]
    fn a_fault_fires_on_the_kth_operation_or_from_then_on() {
        let kinds = [Kind::Write, Kind::Sync, Kind::Write, Kind::Read, Kind::Write];
        let fault = Fault { kind: Kind::Write, k: 2, failure: FailureMode::Late, times: Repeat::Once };
        assert_eq!(affected(fault, &kinds), [false, false, true, false, false]);
        let fault = Fault { times: Repeat::Forever, ..fault };
        assert_eq!(affected(fault, &kinds), [false, false, true, false, true]);
        let fault = Fault { kind: Kind::Change, ..fault };
        assert_eq!(affected(fault, &kinds), [false, true, true, false, true]);
    }

    #[test]
    fn a_disarmed_fault_stops_firing_and_keeps_its_counts() {
        let mut faults = Faults::default();
        faults.arm(Some(Fault { kind: Kind::Sync, k: 1, failure: FailureMode::DropsAll, times: Repeat::Forever }));
        assert_eq!(faults.next(Kind::Sync, || "/a".to_owned()), Some(FailureMode::DropsAll));
        assert_eq!(faults.next(Kind::Sync, || "/b".to_owned()), Some(FailureMode::DropsAll));
        faults.disarm();
        assert_eq!(faults.next(Kind::Sync, String::new), None);
        assert_eq!(faults.fired(), &Fired { times: 2, first: Some("Sync /a".to_owned()) });
        assert_eq!((faults.counts()[Kind::Sync.index()], faults.counts()[Kind::Change.index()]), (3, 3));
    }

    #[test]
    fn every_kind_has_its_index_and_a_failure_mode() {
        for (index, kind) in KINDS.iter().enumerate() {
            assert_eq!(kind.index(), index);
            assert!(kind.failure_modes().contains(&(FailureMode::Errno(Errno::IO), Repeat::Once)));
        }
    }
}
