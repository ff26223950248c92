//! Maps HTTP routes to admin requests.

use super::guard::Caller;
use super::office::Office;
use super::parts::{Before, By, DryRun, Empty, Force, Named, Params, Range, json_body, query};
use super::refusal::{Refused, json, typed};
use crate::ask::{Ask, Role};
use crate::dashboard::details;
use crate::desk::{Browse, OPERATION_ROUTE, Operation};
use axum::Router;
use axum::extract::{Extension, FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::response::Response;
use axum::routing::{delete, get, post, put};
use serde::Deserialize;
use serde_json::json;
use strandline::Fields;

type Answer = Result<Response, Refused>;

/// Reports the token's role to the dashboard.
const ROLE_HEADER: &str = "strandline-role";

/// An example policy body, for error messages.
const DEFINED: &str = "`{\"fields\": {\"retention.max_age_ms\": 3600000}}`";

/// The body that defines a policy.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Defined {
    fields: Fields,
}

/// The service together with the authenticated caller.
struct Session(Office, Caller);

impl FromRequestParts<Office> for Session {
    type Rejection = axum::extract::rejection::ExtensionRejection;

    async fn from_request_parts(parts: &mut Parts, office: &Office) -> Result<Session, Self::Rejection> {
        let Extension(caller) = Extension::from_request_parts(parts, office).await?;
        Ok(Session(office.clone(), caller))
    }
}

impl Session {
    async fn ask(self, ask: Ask) -> Answer {
        self.perform(Operation::Ask(ask)).await
    }

    async fn perform(self, operation: Operation) -> Answer {
        self.0.perform(self.1, operation).await
    }

    /// Reads the body of a request that only an administrator may send.
    async fn body<T: serde::de::DeserializeOwned>(&self, request: Request, expected: &str) -> Result<T, Refused> {
        self.1.check(Role::Administrator)?;
        json_body(request, expected).await
    }
}

/// The routes that require an authenticated caller.
pub(super) fn all() -> Router<Office> {
    let read = |ask: Ask| get(|session: Session| session.ask(ask));
    let change = |ask: Ask| |session: Session, _: Params<Empty>| session.ask(ask);
    let change_named =
        |ask: fn(String) -> Ask| move |session: Session, Named(name), _: Params<Empty>| session.ask(ask(name));
    let pass = |ask: fn(bool) -> Ask| move |session: Session, Params(DryRun { dry_run })| session.ask(ask(dry_run));
    let read_each = |ask: Ask| get(|session: Session| session.perform(Operation::OnEachDrive(ask)));
    let pass_each = |ask: fn(bool) -> Ask| {
        post(move |session: Session, Params(DryRun { dry_run })| session.perform(Operation::OnEachDrive(ask(dry_run))))
    };
    Router::new()
        .route("/drives", get(drives))
        .route("/drives/capabilities", read_each(Ask::Capabilities {}))
        .route("/drives/orphans", read_each(Ask::Orphans {}))
        .route("/drives/sweep", pass_each(|dry_run| Ask::Sweep { dry_run }))
        .route("/drives/compact", pass_each(|dry_run| Ask::Compact { dry_run }))
        .route("/overview", get(overview))
        .route("/overview/topic", get(topic_page))
        .route("/overview/group", get(group_page))
        .route("/records", get(records))
        .route("/metrics", get(metrics))
        .route("/capabilities", read(Ask::Capabilities {}))
        .route("/warnings", read(Ask::Warnings {}))
        .route("/topics", read(Ask::Topics {}))
        .route("/topics/{topic}", put(create_topic).delete(delete_topic))
        .route("/topics/{topic}/seal", post(seal))
        .route("/topics/{topic}/segments", get(segments))
        .route("/topics/{topic}/explain", get(explain))
        .route("/topics/{topic}/trim", post(trim))
        .route("/topics/{topic}/policy", get(topic_policy).put(bind).delete(unbind))
        .route("/topics/{topic}/policy/preview", get(preview))
        .route("/policies", read(Ask::Policies {}))
        .route("/policies/{name}", put(define).delete(delete_policy))
        .route("/global", put(set_global))
        .route("/sweep", get(passes).post(pass(|dry_run| Ask::Sweep { dry_run })))
        .route("/compact", post(pass(|dry_run| Ask::Compact { dry_run })))
        .route(
            "/config",
            get(async |session: Session| session.0.call(|desk| Ok(desk.running_settings().shown())).await),
        )
        .route("/consumers", get(async |session: Session| session.0.call(|desk| Ok(desk.consumers())).await))
        .route("/groups", get(async |session: Session| session.0.call(|desk| Ok(desk.groups(&desk.consumers()))).await))
        .route("/groups/reset", post(reset_offsets))
        .route("/orphans", read(Ask::Orphans {}))
        .route(
            "/orphans/confirm",
            get(async |session: Session| session.0.call(|desk| Ok(desk.on_braked_drive().braked())).await)
                .post(confirm_orphans),
        )
        .route("/orphans/{uid}", delete(change_named(|uid| Ask::DropOrphan { uid })))
        .route("/orphans/{uid}/restore", post(change_named(|uid| Ask::RestoreOrphan { uid })))
        .route("/snapshots/{name}", put(change_named(|name| Ask::TakeSnapshot { name })))
        .route("/segments/{segment}/restamp", post(change_named(|segment| Ask::Restamp { segment })))
        .route("/segments/{segment}/repair", post(change_named(|segment| Ask::Repair { segment })))
        .route("/clock/confirm", post(change(Ask::ConfirmClock {})))
        .route("/upgrade/finalize", post(change(Ask::Finalize {})))
        .method_not_allowed_fallback(another_method)
}

