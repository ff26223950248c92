//! Makes an existing store the owner of a prefix: its own after a restore from a snapshot, or an empty one.

use super::objects::Listing;
use super::owner::{Owner, invalid};
use super::prefix::{claim_of, owns_prefix};
use super::publisher::CatalogPublisher;
use super::report::TierError;
use super::restore::{read_owner, retry};
use super::upload::restart;
use crate::count::count;
use std::time::{Duration, Instant};
use strandline::Store;
use strandline::format::remote_edit::{Claim, RemoteEdit};
use strandline::id::{SegmentId, StoreId};
use strandline::manifest::state::{SegmentRecord, State};
use strandline::pending::{block_on, block_until};
use strandline::remote::{Bucket, RemoteError};

/// A start waits no longer for its bucket.
const ROLLBACK_CHECK_MAX: Duration = Duration::from_secs(5);

/// Makes a store that was restored from a snapshot the owner of its prefix. No sweeper may be running on it.
///
/// # Errors
/// The bucket is unavailable, belongs to another store, or has records that this one lacks.
pub fn take_over(store: &Store) -> Result<(), TierError> {
    take_over_covered(store, Some(&store.tiers().state().wait()?.1))
}

/// Like [`take_over`], but discards the segments that were uploaded after the snapshot.
///
/// # Errors
/// The bucket is unavailable or belongs to another store.
pub fn take_over_discarding(store: &Store) -> Result<(), TierError> {
    take_over_covered(store, None)
}

/// Whether [`take_over`] would succeed for a store with this manifest, or without one [`take_over_discarding`].
///
/// # Errors
/// As [`take_over`].
pub fn check_take_over(bucket: &dyn Bucket, store: StoreId, state: Option<&State>) -> Result<(), RemoteError> {
    block_on(retry(async || replaceable_owner(bucket, store, state).await)).map(drop)
}

/// Makes an older copy of a drive the owner of its prefix again, if it has lost that. `term` is the owner epoch that
/// the drive had. Unless it `discards`, this fails if the bucket has newer records or a restore has taken it over.
pub(crate) fn regain_prefix(store: &Store, term: u16, discards: bool) -> Result<(), TierError> {
    let Some(bucket) = store.config().bucket() else { return Ok(()) };
    let why = match block_on(owns_prefix(store))? {
        Some(false) if discards => return take_over_discarding(store),
        Some(false) if block_on(read_owner(&**bucket))?.term == term => return take_over(store),
        Some(false) => "a restore has taken it over: use that copy, or add --discard-newer",
        None if !discards && block_on(claim_of(store))?.is_some() => {
            "it lacks this drive's owner object: mount the bucket, or add --discard-newer if it is lost"
        }
        _ => return Ok(()),
    };
    Err(invalid(&**bucket, why).into())
}

/// Whether the prefix of a retired drive has been erased, so that a backup of it needs [`take_over_erased`].
///
/// # Errors
/// The bucket is unavailable, or the backup with this manifest lacks segments that were erased.
pub fn is_erased(bucket: &dyn Bucket, state: &State) -> Result<bool, RemoteError> {
    if block_on(Owner::read(bucket))?.is_some() {
        return Ok(false);
    }
    let Some((segment, _)) = state.records().find(|(_, record)| record.is_remote()) else { return Ok(true) };
    let why = format!(
        "its drive was retired, and evicted segment {segment} is no longer there: restore from the bucket's URL instead"
    );
    Err(invalid(bucket, why))
}

/// Makes a restored store the owner of its erased prefix, which last had the owner epoch `term`.
///
/// # Errors
/// As [`move_to_bucket`].
pub fn take_over_erased(store: &Store, term: u16) -> Result<(), TierError> {
    let claim = block_on(claim_of(store))?.unwrap_or_default();
    // A node that has retired the drive would erase the prefix again under the same epoch.
    let term = claim.term.max(term).saturating_add(1);
    store.tiers().commit([RemoteEdit::Claim(Claim { term, ..claim })]).wait()?;
    move_to_bucket(store).map(drop)
}

/// Takes a prefix over, unless it has records that `successor` lacks. That may combine the manifests of several drives.
///
/// # Errors
/// As [`take_over`].
pub fn take_over_covered(store: &Store, successor: Option<&State>) -> Result<(), TierError> {
    let bucket = &**store.config().bucket().ok_or(TierError::NoBucket)?;
    let claim = block_on(retry(async || replaceable_owner(bucket, store.id(), successor).await?.seize(bucket).await))?;
    Ok(store.tiers().commit([RemoteEdit::Claim(claim)]).wait()?)
}

