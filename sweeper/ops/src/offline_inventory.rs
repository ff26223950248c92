//! Reads a store's inventory from its files without locking it, and converts it to wire types.

use crate::cli::Globals;
use crate::client::Client;
use crate::error::{BAD_KEY, OpsError};
use crate::request::AdminRequest;
use crate::service::state;
use crate::store_handle::StoreHandle;
use crate::topic_text::show;
use crate::wire;
use strandline::layout::directory_name;
use strandline::view::{ListedLog, ListedSegment, StoreListing, View, ViewError};
use strandline_disk::DiskError;
use strandline_sweeper::last_run::LastRun;
use strandline_sweeper::node::is_unfinished;
use strandline_sweeper::tiering::TierStatus;

/// Separates errors that affect one segment (the inner `Err`) from those that must abort the whole scan.
pub(crate) fn per_segment<T>(result: Result<T, ViewError>) -> Result<Result<T, DiskError>, OpsError> {
    match result {
        Err(ViewError::Disk(error)) if !error.is_out_of_descriptors() => Ok(Err(error)),
        result => Ok(Ok(result?)),
    }
}

/// Lists the topics in `listing`. Reads an active segment if the manifest does not record its end.
///
/// # Errors
/// The scan failed for a reason that is not specific to one segment.
pub(crate) fn topics(view: &View, listing: &StoreListing) -> Result<wire::Topics, OpsError> {
    let mut topics: Vec<wire::Topic> = Vec::new();
    for log in listing.logs.iter().filter(|log| !is_unfinished(&listing.state.policies, &log.id.topic)) {
        let topic = show(&log.id.topic);
        let range = log_of(view, log)?;
        match topics.last_mut().filter(|last| last.topic == topic) {
            Some(last) => last.ranges.push(range),
            None => {
                let policy = listing.state.policies.bindings.get(&log.id.topic).map(ToString::to_string);
                topics.push(wire::Topic { topic, policy, ranges: vec![range] });
            }
        }
    }
    Ok(wire::Topics { topics })
}

fn log_of(view: &View, log: &ListedLog) -> Result<wire::Log, OpsError> {
    let (mut segments, mut failed) = (Vec::new(), None);
    for segment in &log.segments {
        match per_segment(view.measure(segment))? {
            // A segment deleted since the manifest was read was the oldest, so omitting it matches a later listing.
            Ok(measured) => segments.extend(measured.as_ref().map(segment_of)),
            Err(error) => {
                failed = Some(format!("{error}; run `strandline verify` for details"));
                segments.push(segment_of(segment));
            }
        }
    }
    Ok(wire::Log {
        range: log.id.partition.get(),
        start: log.start.0,
        end: segments.last().map_or(log.start.0, |last| last.end),
        failed,
        fence: log.fence.map(|fence| fence.0),
        segments,
    })
}

fn segment_of(segment: &ListedSegment) -> wire::Segment {
    wire::Segment {
        name: directory_name(&segment.id).to_string(),
        seq: segment.id.seq.get(),
        state: state(segment.state).to_owned(),
        base: segment.base.0,
        end: segment.end.unwrap_or(segment.base).0,
        logical_bytes: segment.logical_bytes.unwrap_or_default(),
        file_bytes: segment.file_bytes,
        opened_at_ms: segment.opened_at_ms,
        sealed_at_ms: segment.sealed_at_ms,
    }
}

/// The state of tiered storage: from the process that serves the store, or else from `listing`.
pub(crate) fn tiers(
    globals: &Globals,
    listing: Option<&StoreListing>,
    topic: Option<&str>,
) -> Result<Option<wire::Tiers>, OpsError> {
    if listing.is_some_and(|listing| listing.state.remote.claim.is_none()) && Client::find(globals.root()?).is_none() {
        return Ok(None);
    }
    // An older server does not know the request, and has no bucket.
    let query =
        |client| StoreHandle::Socket(client).request(AdminRequest::Tiers { topic: topic.map(str::to_owned) }).ok();
    if let Some(tiers) = Client::find(globals.root()?).and_then(query) {
        return Ok(tiers);
    }
    let Some(StoreListing { state, .. }) = listing.filter(|listing| listing.state.remote.claim.is_some()) else {
        return Ok(None);
    };
    let defaults = LastRun::read(globals.root()?).map(|last| last.retention).unwrap_or_default();
    let status = TierStatus::of(state, &state.policies, defaults);
    Ok(Some(wire::Tiers::new(status, strandline_sweeper::clock::read().wall_ms).with_segments(state, topic)))
}

/// Whether the store has had topic keys.
pub(crate) fn has_keys(root: &std::path::Path) -> bool {
    root.join(strandline::layout::KEYS_DIRECTORY).exists()
}

/// Opens a view that uses the configured bucket and master key, if any. A plaintext store needs no valid settings.
pub(crate) fn view_of_records(globals: &Globals) -> Result<View, OpsError> {
    let settings = match globals.settings() {
        Err(error) if [crate::settings::BAD_REMOTE, BAD_KEY].contains(&error.code.as_str()) => return Err(error),
        // The invalid settings may name a key, so a missing-key error would be misleading.
        Err(error) if has_keys(globals.root()?) => return Err(error),
        settings => settings.ok(),
    };
    let (bucket, keys) = settings.map(|settings| (settings.bucket().cloned(), settings.key_file())).unwrap_or_default();
    let view = bucket.into_iter().fold(View::open(globals.root()?)?, View::with_bucket);
    Ok(view.decrypting(keys.as_ref().map(|file| file as _))?)
}
