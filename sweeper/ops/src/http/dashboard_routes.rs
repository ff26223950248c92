//! The routes that the dashboard polls.

use super::HttpApi;
use super::access::role_name;
use super::parts::query;
use super::refusal::typed;
use super::routes::{ApiResult, Session};
use crate::dashboard::details;
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::routing::get;
use serde::Deserialize;

/// Reports the token's role to the dashboard.
const ROLE_HEADER: &str = "strandline-role";

pub(super) fn all() -> Router<HttpApi> {
    Router::new()
        .route("/overview", get(overview))
        .route("/overview/topic", get(topic_page))
        .route("/overview/group", get(group_page))
        .route("/overview/groups", get(groups_page))
}

/// While the store hangs, the cached overview is all there is. Its `Age` keeps the page from taking it for current.
async fn overview(Session(api, caller): Session) -> ApiResult {
    let (body, age) = api.overview().await?;
    let mut response = typed(StatusCode::OK, "application/json", body);
    response.headers_mut().insert(ROLE_HEADER, HeaderValue::from_static(role_name(caller.role)));
    response.headers_mut().insert(header::AGE, age.as_secs().into());
    Ok(response)
}

/// A topic or group name. It is a query parameter because a path cannot hold names such as `..`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Subject {
    name: String,
}

async fn topic_page(State(api): State<HttpApi>, uri: Uri) -> ApiResult {
    let Subject { name } = query(&uri)?;
    api.call(move |service| details::topic(service, &name)).await
}

async fn group_page(State(api): State<HttpApi>, uri: Uri) -> ApiResult {
    let Subject { name } = query(&uri)?;
    api.call(move |service| details::group(service, &name)).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Filter {
    #[serde(default)]
    filter: String,
}

async fn groups_page(State(api): State<HttpApi>, uri: Uri) -> ApiResult {
    let Filter { filter } = query(&uri)?;
    api.call(move |service| Ok(details::groups(service, &filter))).await
}
