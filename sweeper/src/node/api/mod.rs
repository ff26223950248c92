//! The handle of a node: opening, starting and closing it.

mod atomic;
mod cluster;
mod cluster_topics;
mod declarations;
mod drives;
mod grouped;
mod groups;
mod health;
mod held_queues;
mod jobs;
mod keeping;
mod lag;
mod names;
mod offsets;
mod policy_gate;
mod preview;
mod queues;
mod replication;
mod settings;
mod table;
mod table_rows;
mod topics;

pub use atomic::{AtomicChanges, FinishedJob, Receipt};
pub use cluster::{ClusterState, CopyFault, Faults};
pub use cluster_topics::ClusterTopic;
pub use declarations::{Redeclared, redeclare};
pub use drives::{DriveInfo, DriveStatus};
pub use grouped::{QueuedCreation, QueuedDeletion};
pub use jobs::JobCounts;
pub use names::NameGuard;
pub use offsets::{GroupOffset, check_group_name};
pub use policy_gate::Consent;
pub use preview::{DefinitionPreview, PolicyPreview, TopicPreview};
pub use table::Table;
pub use table_rows::{Rows, RowsIntoIter, RowsIter};
pub use topics::{Deleted, TopicLimits};

use super::background::Background;
use super::controller::{self, Owner, Sweeping};
use super::drive::Drive;
use super::error::Result;
use crate::passes::inputs::pins::PinBoard;
use crate::passes::schedule::{Schedule, Sweeper};
use antidote::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use strandline::pending::Pool;
use strandline::{Config, LogId, Store};

/// One or more stores with their sweepers, topics, consumer offsets and health. Clones share it. The facade, the admin
/// service and the Kafka broker are its front ends. Methods block unless they are `async` or say otherwise.
#[derive(Clone, Debug)]
pub struct Node {
    // Dropped in this order.
    sweeper: Option<Arc<Sweeper>>,
    running: Option<Arc<Running>>,
    controller: Arc<Owner>,
    common: Arc<Common>,
    /// The drive that this handle was opened on.
    home: Drive,
}

/// What all handles of a node share.
#[derive(Debug, Default)]
struct Common {
    /// Those of the sweepers, once they have started.
    pins: std::sync::OnceLock<PinBoard>,
    running: Mutex<Weak<Running>>,
    limits: Mutex<TopicLimits>,
    expired: Mutex<lag::Expired>,
    tables: table::Tables,
    declarations: declarations::Declarations,
    names: names::Names,
    certificate_expiry_ms: Mutex<Option<u64>>,
    cluster: Mutex<Option<ClusterState>>,
    /// The node that leads each placement group of the cluster.
    leaders: Mutex<BTreeMap<String, u64>>,
    /// The partitions that have long been waiting for their roles, as the monitor has last listed them.
    unassigned: Mutex<Option<String>>,
    queues: grouped::Queues,
    reported: Mutex<BTreeMap<(String, LogId), GroupOffset>>,
    preview_lock: Mutex<()>,
    /// For the front ends' blocking calls.
    pool: Pool<4>,
    /// For the application's own code, which may block for long.
    application: Pool<32>,
}

/// Stops the background work when it is dropped.
#[derive(Debug)]
struct Running {
    thread: Option<Background>,
    controller: Arc<Owner>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.thread = None;
        self.controller.stop();
    }
}

impl Node {
    /// Opens or creates a store, with its parent directories, and [recovers](Node::recover) it. Follow with
    /// [`Node::start`]. If the store is one of [several drives](Node::open_drives), this opens them all.
    ///
    /// A store of an earlier format is migrated, and so is a drive that joins later. In a dry run of the stores, the node
    /// changes no file either, apart from the snapshots that it is asked for.
    pub fn open(options: Config) -> Result<Node> {
        Node::open_drives(options, &[])
    }

