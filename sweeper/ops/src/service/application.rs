//! What a broker adds to the admin service.

use super::AdminService;
use crate::error::OpsError;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use strandline::Topic;

/// A member of a consumer group.
#[derive(Clone, Debug, Default, serde::Serialize)]
#[non_exhaustive]
pub struct GroupMember {
    /// Its ID in the group.
    pub id: String,
    /// The name that its client gives itself.
    pub client: String,
    /// Where it connects from.
    pub host: String,
}

/// A broker that keeps state of its own about topics and consumer groups. The admin service validates and audits each
/// request, and calls these methods on a thread that may block.
pub trait Application: Debug + Send + Sync {
    /// Whether the broker takes its topics from the store's [`Node`](strandline_sweeper::node::Node). The admin service
    /// then creates and deletes them there, atomically, instead of calling the next two methods.
    fn uses_node(&self) -> bool {
        false
    }

    /// Creates a topic that does not exist yet.
    ///
    /// # Errors
    /// The broker does not accept the name or the partition count, or the store fails.
    fn create_topic(&self, topic: &Topic, partitions: u32, actor: &str) -> Result<(), OpsError>;

    /// Deletes a topic and everything that the broker keeps about it.
    ///
    /// # Errors
    /// The broker needs the topic, or the store fails.
    fn delete_topic(&self, topic: &Topic, actor: &str) -> Result<(), OpsError>;

    /// The number of members of each consumer group that has members or offsets.
    fn groups(&self) -> BTreeMap<String, usize>;

    /// The members of one group, for the dashboard.
    fn members(&self, _group: &str) -> Vec<GroupMember> {
        Vec::new()
    }

    /// Durably commits the offsets of some partitions for a group.
    ///
    /// # Errors
    /// The group has members, or the store fails.
    fn commit_offsets(&self, group: &str, topic: &Topic, offsets: &BTreeMap<u32, u64>) -> Result<(), OpsError>;

    /// Durably deletes a group without members, and its offsets.
    ///
    /// # Errors
    /// The broker does not support it, the group has members, or the store fails.
    fn delete_group(&self, group: &str) -> Result<(), OpsError> {
        let message =
            format!("cannot delete group {group:?}: the process that has this store open does not support it");
        Err(OpsError::new(crate::error::Exit::Refused, "broker_refused", message))
    }

    /// The total bytes of records sent to consumers, for the dashboard. Must not block.
    fn bytes_out(&self) -> Option<u64> {
        None
    }
}

impl AdminService {
    /// Routes the creation and deletion of topics, and requests about consumer groups, through `application`.
    #[must_use]
    pub fn with_application(self, application: Arc<dyn Application>) -> AdminService {
        AdminService { application: Some(application), ..self }
    }
}
