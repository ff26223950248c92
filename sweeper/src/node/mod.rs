//! [`Node`]: the one owner of a store's topics, consumer offsets and health.

mod backup;
mod catalog;
mod drive;
mod drives;
mod error;
mod failures;
mod intent;
mod lag;
mod lifecycle;
mod maintenance;
mod materialized;
mod missing;
mod offset_rows;
mod offsets;
mod problems;
mod rolling;
mod root;
mod state;
mod stuck;
mod table;
mod ticker;
mod topics;
mod watch;

pub use crate::internal::{BACKUP_TOPIC, OFFSETS_TOPIC, STATE_TOPIC};
pub use catalog::{Catalog, TopicEntry, TopicId, TopicSettings, TopicState};
#[doc(hidden)]
pub use drives::{Discovery, DriveSet};
pub use drives::{DriveInfo, DriveStatus};
pub use error::{NodeError, Reason, Result};
pub use failures::Problem;
#[doc(hidden)]
pub use intent::{is_marker, is_unfinished};
pub use offset_rows::Committed;
pub use offsets::GroupOffset;
pub use rolling::Rolling;
#[doc(hidden)]
pub use root::create_directories;
pub use table::Table;
#[doc(hidden)]
pub use topics::audit_event;
pub use topics::{Deleted, NewPolicy, TopicLimits, own_policy};

use crate::inputs::pins::PinBoard;
use crate::schedule::{Schedule, Sweeper};
use drive::{Drive, DriveState};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use strandline::pending::Pool;
use strandline::policy::FORMAT_3_LEVEL;
use strandline::{OpenError, Options, Store};

/// Names the node in the audit log, for what it does by itself.
const ACTOR: &str = "node";

/// A store with its sweeper, topics, consumer offsets and health. Clones share it. The facade, the admin service and the
/// Kafka broker are its front ends. Methods block unless they are `async` or say otherwise.
#[derive(Clone, Debug)]
pub struct Node {
    // Dropped in this order.
    maintenance: Option<Arc<maintenance::Maintenance>>,
    /// `None` in the handle of one drive.
    set: Option<Arc<DriveSet>>,
    shared: Arc<Shared>,
    drive: Drive,
}

/// What all drives of a node share.
#[derive(Debug, Default)]
struct Common {
    limits: Mutex<TopicLimits>,
    expired: Mutex<lag::Expired>,
    tables: table::Tables,
    reported: Mutex<std::collections::BTreeMap<(String, strandline::LogId), GroupOffset>>,
}

/// What all nodes on one store share. The store holds it.
#[derive(Debug, Default)]
struct Shared {
    catalog: catalog::Published,
    lifecycle: lifecycle::Lifecycle,
    common: OnceLock<Arc<Common>>,
    set: Mutex<Weak<DriveSet>>,
    drive: Arc<DriveState>,
    /// For the front ends' blocking calls.
    pool: Pool<4>,
    /// For lookups that wait for a change of their topic.
    lookups: Pool<1>,
    /// For the application's own code, which may block for long.
    application: Pool<32>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether a key is set although the store's format has no encryption.
fn has_unusable_key(store: &Store) -> bool {
    store.config().key_provider().is_some() && store.policies().stored().levels.fields < FORMAT_3_LEVEL
}

impl Node {
    /// Opens or creates a store, with its parent directories, and [recovers](Node::recover) it. Follow with
    /// [`Node::start`]. If the store is one of [several drives](Node::open_drives), this opens them all.
    pub fn open(options: Options) -> Result<Node> {
        Node::open_drives(options, &[])
    }

    fn open_one(options: Options) -> Result<Node> {
        create_directories(&options.clone().check().map_err(OpenError::from)?.root)?;
        let store = Arc::new(Store::open_with(options.clone())?);
        if has_unusable_key(&store) {
            store.policies().note_enforced(); // Or closing would warn of a missing sweeper.
            return Err(Reason::NotFinalized.because(
                "encryption needs format 3: run `strandline upgrade --finalize` first, or unset encryption.key_file",
            ));
        }
        let node = Node::attach(store, None);
        node.set.iter().for_each(|set| *lock(&set.drives.options) = Some(options.clone()));
        node.recover();
        node.check_host();
        if let Ok(inventory) = node.drive.store.inventory() {
            node.drive.check_files(&Vec::from_iter(inventory.values().flatten()));
        }
        Ok(node)
    }

    /// The node of a store that is already open. Does not block.
    #[must_use]
    pub fn attach(store: Arc<Store>, sweeper: Option<Arc<Sweeper>>) -> Node {
        let shared: Arc<Shared> = store.node_state();
        let mut known = lock(&shared.set);
        let set = known.upgrade().unwrap_or_else(|| DriveSet::new(shared.common.get_or_init(Arc::default).clone()));
        *known = Arc::downgrade(&set);
        drop(known);
        Node { maintenance: None, set: Some(set), drive: Drive { sweeper, state: shared.drive.clone(), store }, shared }
    }

    fn common(&self) -> &Common {
        self.shared.common.get_or_init(Arc::default)
    }

    /// Starts the sweeper and the node's own background work.
    pub fn start(self, schedule: Schedule, pins: PinBoard) -> Result<Node> {
        if let Some(drives) = self.several() {
            return drives.start(schedule, pins);
        }
        let sweeper = Sweeper::start_with_pins(self.drive.store.clone(), schedule, pins)?;
        let drive = Drive { sweeper: Some(Arc::new(sweeper)), ..self.drive };
        Node { maintenance: None, drive, ..self }.with_maintenance()
    }

    /// The store, for what the node does not manage. Of several drives, it is that of the first which opened.
    #[must_use]
    pub fn store(&self) -> &Arc<Store> {
        &self.drive.store
    }

    /// Runs a blocking call on one of the node's few threads.
    #[doc(hidden)]
    pub fn unblock<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
        &self,
        call: F,
    ) -> impl Future<Output = T> + Send + use<T, F> {
        self.shared.pool.run(call)
    }

    /// The same for a call of the application.
    #[doc(hidden)]
    pub fn unblock_application<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
        &self,
        call: F,
    ) -> impl Future<Output = T> + Send + use<T, F> {
        self.shared.application.run(call)
    }

    /// The sweeper, if one runs.
    #[must_use]
    pub fn sweeper(&self) -> Option<&Arc<Sweeper>> {
        self.drive.sweeper.as_ref()
    }

    /// Stops the background work and closes the store. If either is still shared, that happens with its last handle.
    pub fn close(self) -> Result<()> {
        let store = self.drive.store.clone();
        drop(self);
        Ok(Arc::into_inner(store).map_or(Ok(()), Store::close)?)
    }
}
