//! Maps HTTP routes to admin requests.

use super::api::HttpApi;
use super::guard::Caller;
use super::parts::{DryRun, NoParams, Params, PartitionParam, PathName, TrimParams, json_body, query};
use super::refusal::{HttpError, json, typed};
use crate::request::{AdminRequest, Role};
use crate::service::{AuditQuery, Browse};
use axum::Router;
use axum::extract::{Extension, FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use axum::routing::{delete, get, post, put};
use serde::Deserialize;
use serde_json::json;

pub(super) type ApiResult = Result<Response, HttpError>;

/// The service together with the authenticated caller.
pub(super) struct Session(pub(super) HttpApi, pub(super) Caller);

impl FromRequestParts<HttpApi> for Session {
    type Rejection = axum::extract::rejection::ExtensionRejection;

    async fn from_request_parts(parts: &mut Parts, api: &HttpApi) -> Result<Session, Self::Rejection> {
        let Extension(caller) = Extension::from_request_parts(parts, api).await?;
        Ok(Session(api.clone(), caller))
    }
}

impl Session {
    pub(super) async fn execute(self, request: AdminRequest) -> ApiResult {
        self.0.execute(self.1, request).await
    }

    /// Reads the body of a request that only an administrator may send.
    pub(super) async fn body<T: serde::de::DeserializeOwned>(
        &self,
        request: Request,
        expected: &str,
    ) -> Result<T, HttpError> {
        self.1.check(Role::Administrator)?;
        json_body(request, expected).await
    }
}

/// The routes that require an authenticated caller.
pub(super) fn all() -> Router<HttpApi> {
    let read = |request: AdminRequest| get(|session: Session| session.execute(request));
    let change = |request: AdminRequest| |session: Session, _: Params<NoParams>| session.execute(request);
    let change_named = |build: fn(String) -> AdminRequest| {
        move |session: Session, PathName(name), _: Params<NoParams>| session.execute(build(name))
    };
    let pass = |build: fn(bool) -> AdminRequest| {
        move |session: Session, Params(DryRun { dry_run })| session.execute(build(dry_run))
    };
    let replication = async |session: Session| session.0.call(|service| Ok(service.node().replication_status()?)).await;
    drive_routes()
        .merge(super::dashboard_routes::all())
        .merge(super::policy_routes::all())
        .route("/audit", get(audit))
        .route("/records", get(records))
        .route("/metrics", get(metrics))
        .route("/capabilities", read(AdminRequest::Capabilities {}))
        .route("/warnings", read(AdminRequest::Warnings {}))
        .route("/topics", read(AdminRequest::Topics {}))
        .route("/topics/{topic}", put(create_topic).delete(delete_topic))
        .route("/topics/{topic}/seal", post(seal))
        .route("/topics/{topic}/segments", get(segments))
        .route("/topics/{topic}/explain", get(explain))
        .route("/topics/{topic}/trim", post(trim))
        .route("/sweep", get(passes).post(pass(|dry_run| AdminRequest::Sweep { dry_run })))
        .route("/compact", post(pass(|dry_run| AdminRequest::Compact { dry_run })))
        .route(
            "/config",
            get(async |session: Session| session.0.call(|service| Ok(service.running_settings().shown())).await),
        )
        .route("/replication", get(replication))
        .route("/consumers", get(async |session: Session| session.0.call(|service| service.all_consumers()).await))
        .route(
            "/groups",
            get(async |session: Session| session.0.call(|service| Ok(service.groups(&service.all_consumers()?))).await),
        )
        .route("/queues", get(async |session: Session| session.0.call(|service| service.queues()).await))
        .route("/groups/reset", post(reset_offsets))
        .route("/orphans", read(AdminRequest::Orphans {}))
        .route(
            "/orphans/confirm",
            get(async |session: Session| {
                session.0.call(|service| Ok(service.on_unconfirmed_drive().unconfirmed_orphans())).await
            })
            .post(confirm_orphans),
        )
        .route("/orphans/{uid}", delete(change_named(|uid| AdminRequest::DropOrphan { uid })))
        .route("/orphans/{uid}/restore", post(change_named(|uid| AdminRequest::RestoreOrphan { uid })))
        .route("/snapshots/{name}", put(change_named(|name| AdminRequest::TakeSnapshot { name })))
        .route("/segments/{segment}/restamp", post(change_named(|segment| AdminRequest::Restamp { segment })))
        .route("/segments/{segment}/repair", post(change_named(|segment| AdminRequest::Repair { segment })))
        .route("/clock/confirm", post(change(AdminRequest::ConfirmClock {})))
        .route("/upgrade/finalize", post(change(AdminRequest::Finalize {})))
        .method_not_allowed_fallback(method_not_allowed)
}

/// The routes that cover each drive of a node.
fn drive_routes() -> Router<HttpApi> {
    let read_each =
        |request: AdminRequest| get(|session: Session| session.execute(AdminRequest::OnEachDrive(Box::new(request))));
    let pass_each = |build: fn(bool) -> AdminRequest| {
        post(move |session: Session, Params(DryRun { dry_run })| {
            session.execute(AdminRequest::OnEachDrive(Box::new(build(dry_run))))
        })
    };
    Router::new()
        .route("/drives", get(drives))
        .route("/drives/capabilities", read_each(AdminRequest::Capabilities {}))
        .route("/drives/orphans", read_each(AdminRequest::Orphans {}))
        .route("/drives/sweep", pass_each(|dry_run| AdminRequest::Sweep { dry_run }))
        .route("/drives/compact", pass_each(|dry_run| AdminRequest::Compact { dry_run }))
}

/// The CLI's route, served only on the admin socket.
pub(super) fn socket_only() -> Router<HttpApi> {
    Router::new().route(crate::admin::REQUEST_ROUTE, post(any_request))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewTopic {
    partitions: Option<u32>,
    policy: Option<String>,
}

async fn create_topic(session: Session, PathName(topic): PathName, Params(new): Params<NewTopic>) -> ApiResult {
    session
        .execute(AdminRequest::CreateTopic { topic, partitions: new.partitions.unwrap_or(1), policy: new.policy })
        .await
}

async fn delete_topic(session: Session, PathName(topic): PathName, _: Params<NoParams>) -> ApiResult {
    session.execute(AdminRequest::DeleteTopic { topic }).await
}

async fn seal(
    session: Session,
    PathName(topic): PathName,
    Params(PartitionParam { range }): Params<PartitionParam>,
) -> ApiResult {
    session.execute(AdminRequest::Seal { topic, range }).await
}

async fn reset_offsets(session: Session, request: Request) -> ApiResult {
    let reset = json_body(request, "`{\"group\": \"NAME\", \"topic\": \"NAME\", \"to\": \"earliest\"}`").await?;
    session.execute(AdminRequest::ResetOffsets(reset)).await
}

async fn any_request(session: Session, request: Request) -> ApiResult {
    let parsed = session.body(request, "a request such as `{\"ask\": \"topics\"}`").await?;
    session.execute(parsed).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Confirmation {
    digest: String,
}

async fn confirm_orphans(session: Session, request: Request) -> ApiResult {
    let Confirmation { digest } = session.body(request, "`{\"digest\": \"...\"}` from GET /orphans/confirm").await?;
    let Session(api, caller) = session;
    api.call(move |service| service.on_unconfirmed_drive().confirm_orphans(&digest, &caller.actor)).await
}

async fn drives(State(api): State<HttpApi>) -> ApiResult {
    api.call(|service| Ok(json!({ "drives": service.node().drives() }))).await
}

async fn records(Session(api, caller): Session, uri: Uri) -> ApiResult {
    caller.check(Role::Administrator)?;
    let request: Browse = query(&uri)?;
    api.call(move |service| service.browse(&request)).await
}

async fn audit(Session(api, caller): Session, uri: Uri) -> ApiResult {
    caller.check(Role::Administrator)?;
    let request: AuditQuery = query(&uri)?;
    api.call(move |service| Ok(service.audit(&request))).await
}

async fn metrics(State(api): State<HttpApi>) -> ApiResult {
    Ok(typed(StatusCode::OK, "text/plain; version=0.0.4", api.scrape().await?))
}

/// Needs no token, so it reveals only codes and no names.
pub(super) async fn health(State(api): State<HttpApi>) -> Response {
    let mut failures = api.failures();
    let mut seen = std::collections::BTreeSet::new();
    failures.retain(|problem| seen.insert(problem.code));
    let reasons = Vec::from_iter(failures.iter().filter(|problem| problem.is_critical()).map(|problem| problem.code));
    let others = Vec::from_iter(failures.iter().filter(|problem| !problem.is_critical()).map(|problem| problem.code));
    let status = if reasons.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let mut body = json!({ "is_well": reasons.is_empty() });
    for (field, codes) in
        [("reasons", reasons), ("problems", others)].into_iter().filter(|(_, codes)| !codes.is_empty())
    {
        body[field] = json!(codes);
    }
    json(status, &body)
}

async fn segments(State(api): State<HttpApi>, PathName(topic): PathName) -> ApiResult {
    api.call(move |service| service.topic(&topic)).await
}

async fn explain(session: Session, PathName(topic): PathName, uri: Uri) -> ApiResult {
    let PartitionParam { range } = query(&uri)?;
    session.execute(AdminRequest::Explain { topic, range: range.unwrap_or(0) }).await
}

async fn trim(
    session: Session,
    PathName(topic): PathName,
    Params(TrimParams { range, before }): Params<TrimParams>,
) -> ApiResult {
    session.execute(AdminRequest::Trim { topic, range, before }).await
}

async fn passes(State(api): State<HttpApi>) -> ApiResult {
    api.call(|service| Ok(crate::dashboard::passes::of(service))).await
}

pub(super) async fn not_found(uri: Uri) -> HttpError {
    let path: String = uri.path().chars().take(200).collect();
    HttpError::new(StatusCode::NOT_FOUND, "no_such_route", format!("no route for {path}: see docs/reference/http.md"))
}

pub(super) async fn method_not_allowed(request: Request) -> HttpError {
    let message = format!("method {} is not allowed on this route: see docs/reference/http.md", request.method());
    HttpError::new(StatusCode::METHOD_NOT_ALLOWED, "no_such_method", message)
}
