//! A node with several drives.
//!
//! Each drive is a [member](member::Member): a node of its own, with the offsets and producer state of its partitions. A
//! change is committed to the [layout] on a majority of them, and then each [applies](apply) it when it can. Readers use
//! a published snapshot, and so never wait for a drive.

mod admin;
mod apply;
mod bucket;
mod discovery;
mod drain;
pub(super) mod layout;
mod member;
mod open;
mod placement;
mod policies;
mod routing;
mod snapshot;
mod status;
mod sync;
mod topics;

pub use discovery::Discovery;
pub use status::{DriveInfo, DriveStatus};

use super::ticker::Ticker;
use super::{Common, NodeError, Reason, Result, lock};
use crate::inputs::pins::PinBoard;
use crate::schedule::Schedule;
use layout::Layout;
use member::Member;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};
use strandline::{LogId, Options};

/// How long closing waits for a drive that works, and for one that is offline.
const CLOSE_WAIT: Duration = Duration::from_secs(60);
const OFFLINE_CLOSE_WAIT: Duration = Duration::from_secs(3);

/// Keeps a node's drives open. It has no members while the node has one drive.
#[derive(Debug)]
pub struct DriveSet {
    thread: Mutex<Option<Ticker>>,
    pub(super) drives: Arc<Drives>,
}

#[derive(Debug, Default)]
pub(super) struct Drives {
    set: Weak<DriveSet>,
    common: Arc<Common>,
    is_active: AtomicBool,
    /// Held during any change to the fields below.
    pub changing: Mutex<()>,
    /// For every drive, apart from its directory and prefix.
    pub options: Mutex<Option<Options>>,
    /// Set once the node is started.
    workers: Mutex<Option<(Schedule, PinBoard)>>,
    layout: Mutex<Arc<Layout>>,
    /// Whether a majority has agreed that the layout is the latest.
    is_confirmed: AtomicBool,
    members: Mutex<BTreeMap<usize, Arc<Member>>>,
    snapshot: Mutex<Arc<snapshot::Snapshot>>,
    /// Counts the snapshots.
    version: AtomicU64,
}

impl DriveSet {
    pub(super) fn new(common: Arc<Common>) -> Arc<DriveSet> {
        Arc::new_cyclic(|set| DriveSet {
            thread: Mutex::default(),
            drives: Arc::new(Drives { set: set.clone(), common, ..Drives::default() }),
        })
    }
}

impl Drop for DriveSet {
    /// Closes the drives side by side, and leaves a hung one behind.
    fn drop(&mut self) {
        drop(lock(&self.thread).take());
        let started = Instant::now();
        let members = std::mem::take(&mut *lock(&self.drives.members));
        let closing = Vec::from_iter(members.into_values().map(|member| {
            let wait = if member.drive.store.is_available() { CLOSE_WAIT } else { OFFLINE_CLOSE_WAIT };
            let sweeper = member.node().sweeper().map(Arc::downgrade);
            (started + wait, sweeper, strandline::pending::unblock(|| drop(member)))
        }));
        for (deadline, sweeper, closed) in closing {
            if strandline::pending::block_until(closed, Some(deadline)).is_none() {
                tracing::warn!("a drive does not respond, and was not closed");
                // Or its last handle would wait for it.
                std::mem::forget(sweeper.and_then(|sweeper| sweeper.upgrade()));
            }
        }
    }
}

impl Drives {
    pub fn is_active(&self) -> bool {
        self.is_active.load(SeqCst)
    }

    pub fn version(&self) -> u64 {
        self.version.load(SeqCst)
    }

    fn layout(&self) -> Arc<Layout> {
        lock(&self.layout).clone()
    }

    pub fn members(&self) -> Vec<Arc<Member>> {
        lock(&self.members).values().cloned().collect()
    }

    pub fn online(&self) -> Vec<Arc<Member>> {
        self.members().into_iter().filter(|member| member.drive.store.is_available()).collect()
    }

    fn member(&self, number: usize) -> Result<Arc<Member>> {
        let member = lock(&self.members).get(&number).cloned();
        member.ok_or_else(|| Reason::BadDrive.because(format!("no drive {number}: run `strandline drive list`")))
    }

    /// The drive of a partition.
    pub fn member_of(&self, log: &LogId) -> Result<Arc<Member>> {
        let number = self.layout().drive_of(log).or_else(|| self.snapshot().internal.get(&log.topic).copied());
        self.member(number.ok_or_else(|| super::topics::no_such_topic(&log.topic))?)
    }
}

fn no_majority() -> NodeError {
    Reason::DriveOffline.because(
        "changes to topics, policies and drives need most drives, or half of them with the first: see `strandline drive list`",
    )
}
