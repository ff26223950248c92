//! The internal topics, the state that a front end derives from each partition, and the removal of a deleted topic's rows.

use super::Drive;
use super::intent::{self, Intent};
use super::lifecycle::Exclusive;
use super::offsets::Purge;
use crate::internal::{self, ATOMIC_TOPIC, STATE_TOPIC};
use crate::node::error::{NodeError, Result};
use crate::node::rows::{RawRows, Row, append_rows, compacted};
use crate::node::topic::{ACTOR, NewPolicy, NewTopic, audit_creation, no_such_topic};
use std::collections::HashSet;
use strandline::outlined::boxed;
use strandline::{Bound, Cleanup, Log, LogId, Policy, RangeNumber, ReadError};

fn key(log: &LogId) -> Vec<u8> {
    format!("{} {}", log.topic, log.partition.get()).into_bytes()
}

/// Changes when the log is restored.
fn history(log: &Log) -> [u8; 8] {
    let stamp = serde_json::to_value(log.stamp()).expect("plain data");
    stamp["epoch"].as_u64().expect("a stored field").to_be_bytes()
}

impl Drive {
    pub(super) fn find_internal(&self, name: &'static str) -> Result<Option<Log>> {
        Ok(self.store.find(&internal::topic(name), RangeNumber::default())?)
    }

    /// Creates the log that atomic writes need.
    pub(in crate::node) fn create_intent_log(&self) -> Result<()> {
        let kept = Policy { max_age_ms: Bound::Off, max_bytes: Bound::Off, ..Policy::default() };
        let log =
            self.exclusive().ensure_internal(ATOMIC_TOPIC, kept.with_cleanup(Cleanup::Delete).with_remote(false))?;
        self.intents().set_log(&log);
        Ok(())
    }

    /// Loads the saved states of its partitions, and returns a lookup. Unreadable ones are discarded.
    pub fn partition_states(&self) -> Result<impl FnMut(&LogId) -> Option<Vec<u8>> + use<>> {
        let drive = self.exclusive();
        let mut rows = match drive.state_rows() {
            Err(NodeError::Read(
                error @ (ReadError::Corrupt { .. } | ReadError::Disk { .. } | ReadError::Key { .. }),
            )) if !self.store.lacks_master_key() && !error.is_retryable() => {
                tracing::warn!(%error, "cannot read {STATE_TOPIC}; rebuilding it from the logs");
                drive.discard(&internal::topic(STATE_TOPIC))?;
                RawRows::new()
            }
            rows => rows?,
        };
        let policies = self.store.policies().stored();
        Ok(move |log: &LogId| rows.remove(&key(log)).filter(|_| !intent::was_deleted(&policies, &log.topic)))
    }

    /// Durably saves the states of some of its partitions.
    pub fn save_partition_states(&self, states: Vec<(Log, Vec<u8>)>) -> Result<()> {
        let drive = self.exclusive();
        let policies = self.store.policies().stored();
        if states.iter().any(|(log, _)| intent::was_deleted(&policies, &log.id().topic)) {
            drive.load_offsets()?;
            drive.purge()?;
        }
        let rows = states.into_iter().filter(|(log, _)| log.is_open()).map(|(log, state)| (key(log.id()), Some(state)));
        append_rows(&drive.internal_log(STATE_TOPIC)?, &Vec::from_iter(rows))
    }

    pub(in crate::node) fn state_rows_under(&self, prefix: &[u8]) -> Result<RawRows> {
        let mut rows = self.exclusive().state_rows()?;
        let history = self.find_internal(STATE_TOPIC)?.map(|log| history(&log)).unwrap_or_default();
        rows.retain(|key, value| {
            *value = value.strip_prefix(&history[..]).unwrap_or_default().to_vec();
            key.starts_with(prefix)
        });
        Ok(rows)
    }

    pub(in crate::node) fn save_state_rows(&self, rows: &[Row]) -> Result<()> {
        let is_protected = |log: &Log| self.store.policies().stored().is_internal(&log.id().topic);
        let log = match self.find_internal(STATE_TOPIC)?.filter(is_protected) {
            Some(log) => log,
            None => self.exclusive().internal_log(STATE_TOPIC)?,
        };
        let history = history(&log);
        let marked = |(key, value): &Row| (key.clone(), value.as_ref().map(|value| [&history[..], value].concat()));
        append_rows(&log, &Vec::from_iter(rows.iter().map(marked)))
    }
}

impl Exclusive<'_> {
    /// Opens or creates a compacted internal topic.
    pub(crate) fn internal_log(&self, name: &'static str) -> Result<Log> {
        let log = self.ensure_internal(name, compacted())?;
        if !self.store.policies().stored().is_internal(&log.id().topic) {
            self.bind_own(&log.id().topic, compacted().into(), ACTOR)?;
        }
        Ok(log)
    }

    /// Opens or creates an internal topic. One that has a policy keeps it.
    pub(super) fn ensure_internal(&self, name: &'static str, policy: Policy) -> Result<Log> {
        let topic = internal::topic(name);
        self.settle(&topic)?;
        let existing = Vec::from_iter(self.find_internal(name)?.map(|log| log.id().partition));
        if existing.is_empty() || !self.store.policies().stored().bindings.contains_key(&topic) {
            let policy = &NewPolicy::Own(policy.into());
            let new = NewTopic { existing: &existing, ..NewTopic::new(&topic, 1, policy, ACTOR) };
            let create = || self.create(&[new]).remove(0);
            audit_creation(&self.store, existing.is_empty(), &topic, 1, ACTOR, create)?;
        }
        self.find_internal(name)?.ok_or_else(|| no_such_topic(&topic))
    }

    fn state_rows(&self) -> Result<RawRows> {
        let mut rows = RawRows::new();
        self.find_internal(STATE_TOPIC)?.map(|log| log.table().catch_up(&mut rows)).transpose()?;
        Ok(rows)
    }

    /// Removes the rows of deleted topics, and then their intents. The offsets must be loaded.
    pub(crate) fn purge(&self) -> Result<()> {
        self.purge_within(Purge::All)
    }

    pub(super) fn purge_within(&self, scope: Purge) -> Result<()> {
        let policies = self.store.policies().stored();
        self.purge_offsets(scope)?;
        let mut topics = Vec::new();
        for (topic, intent) in intent::all(&policies) {
            if intent == Intent::Delete && !intent::is_deleting(&policies, &topic) && !self.awaits_tombstones(&topic)? {
                topics.push(topic);
            }
        }
        drop(policies);
        if !topics.is_empty()
            && let Some(log) = self.find_internal(STATE_TOPIC)?
        {
            let prefixes: HashSet<_> = topics.iter().map(|topic| format!("{topic} ").into_bytes()).collect();
            let is_deleted = |key: &Vec<u8>| {
                let digits = key.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
                prefixes.contains(&key[..key.len() - digits])
            };
            append_rows(
                &log,
                &Vec::from_iter(self.state_rows()?.into_keys().filter(is_deleted).map(|key| (key, None))),
            )?;
        }
        self.try_all(&topics, |topic| {
            boxed(async {
                self.delete_own_policy(topic, ACTOR).await?;
                self.remove_members(topic).await?;
                Ok(Intent::Delete.clear(&self.store, topic).await?)
            })
        })
    }
}
