//! A topic's own policy, which is stored as `topic:NAME`.

use crate::topics::topic_of;
use crate::{Result, Strandline};
use strandline::{Fields, Policy, PolicyError};
use strandline_sweeper::node::Consent;

/// Names this library in the audit log.
pub(crate) const ACTOR: &str = "application";

impl Strandline {
    /// Durably replaces the retention and compaction of an existing topic, as the policy `topic:NAME`. A new topic gets
    /// its policy from [`Strandline::create_topic`].
    ///
    /// Fields that `policy` leaves unset return to the store's defaults, but an open table stays compacted. The call is
    /// refused if such a default would endanger the topic's records: a tighter limit, or the end of its compaction or
    /// of a queue. [`Strandline::update_policy`] changes single fields.
    ///
    /// ```
    /// # use strandline_embed::{Policy, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # store.create_topic("events", 1, &Policy::default())?;
    /// let policy = Policy::default().with_max_bytes(1 << 30);
    /// store.set_policy("events", &policy)?;
    /// assert_eq!(store.policy("events")?, policy);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the topic does not exist, and with [`Invalid`](crate::ErrorKind::Invalid) for an invalid field, or for
    /// an omitted one that endangers records. Set that field, or call [`Strandline::force_policy`].
    pub fn set_policy(&self, topic: &str, policy: &Policy) -> Result<()> {
        Ok(self.node()?.set_policy(&topic_of(topic)?, policy.into(), Consent::NamedFields, ACTOR)?)
    }

    /// The non-blocking form of [`Strandline::set_policy`].
    pub async fn set_policy_async(&self, topic: &str, policy: &Policy) -> Result<()> {
        let (topic, policy) = (topic.to_owned(), policy.clone());
        self.unblock(move |handle| handle.set_policy(&topic, &policy)).await
    }

    /// Like [`Strandline::set_policy`], even if **the store's defaults then delete records** that the topic keeps now.
    /// [`Strandline::preview_policy`] shows how many.
    ///
    /// # Errors
    ///
    /// Fails if the topic does not exist, and with [`Invalid`](crate::ErrorKind::Invalid) for an invalid field.
    pub fn force_policy(&self, topic: &str, policy: &Policy) -> Result<()> {
        Ok(self.node()?.set_policy(&topic_of(topic)?, policy.into(), Consent::Everything, ACTOR)?)
    }

    /// The non-blocking form of [`Strandline::force_policy`].
    pub async fn force_policy_async(&self, topic: &str, policy: &Policy) -> Result<()> {
        let topic = topic.to_owned();
        let policy = policy.clone();
        self.unblock(move |handle| handle.force_policy(&topic, &policy)).await
    }

    /// Durably changes some fields of a topic's policy, and keeps the others. A topic that shares a named policy gets a
    /// copy of its own. If the policy changes meanwhile, `update` is called again.
    ///
    /// ```
    /// # use strandline_embed::{Policy, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// store.create_queue("jobs", 1, &Policy::default().with_backlog_max_bytes(64 << 20), &["workers"])?;
    /// store.update_policy("jobs", |policy| policy.with_backlog_max_bytes(1 << 30).without_max_age())?;
    /// assert_eq!(store.policy("jobs")?.expires_consumed(), Some(true));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`Strandline::policy`] and [`Strandline::set_policy`]. Internal topics and Raft's are refused.
    pub fn update_policy(&self, topic: &str, mut update: impl FnMut(Policy) -> Policy) -> Result<()> {
        let mut is_stored = false;
        // `update` runs without the node's lock, so that it may use the store.
        while !is_stored {
            let old = self.policy(topic)?;
            let new = Fields::from(update(old.clone()));
            let replace = |current: Fields| {
                is_stored = current == Fields::from(old);
                if is_stored { new } else { current }
            };
            self.node()?.update_policy(&topic_of(topic)?, replace, Consent::NamedFields, ACTOR)?;
        }
        Ok(())
    }

    /// The non-blocking form of [`Strandline::update_policy`].
    pub async fn update_policy_async(
        &self,
        topic: &str,
        update: impl FnMut(Policy) -> Policy + Send + 'static,
    ) -> Result<()> {
        let topic = topic.to_owned();
        self.unblock(move |handle| handle.update_policy(&topic, update)).await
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
