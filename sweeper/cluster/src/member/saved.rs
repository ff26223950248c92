//! Keeps a copy of the metadata in the records' store, so that a backup of the store has it too.
//!
//! Raft never reads it. It gives a member its roster before Raft starts, and is what continues after a loss.

use super::controller::sweep_interval;
use crate::metadata::encoding::{Encoded, TopicHead, TopicTail};
use crate::metadata::{Assignment, Group, METADATA_TOPIC as TABLE, Metadata};
use crate::net::protocol::encode;
use anyhow::Result;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use strandline_embed::{AtomicWrite, ErrorKind, Rows, Strandline};
use tokio::sync::watch;

/// The prefixes of the keys. Rows are written in this order, so each refers only to rows that are stored already.
const GROUP: &str = "1/";
const TOPIC: &str = "2/";
const REST: &str = "3/";
const WRITE_BYTES: usize = 256 << 10;
const INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(crate) struct Saved(watch::Sender<Arc<Metadata>>);

fn rows_of(metadata: &Metadata) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut rest = Encoded::from(metadata.clone());
    let mut rows = BTreeMap::new();
    for (name, assignment) in std::mem::take(&mut rest.placements) {
        let group = rest.layout.as_mut().and_then(|layout| layout.groups.remove(&name));
        rows.insert(format!("{GROUP}{name}").into(), encode(&(assignment, group)));
    }
    for (name, head) in std::mem::take(&mut rest.topics) {
        let tail = rest.layout.as_mut().and_then(|layout| layout.tails.remove(&head.id));
        rows.insert(format!("{TOPIC}{name}").into(), encode(&(head, tail)));
    }
    rows.insert(REST.into(), encode(&rest));
    rows
}

/// After an interrupted save, some rows are later than the index.
fn metadata_of(rows: &Rows) -> Result<Metadata> {
    let Some(rest) = rows.get(REST) else { return Ok(Metadata::default()) };
    let mut whole: Encoded = rmp_serde::from_slice(rest)?;
    for (key, value) in rows {
        let key = str::from_utf8(key)?;
        if let Some(name) = key.strip_prefix(GROUP) {
            let (assignment, group): (Assignment, Option<Group>) = rmp_serde::from_slice(value)?;
            whole.placements.insert(name.to_owned(), assignment);
            if let Some((layout, group)) = whole.layout.as_mut().zip(group) {
                layout.groups.insert(name.to_owned(), group);
            }
        } else if let Some(name) = key.strip_prefix(TOPIC) {
            let (head, tail): (TopicHead, Option<TopicTail>) = rmp_serde::from_slice(value)?;
            if let Some((layout, tail)) = whole.layout.as_mut().zip(tail) {
                layout.tails.insert(head.id, tail);
            }
            whole.topics.insert(name.to_owned(), head);
        }
    }
    Ok(whole.into())
}

async fn load(store: &Strandline) -> Result<Metadata> {
    if !store.topics_async().await?.contains_key(TABLE) {
        return Ok(Metadata::default());
    }
    metadata_of(&store.table_async(TABLE).await?.rows_async().await?)
}

async fn save(store: &Strandline, metadata: &Metadata) -> strandline_embed::Result<()> {
    let table = store.table_async(TABLE).await?;
    let old = table.rows_async().await?;
    let mut new = rows_of(metadata);
    let rest = new.remove(REST.as_bytes());
    let mut changes = Vec::new();
    for (key, value) in new.iter().filter(|(key, value)| old.get(key) != Some(value)) {
        changes.push((&key[..], Some(value)));
    }
    for key in old.keys().rev().filter(|key| !new.contains_key(*key) && *key != REST.as_bytes()) {
        changes.push((key, None));
    }
    changes.push((REST.as_bytes(), rest.as_ref()));

    let mut write = AtomicWrite::default();
    let mut bytes = 0;
    for (key, value) in changes {
        if bytes >= WRITE_BYTES {
            store.write_async(std::mem::take(&mut write)).await?;
            bytes = 0;
        }
        bytes += key.len() + value.map_or(0, Vec::len);
        match value {
            Some(value) => write.put(&table, key, value),
            None => write.delete(&table, key),
        };
    }
    store.write_async(write).await.map(drop)
}

impl Saved {
    /// A member can do without it, so an unreadable one is left out.
    pub(crate) async fn open(store: &Strandline) -> Saved {
        let metadata = load(store).await.unwrap_or_else(|error| {
            tracing::warn!("cannot read the table {TABLE}: {error:#}");
            Metadata::default()
        });
        Saved(watch::Sender::new(Arc::new(metadata)))
    }

    /// The latest that this member has had, which may not be durable yet.
    pub(crate) fn metadata(&self) -> Arc<Metadata> {
        self.0.borrow().clone()
    }

    /// Saves each change, but none of those that Raft replays at its start.
    pub(crate) async fn follow(&self, store: &Strandline, changes: watch::Receiver<Arc<Metadata>>) -> Infallible {
        let mut stored = None;
        let mut has_failed = false;
        loop {
            let metadata = changes.borrow().clone();
            if metadata.index >= self.metadata().index.max(1) && stored != Some(metadata.index) {
                self.0.send_replace(metadata.clone());
                let result = save(store, &metadata).await;
                match &result {
                    Ok(()) => stored = Some(metadata.index),
                    Err(error) if error.kind() == ErrorKind::Corrupt => _ = store.delete_topic_async(TABLE).await,
                    Err(error) if !has_failed => tracing::warn!("a backup would lack the latest metadata: {error}"),
                    Err(_) => {}
                }
                has_failed = result.is_err();
            }
            // A save encodes all rows.
            tokio::time::sleep(INTERVAL.max(sweep_interval(&metadata))).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::tests::{apply, cluster};
    use crate::metadata::{Command, TopicConfig};

    #[tokio::test]
    async fn metadata_larger_than_a_batch_is_saved_and_its_deletions_too() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = Strandline::builder(directory.path().join("data")).open_async().await.expect("opened");
        let mut metadata = cluster(3);
        let groups = Vec::from_iter((0..100).map(|group| format!("{group:0100}")));
        let config = TopicConfig::new(1).with_groups(groups.iter().map(String::as_str));
        for topic in 0..120 {
            metadata.index += 1;
            metadata.apply(Command::create_topic(&format!("t{topic}"), &config)).expect("created");
        }
        assert!(encode(&metadata).len() > 1 << 20);
        for deleted in ["t1", "t2"] {
            apply(&mut metadata, Command::DeleteTopic(deleted.to_owned())).expect("deleted");
            save(&store, &metadata).await.expect("saved");
            assert!(load(&store).await.expect("loaded") == metadata);
        }
    }
}
