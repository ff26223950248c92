//! The admin service, which validates and executes requests from every interface.

mod application;
mod audit;
mod binding_edits;
mod consumers;
mod dispatch;
mod drives;
mod field_values;
mod groups;
mod inventory;
mod log;
mod orphan_breaker;
mod orphans;
mod passes;
mod policies;
mod policy_edits;
mod records;
mod settings;
mod tiers;
mod topics;
mod warnings;

pub use application::{Application, GroupMember};
pub(crate) use audit::{AuditQuery, AuditRecords, merged_by_time};
pub use consumers::ConsumerLag;
pub(crate) use drives::OnDrive;
pub(crate) use field_values::read_field;
pub(crate) use groups::{Group, OffsetsReset, no_such_group};
pub(crate) use inventory::state;
pub(crate) use log::segment;
pub(crate) use orphan_breaker::UnconfirmedOrphans;
pub(crate) use policies::{of_topic, policies_to_wire};
pub(crate) use records::{Browse, RecordsRead};
pub(crate) use warnings::Findings;

use crate::error::{Exit, OpsError};
use crate::request::AdminRequest;
use crate::wire::Done;
use antidote::{Mutex, MutexGuard};
use serde::Serialize;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use strandline::{DiskError, Store, Topic};
use strandline_sweeper::node::{Node, TopicEntry};
use strandline_sweeper::schedule::{Schedule, Sweeper};

/// The admin service for an open store.
#[derive(Clone, Debug)]
pub struct AdminService {
    /// The store.
    pub store: Arc<Store>,
    /// The store's sweeper, if one is running.
    pub sweeper: Option<Arc<Sweeper>>,
    schedule: Schedule,
    settings: Arc<Mutex<Option<crate::settings::Settings>>>,
    consumers: Option<consumers::LagSource>,
    pub(crate) application: Option<Arc<dyn Application>>,
    pub(crate) sampling_interval: Duration,
    changing_topics: Arc<Mutex<()>>,
    /// Whether the caller has chosen this drive, as the CLI does with `--root`.
    is_pinned_to_drive: bool,
    node: Node,
}

impl AdminService {
    /// Creates the service. `schedule` applies when there is no sweeper.
    #[must_use]
    pub fn new(store: Arc<Store>, sweeper: Option<Arc<Sweeper>>, schedule: Schedule) -> AdminService {
        AdminService {
            is_pinned_to_drive: false,
            node: Node::attach(store.clone(), sweeper.clone()),
            store,
            sweeper,
            schedule,
            settings: Arc::default(),
            consumers: None,
            application: None,
            sampling_interval: strandline_sweeper::series::EVERY,
            changing_topics: Arc::default(),
        }
    }

    /// Creates the service for a node.
    #[must_use]
    pub fn for_node(node: &Node) -> AdminService {
        AdminService::new(node.store().clone(), node.sweeper().cloned(), Schedule::default())
    }

    /// Sets how often the HTTP API samples rates and latencies for the dashboard and the metrics.
    #[must_use]
    pub fn with_sampling_interval(self, sampling_interval: Duration) -> AdminService {
        AdminService { sampling_interval, ..self }
    }

    /// The node that the store belongs to.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    fn entry(&self, name: &str) -> Result<Arc<TopicEntry>, OpsError> {
        self.node().topic(&topic(name)?)?.ok_or_else(|| no_such_topic(name))
    }

    /// The schedule whose limits apply to manual passes: the sweeper's current one, if there is a sweeper.
    #[must_use]
    pub fn schedule(&self) -> Schedule {
        self.sweeper.as_ref().map_or(self.schedule, |sweeper| sweeper.schedule())
    }

    /// Takes the preview lock, or fails with `busy`.
    fn lock_preview(&self) -> Result<MutexGuard<'_, ()>, OpsError> {
        match self.node.preview_lock().try_lock() {
            Err(_) => {
                let message = "another policy preview or compaction dry run is in progress: retry when it finishes";
                Err(OpsError::new(Exit::Refused, "busy", message))
            }
            Ok(held) => Ok(held),
        }
    }

    /// Executes a request on behalf of `actor` and returns the [`wire`](crate::wire) type that [`AdminRequest`] names,
    /// as JSON. Blocks, so async callers need `spawn_blocking`.
    ///
    /// # Errors
    /// The request was rejected or failed. Send [`OpsError::refusal`] to the client.
    pub fn respond(&self, request: AdminRequest, actor: &str) -> Result<Value, OpsError> {
        json(&self.serving().execute(request, actor)?)
    }
}

/// Builds a confirmation, with the error from writing the audit log, if any.
fn done(done: String, unaudited: Option<DiskError>) -> Done {
    Done { done, unaudited: unaudited.map(|error| error.to_string()) }
}

pub(crate) fn json<T: Serialize>(response: &T) -> Result<Value, OpsError> {
    serde_json::to_value(response).map_err(|error| OpsError::new(Exit::Failed, "unspeakable", error.to_string()))
}

pub(crate) fn no_such_topic(name: &str) -> OpsError {
    let message = format!("no topic {name:?}: run `strandline ls` to list topics");
    OpsError::new(Exit::Refused, "no_such_topic", message)
}

/// Parses an escaped topic name.
pub(crate) fn topic(text: &str) -> Result<Topic, OpsError> {
    crate::topic_text::read(text).map_err(|error| OpsError::new(Exit::Usage, "bad_topic", error))
}

/// A topic's name as responses spell it, however it was escaped in the request.
pub(crate) fn canonical(text: &str) -> String {
    topic(text).map_or_else(|_| text.to_owned(), |topic| crate::topic_text::show(&topic))
}

/// The caller's name for the audit log, as `interface@hostname`.
pub(crate) fn actor(by: &str) -> String {
    let node = rustix::system::uname().nodename().to_string_lossy().into_owned();
    format!("{by}@{node}")
}
