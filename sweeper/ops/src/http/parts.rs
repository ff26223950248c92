//! Extractors for path, query and body parameters that reject bad input in the API's error format.

use super::body;
use super::refusal::HttpError;
use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use strandline::Fields;

/// A topic, policy, segment or orphan name from the URL path. It is never used as a file system path.
pub(super) struct PathName(pub(super) String);

impl<S: Send + Sync> FromRequestParts<S> for PathName {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<PathName, HttpError> {
        let Path(name) = Path::<String>::from_request_parts(parts, state).await.map_err(|error| {
            let message = format!(
                "invalid name in {} ({error}): write non-UTF-8 bytes as \\xHH, percent-encoded",
                parts.uri.path()
            );
            HttpError::new(StatusCode::BAD_REQUEST, "bad_name", message)
        })?;
        Ok(PathName(name))
    }
}

/// Parameters from the query string and an optional JSON body.
///
/// Every mutating route takes this or calls [`json_body`], even if it has no parameters. Otherwise input that was meant
/// to limit the request, such as `dry_run`, would be ignored.
pub(super) struct Params<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Params<T> {
    type Rejection = HttpError;

    async fn from_request(request: Request, _: &S) -> Result<Params<T>, HttpError> {
        let uri = request.uri().clone();
        let bytes = body::read(request).await?;
        match bytes.trim_ascii() {
            b"" | b"null" => query(&uri).map(Params),
            bytes => merge(query(&uri)?, bytes).map(Params),
        }
    }
}

fn merge<T: DeserializeOwned>(query: Vec<(String, String)>, body: &[u8]) -> Result<T, HttpError> {
    let conflict = |name: &str| bad_body(format!("conflicting values for parameter `{name}`"));
    // Unlike a map, `Fields` preserves duplicate keys.
    let mut seen = std::collections::HashMap::new();
    let fields: Fields = parse(body, "a JSON object")?;
    for (name, value) in fields.iter() {
        if *seen.entry(name).or_insert(value) != value {
            return Err(conflict(name));
        }
    }
    let mut merged: Map<String, Value> = parse(body, "a JSON object")?;
    for (name, text) in query {
        let scalar = text.parse::<bool>().map(Value::from).or_else(|_| text.parse::<u64>().map(Value::from));
        let value = scalar.unwrap_or(Value::String(text));
        if *merged.entry(&name).or_insert(value.clone()) != value {
            return Err(conflict(&name));
        }
    }
    let merged = Value::Object(merged);
    T::deserialize(&merged).map_err(|error| bad_body(format!("invalid parameters {merged}: {error}")))
}

/// Parses a required JSON body and rejects any query parameter. `expected` describes the body in errors.
pub(super) async fn json_body<T: DeserializeOwned>(request: Request, expected: &str) -> Result<T, HttpError> {
    let uri = request.uri().clone();
    let bytes = body::read(request).await?;
    query::<NoParams>(&uri)?;
    parse(&bytes, expected)
}

/// Parses the query string alone, for read-only routes.
pub(super) fn query<T: DeserializeOwned>(uri: &Uri) -> Result<T, HttpError> {
    Query::try_from_uri(uri).map(|Query(params)| params).map_err(|error| {
        let message = format!("invalid query {:?}: {error}; see docs/reference/http.md", uri.query().unwrap_or(""));
        HttpError::new(StatusCode::BAD_REQUEST, "bad_query", message)
    })
}

fn parse<T: DeserializeOwned>(bytes: &[u8], expected: &str) -> Result<T, HttpError> {
    // serde would take an array for a struct's fields in order.
    if !bytes.trim_ascii_start().starts_with(b"{") {
        return Err(bad_body(format!("the request body is not a JSON object: send {expected}")));
    }
    serde_json::from_slice(bytes).map_err(|error| bad_body(format!("invalid request body ({error}): send {expected}")))
}

fn bad_body(message: String) -> HttpError {
    HttpError::new(StatusCode::BAD_REQUEST, "bad_body", message)
}

/// The parameters of a route that takes none.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NoParams {}

/// Overrides a safety check, such as that against deleting a policy with bound topics.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Force {
    #[serde(default)]
    pub(super) force: bool,
}

/// Makes a pass report what it would do without changing anything.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DryRun {
    #[serde(default)]
    pub(super) dry_run: bool,
}

/// Selects a policy.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PolicyParam {
    pub(super) policy: String,
}

/// Selects a partition.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PartitionParam {
    pub(super) range: Option<u32>,
}

/// The partition to trim and the first offset to keep.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TrimParams {
    pub(super) range: Option<u32>,
    pub(super) before: u64,
}
