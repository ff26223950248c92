//! The next segment of a log, prepared before it is needed.

use crate::host::Refusal;
use crate::id::Seq;
use crate::segment::active::PreparedFile;
use crate::segment::unopened::Unopened;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::{Poll, Waker};
use strandline_disk::DiskError;

/// The segment that comes after the active one.
#[derive(Debug)]
pub enum Successor {
    None,
    Preparing(Rc<FillControl>),
    Ready(PreparedFile),
    /// Preparation failed at this boot time (ns) and will be retried.
    Failed(Unprepared, u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unprepared {
    Disk(DiskError),
    Host(Refusal),
}

/// Paces the task that zero-fills the next segment.
#[derive(Debug, Default)]
pub struct FillControl {
    hurry: Cell<bool>,
    wanted_per_mille: Cell<u32>,
    burst_bytes: Cell<u64>,
    /// The task is paused with its file open.
    holds: Cell<bool>,
    should_close: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

/// The fill task's next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FillStep {
    Fill,
    /// Close the file until filling resumes.
    CloseFile,
}

impl FillControl {
    /// Stops filling, because appends are waiting.
    pub fn hurry(&self) {
        self.hurry.set(true);
        self.wake();
    }

    #[must_use]
    pub fn is_hurried(&self) -> bool {
        self.hurry.get()
    }

    /// Sets the fill target in thousandths, and the burst size.
    pub fn want(&self, per_mille: u32, burst_bytes: u64) {
        self.burst_bytes.set(burst_bytes);
        if per_mille > self.wanted_per_mille.get() {
            self.wanted_per_mille.set(per_mille);
            self.wake();
        }
    }

    #[must_use]
    pub fn burst_bytes(&self) -> u64 {
        self.burst_bytes.get()
    }

    /// Waits until the target exceeds `filled_per_mille`, appends are waiting, or a held file should be closed.
    pub async fn wanted(&self, filled_per_mille: u32, holds: bool) -> FillStep {
        let asked = std::future::poll_fn(|context| {
            if self.hurry.get() || self.wanted_per_mille.get() >= filled_per_mille {
                return Poll::Ready(FillStep::Fill);
            }
            if holds && self.should_close.get() {
                return Poll::Ready(FillStep::CloseFile);
            }
            self.holds.set(holds);
            *self.waker.borrow_mut() = Some(context.waker().clone());
            Poll::Pending
        });
        let asked = asked.await;
        self.holds.set(false);
        self.should_close.set(false);
        asked
    }

    /// Whether the paused task has a file that can be evicted.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.holds.get() && !self.should_close.get()
    }

    /// Asks the task to close its file until filling resumes.
    pub fn close_file(&self) {
        self.should_close.set(true);
        self.wake();
    }

    fn wake(&self) {
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }
}

/// A log's next segment, open or not.
pub struct NextSegment {
    state: Successor,
    /// A prepared file that is closed. `state` is then `None`, or reopening it.
    parked: Option<Unopened>,
    /// The log was idle and released its prepared file.
    released: bool,
    seq: Option<Seq>,
    /// What `seq` was when the store was opened.
    first_seq: Option<Seq>,
}

impl NextSegment {
    pub(super) fn new(seq: Option<Seq>) -> NextSegment {
        NextSegment { state: Successor::None, parked: None, released: false, seq, first_seq: seq }
    }

    pub fn state(&self) -> &Successor {
        &self.state
    }

    pub fn parked(&self) -> Option<&Unopened> {
        self.parked.as_ref()
    }

    /// The number of the next file to create; `None` when the numbers are used up.
    pub fn seq(&self) -> Option<Seq> {
        self.seq
    }

    /// Whether segment `seq` was created before the store was opened. A copy may have given it holes since.
    pub fn is_inherited(&self, seq: Seq) -> bool {
        self.first_seq.is_none_or(|first| seq < first)
    }

    pub fn is_exhausted(&self) -> bool {
        self.seq.is_none() && self.parked.is_none()
    }

    /// Whether the log has been slow enough that preparing can wait.
    pub fn is_deferred(&self) -> bool {
        self.parked.is_some() || self.released
    }

    /// Stops zero-filling, because something is waiting for the file.
    pub fn hurry(&self) {
        if let Successor::Preparing(fill) = &self.state {
            fill.hurry();
        }
    }

    pub fn set_state(&mut self, state: Successor) {
        self.state = state;
    }

    pub fn set_parked(&mut self, file: Option<Unopened>) {
        self.parked = file;
    }

    /// Installs a prepared file. Returns the parked file that it replaces, if that is a different one.
    pub fn set_ready(&mut self, prepared: PreparedFile) -> Option<Unopened> {
        let replaced = self.parked.take().filter(|parked| parked.uid != prepared.uid);
        self.seq = prepared.id.seq.next();
        self.state = Successor::Ready(prepared);
        replaced
    }

    pub(super) fn clear(&mut self) {
        (self.state, self.parked) = (Successor::None, None);
    }

    pub fn set_exhausted(&mut self) {
        (self.state, self.seq) = (Successor::None, None);
    }

    pub fn take_ready(&mut self) -> Option<PreparedFile> {
        let Successor::Ready(prepared) = &self.state else { return None };
        let prepared = prepared.clone();
        (self.state, self.released) = (Successor::None, false);
        Some(prepared)
    }

    pub fn release_parked(&mut self) -> Option<Unopened> {
        self.released = true;
        self.parked.take()
    }

    /// Closes the file. Returns how many descriptors that frees immediately.
    pub fn park(&mut self) -> usize {
        match &self.state {
            Successor::Ready(prepared) => {
                (self.parked, self.state) = (Some(Unopened::from(prepared)), Successor::None);
                return 1;
            }
            Successor::Preparing(fill) => fill.close_file(),
            Successor::None | Successor::Failed(..) => {}
        }
        0
    }
}
