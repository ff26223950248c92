//! Rebuilds a store from its bucket, and moves a prefix to another owner.

use super::owner::{Owner, invalid};
use super::report::TierError;
use futures_util::TryStreamExt;
use strandline::format::remote_entry::{Claim, RemoteEntry};
use strandline::id::StoreId;
use strandline::manifest::state::{Stage, State};
use strandline::pending::block_on;
use strandline::remote::{Bucket, RemoteError, RemoteErrorKind};
use strandline::{OpenError, Options, Store};

/// A running owner may publish between the read and the write.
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
///
/// # Errors
/// The directory is not empty, or the bucket is unavailable or holds no store.
pub fn restore(options: Options, mode: RestoreMode) -> Result<(), TierError> {
    let config = options.check().map_err(OpenError::from)?;
    let bucket = config.bucket().ok_or(TierError::NoBucket)?;
    // Before the directory is created and the owner is fenced.
    let (_, state) = block_on(restored_state(&**bucket, RestoreMode::ReadOnly))?;
    strandline::check_master_keys(&config, state)?;
    strandline::create_from_state(&config, || Ok(block_on(restored_state(&**bucket, mode))?))
}

async fn read_owner(bucket: &dyn Bucket) -> Result<Owner, RemoteError> {
    let Some(owner) = Owner::read(bucket).await? else {
        bucket.list("catalog").try_next().await?; // Tells a missing bucket from an empty prefix.
        return Err(invalid(bucket, "there is no store at this prefix; use the lost store's remote.url"));
    };
    Ok(owner)
}

async fn retry<T>(attempt: impl AsyncFn() -> Result<T, RemoteError>) -> Result<T, RemoteError> {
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
        if mode == RestoreMode::TakeOver {
            state.remote.claim = Some(owner.seize(bucket).await?);
            return Ok((StoreId(owner.store), state));
        }
        state.remote.claim =
            Some(Claim { url: bucket.url().to_owned(), term: owner.term, tokens: [0; 2], is_read_only: true });
        for log in state.logs.values_mut() {
            log.fence = Some(match log.segments.values().next_back().map(|last| last.stage) {
                Some(Stage::Sealed { closing, .. }) => closing.end,
                _ => log.start,
            });
        }
        Ok((StoreId(owner.store), state))
    })
    .await
}

/// Makes a store that was restored from a snapshot the owner of its prefix. Segments that were uploaded after the
/// snapshot become leftovers. No sweeper may be running on it.
///
/// # Errors
/// The bucket is unavailable or belongs to another store.
pub fn take_over(store: &Store) -> Result<(), TierError> {
    let (bucket, tiers) = (&**store.config().bucket().ok_or(TierError::NoBucket)?, store.tiers());
    let (id, _) = tiers.state().wait()?;
    let claim = block_on(retry(async || match read_owner(bucket).await? {
        owner if owner.store == id.0 => owner.seize(bucket).await,
        owner => Err(invalid(bucket, format_args!("it belongs to store {}, not {id}", StoreId(owner.store)))),
    }))?;
    Ok(tiers.commit([RemoteEntry::Claim(claim)]).wait()?)
}

/// Checks without writing that a bucket can be reached and, given a store's manifest, that it is that store's.
///
/// # Errors
/// What is wrong.
pub fn check(bucket: &dyn Bucket, manifest: Option<&strandline::view::Picture>) -> Result<(), RemoteError> {
    block_on(async {
        bucket.list("catalog").try_next().await?;
        let Some(picture) = manifest else { return Ok(()) };
        Owner::verify(bucket, picture.store, &picture.state).await.map(drop)
    })
}
