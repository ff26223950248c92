//! Operations on a store's whole key prefix in the bucket. A node has one prefix per drive.

use super::owner::{CATALOG_DIRECTORY, Owner, is_page_key};
use super::report::TierError;
use futures_util::{StreamExt, TryStreamExt};
use strandline::format::object::{OWNER_KEY, SEGMENTS_DIRECTORY, parse_key};
use strandline::format::remote_edit::Claim;
use strandline::remote::{Bucket, RemoteError};
use strandline::{LogId, OperationError, Store};

const KEYS_PER_REQUEST: usize = 1_000;

pub(crate) async fn claim_of(store: &Store) -> Result<Option<Claim>, OperationError> {
    let any = LogId { topic: crate::internal::topic(crate::internal::OFFSETS_TOPIC), partition: Default::default() };
    Ok(store.tiers().state_of(Some(any)).await?.1.remote.claim)
}

/// Whether the store owns its prefix. `None` before it has claimed it, and false if it only reads it or has lost it.
pub(crate) async fn owns_prefix(store: &Store) -> Result<Option<bool>, TierError> {
    let bucket = store.config().bucket().ok_or(TierError::NoBucket)?;
    let (claim, owner) = (claim_of(store).await?, Owner::read(&**bucket).await?);
    Ok(match (claim, owner) {
        (Some(claim), _) if claim.is_read_only => Some(false),
        (claim, Some(owner)) => Some(claim.is_some_and(|claim| claim.tokens.contains(&owner.token))),
        (_, None) => None,
    })
}

/// The store that a prefix belongs to.
pub(crate) async fn owner_of(bucket: &dyn Bucket) -> Result<Option<u128>, RemoteError> {
    Ok(Owner::read(bucket).await?.map(|owner| owner.store))
}

/// Deletes the objects of a retired store, unless a restore has taken them over since its owner epoch `term`. It is
/// safe to cancel and retry.
pub(crate) async fn erase_prefix(bucket: &dyn Bucket, store: u128, term: u16) -> Result<(), RemoteError> {
    let Some(owner) = Owner::read(bucket).await? else { return Ok(()) };
    if (owner.store, owner.term) != (store, term) {
        tracing::warn!(
            url = bucket.url(),
            "the objects of a retired drive stay, since another store has taken them over"
        );
        return Ok(());
    }
    for directory in [CATALOG_DIRECTORY, SEGMENTS_DIRECTORY] {
        let mut listed = bucket.list(directory).chunks(KEYS_PER_REQUEST).map(Result::<Vec<_>, _>::from_iter);
        while let Some(objects) = listed.try_next().await? {
            let keys = objects.into_iter().map(|object| object.key);
            bucket.delete(keys.filter(|key| is_page_key(key) || parse_key(key).is_some()).collect()).await?;
        }
    }
    // Delete the owner object last, since it shows a retry that objects remain.
    bucket.delete(vec![OWNER_KEY.to_owned()]).await
}
