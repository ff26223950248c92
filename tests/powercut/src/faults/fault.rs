//! Counts file system operations and decides which of them fail, and how. Does no I/O.

use rustix::io::Errno;
use serde::Serialize;
use std::fmt;
use std::time::Duration;

/// A kind of operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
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
    MakeDirectory,
    /// Listing a directory.
    List,
    Rename,
    Unlink,
    RemoveDirectory,
    /// Any operation that modifies or syncs.
    Change,
}

pub const KINDS: [Kind; 15] = [
    Kind::Read,
    Kind::Write,
    Kind::DurableWrite,
    Kind::Sync,
    Kind::SyncDirectory,
    Kind::Allocate,
    Kind::Truncate,
    Kind::Create,
    Kind::Open,
    Kind::MakeDirectory,
    Kind::List,
    Kind::Rename,
    Kind::Unlink,
    Kind::RemoveDirectory,
    Kind::Change,
];

/// The number of operations of each kind.
pub type Counts = [u64; KINDS.len()];

impl Kind {
    /// Whether an operation of this kind changes or syncs something.
    fn changes(self) -> bool {
        !matches!(self, Kind::Read | Kind::Open | Kind::List)
    }

    /// A transfer that always fails with EAGAIN takes too long: io_uring repeats each of the engine's thousand attempts
    /// about 128 times. That includes the sync within a durable write. A read that is always short is the end of the
    /// file.
    fn has_no_end(self, way: Way) -> bool {
        (self.is_transfer() || self == Kind::Sync) && way == Way::Errno(Errno::AGAIN)
            || self == Kind::Read && way == Way::Short
    }

    fn is_transfer(self) -> bool {
        matches!(self, Kind::Read | Kind::Write | Kind::DurableWrite)
    }

    /// The kind's index in [`Counts`].
    pub fn place(self) -> usize {
        self as usize
    }

    /// The failure modes that apply to this kind, each with its useful repetitions.
    pub fn ways(self) -> Vec<(Way, Times)> {
        let errnos: &[Errno] = match self {
            Kind::Read | Kind::Open | Kind::List => &[Errno::IO, Errno::INTR, Errno::AGAIN, Errno::CANCELED],
            Kind::Change => &[Errno::IO, Errno::NOSPC, Errno::ROFS],
            _ => &ERRNOS,
        };
        let more: &[Way] = match self {
            Kind::Read => &[Way::Short],
            Kind::Write => &[Way::Late, Way::Torn(Errno::IO), Way::Torn(Errno::NOSPC), Way::Short],
            Kind::DurableWrite => {
                &[Way::Late, Way::Torn(Errno::IO), Way::Torn(Errno::NOSPC), Way::Short, Way::DropsFile, Way::DropsAll]
            }
            Kind::Sync => &[Way::DropsFile, Way::DropsAll],
            // A rename that succeeds but reports failure would leave the kernel's dentry cache stale.
            Kind::Rename => &[],
            Kind::Open | Kind::List | Kind::SyncDirectory | Kind::Change => &[],
            _ => &[Way::Late],
        };
        let ways = errnos.iter().map(|errno| Way::Errno(*errno)).chain(more.iter().copied());
        let twice = ways.flat_map(|way| [(way, Times::Once), (way, Times::Forever)]);
        let ends = |(way, times): &(Way, Times)| *times == Times::Once || !self.has_no_end(*way);
        twice.filter(ends).chain([(Way::Delay, Times::Once)]).collect()
    }
}

/// How an operation fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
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
pub const DELAY: Duration = Duration::from_millis(200);

/// How often a fault fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Times {
    Once,
    /// On every matching operation from the first failure on.
    Forever,
}

/// The errors that a modifying or syncing operation can return.
const ERRNOS: [Errno; 8] =
    [Errno::IO, Errno::NOSPC, Errno::DQUOT, Errno::ROFS, Errno::FBIG, Errno::INTR, Errno::AGAIN, Errno::CANCELED];

/// A fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: Kind,
    /// Which operation of that kind fails, counting from 1.
    pub k: u64,
    pub way: Way,
    pub times: Times,
}

