//! A topic's own policy, which is stored as `topic:NAME`.

use crate::topics::topic_of;
use crate::{Result, Strandline};
use strandline::{Policy, PolicyError};

/// Names this library in the audit log.
pub(crate) const ACTOR: &str = "application";

impl Strandline {
    /// Durably replaces the retention and compaction of an existing topic, as the policy `topic:NAME`. A new topic gets
    /// its policy from [`Strandline::create_topic`].
    ///
    /// A policy without `cleanup` ends the topic's compaction, unless it is open as a table. To change one field, start
    /// from [`Strandline::policy`].
    ///
    /// ```
    /// # use strandline_embed::{Policy, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # store.create_topic("jobs", 1, &Policy::default())?;
    /// let policy = store.policy("jobs")?.with_expires_consumed(true);
    /// store.set_policy("jobs", &policy)?;
    /// assert_eq!(store.policy("jobs")?.expires_consumed(), Some(true));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the topic does not exist, and with [`Invalid`](crate::ErrorKind::Invalid) for an invalid field.
    pub fn set_policy(&self, topic: &str, policy: &Policy) -> Result<()> {
        Ok(self.node()?.set_policy(&topic_of(topic)?, policy.into(), ACTOR)?)
    }

    /// The non-blocking form of [`Strandline::set_policy`].
    pub async fn set_policy_async(&self, topic: &str, policy: &Policy) -> Result<()> {
        let (topic, policy) = (topic.to_owned(), policy.clone());
        self.unblock(move |handle| handle.set_policy(&topic, &policy)).await
    }

    /// The policy of an existing topic. Fields that it inherits from the store's defaults are unset.
    ///
    /// # Errors
    ///
    /// [`NotFound`](crate::ErrorKind::NotFound) if the topic does not exist, or is bound to an undefined policy.
    pub fn policy(&self, topic: &str) -> Result<Policy> {
        let (node, topic) = (self.node()?, topic_of(topic)?);
        node.topic(&topic)?.ok_or_else(|| PolicyError::NoSuchTopic { topic: topic.clone() })?;
        let found = node.settings(&topic)?.policy;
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