/// Reads the owner object. Fails if the bucket's catalog lists records that the manifest `successor` lacks.
async fn replaceable_owner(
    bucket: &dyn Bucket,
    store: StoreId,
    successor: Option<&State>,
) -> Result<Owner, RemoteError> {
    let owner = read_owner(bucket).await?;
    if owner.store != store.0 {
        return Err(invalid(bucket, format_args!("it belongs to store {}, not {store}", StoreId(owner.store))));
    }
    let Some(state) = successor else { return Ok(owner) };
    let Some(lacking) = describe_lacking(&owner.read_catalog(bucket).await?, state) else { return Ok(owner) };
    let why =
        format!("taking over would drop {lacking}: restore from the bucket's URL instead, or add --discard-newer");
    Err(invalid(bucket, why))
}

/// Describes the records of a catalog that the manifest `state` lacks, if there are any.
fn describe_lacking(catalog: &State, state: &State) -> Option<String> {
    // A copy has its own consumer offsets.
    let own = [crate::internal::BACKUP_TOPIC, crate::internal::OFFSETS_TOPIC].map(crate::internal::topic);
    let lacking = catalog
        .records()
        .filter(|(segment, record)| !own.contains(&segment.log.topic) && !covers(state, segment, record));
    let lost = Vec::from_iter(lacking.filter_map(|(segment, record)| Some((segment.log, record.offsets()?))));
    let (log, first) = lost.first()?;
    Some(format!(
        "{} in {} that this copy lacks, the first in {log} at offset {}",
        count(lost.iter().map(|(_, offsets)| offsets.end.since(offsets.start)).sum(), "record"),
        count(lost.len() as u64, "uploaded segment"),
        first.start
    ))
}

/// If the store was replaced by an older copy of itself, describes the records that it has uploaded since. A bucket that
/// fails or hangs proves nothing, and must not keep the store from starting.
pub(crate) fn find_rollback(store: &Store) -> Option<String> {
    let bucket = &**store.config().bucket()?;
    let find = async {
        let claim = claim_of(store).await.ok()?.unwrap_or_default();
        let owner = Owner::read(bucket).await.ok()??;
        // A restore that takes the prefix over raises the epoch.
        let is_same_owner = (owner.store, owner.term) == (store.id().0, claim.term) && !claim.is_read_only;
        if !is_same_owner || claim.tokens.contains(&owner.token) {
            return None;
        }
        describe_lacking(&owner.read_catalog(bucket).await.ok()?, &store.tiers().state().await.ok()?.1)
    };
    block_until(find, Instant::now().checked_add(ROLLBACK_CHECK_MAX))?
}

/// Whether `state` has a published segment's records, or had deleted them.
fn covers(state: &State, segment: &SegmentId, published: &SegmentRecord) -> bool {
    let end = |record: &SegmentRecord| record.offsets().map(|offsets| offsets.end);
    let opened_ms = |record: &SegmentRecord| record.opening().map(|opening| opening.opened_at_ms);
    match (state.logs.get(&segment.log), state.record(segment)) {
        // The objects of an evicted segment are deleted once it has been rewritten.
        (_, Some(own)) if own.is_remote() => own.objects() == published.objects(),
        // Compaction merges segments, so their boundaries need not match.
        (Some(log), _) if state.policies.cleanup(&segment.log.topic).compacts() => {
            end(published) <= Some(log.sealed_end())
        }
        (_, Some(own)) => own.opening() == published.opening() && end(own) >= end(published),
        (Some(log), None) => {
            end(published) <= Some(log.start)
                && opened_ms(published) <= log.segments.values().next().and_then(opened_ms)
        }
        (None, None) => false,
    }
}

/// Makes a store the owner of a newly configured prefix that has no owner yet, and returns how many segments it will
/// upload there again. The objects of evicted segments must have been copied. No sweeper may be running on it.
///
/// # Errors
/// The bucket is unavailable, has an owner, or lacks evicted segments.
pub fn move_to_bucket(store: &Store) -> Result<u64, TierError> {
    let bucket = &**store.config().bucket().ok_or(TierError::NoBucket)?;
    let tiers = store.tiers();
    block_on(async {
        let (id, state) = tiers.state().await?;
        if let Some(owner) = Owner::read(bucket).await? {
            let whose = if owner.store == id.0 { "this store or a copy of it" } else { "another store" };
            return Err(invalid(bucket, format_args!("it belongs to {whose} already; nothing was changed")).into());
        }
        let missing = Vec::from_iter(Listing::of(bucket, &state, &state).await?.missing(&state));
        if let Some((segment, _)) = missing.iter().find(|(_, record)| record.is_remote()) {
            let why = format!(
                "it lacks evicted segment {segment}: copy segments/ from the old prefix first, or trim the log"
            );
            return Err(invalid(bucket, why).into());
        }
        restart(&tiers, &missing).await?;
        let mut publisher = CatalogPublisher::default();
        let draft = publisher.draft(
            tiers.state().await?.1,
            &state.policies,
            store.policies().default_retention(),
            &Default::default(),
        );
        publisher.publish(&tiers, bucket, id, draft, None).await?;
        Ok(missing.len() as u64)
    })
}
