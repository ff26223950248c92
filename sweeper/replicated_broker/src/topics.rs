//! Makes the store's topics and policies those of the metadata.

use crate::metadata::{Metadata, Topic, TopicSpec};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_embed::{Log, Policy, Result, Strandline};

/// The partitions of each topic, by its ID.
pub type Logs = BTreeMap<u64, Vec<Log>>;

/// A recreated topic gets another name in the store, so a member that has missed the deletion cannot confuse the two.
fn stored_name(name: &str, topic: &Topic) -> String {
    format!("{name}.{}", topic.id)
}

fn policy(spec: &TopicSpec) -> Policy {
    let mut policy = Policy::default().with_expires_consumed(!spec.groups.is_empty());
    if let Some(seconds) = spec.limits.max_age {
        policy = policy.with_max_age(Duration::from_secs(seconds.get().into()));
    }
    if let Some(bytes) = spec.limits.max_bytes {
        policy = policy.with_max_bytes(bytes.get());
    }
    if let Some(bytes) = spec.limits.backlog_bytes {
        policy = policy.with_backlog_max_bytes(bytes.get());
    }
    policy
}

#[derive(Default)]
pub struct Topics {
    pub logs: Logs,
    /// What the store has, by topic ID.
    specs: BTreeMap<u64, TopicSpec>,
    /// The index of the metadata that was last applied without an error.
    index: u64,
}

impl Topics {
    pub fn is_current(&self, metadata: &Metadata) -> bool {
        self.index == metadata.index
    }

    /// One topic's error does not hold up the others.
    pub async fn apply(&mut self, store: &Strandline, metadata: &Metadata) -> Result<()> {
        let mut result = self.delete_others(store, metadata).await;
        for (name, topic) in &metadata.topics {
            if self.specs.get(&topic.id) != Some(&topic.spec) {
                result = result.and(self.open(store, &stored_name(name, topic), topic).await);
            }
        }
        result.map(|()| self.index = metadata.index)
    }

    async fn open(&mut self, store: &Strandline, name: &str, Topic { id, spec }: &Topic) -> Result<()> {
        let policy = policy(spec);
        if !self.logs.contains_key(id) {
            let groups = Vec::from_iter(spec.groups.iter().map(String::as_str));
            let logs = if groups.is_empty() {
                store.create_topic_async(name, spec.partitions, &policy).await?
            } else {
                store.create_queue_async(name, spec.partitions, &policy, &groups).await?
            };
            self.logs.insert(*id, logs);
        }
        if store.policy_async(name).await? != policy {
            store.set_policy_async(name, &policy).await?;
        }
        self.specs.insert(*id, spec.clone());
        Ok(())
    }

    async fn delete_others(&mut self, store: &Strandline, metadata: &Metadata) -> Result<()> {
        for stored in store.topics_async().await?.into_keys() {
            let Some((name, id)) = stored.split_once('.') else { continue };
            let Ok(id) = id.parse::<u64>() else { continue };
            // Only metadata that has seen a topic's creation can say that it is deleted.
            if id <= metadata.index && metadata.topics.get(name).is_none_or(|topic| topic.id != id) {
                self.logs.remove(&id);
                self.specs.remove(&id);
                store.delete_topic_async(&stored).await?;
            }
        }
        Ok(())
    }
}
