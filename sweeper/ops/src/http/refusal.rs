//! HTTP error responses, which carry the same codes and messages as the CLI.

use crate::error::{Exit, OpsError};
use crate::wire::Refusal;
use axum::body::Body;
use axum::http::{HeaderValue, Response, StatusCode, header};
use axum::response::IntoResponse;
use serde::Serialize;
use std::time::Duration;

/// An error response with its HTTP status.
#[derive(Clone, Debug)]
pub(super) struct HttpError {
    status: StatusCode,
    body: Box<ErrorBody>,
    retry_after: Option<Duration>,
}

#[derive(Clone, Debug, Serialize)]
struct ErrorBody {
    #[serde(flatten)]
    refusal: Refusal,
    #[serde(flatten)]
    invalid: Option<InvalidField>,
}

#[derive(Clone, Debug, Serialize)]
struct InvalidField {
    field: String,
    /// What is wrong, without the field's name.
    reason: String,
}

impl HttpError {
    pub(super) fn new(status: StatusCode, error: &str, message: impl Into<String>) -> HttpError {
        HttpError::of(status, Refusal { error: error.to_owned(), message: message.into() })
    }

    fn of(status: StatusCode, refusal: Refusal) -> HttpError {
        HttpError { status, body: Box::new(ErrorBody { refusal, invalid: None }), retry_after: None }
    }

    /// Names the policy field that is invalid.
    pub(super) fn about_field(mut self, field: &str, reason: String) -> HttpError {
        self.body.invalid = Some(InvalidField { field: field.to_owned(), reason });
        self
    }

    /// Adds a `Retry-After` header.
    pub(super) fn retry_after(self, wait: Duration) -> HttpError {
        HttpError { retry_after: Some(wait), ..self }
    }
}

impl From<OpsError> for HttpError {
    /// Errors that the caller can fix map to 4xx. Common conditions get their conventional status.
    fn from(error: OpsError) -> HttpError {
        let status = match (error.code.as_str(), error.exit) {
            (code, _) if code.starts_with("no_such_") || code == "not_held" => StatusCode::NOT_FOUND,
            (
                "policy_in_use"
                | "unconfirmed_policy"
                | "host_keeps_bindings"
                | "policy_changed"
                | "taken"
                | "topic_exists"
                | "group_active"
                | "clock_held"
                | "seal_time_not_ahead"
                | "damaged",
                _,
            ) => StatusCode::CONFLICT,
            ("overloaded" | "busy" | "too_many_open" | "bindings_unavailable" | "closed", _) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            ("manifest" | "shard_gone", _) | (_, Exit::Failed) => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::BAD_REQUEST,
        };
        HttpError::of(status, error.refusal())
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response<Body> {
        let mut response = json(self.status, &self.body);
        if self.status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(wait) = self.retry_after {
            let seconds = wait.as_secs().saturating_add(1);
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        response
    }
}

/// Builds a JSON response.
pub(super) fn json(status: StatusCode, value: &impl Serialize) -> Response<Body> {
    match serde_json::to_vec(value) {
        Ok(body) => typed(status, "application/json", body),
        Err(_) => typed(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", "cannot serialize the response"),
    }
}

/// Builds a response with this content type. It must not be cached, because it describes the current state.
pub(crate) fn typed(status: StatusCode, kind: &'static str, body: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
