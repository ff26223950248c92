//! A topic's own policy, which is stored as `topic:NAME`.

use crate::topics::topic_of;
use crate::{Error, Result, Strandline};
use strandline::pending::{block_on, unblock};
use strandline::{Policy, PolicyChange, PolicyError, PolicyName, RangeNumber, Store, Topic};

/// Names this library in the audit log.
const ACTOR: &str = "application";

impl Strandline {
    /// Durably replaces the retention and compaction of an existing topic, as the policy `topic:NAME`. A new topic gets
    /// its policy from [`Strandline::create_topic`].
    pub fn set_policy(&self, topic: &str, policy: &Policy) -> Result<()> {
        block_on(self.set_policy_async(topic, policy))
    }

    /// The non-blocking form of [`Strandline::set_policy`].
    pub async fn set_policy_async(&self, topic: &str, policy: &Policy) -> Result<()> {
        let (topic, fields) = (topic.to_owned(), policy.into());
        self.call(|store| async move {
            let (id, name) = (existing(&store, &topic).await?, own_name(&topic)?);
            if let Some(other) = store.policies().stored().bound_to(&name).into_iter().find(|other| *other != id) {
                return Err(Error::Invalid(format!(
                    "policy {name} also applies to topic {other}: unbind that topic first"
                )));
            }
            store.policies().change(PolicyChange::Define { name: name.to_string(), fields }, ACTOR).await?;
            store.policies().change(PolicyChange::Bind { topic: id, name: name.to_string() }, ACTOR).await?;
            Ok(())
        })
        .await
    }

    /// The policy of an existing topic. Fields that it inherits from the store's defaults are unset.
    pub fn policy(&self, topic: &str) -> Result<Policy> {
        let store = self.store()?;
        let found = store.policies().get(&block_on(existing(&store, topic))?)?;
        match found.policy {
            Some(name) if found.undefined => Err(PolicyError::NoSuchPolicy { name }.into()),
            _ => Ok(found.fields),
        }
    }

    /// The non-blocking form of [`Strandline::policy`].
    pub async fn policy_async(&self, topic: &str) -> Result<Policy> {
        let (handle, topic) = (self.clone(), topic.to_owned());
        unblock(move || handle.policy(&topic)).await
    }
}

pub(crate) fn own_name(topic: &str) -> Result<PolicyName> {
    Ok(PolicyName::new(&format!("topic:{topic}")).map_err(PolicyError::from)?)
}

/// Deletes the policy of a deleted topic, unless another topic uses it.
pub(crate) async fn delete_own(store: &Store, topic: &str) -> Result<()> {
    let policies = store.policies().stored();
    if let Ok(name) = own_name(topic)
        && policies.definitions.contains_key(&name)
        && policies.bound_to(&name).is_empty()
    {
        store.policies().change(PolicyChange::Delete { name: name.to_string(), forced: false }, ACTOR).await?;
    }
    Ok(())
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
