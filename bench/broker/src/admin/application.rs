//! Lets the admin service manage the broker's topics and consumer groups.

use crate::broker::Broker;
use strandline_sweeper::node::NewPolicy;

use kafka_protocol::ResponseError;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use strandline::Topic;
use strandline_ops::error::{Exit, OpsError};
use strandline_ops::service::{Application, GroupMember};
use tokio::runtime::Handle;

/// A broker as the [`Application`] of an admin service.
#[derive(Debug)]
pub struct BrokerAdmin {
    broker: Arc<Broker>,
    runtime: Handle,
}

impl BrokerAdmin {
    /// `runtime` is the one that serves the broker's clients.
    #[must_use]
    pub fn new(broker: Arc<Broker>, runtime: Handle) -> BrokerAdmin {
        BrokerAdmin { broker, runtime }
    }
}

impl Application for BrokerAdmin {
    fn uses_node(&self) -> bool {
        true
    }

    fn create_topic(&self, topic: &Topic, partitions: u32, actor: &str) -> Result<(), OpsError> {
        Ok(self.broker.node.create_topic(topic, partitions, &NewPolicy::Inherited, actor).map(drop)?)
    }

    fn delete_topic(&self, topic: &Topic, actor: &str) -> Result<(), OpsError> {
        Ok(self.broker.node.delete_topic(topic, actor).map(drop)?)
    }

    fn bytes_out(&self) -> Option<u64> {
        Some(self.broker.bytes_out.load(Ordering::Relaxed))
    }

    fn groups(&self) -> BTreeMap<String, usize> {
        let mut groups: BTreeMap<_, _> = self.broker.node.groups().into_iter().map(|name| (name, 0)).collect();
        groups.extend(self.broker.groups.map_groups(|name, group| (name.clone(), group.members.len())));
        groups
    }

    fn members(&self, group: &str) -> Vec<GroupMember> {
        self.broker.groups.inspect(group, |group| {
            let members = group.into_iter().flat_map(|group| &group.members).map(|(id, member)| {
                let mut shown = GroupMember::default();
                shown.id.clone_from(id);
                shown.client.clone_from(&member.request.client);
                shown.host.clone_from(&member.request.host);
                shown
            });
            members.collect()
        })
    }

    fn commit_offsets(&self, group: &str, topic: &Topic, offsets: &BTreeMap<u32, u64>) -> Result<(), OpsError> {
        let node = &self.broker.node;
        let changes = node.offset_changes(topic, offsets)?;
        // Without a generation, the coordinator accepts a commit only for a group without members.
        let result = self.runtime.block_on(self.broker.groups.commit(node, group, ("", None, -1), &changes));
        result.map_err(refusal)
    }

    fn delete_group(&self, group: &str) -> Result<(), OpsError> {
        self.runtime.block_on(self.broker.groups.delete(&self.broker.node, group)).map_err(refusal)
    }
}

fn refusal(error: ResponseError) -> OpsError {
    let (exit, code) = match error {
        ResponseError::UnknownMemberId | ResponseError::IllegalGeneration => (Exit::Refused, "group_active"),
        ResponseError::CoordinatorLoadInProgress => (Exit::Refused, "overloaded"),
        ResponseError::CoordinatorNotAvailable => (Exit::Failed, "disk"),
        _ => (Exit::Refused, "broker_refused"),
    };
    let hint = match error {
        ResponseError::CoordinatorNotAvailable => "; the disk may be full or failing: run `strandline doctor`",
        ResponseError::CoordinatorLoadInProgress => "; a drive may be offline: run `strandline drive list`",
        ResponseError::PolicyViolation => "; delete an unused group, or raise --groups",
        _ => "",
    };
    OpsError::new(exit, code, format!("the broker refused: {error}{hint}"))
}