    /// Like [`Node::open`], with further data directories, one for each drive.
    ///
    /// The node opens as long as one drive does, and the others join when they can. A directory without a store becomes
    /// a new drive only if every known drive is present, so that an empty mount point is never formatted.
    pub fn open_drives(options: Config, others: &[PathBuf]) -> Result<Node> {
        controller::open(options, others).map(Node::new)
    }

    fn new((controller, home): (Arc<Owner>, Drive)) -> Node {
        let common = controller.attached.get_or_init(|| Arc::new(Common::default())).clone();
        Node { sweeper: None, running: None, common: common.downcast().expect("only this sets it"), controller, home }
    }

    /// The node of a store that is already open. Does not block.
    #[must_use]
    pub fn attach(store: Arc<Store>, sweeper: Option<Arc<Sweeper>>) -> Node {
        let node = Node::new(controller::attach(store));
        let Some(sweeper) = sweeper else { return node };
        node.home.set_sweeper(&sweeper);
        let running = node.common.running.lock().upgrade();
        Node { sweeper: Some(sweeper), running, ..node }
    }

    /// Starts the sweeper and the node's own background work.
    pub fn start(self, schedule: Schedule, pins: PinBoard) -> Result<Node> {
        self.common.pins.get_or_init(|| pins.clone());
        let node = self.run(Some((schedule, pins)))?;
        let started = [&node.home]
            .into_iter()
            .chain(&*node.controller.drives())
            .find_map(|drive| Some((drive.clone(), drive.sweeper()?)));
        let (home, sweeper) = started.ok_or_else(|| node.home.offline())?;
        Ok(Node { sweeper: Some(sweeper), home, ..node })
    }

    /// Starts the node's background work unless it runs already, for a node that was [attached](Node::attach).
    pub fn with_maintenance(self) -> Result<Node> {
        self.run(None)
    }

    fn run(mut self, sweeping: Sweeping) -> Result<Node> {
        let mut known = self.common.running.lock();
        self.running = known.upgrade();
        if self.running.is_none() {
            let running = Arc::new(Running {
                thread: Some(Background::spawn(health::Monitor::new(self.without_workers()))?),
                controller: self.controller.clone(),
            });
            *known = Arc::downgrade(&running);
            self.running = Some(running);
        }
        drop(known);
        self.controller.start(sweeping).map(|()| self)
    }

    /// A handle that does not keep the background work running, so that dropping it never waits for that.
    #[must_use]
    pub fn without_workers(&self) -> Node {
        Node { sweeper: None, running: None, ..self.clone() }
    }

    /// Whether the node has other handles.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.controller) > 1
    }

    /// Completes or undoes interrupted changes to topics and loads the consumer offsets. What fails becomes a
    /// [problem](Node::problems), and the background work retries it.
    pub fn recover(&self) {
        self.controller.recover();
    }

    /// The store, for what the node does not manage. Of several drives, it is that of the first which opened.
    #[must_use]
    pub fn store(&self) -> &Arc<Store> {
        &self.home.store
    }

    /// The sweeper of that store, if one runs.
    #[must_use]
    pub fn sweeper(&self) -> Option<&Arc<Sweeper>> {
        self.sweeper.as_ref()
    }

    /// Runs a blocking call on one of the node's few threads.
    pub fn unblock<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
        &self,
        call: F,
    ) -> impl Future<Output = T> + Send + use<T, F> {
        self.common.pool.run(call)
    }

    /// Like [`Node::unblock`], on a separate pool for the application's own code.
    pub fn unblock_application<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
        &self,
        call: F,
    ) -> impl Future<Output = T> + Send + use<T, F> {
        self.common.application.run(call)
    }

    /// Stops the background work and closes the stores. If either is still shared, that happens with its last handle.
    pub fn close(self) -> Result<()> {
        let store = self.home.store.clone();
        drop(self);
        Ok(Arc::into_inner(store).map_or(Ok(()), Store::close)?)
    }
}