impl Fault {
    /// Whether the store must hide this fault from callers: a delay, or a single short or interrupted transfer.
    pub fn is_harmless(&self) -> bool {
        match self.way {
            Way::Delay => true,
            Way::Short | Way::Errno(Errno::INTR | Errno::AGAIN) => self.kind.is_transfer() && self.times == Times::Once,
            _ => false,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Fault { kind, k, way, times } = self;
        let times = if *times == Times::Once { "once" } else { "from then on" };
        write!(f, "{kind:?} {k}: {way:?} {times}")
    }
}

/// Counts operations and fails the chosen ones.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    armed: Option<Fault>,
    counts: Counts,
    fired: Fired,
}

/// The effect of an armed fault.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Fired {
    /// How often it fired.
    pub times: u64,
    /// The first operation that it affected.
    pub first: Option<String>,
}

impl Faults {
    /// Resets the counts and arms `fault`.
    pub fn arm(&mut self, fault: Option<Fault>) {
        *self = Faults { armed: fault, ..Faults::default() };
    }

    /// Disarms the fault and keeps the counts.
    pub fn lift(&mut self) {
        self.armed = None;
    }

    pub fn counts(&self) -> Counts {
        self.counts
    }

    pub fn fired(&self) -> &Fired {
        &self.fired
    }

    /// Counts an operation on `path`, and returns how it should fail, if at all.
    pub fn next(&mut self, kind: Kind, path: impl FnOnce() -> String) -> Option<Way> {
        self.counts[kind.place()] += 1;
        if kind.changes() {
            self.counts[Kind::Change.place()] += 1;
        }
        let fault = self.armed?;
        if fault.kind != kind && !(fault.kind == Kind::Change && kind.changes()) {
            return None;
        }
        let at = self.counts[fault.kind.place()];
        let strikes = if fault.times == Times::Once { at == fault.k } else { at >= fault.k };
        if !strikes {
            return None;
        }
        self.fired.times += 1;
        self.fired.first.get_or_insert_with(|| format!("{kind:?} {}", path()));
        Some(fault.way)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn struck(fault: Fault, kinds: &[Kind]) -> Vec<bool> {
        let mut faults = Faults::default();
        faults.arm(Some(fault));
        kinds.iter().map(|kind| faults.next(*kind, String::new).is_some()).collect()
    }

    #[test]
    fn exactly_the_kth_of_a_kind_is_struck_or_all_from_there_on() {
        let kinds = [Kind::Write, Kind::Sync, Kind::Write, Kind::Read, Kind::Write];
        let fault = Fault { kind: Kind::Write, k: 2, way: Way::Late, times: Times::Once };
        assert_eq!(struck(fault, &kinds), [false, false, true, false, false]);
        let fault = Fault { times: Times::Forever, ..fault };
        assert_eq!(struck(fault, &kinds), [false, false, true, false, true]);
        let fault = Fault { kind: Kind::Change, ..fault };
        assert_eq!(struck(fault, &kinds), [false, true, true, false, true]);
    }

    #[test]
    fn a_fault_that_was_lifted_strikes_no_more_and_says_what_it_struck() {
        let mut faults = Faults::default();
        faults.arm(Some(Fault { kind: Kind::Sync, k: 1, way: Way::DropsAll, times: Times::Forever }));
        assert_eq!(faults.next(Kind::Sync, || "/a".to_owned()), Some(Way::DropsAll));
        assert_eq!(faults.next(Kind::Sync, || "/b".to_owned()), Some(Way::DropsAll));
        faults.lift();
        assert_eq!(faults.next(Kind::Sync, String::new), None);
        assert_eq!(faults.fired(), &Fired { times: 2, first: Some("Sync /a".to_owned()) });
        assert_eq!((faults.counts()[Kind::Sync.place()], faults.counts()[Kind::Change.place()]), (3, 3));
    }

    #[test]
    fn every_kind_knows_its_place_and_a_way_to_go_wrong() {
        for (place, kind) in KINDS.iter().enumerate() {
            assert_eq!(kind.place(), place);
            assert!(kind.ways().contains(&(Way::Errno(Errno::IO), Times::Once)));
        }
    }
}
