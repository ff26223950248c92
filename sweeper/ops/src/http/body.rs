//! Reads request bodies within size and time limits.

use super::refusal::Refused;
use axum::body::{Body, to_bytes};
use axum::http::{StatusCode, header};
use serde::de::DeserializeOwned;
use std::time::Duration;

/// The most bytes of a body. The largest policy that is taken has some 6 KiB.
pub(super) const BODY_BYTES_MAX: usize = 64 << 10;

/// How long a body may take.
const BODY_WAIT: Duration = Duration::from_secs(10);

/// What a request says in its body.
pub(super) async fn read<T: DeserializeOwned>(request: axum::extract::Request, wants: &str) -> Result<T, Refused> {
    let (parts, body) = request.into_parts();
    let stated = parts.headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    if stated.is_some_and(|length| length > BODY_BYTES_MAX as u64) {
        return Err(too_large());
    }
    let bytes = whole(body).await?;
    serde_json::from_slice(&bytes).map_err(|error| {
        Refused::new(
            StatusCode::BAD_REQUEST,
            "bad_body",
            format!("the body is not what this route takes ({error}): send {wants}"),
        )
    })
}

async fn whole(body: Body) -> Result<axum::body::Bytes, Refused> {
    let read = tokio::time::timeout(BODY_WAIT, to_bytes(body, BODY_BYTES_MAX)).await;
    let late = || {
        Refused::new(
            StatusCode::REQUEST_TIMEOUT,
            "slow_body",
            format!("the request body did not arrive within {BODY_WAIT:?}"),
        )
    };
    // One that breaks off is answered as one that is too large: nobody is left to hear it.
    read.map_err(|_| late())?.map_err(|_| too_large())
}

fn too_large() -> Refused {
    let message = format!("the request body exceeds {BODY_BYTES_MAX} bytes");
    Refused::new(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", message)
}
