//! The API for defining, deleting, binding and reading policies.

use super::store::Store;
use crate::error::PolicyError;
use crate::id::Topic;
use crate::manifest::PublishedPolicies;
use crate::pending::{Pending, pair};
use crate::policy::DefaultRetention;
use crate::policy::{Fields, Policies, TopicPolicy};
use crate::shard::policy_of;
use crate::shard::protocol::{Changed, Class, Command, PolicyChange, PolicyRequest, PolicyResponse, Refused};
use std::sync::Arc;

/// Reads, validates and changes a store's policies. Every change, accepted or rejected, is audited under its `actor`: a
/// user name, or `cli@HOSTNAME`.
#[derive(Clone, Copy, Debug)]
pub struct PolicyAdmin<'a> {
    store: &'a Store,
}

impl Store {
    /// The policies of this store.
    #[must_use]
    pub fn policies(&self) -> PolicyAdmin<'_> {
        PolicyAdmin { store: self }
    }
}

impl PolicyAdmin<'_> {
    /// Durably defines a policy. An existing policy of that name is fully replaced, for all topics bound to it.
    ///
    /// ```
    /// # use strandline::{Config, RangeNumber, Record, Store, Topic};
    /// # let directory = tempfile::tempdir()?;
    /// # let config = Config { segment_bytes: 4 << 20, ..Config::new(directory.path().join("store")) };
    /// # let store = Store::open(config)?;
    /// # let log = store.log(&Topic::new("events")?, RangeNumber::default())?;
    /// use strandline::policy::{Bound, Policy};
    ///
    /// let hour = Policy { max_age_ms: Bound::Is(3_600_000), ..Policy::default() };
    /// store.policies().define("hour", &hour, "ann")?;
    /// store.policies().bind(&Topic::new("events")?, "hour", "ann")?;
    /// assert_eq!(store.policies().get(&Topic::new("events")?)?.fields, hour);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`PolicyError::Name`], [`PolicyError::Field`], [`PolicyError::TooManyPolicies`],
    /// [`PolicyError::Manifest`].
    pub fn define(&self, name: &str, fields: impl Into<Fields>, actor: &str) -> PolicyResponse {
        self.change(PolicyChange::Define { name: name.to_owned(), fields: fields.into() }, actor).wait()
    }

    /// Validates policy fields without changing or auditing anything.
    ///
    /// # Errors
    /// [`PolicyError::Field`].
    pub fn check(&self, fields: &Fields) -> Result<(), PolicyError> {
        policy_of(self.store.config(), fields).map(drop)
    }

    /// Durably deletes a policy. `forced` allows this while topics are bound to it; their data then stops expiring.
    ///
    /// # Errors
    /// [`PolicyError::NoSuchPolicy`], [`PolicyError::InUse`], [`PolicyError::BindingsUnavailable`],
    /// [`PolicyError::Manifest`].
    pub fn delete(&self, name: &str, forced: bool, actor: &str) -> PolicyResponse {
        self.change(PolicyChange::Delete { name: name.to_owned(), forced }, actor).wait()
    }

    /// Durably binds a topic to a policy, replacing any previous binding. Deleting its last partition unbinds it.
    ///
    /// # Errors
    /// [`PolicyError::NoSuchPolicy`], [`PolicyError::NoSuchTopic`],
    /// [`PolicyError::HostKeepsBindings`], [`PolicyError::BindingsUnavailable`], [`PolicyError::Manifest`].
    pub fn bind(&self, topic: &Topic, name: &str, actor: &str) -> PolicyResponse {
        self.change(PolicyChange::Bind { topic: topic.clone(), name: name.to_owned() }, actor).wait()
    }

    /// Durably removes a topic's binding, if any, so that the global values apply.
    ///
    /// # Errors
    /// [`PolicyError::HostKeepsBindings`], [`PolicyError::BindingsUnavailable`], [`PolicyError::Manifest`].
    pub fn unbind(&self, topic: &Topic, actor: &str) -> PolicyResponse {
        self.change(PolicyChange::Unbind { topic: topic.clone() }, actor).wait()
    }

    /// Durably replaces all global values, which policies inherit. Omitted fields fall back to the configuration.
    ///
    /// # Errors
    /// [`PolicyError::Field`], [`PolicyError::Manifest`].
    pub fn set_global(&self, fields: impl Into<Fields>, actor: &str) -> PolicyResponse {
        self.change(PolicyChange::SetGlobal { fields: fields.into() }, actor).wait()
    }

    /// Submits a change without waiting. Changes apply in submission order.
    pub fn change(&self, change: PolicyChange, actor: &str) -> Pending<PolicyResponse> {
        let (reply, pending) = pair::<Result<Changed, PolicyError>>();
        let (queue, actor) = (self.store.manifest_queue(), actor.to_owned());
        match queue.admit(Class::Control) {
            Ok(admitted) => queue.push(Command::Policy(PolicyRequest { change, actor, reply, admitted })),
            Err(Refused::Closed) => reply.give(Err(PolicyError::Closed)),
            Err(Refused::Overloaded(outstanding)) => {
                reply.give(Err(PolicyError::Overloaded { outstanding, limit: queue.limit() }));
            }
        }
        pending
    }

    /// Returns a topic's binding, whether that policy is defined, and its fields. An unknown topic is unbound.
    ///
    /// # Errors
    /// [`PolicyError::BindingsUnavailable`], if the application manages bindings.
    pub fn get(&self, topic: &Topic) -> Result<TopicPolicy, PolicyError> {
        Ok(self.list()?.get(topic))
    }

    /// A cheap, non-blocking count of changes to policies, bindings and global values since the store opened. Later
    /// reads reflect every counted change. Bindings managed by the application are not counted.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.store.published_policies().map(PublishedPolicies::changes).unwrap_or_default()
    }

    /// Returns a consistent snapshot of all durable policies and bindings. Blocks on the application, if it manages the
    /// bindings.
    ///
    /// # Errors
    /// [`PolicyError::BindingsUnavailable`].
    pub fn list(&self) -> Result<Arc<Policies>, PolicyError> {
        crate::pending::block_on(self.list_async())
    }

    /// The non-blocking form of [`list`](Self::list).
    pub async fn list_async(&self) -> Result<Arc<Policies>, PolicyError> {
        let policies = self.store.node.unstored_policies.load_full().unwrap_or_else(|| self.stored());
        let Some(host) = self.store.host() else { return Ok(policies) };
        let (reply, pending) = pair();
        host.0.bindings(reply);
        let by_host = pending.await?.map(|bindings| Arc::new(Policies { bindings, ..(*policies).clone() }));
        self.store.key_rules().note_host(by_host.clone());
        Ok(by_host.unwrap_or(policies))
    }

    /// Returns the policies that the store itself holds. Unlike [`list`](Self::list), it never calls the application.
    #[must_use]
    pub fn stored(&self) -> Arc<Policies> {
        self.store.published_policies().map(PublishedPolicies::read).unwrap_or_default()
    }

    /// The retention from the configuration.
    #[must_use]
    pub fn default_retention(&self) -> DefaultRetention {
        *self.store.reopen_state.enforcement.defaults()
    }

    /// Replaces the default retention from the next pass until the store is closed.
    pub fn set_default_retention(&self, retention: DefaultRetention) {
        *self.store.reopen_state.enforcement.defaults() = retention;
    }

    /// Whether a policy expires or compacts data and no sweeper has run. The store logs a warning about that once.
    #[must_use]
    pub fn are_unenforced(&self) -> bool {
        self.store.reopen_state.enforcement.is_missing(&self.stored())
    }

    /// How many seals have left a log over its size limit, with [`DefaultRetention::follows_max_bytes`].
    #[must_use]
    pub fn size_overruns(&self) -> u64 {
        self.store.reopen_state.enforcement.overruns.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Declares that something enforces the policies. The sweeper calls this.
    pub fn note_enforced(&self) {
        self.store.reopen_state.enforcement.is_enforced.store(true, std::sync::atomic::Ordering::Relaxed);
    }
}
