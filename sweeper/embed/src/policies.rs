//! A topic's own policy, which is stored as `topic:NAME`.

use crate::topics::topic_of;
use crate::{Result, Strandline};
use strandline::pending::block_on;
use strandline::{Policy, PolicyError, RangeNumber, Store, Topic};

/// Names this library in the audit log.
pub(crate) const ACTOR: &str = "application";

impl Strandline {
    /// Durably replaces the retention and compaction of an existing topic, as the policy `topic:NAME`. A new topic gets
    /// its policy from [`Strandline::create_topic`].
    pub fn set_policy(&self, topic: &str, policy: &Policy) -> Result<()> {
        Ok(self.node()?.set_policy(&topic_of(topic)?, policy.into(), ACTOR)?)
    }

    /// The non-blocking form of [`Strandline::set_policy`].
    pub async fn set_policy_async(&self, topic: &str, policy: &Policy) -> Result<()> {
        let (topic, policy) = (topic.to_owned(), policy.clone());
        self.unblock(move |handle| handle.set_policy(&topic, &policy)).await
    }

    /// The policy of an existing topic. Fields that it inherits from the store's defaults are unset.
    pub fn policy(&self, topic: &str) -> Result<Policy> {
        let store = self.node()?.store().clone();
        let found = store.policies().get(&block_on(existing(&store, topic))?)?;
        match found.policy {
            Some(name) if found.undefined => Err(PolicyError::NoSuchPolicy { name }.into()),
            _ => Ok(found.fields),
        }
    }

    /// The non-blocking form of [`Strandline::policy`].
    pub async fn policy_async(&self, topic: &str) -> Result<Policy> {
        let topic = topic.to_owned();
        self.unblock(move |handle| handle.policy(&topic)).await
    }
}

async fn existing(store: &Store, topic: &str) -> Result<Topic> {
    let topic = topic_of(topic)?;
    // Nearly every topic has partition 0, and finding that is much cheaper than listing all logs.
    if store.find_async(&topic, RangeNumber::default()).await?.is_some()
        || store.topics_async().await?.contains_key(&topic)
    {
        return Ok(topic);
    }
    Err(PolicyError::NoSuchTopic { topic }.into())
}
