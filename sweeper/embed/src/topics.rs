//! Creates, opens, lists and deletes topics.

use crate::{Error, Log, Result, Strandline};
use std::collections::BTreeMap;
use strandline::pending::block_on;
use strandline::{LogError, Policy, RangeNumber, Topic};

pub(crate) fn topic_of(name: &str) -> Result<Topic> {
    Topic::new(name).map_err(|error| Error::Invalid(error.to_string()))
}

fn range_of(partition: u32) -> Result<RangeNumber> {
    RangeNumber::new(partition).ok_or_else(|| Error::Invalid(format!("partition number {partition} is too large")))
}

impl Strandline {
    /// Opens one partition of a topic, creating it durably if it is missing.
    pub fn log(&self, topic: &str, partition: u32) -> Result<Log> {
        block_on(self.log_async(topic, partition))
    }

    /// The non-blocking form of [`Strandline::log`].
    pub async fn log_async(&self, topic: &str, partition: u32) -> Result<Log> {
        let (range, id) = (range_of(partition)?, topic_of(topic)?);
        Ok(self.wrap(self.call(|store| async move { Ok(store.log_async(&id, range).await?) }).await?))
    }

    /// Opens one partition of a topic, or fails with [`Error::NotFound`].
    pub fn existing_log(&self, topic: &str, partition: u32) -> Result<Log> {
        block_on(self.existing_log_async(topic, partition))
    }

    /// The non-blocking form of [`Strandline::existing_log`].
    pub async fn existing_log_async(&self, topic: &str, partition: u32) -> Result<Log> {
        let (range, id) = (range_of(partition)?, topic_of(topic)?);
        let found = self.call(|store| async move { Ok(store.find_async(&id, range).await?) }).await?;
        Ok(self.wrap(found.ok_or_else(|| Error::NotFound { topic: topic.to_owned(), partition })?))
    }

    /// Opens partitions `0..partitions` of a topic, durably creating any that are missing. The policy applies from the
    /// first record on. A topic that has a policy already keeps it, so a program can call this at every start; use
    /// [`Strandline::set_policy`] to change it.
    ///
    /// If the call fails or is cancelled, repeat it to finish the topic.
    pub fn create_topic(&self, topic: &str, partitions: u32, policy: &Policy) -> Result<Vec<Log>> {
        block_on(self.create_topic_async(topic, partitions, policy))
    }

    /// The non-blocking form of [`Strandline::create_topic`].
    pub async fn create_topic_async(&self, topic: &str, partitions: u32, policy: &Policy) -> Result<Vec<Log>> {
        let (limit, id) = (self.store()?.config().logs_max, topic_of(topic)?);
        if partitions == 0 {
            return Err(Error::Invalid(format!("topic {topic:?} needs at least one partition")));
        }
        if partitions as usize > limit {
            return Err(LogError::TooManyLogs { limit }.into());
        }
        if *policy != Policy::default() {
            self.store()?.policies().check(&policy.into())?;
            crate::policies::own_name(topic)?;
            // Only an existing topic can be bound.
            self.log_async(topic, 0).await?;
            if !self.store()?.policies().stored().bindings.contains_key(&id) {
                self.set_policy_async(topic, policy).await?;
            }
        }
        let logs = self.call(|store| async move { Ok(store.create_topic_async(&id, partitions).await?) }).await?;
        Ok(logs.into_iter().map(|log| self.wrap(log)).collect())
    }

    /// The topics, each with its partition numbers in order. Omits names that are not UTF-8, which only the engine can
    /// create.
    pub fn topics(&self) -> Result<BTreeMap<String, Vec<u32>>> {
        block_on(self.topics_async())
    }

    /// The non-blocking form of [`Strandline::topics`].
    pub async fn topics_async(&self) -> Result<BTreeMap<String, Vec<u32>>> {
        let topics = self.call(|store| async move { Ok(store.topics_async().await?) }).await?;
        let topics = topics.into_iter().filter_map(|(topic, ranges)| {
            Some((str::from_utf8(topic.as_bytes()).ok()?.to_owned(), ranges.iter().map(|range| range.get()).collect()))
        });
        Ok(topics.collect())
    }

    /// Durably deletes all partitions of a topic and its own policy, if they exist.
    pub fn delete_topic(&self, topic: &str) -> Result<()> {
        block_on(self.delete_topic_async(topic))
    }

    /// The non-blocking form of [`Strandline::delete_topic`].
    pub async fn delete_topic_async(&self, topic: &str) -> Result<()> {
        let (services, id, topic) = (self.services()?, topic_of(topic)?, topic.to_owned());
        self.call(|store| async move {
            store.delete_topic_async(&id).await?;
            services.consumers.remove_topic(&id);
            crate::policies::delete_own(&store, &topic).await
        })
        .await
    }

    fn wrap(&self, inner: strandline::Log) -> Log {
        Log { inner, _store: Some(self.clone()) }
    }
}
