//! Maps HTTP routes to admin requests.

use super::body::read;
use super::guard::Caller;
use super::office::Office;
use super::parts::{Before, Behind, By, DryRun, Force, Named, Range};
use super::refusal::{Refused, json, typed};
use crate::ask::{Ask, Role};
use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::response::Response;
use axum::routing::{delete, get, post, put};
use serde::Deserialize;
use serde_json::json;
use strandline::Fields;

type Answer = Result<Response, Refused>;

/// Tells the page what its token is good for.
const ROLE_HEADER: &str = "strandline-role";

/// What a policy looks like, for whoever sent something else.
const DEFINED: &str = "`{\"fields\": {\"retention.max_age_ms\": 3600000}}`";

/// A policy, as it is put.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Defined {
    fields: Fields,
}

/// A binding, as it is put.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Bound {
    policy: String,
}

/// All that need to know who asks.
pub(super) fn all() -> Router<Office> {
    Router::new()
        .route("/overview", get(overview))
        .route("/metrics", get(metrics))
        .route(
            "/capabilities",
            get(|State(office): State<Office>, caller| async move { ask(&office, caller, Ask::Capabilities {}).await }),
        )
        .route(
            "/warnings",
            get(|State(office): State<Office>, caller| async move { ask(&office, caller, Ask::Warnings {}).await }),
        )
        .route(
            "/topics",
            get(|State(office): State<Office>, caller| async move { ask(&office, caller, Ask::Topics {}).await }),
        )
        .route("/topics/{topic}/segments", get(segments))
        .route("/topics/{topic}/explain", get(explain))
        .route("/topics/{topic}/trim", post(trim))
        .route("/topics/{topic}/policy", get(topic_policy).put(bind).delete(unbind))
        .route("/topics/{topic}/policy/preview", get(preview))
        .route(
            "/policies",
            get(|State(office): State<Office>, caller| async move { ask(&office, caller, Ask::Policies {}).await }),
        )
        .route("/policies/{name}", put(define).delete(delete_policy))
        .route("/global", put(set_global))
        .route("/sweep", get(passes).post(sweep))
        .route("/compact", post(compact))
        .route(
            "/orphans",
            get(|State(office): State<Office>, caller| async move { ask(&office, caller, Ask::Orphans {}).await }),
        )
        .route("/orphans/{uid}", delete(drop_orphan))
        .route("/orphans/{uid}/restore", post(restore))
        .route("/snapshots/{name}", put(take_snapshot))
        .route("/segments/{segment}/restamp", post(restamp))
        .route("/segments/{segment}/repair", post(repair))
        .route(
            "/clock/confirm",
            post(
                |State(office): State<Office>, caller| async move { ask(&office, caller, Ask::ConfirmClock {}).await },
            ),
        )
        .route(
            "/upgrade/finalize",
            post(|State(office): State<Office>, caller| async move { ask(&office, caller, Ask::Finalize {}).await }),
        )
        .method_not_allowed_fallback(another_method)
}

/// The one that only the socket has: what the command asks, as it stands.
pub(super) fn of_the_socket() -> Router<Office> {
    Router::new().route(crate::admin::ASK_ROUTE, post(asked))
}

async fn ask(office: &Office, Extension(caller): Extension<Caller>, ask: Ask) -> Answer {
    office.ask(&caller, ask).await
}

async fn asked(State(office): State<Office>, caller: Extension<Caller>, request: Request) -> Answer {
    let question = read(request, "a request such as `{\"ask\": \"topics\"}`").await?;
    ask(&office, caller, question).await
}

async fn overview(State(office): State<Office>, Extension(caller): Extension<Caller>) -> Answer {
    let mut response = typed(StatusCode::OK, "application/json", office.overview().await?);
    let role = HeaderValue::from_static(super::access::word_of(caller.role));
    response.headers_mut().insert(ROLE_HEADER, role);
    Ok(response)
}

async fn metrics(State(office): State<Office>) -> Answer {
    Ok(typed(StatusCode::OK, "text/plain; version=0.0.4", office.scrape().await?))
}

