//! Serves the dashboard as a single document, so that its content security policy can forbid all other resources.

use crate::http::typed;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use sha2::{Digest, Sha256};
use std::sync::LazyLock;

const FRAME: &str = include_str!("../../assets/dashboard/page.html");
const STYLE: &str = include_str!("../../assets/dashboard/page.css");
/// The files share one scope. The last one starts the page.
const SCRIPT: &str = concat!(
    "\"use strict\";\n",
    include_str!("../../assets/dashboard/format.js"),
    include_str!("../../assets/dashboard/elements.js"),
    include_str!("../../assets/dashboard/session.js"),
    include_str!("../../assets/dashboard/feed.js"),
    include_str!("../../assets/dashboard/status.js"),
    include_str!("../../assets/dashboard/charts.js"),
    include_str!("../../assets/dashboard/overview.js"),
    include_str!("../../assets/dashboard/topics.js"),
    include_str!("../../assets/dashboard/topic.js"),
    include_str!("../../assets/dashboard/groups.js"),
    include_str!("../../assets/dashboard/storage.js"),
    include_str!("../../assets/dashboard/policies.js"),
    include_str!("../../assets/dashboard/dialog.js"),
    include_str!("../../assets/dashboard/editor.js"),
    include_str!("../../assets/dashboard/binding.js"),
    include_str!("../../assets/dashboard/audit.js"),
    include_str!("../../assets/dashboard/pages.js"),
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
