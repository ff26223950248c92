//! Serves the dashboard as a single document, so that its content security policy can forbid all other resources.

use crate::http::typed;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use sha2::{Digest, Sha256};
use std::sync::LazyLock;

const FRAME: &str = include_str!("../../assets/dashboard.html");
const STYLE: &str = include_str!("../../assets/dashboard.css");
const SCRIPT: &str = concat!(
    include_str!("../../assets/dashboard.js"),
    include_str!("../../assets/editor.js"),
    include_str!("../../assets/pages.js")
);

struct Page {
    text: String,
    policy: HeaderValue,
}

static PAGE: LazyLock<Page> = LazyLock::new(|| {
    let hash = |text: &str| BASE64_STANDARD.encode(Sha256::digest(text.as_bytes()));
    // The hashes stop the browser from running any other script, such as one injected through a topic name.
    let policy = format!(
        "default-src 'none'; connect-src 'self'; img-src data:; script-src 'sha256-{}'; style-src 'sha256-{}'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        hash(SCRIPT),
        hash(STYLE)
    );
    let policy = HeaderValue::from_str(&policy).unwrap_or(HeaderValue::from_static("default-src 'none'"));
    Page { text: FRAME.replace("{{style}}", STYLE).replace("{{script}}", SCRIPT), policy }
});

/// Serves the dashboard page. It contains no store data; fetching that requires a token.
pub async fn page() -> Response {
    let mut response = typed(StatusCode::OK, "text/html; charset=utf-8", PAGE.text.as_str());
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, PAGE.policy.clone());
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    response
}
