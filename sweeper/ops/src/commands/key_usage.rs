//! Measures the bytes encrypted under each key, for `du` and verification. This needs no master key, and reads only a
//! few batches of each log.

use crate::cli::Globals;
use crate::offline_inventory::has_keys;
use crate::print::titled;
use crate::text::bytes;
use crate::topic_text::show;
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use strandline::encryption::KeyId;
use strandline::layout::KEYS_DIRECTORY;
use strandline::view::{ListedKey, ListedKeys, ListedLog, ListedSegment, SegmentItem, StoreListing, View, ViewError};
use strandline::{Offset, Topic};

const PLAINTEXT: &str = "plaintext";
const UNKNOWN: &str = "unknown";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Plaintext,
    Key(KeyId),
    /// Unreadable, or in a bucket that is not configured.
    Unknown,
}

#[derive(Debug, Serialize)]
pub(super) struct KeyUsage {
    topic: String,
    /// A key's id, `plaintext` or `unknown`.
    key: String,
    master_key: Option<String>,
    logical_bytes: u64,
}

/// Empty if the store has never had keys.
pub(super) fn measure(root: &Path, view: &View, listing: &StoreListing) -> Result<Vec<KeyUsage>, ViewError> {
    Ok(if has_keys(root) { measure_logs(view, &listing.logs, &view.keys()?.keys) } else { Vec::new() })
}

/// Describes damaged key files, and missing keys that `topics` need. An empty `topics` means all.
pub(super) fn problems(globals: &Globals, root: &Path, topics: &[String]) -> Result<Vec<String>, ViewError> {
    if !has_keys(root) && !globals.settings().is_ok_and(|settings| settings.key_file().is_some()) {
        return Ok(Vec::new());
    }
    let view = &View::open(root)?;
    let (mut logs, ListedKeys { keys: before, damage, .. }) = (view.read()?.logs, view.keys()?);
    logs.retain(|log| {
        topics.is_empty() || topics.iter().any(|name| crate::service::canonical(name) == show(&log.id.topic))
    });
    let mut rows = measure_logs(view, &logs, &before);
    rows.retain(|row| row.master_key.is_none() && ![PLAINTEXT, UNKNOWN].contains(&row.key.as_str()));
    // A running store may have created or deleted a topic meanwhile.
    if !rows.is_empty() {
        let (logs, keys) = (view.read()?.logs, view.keys()?.keys);
        rows.retain(|row| {
            logs.iter().any(|log| show(&log.id.topic) == row.topic)
                && keys.iter().all(|key| key.id.to_string() != row.key)
        });
    }
    let line = |KeyUsage { topic, key, logical_bytes, .. }| {
        let size = bytes(logical_bytes);
        format!("{size} of topic {topic} needs key {key}, which was destroyed or is missing from {KEYS_DIRECTORY}")
    };
    Ok(damage.into_iter().chain(rows.into_iter().map(line)).collect())
}

fn measure_logs(view: &View, logs: &[ListedLog], keys: &[ListedKey]) -> Vec<KeyUsage> {
    let mut topics = BTreeMap::<&Topic, BTreeMap<Class, u64>>::new();
    let of_topic = |topic: &Topic| -> &[ListedKey] {
        &keys[keys.partition_point(|key| key.topic < *topic)..keys.partition_point(|key| key.topic <= *topic)]
    };
    for log in logs {
        let measured = log.segments.iter().filter_map(|segment| view.measure(segment).ok().flatten());
        let segments = Vec::from_iter(measured.filter(|segment| segment.end > Some(segment.base)));
        // With one key, plaintext can only precede the encrypted batches. The keys of several leaders may alternate.
        let chunk_size = if of_topic(&log.id.topic).len() > 1 { 1 } else { usize::MAX };
        segments.chunks(chunk_size).for_each(|segments| add(view, segments, topics.entry(&log.id.topic).or_default()));
    }
    let rows = topics.into_iter().flat_map(|(topic, sums)| sums.into_iter().map(move |sum| (topic, sum)));
    let row = |(topic, (class, logical_bytes))| {
        let master = of_topic(topic).iter().find(|key| Class::Key(key.id) == class).map(|key| key.master.to_string());
        let key = match class {
            Class::Plaintext => PLAINTEXT.to_owned(),
            Class::Key(id) => id.to_string(),
            Class::Unknown => UNKNOWN.to_owned(),
        };
        KeyUsage { topic: show(topic), key, master_key: master, logical_bytes }
    };
    rows.map(row).collect()
}

/// Calls `each` with the class and size of every batch from offset `from` on, until it returns false.
fn for_each_batch(view: &View, segment: &ListedSegment, from: Offset, mut each: impl FnMut(Class, u64) -> bool) {
    let _unknown = view.batches(segment, from, |item| match item {
        SegmentItem::Batch(batch)
            if !each(batch.key().map_or(Class::Plaintext, Class::Key), batch.header().total_length() as u64) =>
        {
            ControlFlow::Break(())
        }
        _ => ControlFlow::Continue(()),
    });
}

fn class_at(view: &View, segment: &ListedSegment, offset: Offset) -> Class {
    let mut found = Class::Unknown;
    for_each_batch(view, segment, offset, |class, _| {
        found = class;
        false
    });
    found
}

/// Adds the segments' bytes to `sums`, bisecting until the first and last batch have the same class.
fn add(view: &View, segments: &[ListedSegment], sums: &mut BTreeMap<Class, u64>) {
    let (Some(first), Some(last)) = (segments.first(), segments.last()) else { return };
    let (class, end) = (class_at(view, first, first.base), last.end.unwrap_or(last.base));
    if class != Class::Unknown && class == class_at(view, last, Offset(end.0.saturating_sub(1))) {
        *sums.entry(class).or_default() += segments.iter().filter_map(|segment| segment.logical_bytes).sum::<u64>();
    } else if segments.len() > 1 {
        segments.chunks(segments.len().div_ceil(2)).for_each(|half| add(view, half, sums));
    } else {
        // The remaining bytes are durable markers (empty batches), which count with the last batch.
        let (mut rest, mut latest) = (first.logical_bytes.unwrap_or(0), Class::Unknown);
        for_each_batch(view, first, first.base, |class, size| {
            *sums.entry(class).or_default() += size;
            (rest, latest) = (rest.saturating_sub(size), class);
            true
        });
        *sums.entry(latest).or_default() += rest;
    }
}

pub(super) fn text(usage: &[KeyUsage]) -> String {
    let row = |usage: &KeyUsage| {
        let master_key = usage.master_key.clone().unwrap_or("-".to_owned());
        [bytes(usage.logical_bytes), usage.key.clone(), master_key, usage.topic.clone()]
    };
    let table = titled(["LOGICAL", "KEY", "MASTER KEY", "TOPIC"], usage.iter().map(row));
    if usage.is_empty() { String::new() } else { format!("\n{table}") }
}
