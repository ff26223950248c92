//! Creates, deletes and configures topics, and knows where their partitions are. No other code asks how many drives a
//! node has.
//!
//! One drive records its topics itself, so that a bare `Store` can use it too. With several, a change is committed to
//! the [drive layout](super::layout) on a majority of them, and each [applies](follow) it when it can. Readers then use
//! a published [view], and so never wait for a drive.

mod admin;
mod atomic;
mod audit;
mod bucket;
mod consumers;
mod discovery;
mod drain;
mod files;
mod follow;
mod groups;
mod locks;
mod lookup;
mod members;
mod minority;
mod open;
mod outdated;
mod problems;
mod replication;
mod saved;
mod snapshot;
mod sync;
mod topics;
mod view;

pub use admin::create_empty;
pub use discovery::Discovery;
pub(super) use drain::copy_logs;
pub use files::{decode_layout, encode_layout};
pub(super) use groups::Joining;
pub(super) use members::{Owner, attach};
pub(super) use open::open;
pub use saved::SavedLayout;
pub(super) use sync::Session;

use super::drive::{Drive, SerialThread};
use super::error::{NodeError, Reason, Result};
use super::topic::no_such_topic;
use crate::node::layout::Layout;
use crate::passes::inputs::pins::PinBoard;
use crate::passes::schedule::Schedule;
use antidote::Mutex;
use locks::Ranked;
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use strandline::manifest::changes::TopicChanges;
use strandline::{Config, LogId, Topic};

/// The sweeper's settings, if the drives get one.
pub(super) type Sweeping = Option<(Schedule, PinBoard)>;

/// The locks are taken in this order: `state`, `wanted`, `workers`, `options`, `layout`, `view`, `health`, `drives`.
/// Only `state` is held while a drive works, and a drive's own locks come after it.
#[derive(Debug, Default)]
pub(super) struct Controller {
    own: Weak<Controller>,
    owner: Weak<Owner>,
    /// What the node's handles share.
    pub attached: Arc<OnceLock<Arc<dyn Any + Send + Sync>>>,
    /// The drives that are not retired, by number.
    drives: Ranked<7, Arc<[Drive]>>,
    /// The drive of a node that was opened without a layout.
    first: Option<Drive>,
    has_layout: AtomicBool,
    /// The store options of every drive, apart from its directory and prefix.
    options: Ranked<3, Option<Config>>,
    /// Set while the node is started.
    workers: Ranked<2, Option<Sweeping>>,
    /// Locked during any change.
    state: Mutex<sync::State>,
    layout: Ranked<4, Arc<Layout>>,
    /// Whether a majority has agreed that the layout is the latest.
    is_confirmed: AtomicBool,
    view: Ranked<5, Arc<view::View>>,
    changes: TopicChanges,
    health: Ranked<6, problems::Health>,
    uploads: bucket::Uploads,
    /// The partitions that callers wait for. They are created together.
    wanted: Ranked<1, Vec<topics::Wanted>>,
    /// For lookups that wait for a change.
    lookups: SerialThread,
    /// The groups that callers wait for to become members. They are added together.
    joining: Mutex<Vec<Joining>>,
    member_changes: SerialThread,
    leaders: outdated::LeadersPolicies,
    atomic: crate::node::atomic::Coordinator,
    /// The topics that are assigned to each group's members.
    pub assigned: Mutex<BTreeMap<String, BTreeSet<Topic>>>,
    pub claims: super::claims::Claims,
    pub replication: Arc<super::replication::Replication>,
}

impl Controller {
    /// The drive of a node that has no layout.
    fn only(&self) -> Option<&Drive> {
        self.first.as_ref().filter(|_| !self.has_layout.load(SeqCst))
    }

    pub(crate) fn drives(&self) -> Arc<[Drive]> {
        self.drives.lock().clone()
    }

    fn online(&self) -> Vec<Drive> {
        self.drives().iter().filter(|drive| drive.store.is_available()).cloned().collect()
    }

    pub(crate) fn drive(&self, number: usize) -> Result<Drive> {
        let drive = self.drives.lock().iter().find(|drive| drive.number == number).cloned();
        drive.ok_or_else(|| Reason::BadDrive.because(format!("no drive {number}: run `strandline drive list`")))
    }

    /// The drive of a partition.
    pub(crate) fn drive_of(&self, log: &LogId) -> Result<Drive> {
        if let Some(drive) = self.only() {
            return Ok(drive.clone());
        }
        let placed = self.layout.lock().drive_of(log);
        let number = placed.or_else(|| self.view().internal.get(&log.topic).copied());
        self.drive(number.ok_or_else(|| no_such_topic(&log.topic))?)
    }

    /// The current drive layout. Do not hold it during a commit, which would then have to copy it.
    fn layout(&self) -> Arc<Layout> {
        self.layout.lock().clone()
    }

    /// Whether the stores keep their changes in memory. The node must then write neither a file nor an object itself.
    fn is_dry_run(&self) -> bool {
        self.drives().iter().any(|drive| drive.store.config().is_dry_run())
    }

    fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(SeqCst)
    }

    fn has_majority(&self) -> bool {
        let online = Vec::from_iter(self.online().iter().map(Drive::number));
        self.is_confirmed() && self.layout.lock().is_majority(&online)
    }

    fn shared(&self) -> Arc<Controller> {
        self.own.upgrade().expect("the caller holds it")
    }
}

fn no_majority() -> NodeError {
    Reason::DriveOffline.because(
        "changes to topics, policies and drives need most drives, or half of them with the first: see `strandline drive list`",
    )
}
