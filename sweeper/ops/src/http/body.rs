//! Reads request bodies within size and time limits.

use super::refusal::HttpError;
use axum::body::{Bytes, to_bytes};
use axum::extract::Request;
use axum::http::{StatusCode, header};
use std::time::Duration;

/// The maximum body size. The largest valid policy is about 6 KiB.
pub(super) const BODY_BYTES_MAX: usize = 64 << 10;

/// The timeout for reading a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads the whole body of a request.
pub(super) async fn read(request: Request) -> Result<Bytes, HttpError> {
    let (parts, body) = request.into_parts();
    let stated = parts.headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    if stated.is_some_and(|length| length > BODY_BYTES_MAX as u64) {
        return Err(too_large());
    }
    let read = tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, BODY_BYTES_MAX)).await;
    let late = || {
        HttpError::new(
            StatusCode::REQUEST_TIMEOUT,
            "slow_body",
            format!("the request body did not arrive within {BODY_TIMEOUT:?}"),
        )
    };
    // An aborted body is also reported as too large. The client has disconnected and will not see the response.
    read.map_err(|_| late())?.map_err(|_| too_large())
}

fn too_large() -> HttpError {
    let message = format!("the request body exceeds {BODY_BYTES_MAX} bytes");
    HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", message)
}
