//! Checks of a bucket and repairs from it, outside of passes.

use super::objects::{self, Listing};
use super::owner::{CATALOG_DIRECTORY, Owner};
use super::report::TierError;
use futures_util::TryStreamExt;
use strandline::format::object::{OWNER_KEY, Objects};
use strandline::id::{SegmentId, StoreId};
use strandline::manifest::state::{SegmentRecord, State};
use strandline::pending::block_on;
use strandline::remote::{Bucket, RemoteError};
use strandline::view::{ListedKey, StoreListing};
use strandline::{Store, Topic};

/// Checks without writing that a bucket can be reached and, given a store's manifest, that it is that store's.
///
/// # Errors
/// The bucket is unavailable, or the store does not own the prefix.
pub fn check(bucket: &dyn Bucket, manifest: Option<&StoreListing>) -> Result<(), RemoteError> {
    block_on(async {
        bucket.list(CATALOG_DIRECTORY).try_next().await?;
        let Some(listing) = manifest else { return Ok(()) };
        Owner::verify(bucket, listing.store, &listing.state).await.map(drop)
    })
}

/// The result of [`check_catalog`].
#[derive(Debug, Default)]
pub struct CatalogProblems {
    /// The keys of objects that are missing or corrupt.
    pub damaged: Vec<String>,
    /// Topics with a key that only the catalog has.
    pub lost_keys: Vec<Topic>,
}

/// The catalog and its damaged pages, if the prefix belongs to this store or to a copy of it.
async fn read_catalog(bucket: &dyn Bucket, store: StoreId) -> Result<Option<(State, Vec<String>)>, RemoteError> {
    loop {
        let Some(owner) = Owner::read(bucket).await?.filter(|owner| owner.store == store.0) else { return Ok(None) };
        let (catalog, damaged) = owner.salvage_catalog(bucket).await?;
        // A running store may have replaced those pages meanwhile.
        if damaged.is_empty()
            || Owner::read(bucket).await?.is_some_and(|now| now.catalog.iter().any(|key| damaged.contains(key)))
        {
            return Ok(Some((catalog, Vec::from_iter(damaged))));
        }
    }
}

/// Compares the catalog with a store's manifest and topic keys.
///
/// # Errors
/// A request failed.
pub fn check_catalog(
    bucket: &dyn Bucket,
    listing: &StoreListing,
    keys: &[ListedKey],
) -> Result<CatalogProblems, RemoteError> {
    let Some((catalog, damaged)) = block_on(read_catalog(bucket, listing.store))? else {
        let has_uploads = listing.state.records().any(|(_, record)| record.tier.location.is_uploaded());
        return Ok(CatalogProblems {
            damaged: Vec::from_iter(has_uploads.then(|| OWNER_KEY.to_owned())),
            lost_keys: Vec::new(),
        });
    };
    let absent = catalog.keys.iter().filter(|listed| keys.iter().all(|key| key.id != listed.wrapped.id));
    let lost_keys = absent
        .map(|key| key.topic.clone())
        .filter(|topic| listing.state.shares_segment_with(&catalog, topic))
        .collect();
    Ok(CatalogProblems { damaged, lost_keys })
}

/// Downloads and verifies an uploaded segment.
///
/// # Errors
/// A request failed.
pub fn is_copy_intact(bucket: &dyn Bucket, record: &SegmentRecord) -> Result<bool, RemoteError> {
    block_on(objects::is_intact(bucket, record))
}

/// The uploaded segments that lack an object.
///
/// # Errors
/// The listing failed.
pub fn missing_segments<'a>(
    bucket: &dyn Bucket,
    state: &'a State,
) -> Result<Vec<(SegmentId, &'a SegmentRecord)>, RemoteError> {
    Ok(block_on(Listing::of(bucket, state, state))?.missing(state).collect())
}

/// Restores lost topic key files from the bucket's catalog, as a sweeper's first pass does, and returns their topics.
///
/// # Errors
/// The bucket is unavailable, or a key cannot be stored.
pub fn restore_keys(store: &Store) -> Result<Vec<Topic>, TierError> {
    let bucket = &**store.config().bucket().ok_or(TierError::NoBucket)?;
    let (id, _) = store.tiers().state().wait()?;
    let (catalog, _) = block_on(read_catalog(bucket, id))?.unwrap_or_default();
    Ok(block_on(store.tiers().restore_keys(&catalog))?)
}

/// The cataloged objects that a rewritten segment is about to replace, if the catalog can be read.
#[must_use]
pub fn published_predecessor(store: &Store, segment: &SegmentId) -> Option<Objects> {
    let bucket = &**store.config().bucket()?;
    let (id, state) = store.tiers().state().wait().ok()?;
    state.record(segment).filter(|record| record.generation.0 > 0)?;
    let (catalog, _) = block_on(read_catalog(bucket, id)).ok()??;
    super::heal::predecessor(segment, &state, &catalog)
}
