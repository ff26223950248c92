//! Extractors for path, query and body parameters that reject bad input in the API's error format.

use super::refusal::Refused;
use axum::extract::{FromRequestParts, Path, Query};
use axum::http::StatusCode;
use axum::http::request::Parts;
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// The name in a path: of a topic, a policy, a segment, an orphan. It never becomes a path of the file system.
pub(super) struct Named(pub(super) String);

impl<S: Send + Sync> FromRequestParts<S> for Named {
    type Rejection = Refused;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Named, Refused> {
        let Path(name) = Path::<String>::from_request_parts(parts, state).await.map_err(|error| {
            let message = format!(
                "invalid name in {} ({error}): write non-UTF-8 bytes as \\xHH, percent-encoded",
                parts.uri.path()
            );
            Refused::new(StatusCode::BAD_REQUEST, "bad_name", message)
        })?;
        Ok(Named(name))
    }
}

/// What stands behind the question mark.
pub(super) struct Behind<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Behind<T> {
    type Rejection = Refused;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Behind<T>, Refused> {
        let query = Query::<T>::try_from_uri(&parts.uri);
        let Query(words) = query.map_err(|error| {
            let message = format!(
                "{:?} behind the question mark: {error}; docs/HTTP.md lists what each route takes",
                parts.uri.query().unwrap_or("")
            );
            Refused::new(StatusCode::BAD_REQUEST, "bad_query", message)
        })?;
        Ok(Behind(words))
    }
}

/// Whether a policy goes although topics are bound to it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Force {
    #[serde(default)]
    pub(super) force: bool,
}

/// Whether a pass only tells what it would do.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DryRun {
    #[serde(default)]
    pub(super) dry_run: bool,
}

/// By which policy.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct By {
    pub(super) policy: String,
}

/// Which log of a topic.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Range {
    #[serde(default)]
    pub(super) range: u32,
}

/// Up to where a log is given up.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Before {
    #[serde(default)]
    pub(super) range: u32,
    pub(super) before: u64,
}