/// For whoever only wants to know whether to send somebody: no token, and nothing told but that.
pub(super) async fn health(State(office): State<Office>) -> Response {
    let is_well = office.is_well();
    let status = if is_well { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    json(status, &json!({ "is_well": is_well }))
}

async fn segments(State(office): State<Office>, Extension(caller): Extension<Caller>, Named(topic): Named) -> Answer {
    caller.check(Role::Reader)?;
    office.topic(topic).await
}

async fn explain(
    State(office): State<Office>,
    caller: Extension<Caller>,
    Named(topic): Named,
    Behind(Range { range }): Behind<Range>,
) -> Answer {
    ask(&office, caller, Ask::Explain { topic, range }).await
}

async fn trim(
    State(office): State<Office>,
    caller: Extension<Caller>,
    Named(topic): Named,
    Behind(words): Behind<Before>,
) -> Answer {
    let Before { range, before } = words;
    ask(&office, caller, Ask::Trim { topic, range, before }).await
}

async fn topic_policy(State(office): State<Office>, caller: Extension<Caller>, Named(topic): Named) -> Answer {
    ask(&office, caller, Ask::TopicPolicy { topic }).await
}

async fn preview(
    State(office): State<Office>,
    caller: Extension<Caller>,
    Named(topic): Named,
    Behind(By { policy }): Behind<By>,
) -> Answer {
    ask(&office, caller, Ask::PreviewPolicy { topic, policy }).await
}

async fn bind(
    State(office): State<Office>,
    caller: Extension<Caller>,
    Named(topic): Named,
    request: Request,
) -> Answer {
    caller.check(Role::Administrator)?;
    let Bound { policy } = read(request, "`{\"policy\": \"NAME\"}`").await?;
    ask(&office, caller, Ask::BindPolicy { topic, policy }).await
}

async fn unbind(State(office): State<Office>, caller: Extension<Caller>, Named(topic): Named) -> Answer {
    ask(&office, caller, Ask::UnbindPolicy { topic }).await
}

async fn define(
    State(office): State<Office>,
    caller: Extension<Caller>,
    Named(name): Named,
    request: Request,
) -> Answer {
    caller.check(Role::Administrator)?;
    let Defined { fields } = read(request, DEFINED).await?;
    ask(&office, caller, Ask::DefinePolicy { name, fields }).await
}

async fn set_global(State(office): State<Office>, caller: Extension<Caller>, request: Request) -> Answer {
    caller.check(Role::Administrator)?;
    let Defined { fields } = read(request, DEFINED).await?;
    ask(&office, caller, Ask::SetGlobal { fields }).await
}

async fn delete_policy(
    State(office): State<Office>,
    caller: Extension<Caller>,
    Named(name): Named,
    Behind(Force { force }): Behind<Force>,
) -> Answer {
    ask(&office, caller, Ask::DeletePolicy { name, force }).await
}

async fn passes(State(office): State<Office>) -> Answer {
    Ok(json(StatusCode::OK, &office.passes().await?))
}

async fn sweep(
    State(office): State<Office>,
    caller: Extension<Caller>,
    Behind(DryRun { dry_run }): Behind<DryRun>,
) -> Answer {
    ask(&office, caller, Ask::Sweep { dry_run }).await
}

async fn compact(
    State(office): State<Office>,
    caller: Extension<Caller>,
    Behind(DryRun { dry_run }): Behind<DryRun>,
) -> Answer {
    ask(&office, caller, Ask::Compact { dry_run }).await
}

async fn restore(State(office): State<Office>, caller: Extension<Caller>, Named(uid): Named) -> Answer {
    ask(&office, caller, Ask::RestoreOrphan { uid }).await
}

async fn drop_orphan(State(office): State<Office>, caller: Extension<Caller>, Named(uid): Named) -> Answer {
    ask(&office, caller, Ask::DropOrphan { uid }).await
}

async fn restamp(State(office): State<Office>, caller: Extension<Caller>, Named(segment): Named) -> Answer {
    ask(&office, caller, Ask::Restamp { segment }).await
}

async fn repair(State(office): State<Office>, caller: Extension<Caller>, Named(segment): Named) -> Answer {
    ask(&office, caller, Ask::Repair { segment }).await
}

async fn take_snapshot(State(office): State<Office>, caller: Extension<Caller>, Named(name): Named) -> Answer {
    ask(&office, caller, Ask::TakeSnapshot { name }).await
}

/// Whatever is asked for that is not there.
pub(super) async fn nothing_here(uri: Uri) -> Refused {
    let path: String = uri.path().chars().take(200).collect();
    Refused::new(StatusCode::NOT_FOUND, "no_such_route", format!("no route for {path}: see docs/reference/http.md"))
}

pub(super) async fn another_method(request: Request) -> Refused {
    let message = format!("method {} is not allowed on this route: see docs/reference/http.md", request.method());
    Refused::new(StatusCode::METHOD_NOT_ALLOWED, "no_such_method", message)
}
