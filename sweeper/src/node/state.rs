//! The internal topics, the state that a front end derives from each partition, and the removal of a deleted topic's rows.

use super::intent::{self, Intent};
use super::lifecycle::Exclusive;
use super::table::{RawRows, Row, append_rows, compacted};
use super::{ACTOR, NewPolicy, Node, NodeError, OFFSETS_TOPIC, Result, STATE_TOPIC};
use crate::internal;
use strandline::{Log, LogId, RangeNumber, ReadError};

fn key(log: &LogId) -> Vec<u8> {
    format!("{} {}", log.topic, log.range.get()).into_bytes()
}

/// Changes when the log is restored.
fn history(log: &Log) -> [u8; 8] {
    let stamp = serde_json::to_value(log.stamp()).expect("plain data");
    stamp["epoch"].as_u64().expect("a stored field").to_be_bytes()
}

impl Node {
    pub(super) fn find_internal(&self, name: &'static str) -> Result<Option<Log>> {
        Ok(self.drive.store.find(&internal::topic(name), RangeNumber::default())?)
    }

    /// Gives existing topics with internal names their policy, which an earlier release may have left out.
    pub fn protect_internal_topics(&self) -> Result<()> {
        if let Some(drives) = self.several() {
            return drives.try_each(Node::protect_internal_topics);
        }
        for name in [OFFSETS_TOPIC, STATE_TOPIC] {
            if self.find_internal(name)?.is_some() {
                self.exclusive().internal_log(name)?;
            }
        }
        Ok(())
    }

    /// Loads the saved states, and returns a lookup. They must be derivable from the records: if they are corrupt or their
    /// key is lost, they are discarded.
    pub fn partition_states(&self) -> Result<impl FnMut(&LogId) -> Option<Vec<u8>> + use<>> {
        let mut drives = self
            .on_each_drive(|node| Ok((node.store().id(), node.local().own_partition_states()?)))
            .into_iter()
            .collect::<Result<Vec<_>>>()?;
        let catalog = self.several().map(|drives| drives.snapshot());
        Ok(move |log: &LogId| {
            let owner =
                catalog.as_ref().and_then(|catalog| catalog.log(&log.topic, log.range)).map(|log| log.identity().0);
            drives.iter_mut().find(|(store, _)| owner.is_none_or(|owner| owner == store.0))?.1(log)
        })
    }

    fn own_partition_states(&self) -> Result<impl FnMut(&LogId) -> Option<Vec<u8>> + use<>> {
        let node = self.exclusive();
        let mut rows = match node.state_rows() {
            Err(NodeError::Read(error @ (ReadError::Corrupt { .. } | ReadError::Disk { .. })))
                if !self.drive.store.lacks_master_key() && !error.is_retryable() =>
            {
                tracing::warn!(%error, "cannot read {STATE_TOPIC}; rebuilding it from the logs");
                node.discard(&internal::topic(STATE_TOPIC))?;
                RawRows::new()
            }
            rows => rows?,
        };
        let policies = self.drive.store.policies().stored();
        Ok(move |log: &LogId| rows.remove(&key(log)).filter(|_| !intent::was_deleted(&policies, &log.topic)))
    }

    /// Durably saves the states of some partitions. They are deleted with their topic.
    pub fn save_partition_states(&self, states: Vec<(Log, Vec<u8>)>) -> Result<()> {
        let Some(drives) = self.several() else { return self.local().save_own_states(states) };
        let results = drives.members().into_iter().map(|member| {
            let own = Vec::from_iter(states.iter().filter(|(log, _)| member.drive.store.owns(log)).cloned());
            if own.is_empty() { Ok(()) } else { member.call(|node| node.save_own_states(own)) }
        });
        Vec::from_iter(results).into_iter().collect()
    }

