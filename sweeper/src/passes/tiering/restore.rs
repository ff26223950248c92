//! Rebuilds a store from its bucket.

use super::owner::{CATALOG_DIRECTORY, Owner, invalid};
use super::report::TierError;
use futures_util::TryStreamExt;
use strandline::format::remote_edit::Claim;
use strandline::id::StoreId;
use strandline::manifest::state::{Stage, State};
use strandline::pending::block_on;
use strandline::remote::{Bucket, RemoteError, RemoteErrorKind};
use strandline::{Config, OpenError};

/// How often [`retry`] tries. A running owner may publish a new catalog during an attempt, which then fails.
const ATTEMPTS: usize = 8;

/// What a restored store may do with the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreMode {
    /// It becomes the owner. The previous one can no longer upload, evict or delete.
    TakeOver,
    /// It only reads. Its logs are fenced, and the owner's retention still deletes segments.
    ReadOnly,
}

/// Creates a store in an empty directory from the catalog in the bucket of `options`. No segment is downloaded.
/// [Raft logs](strandline::Policies::is_raft) are fenced, so that they refuse to open.
///
/// # Errors
/// The directory is not empty, or the bucket is unavailable or holds no store.
pub fn restore(options: Config, mode: RestoreMode) -> Result<(), TierError> {
    check_restore(options.clone())?;
    let config = options.check().map_err(OpenError::from)?;
    let bucket = config.bucket().ok_or(TierError::NoBucket)?;
    strandline::create_from_state(&config, || Ok(block_on(restored_state(&**bucket, mode))?))
}

/// Checks that the bucket's catalog can be read and that a configured master key fits. Returns its store's ID.
///
/// # Errors
/// The bucket is unavailable or holds no store, or the master key is another.
pub fn check_restore(options: Config) -> Result<StoreId, TierError> {
    let config = options.check().map_err(OpenError::from)?;
    let bucket = config.bucket().ok_or(TierError::NoBucket)?;
    let (store, state) = block_on(restored_state(&**bucket, RestoreMode::ReadOnly))?;
    strandline::check_master_keys(&config, state)?;
    Ok(store)
}

pub(super) async fn read_owner(bucket: &dyn Bucket) -> Result<Owner, RemoteError> {
    let Some(owner) = Owner::read(bucket).await? else {
        bucket.list(CATALOG_DIRECTORY).try_next().await?; // Fails if the bucket itself is missing.
        return Err(invalid(bucket, "there is no store at this prefix; use the lost store's remote.url"));
    };
    Ok(owner)
}

pub(super) async fn retry<T>(attempt: impl AsyncFn() -> Result<T, RemoteError>) -> Result<T, RemoteError> {
    for _ in 1..ATTEMPTS {
        match attempt().await {
            Err(error) if matches!(error.kind, RemoteErrorKind::Conflict | RemoteErrorKind::NotFound) => {}
            result => return result,
        }
    }
    attempt().await
}

/// The manifest of a restored store.
///
/// # Errors
/// As [`restore`].
pub async fn restored_state(bucket: &dyn Bucket, mode: RestoreMode) -> Result<(StoreId, State), RemoteError> {
    retry(async || {
        let owner = read_owner(bucket).await?;
        let mut state = owner.read_catalog(bucket).await?;
        let is_read_only = mode == RestoreMode::ReadOnly;
        state.remote.claim = Some(match is_read_only {
            true => Claim { tokens: [0; 2], is_read_only, ..owner.claim(bucket) },
            false => owner.seize(bucket).await?,
        });
        for log in state.logs.values_mut().map(std::sync::Arc::make_mut) {
            log.begin_restored_epoch();
            // Only records below the high watermark are uploaded, but the catalog may have an earlier value of it.
            log.replica.high_watermark = log.replica.high_watermark.and(Some(log.sealed_end()));
        }
        // A Raft node must not rejoin without its latest votes and entries.
        for (_, log) in state.logs.iter_mut().filter(|(id, _)| is_read_only || state.policies.is_raft(&id.topic)) {
            let log = std::sync::Arc::make_mut(log);
            log.fence = Some(match log.segments.values().next_back().map(|last| last.stage) {
                Some(Stage::Sealed { closing, .. }) => closing.end,
                _ => log.start,
            });
        }
        Ok((StoreId(owner.store), state))
    })
    .await
}
