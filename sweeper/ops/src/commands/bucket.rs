//! `move-bucket`, and the checks of a bucket that other commands report.

use super::restore::bucket_of;
use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::print::print;
use crate::store_handle::StoreHandle;
use crate::text::{count, escaped};
use crate::topic_text::show;
use crate::wire::Done;
use std::collections::BTreeSet;
use std::path::Path;
use strandline::layout::directory_name;
use strandline::manifest::state::State;
use strandline::policy::DefaultRetention;
use strandline::remote::{Bucket, Location, RemoteErrorKind};
use strandline::view::View;
use strandline_sweeper::node::{ATOMIC_TOPIC, BACKUP_TOPIC, OFFSETS_TOPIC, STATE_TOPIC};
use strandline_sweeper::tiering::{self, CatalogProblems, TierError};

/// Converts an error, distinguishing a prefix that rejects the change from one that is unreachable.
pub(super) fn refusal(error: impl Into<TierError>) -> OpsError {
    match error.into() {
        TierError::Remote(error) if error.kind == RemoteErrorKind::Invalid => {
            OpsError::new(Exit::Refused, "remote", error.message)
        }
        error => error.into(),
    }
}

pub(super) fn move_bucket(globals: &Globals) -> Result<Exit, OpsError> {
    let bucket = bucket_of(&globals.settings()?, "move-bucket")?;
    let handle = StoreHandle::open_for_writing(globals)?;
    let StoreHandle::Local(service) = &handle else {
        return Err(OpsError::new(Exit::Refused, "running", "the store is running: stop it first"));
    };
    let segments = count(tiering::move_to_bucket(&service.store).map_err(refusal)?, "segment");
    let url = escaped(bucket.url());
    let done =
        format!("the store now owns {url}, and uploads {segments} again when it runs. The old prefix is unchanged");
    print(globals, &Done { done, unaudited: None })?;
    handle.close().map(|()| Exit::Well)
}

fn check_catalog(bucket: &dyn Bucket, view: &View) -> Result<CatalogProblems, OpsError> {
    Ok(tiering::check_catalog(bucket, &view.read()?, &view.keys()?.keys).map_err(TierError::from)?)
}

fn describe_keys(catalog: &CatalogProblems) -> impl Iterator<Item = String> {
    catalog
        .lost_keys
        .iter()
        .map(|topic| format!("a key of topic {} is only in the bucket: `repair --apply` restores it", show(topic)))
}

/// Describes the topic keys that only the catalog has.
pub(super) fn lost_keys(bucket: &dyn Bucket, root: &Path) -> Result<Vec<String>, OpsError> {
    Ok(describe_keys(&check_catalog(bucket, &View::open(root)?)?).collect())
}

/// Describes what is wrong with the catalog, and with the objects of segments that are also local.
pub(super) fn problems(bucket: &dyn Bucket, root: &Path, topics: &[String]) -> Result<Vec<String>, OpsError> {
    let view = View::open(root)?;
    let catalog = check_catalog(bucket, &view)?;
    let pages =
        catalog.damaged.iter().map(|key| format!("the bucket's {key} is missing or corrupt, so a restore would fail"));
    let mut problems = Vec::from_iter(pages.chain(describe_keys(&catalog)));
    let mut damaged = BTreeSet::new();
    for (segment, record) in view.read()?.state.records().filter(|(_, record)| record.tier.location == Location::Both) {
        let is_wanted =
            topics.is_empty() || topics.iter().any(|name| crate::service::canonical(name) == show(&segment.log.topic));
        if is_wanted && !tiering::is_copy_intact(bucket, record).map_err(TierError::from)? {
            damaged.insert(record.uid);
        }
    }
    // A running store may have deleted some of them meanwhile.
    for (segment, _) in view.read()?.state.records().filter(|(_, record)| damaged.contains(&record.uid)) {
        let name = directory_name(&segment);
        problems.push(format!(
            "{name}: its copy in the bucket is missing or corrupt; the store uploads it again before evicting it"
        ));
    }
    Ok(problems)
}

/// Describes the segments of a restored store that the bucket no longer has.
pub(super) fn missing(bucket: &dyn Bucket, state: &State) -> Vec<String> {
    let missing = match tiering::missing_segments(bucket, state) {
        Ok(missing) => missing,
        Err(error) => return vec![format!("cannot check that the bucket has all segments: {error}")],
    };
    let lines = missing.into_iter().filter_map(|(segment, record)| {
        let std::ops::Range { start, end } = record.offsets()?;
        Some(format!("{}: offsets {start} to {end} are missing from the bucket", directory_name(&segment)))
    });
    lines.collect()
}

/// Describes the topics that a catalog has no usable records of.
pub(super) fn omitted(state: &State, defaults: DefaultRetention) -> Vec<String> {
    let uploaded =
        BTreeSet::from_iter(state.logs.iter().filter(|(_, log)| !log.segments.is_empty()).map(|(id, _)| &id.topic));
    let lines = BTreeSet::from_iter(state.logs.keys().map(|id| &id.topic)).into_iter().filter_map(|topic| {
        let is_backup = |topic: &&strandline::Topic| show(topic) == BACKUP_TOPIC;
        let why = if is_backup(&topic)
            || [STATE_TOPIC, ATOMIC_TOPIC].contains(&&*show(topic))
            || (show(topic) == OFFSETS_TOPIC
                && uploaded.iter().any(is_backup)
                && state.remote.claim.as_ref().is_none_or(|claim| !claim.is_read_only))
        {
            return None;
        } else if state.policies.is_raft(topic) {
            "it is a Raft log, which will refuse to open; add the node under a new ID"
        } else if !state.policies.tiering(topic, defaults).is_enabled && !state.policies.is_copied(topic, defaults) {
            "its uploads were turned off"
        } else if !uploaded.contains(topic) {
            "it exists but is empty: none of its segments had been uploaded, or all had expired"
        } else {
            return None;
        };
        Some(format!("topic {}: {why}", show(topic)))
    });
    lines.collect()
}