    fn save_own_states(&self, states: Vec<(Log, Vec<u8>)>) -> Result<()> {
        let node = self.exclusive();
        let policies = self.drive.store.policies().stored();
        if states.iter().any(|(log, _)| intent::was_deleted(&policies, &log.id().topic)) {
            node.load_offsets()?;
            node.purge()?;
        }
        let rows = states.into_iter().filter(|(log, _)| log.is_open()).map(|(log, state)| (key(log.id()), Some(state)));
        append_rows(&node.internal_log(STATE_TOPIC)?, &Vec::from_iter(rows))
    }

    /// The rows of [`Node::save_state_rows`] whose keys start with `prefix`. Those from before a restore are empty.
    #[doc(hidden)]
    pub fn state_rows_under(&self, prefix: &[u8]) -> Result<RawRows> {
        if let Some(drives) = self.several() {
            let prefix = prefix.to_vec();
            return drives.members()[0].call(move |node| node.state_rows_under(&prefix));
        }
        let mut rows = self.exclusive().state_rows()?;
        let history = self.find_internal(STATE_TOPIC)?.map(|log| history(&log)).unwrap_or_default();
        rows.retain(|key, value| {
            *value = value.strip_prefix(&history[..]).unwrap_or_default().to_vec();
            key.starts_with(prefix)
        });
        Ok(rows)
    }

    /// Durably sets or deletes state that belongs to no topic, and whose loss does no harm. Keys must start with a NUL.
    #[doc(hidden)]
    pub fn save_state_rows(&self, rows: &[Row]) -> Result<()> {
        if let Some(drives) = self.several() {
            let rows = rows.to_vec();
            return drives.members()[0].call(move |node| node.save_state_rows(&rows));
        }
        let is_protected = |log: &Log| self.drive.store.policies().stored().is_internal(&log.id().topic);
        let log = match self.find_internal(STATE_TOPIC)?.filter(is_protected) {
            Some(log) => log,
            None => self.local().exclusive().internal_log(STATE_TOPIC)?,
        };
        let history = history(&log);
        let marked = |(key, value): &Row| (key.clone(), value.as_ref().map(|value| [&history[..], value].concat()));
        append_rows(&log, &Vec::from_iter(rows.iter().map(marked)))
    }
}

impl Exclusive<'_> {
    /// Opens or creates a compacted internal topic.
    pub fn internal_log(&self, name: &'static str) -> Result<Log> {
        let topic = internal::topic(name);
        self.settle(&topic)?;
        let log = self.ensure(&topic, 1, &NewPolicy::Own(compacted().into()), ACTOR)?.pop();
        if !self.drive.store.policies().stored().is_internal(&topic) {
            self.bind_own(&topic, compacted().into(), ACTOR)?;
        }
        log.ok_or_else(|| super::topics::no_such_topic(&topic))
    }

    fn state_rows(&self) -> Result<RawRows> {
        let mut rows = RawRows::new();
        self.find_internal(STATE_TOPIC)?.map(|log| log.table().catch_up(&mut rows)).transpose()?;
        Ok(rows)
    }

    /// Removes the rows of deleted topics, and then their intents. The offsets must be loaded.
    pub fn purge(&self) -> Result<()> {
        let policies = self.drive.store.policies().stored();
        self.purge_offsets()?;
        for (topic, intent) in intent::all(&policies) {
            if intent != Intent::Delete || intent::is_deleting(&policies, &topic) || self.awaits_tombstones(&topic)? {
                continue;
            }
            if let Some(log) = self.find_internal(STATE_TOPIC)? {
                let prefix = format!("{topic} ");
                let is_own = |key: &Vec<u8>| {
                    key.strip_prefix(prefix.as_bytes()).is_some_and(|rest| rest.iter().all(u8::is_ascii_digit))
                };
                append_rows(
                    &log,
                    &Vec::from_iter(self.state_rows()?.into_keys().filter(is_own).map(|key| (key, None))),
                )?;
            }
            self.delete_own_policy(&topic, ACTOR)?;
            intent.clear(&self.drive.store, &topic)?;
        }
        Ok(())
    }
}
