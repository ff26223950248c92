//! The open store and its shutdown.

use crate::calls::Calls;
use crate::{Error, Log, Result};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use strandline::pending::{block_on, unblock};
use strandline::{Policy, PolicyChange, RangeNumber, Store, Topic};
use strandline_sweeper::schedule::Sweeper;

/// Names this library in the audit log.
const ACTOR: &str = "application";

/// Stopped in this order.
#[derive(Debug)]
pub(crate) struct Services {
    #[cfg(feature = "ops")]
    pub _admin: Option<strandline_ops::http::AdminServer>,
    pub sweeper: Arc<Sweeper>,
    pub store: Arc<Store>,
}

/// An open store with its maintenance running. Clones share it. It closes with [`Strandline::close`], or when the last
/// clone and the last of its logs are dropped.
#[derive(Clone, Debug)]
pub struct Strandline(Arc<State>);

#[derive(Debug)]
struct State {
    services: Mutex<Option<Services>>,
    calls: Calls,
}

impl Drop for State {
    fn drop(&mut self) {
        let services = self.services.get_mut().unwrap_or_else(PoisonError::into_inner);
        // Stopping them waits for the shards.
        if let Some(services) = services.take_if(|services| services.store.is_on_shard_thread()) {
            std::thread::spawn(|| drop(services));
        }
    }
}

fn topic_of(name: &str) -> Result<Topic> {
    Topic::new(name).map_err(|error| Error::Invalid(error.to_string()))
}

impl Strandline {
    pub(crate) fn new(services: Services) -> Strandline {
        Strandline(Arc::new(State { services: Mutex::new(Some(services)), calls: Calls::default() }))
    }

    /// Opens one partition of a topic, creating it durably if it is missing.
    pub fn log(&self, topic: &str, partition: u32) -> Result<Log> {
        block_on(self.log_async(topic, partition))
    }

    /// The non-blocking form of [`Strandline::log`].
    pub async fn log_async(&self, topic: &str, partition: u32) -> Result<Log> {
        let range = RangeNumber::new(partition)
            .ok_or_else(|| Error::Invalid(format!("partition number {partition} is too large")))?;
        let (store, topic) = (self.store()?, topic_of(topic)?);
        let inner = self.0.calls.run(async move { Ok(store.log_async(&topic, range).await?) }).await?;
        Ok(Log { inner, _store: Some(self.clone()) })
    }

    /// Durably gives an existing topic its own retention or compaction, as the policy `topic:NAME`.
    pub fn set_policy(&self, topic: &str, policy: &Policy) -> Result<()> {
        block_on(self.set_policy_async(topic, policy))
    }

    /// The non-blocking form of [`Strandline::set_policy`].
    pub async fn set_policy_async(&self, topic: &str, policy: &Policy) -> Result<()> {
        let (store, name, topic) = (self.store()?, format!("topic:{topic}"), topic_of(topic)?);
        let fields = policy.into();
        self.0
            .calls
            .run(async move {
                if !store.topics_async().await?.contains_key(&topic) {
                    return Err(strandline::PolicyError::NoSuchTopic { topic }.into());
                }
                if let Some((other, _)) = store
                    .policies()
                    .stored()
                    .bindings
                    .iter()
                    .find(|(other, bound)| **other != topic && bound.as_str() == name)
                {
                    return Err(Error::Invalid(format!(
                        "policy {name} also applies to topic {other}: unbind that topic first"
                    )));
                }
                store.policies().change(PolicyChange::Define { name: name.clone(), fields }, ACTOR).await?;
                store.policies().change(PolicyChange::Bind { topic, name }, ACTOR).await?;
                Ok(())
            })
            .await
    }

    /// Durably deletes all partitions of a topic and its own policy, if they exist.
    pub fn delete_topic(&self, topic: &str) -> Result<()> {
        block_on(self.delete_topic_async(topic))
    }

    /// The non-blocking form of [`Strandline::delete_topic`].
    pub async fn delete_topic_async(&self, topic: &str) -> Result<()> {
        let (store, name, topic) = (self.store()?, format!("topic:{topic}"), topic_of(topic)?);
        self.0
            .calls
            .run(async move {
                store.delete_topic_async(&topic).await?;
                let policies = store.policies().stored();
                if policies
                    .definitions
                    .get_key_value(name.as_str())
                    .is_some_and(|(own, _)| policies.bound_to(own).is_empty())
                {
                    store.policies().change(PolicyChange::Delete { name, forced: false }, ACTOR).await?;
                }
                Ok(())
            })
            .await
    }

    /// Calls the engine or the sweeper directly. Closing waits for the call, so do not close inside it.
    pub fn with<T>(&self, call: impl FnOnce(&Store, &Sweeper) -> T) -> Result<T> {
        let (store, sweeper) = self
            .services()
            .as_ref()
            .map(|services| (services.store.clone(), services.sweeper.clone()))
            .ok_or(Error::Closed)?;
        Ok(call(&store, &sweeper))
    }

    /// Like [`Strandline::with`], on a thread of its own.
    pub async fn with_async<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Store, &Sweeper) -> T + Send + 'static,
    ) -> Result<T> {
        let handle = self.clone();
        unblock(move || handle.with(call)).await
    }

    /// Stops the admin server and maintenance, and closes the store for all clones. It waits for [`Strandline::with`];
    /// other unfinished calls get [`Error::Closed`]. In an `on_ready` callback, the store closes in the background.
    pub fn close(self) -> Result<()> {
        let services = self.services().take().ok_or(Error::Closed)?;
        if services.store.is_on_shard_thread() {
            std::thread::spawn(move || self.stop(services));
            return Ok(());
        }
        self.stop(services)
    }

    fn stop(&self, services: Services) -> Result<()> {
        let mut store = services.store.clone();
        drop(services);
        loop {
            self.0.calls.cancel();
            match Arc::try_unwrap(store) {
                Ok(store) => return Ok(store.close()?),
                Err(shared) => store = shared,
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// The non-blocking form of [`Strandline::close`].
    pub async fn close_async(self) -> Result<()> {
        unblock(|| self.close()).await
    }

    fn store(&self) -> Result<Arc<Store>> {
        self.services().as_ref().map(|services| services.store.clone()).ok_or(Error::Closed)
    }

    fn services(&self) -> std::sync::MutexGuard<'_, Option<Services>> {
        self.0.services.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
