//! The next segment of a log, whose file is preallocated before it is needed.

use crate::host::Refusal;
use crate::id::Seq;
use crate::segment::active::PreparedFile;
use crate::segment::unopened::Unopened;
use strandline_disk::DiskError;

/// The segment that comes after the active one.
#[derive(Debug)]
pub(crate) enum Successor {
    None,
    Preparing,
    Ready(Box<PreparedFile>),
    /// Preparation failed at this boot time (ns) and will be retried.
    Failed(Box<Unprepared>, u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Unprepared {
    Disk(DiskError),
    Host(Refusal),
}

/// A log's next segment, open or not.
pub(crate) struct NextSegment {
    state: Successor,
    /// The preallocated file, if its descriptor was closed (*parked*). `state` is then `None`, or shows the reopening.
    parked: Option<Box<Unopened>>,
    seq: Option<Seq>,
}

impl NextSegment {
    pub(super) fn new(seq: Option<Seq>) -> NextSegment {
        NextSegment { state: Successor::None, parked: None, seq }
    }

    pub(crate) fn state(&self) -> &Successor {
        &self.state
    }

    /// The preallocated file, if its descriptor is closed.
    pub(crate) fn parked(&self) -> Option<&Unopened> {
        self.parked.as_deref()
    }

    /// The number of the next file to create; `None` when the numbers are used up.
    pub(crate) fn seq(&self) -> Option<Seq> {
        self.seq
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.seq.is_none() && self.parked.is_none()
    }

    pub(crate) fn set_state(&mut self, state: Successor) {
        self.state = state;
    }

    pub(crate) fn set_parked(&mut self, file: Option<Unopened>) {
        self.parked = file.map(Box::new);
    }

    /// Installs a preallocated file. Returns the parked file that it replaces, if that is a different one.
    pub(crate) fn set_ready(&mut self, prepared: PreparedFile) -> Option<Unopened> {
        let replaced = self.release_parked().filter(|parked| parked.uid != prepared.uid);
        self.seq = prepared.id.seq.next();
        self.state = Successor::Ready(Box::new(prepared));
        replaced
    }

    pub(super) fn clear(&mut self) {
        (self.state, self.parked) = (Successor::None, None);
    }

    pub(crate) fn set_exhausted(&mut self) {
        (self.state, self.seq) = (Successor::None, None);
    }

    pub(crate) fn take_ready(&mut self) -> Option<PreparedFile> {
        let Successor::Ready(prepared) = &self.state else { return None };
        let prepared = PreparedFile::clone(prepared);
        self.state = Successor::None;
        Some(prepared)
    }

    pub(crate) fn release_parked(&mut self) -> Option<Unopened> {
        self.parked.take().map(|parked| *parked)
    }

    /// Closes the preallocated file's descriptor, and keeps the file for later. Returns how many descriptors that
    /// frees.
    pub(crate) fn park(&mut self) -> usize {
        let Successor::Ready(prepared) = &self.state else { return 0 };
        self.set_parked(Some(Unopened::from(&**prepared)));
        self.state = Successor::None;
        1
    }
}