/// The CLI's routes, served only on the admin socket.
pub(super) fn of_the_socket() -> Router<Office> {
    Router::new().route(crate::admin::ASK_ROUTE, post(any_request)).route(OPERATION_ROUTE, post(any_operation))
}

async fn any_operation(session: Session, request: Request) -> Answer {
    let operation = session.body(request, "an operation of the CLI").await?;
    session.perform(operation).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewTopic {
    partitions: Option<u32>,
    policy: Option<String>,
}

async fn create_topic(session: Session, Named(topic): Named, Params(new): Params<NewTopic>) -> Answer {
    session.perform(Operation::CreateTopic { topic, partitions: new.partitions.unwrap_or(1), policy: new.policy }).await
}

async fn delete_topic(session: Session, Named(topic): Named, _: Params<Empty>) -> Answer {
    session.perform(Operation::DeleteTopic { topic }).await
}

async fn seal(session: Session, Named(topic): Named, Params(Range { range }): Params<Range>) -> Answer {
    session.perform(Operation::seal(topic, range)).await
}

async fn reset_offsets(session: Session, request: Request) -> Answer {
    let reset = json_body(request, "`{\"group\": \"NAME\", \"topic\": \"NAME\", \"to\": \"earliest\"}`").await?;
    session.perform(Operation::ResetOffsets(reset)).await
}

async fn any_request(session: Session, request: Request) -> Answer {
    let ask = session.body(request, "a request such as `{\"ask\": \"topics\"}`").await?;
    session.ask(ask).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Confirmation {
    digest: String,
}

async fn confirm_orphans(session: Session, request: Request) -> Answer {
    let Confirmation { digest } = session.body(request, "`{\"digest\": \"...\"}` from GET /orphans/confirm").await?;
    let Session(office, caller) = session;
    office.call(move |desk| desk.on_braked_drive().confirm_orphans(&digest, &caller.actor)).await
}

async fn drives(State(office): State<Office>) -> Answer {
    office.call(|desk| Ok(json!({ "drives": desk.node().drives() }))).await
}

async fn overview(State(office): State<Office>, Extension(caller): Extension<Caller>) -> Answer {
    let mut response = typed(StatusCode::OK, "application/json", office.overview().await?);
    let role = HeaderValue::from_static(super::access::word_of(caller.role));
    response.headers_mut().insert(ROLE_HEADER, role);
    Ok(response)
}

/// A topic or group name. It is a query parameter because a path cannot hold names such as `..`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Subject {
    name: String,
}

async fn topic_page(State(office): State<Office>, uri: Uri) -> Answer {
    let Subject { name } = query(&uri)?;
    office.call(move |desk| details::topic(desk, &name)).await
}

async fn group_page(State(office): State<Office>, uri: Uri) -> Answer {
    let Subject { name } = query(&uri)?;
    office.call(move |desk| details::group(desk, &name)).await
}

async fn records(Session(office, caller): Session, uri: Uri) -> Answer {
    caller.check(Role::Administrator)?;
    let request: Browse = query(&uri)?;
    office.call(move |desk| desk.browse(&request)).await
}

async fn metrics(State(office): State<Office>) -> Answer {
    Ok(typed(StatusCode::OK, "text/plain; version=0.0.4", office.scrape().await?))
}

/// Needs no token, so it reveals only codes and no names.
pub(super) async fn health(State(office): State<Office>) -> Response {
    let mut failures = office.failures();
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

async fn segments(State(office): State<Office>, Named(topic): Named) -> Answer {
    office.call(move |desk| desk.topic(&topic)).await
}

async fn explain(session: Session, Named(topic): Named, uri: Uri) -> Answer {
    let Range { range } = query(&uri)?;
    session.ask(Ask::Explain { topic, range: range.unwrap_or(0) }).await
}

async fn trim(session: Session, Named(topic): Named, Params(Before { range, before }): Params<Before>) -> Answer {
    session.ask(Ask::Trim { topic, range, before }).await
}

async fn topic_policy(session: Session, Named(topic): Named) -> Answer {
    session.ask(Ask::TopicPolicy { topic }).await
}

async fn preview(session: Session, Named(topic): Named, uri: Uri) -> Answer {
    let By { policy } = query(&uri)?;
    session.ask(Ask::PreviewPolicy { topic, policy }).await
}

async fn bind(session: Session, Named(topic): Named, mut request: Request) -> Answer {
    let Force { force } = query(&std::mem::take(request.uri_mut()))?;
    let By { policy } = session.body(request, "`{\"policy\": \"NAME\"}`").await?;
    if force {
        return session.perform(Operation::ForceBinding { topic, policy: Some(policy) }).await;
    }
    session.ask(Ask::BindPolicy { topic, policy }).await
}

async fn unbind(session: Session, Named(topic): Named, Params(Force { force }): Params<Force>) -> Answer {
    if force {
        return session.perform(Operation::ForceBinding { topic, policy: None }).await;
    }
    session.ask(Ask::UnbindPolicy { topic }).await
}

async fn define(session: Session, Named(name): Named, request: Request) -> Answer {
    let Defined { fields } = session.body(request, DEFINED).await?;
    session.ask(Ask::DefinePolicy { name, fields }).await
}

async fn set_global(session: Session, request: Request) -> Answer {
    let Defined { fields } = session.body(request, DEFINED).await?;
    session.ask(Ask::SetGlobal { fields }).await
}

async fn delete_policy(session: Session, Named(name): Named, Params(Force { force }): Params<Force>) -> Answer {
    session.ask(Ask::DeletePolicy { name, force }).await
}

async fn passes(State(office): State<Office>) -> Answer {
    office.call(|desk| Ok(crate::dashboard::passes::of(desk))).await
}

pub(super) async fn nothing_here(uri: Uri) -> Refused {
    let path: String = uri.path().chars().take(200).collect();
    Refused::new(StatusCode::NOT_FOUND, "no_such_route", format!("no route for {path}: see docs/reference/http.md"))
}

pub(super) async fn another_method(request: Request) -> Refused {
    let message = format!("method {} is not allowed on this route: see docs/reference/http.md", request.method());
    Refused::new(StatusCode::METHOD_NOT_ALLOWED, "no_such_method", message)
}
