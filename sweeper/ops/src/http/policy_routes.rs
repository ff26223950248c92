//! The routes that read, preview and change policies and bindings.

use super::HttpApi;
use super::parts::{Force, Params, PathName, PolicyParam, json_body, query};
use super::routes::{ApiResult, Session};
use super::typed_fields::{check_fields, with_typed};
use crate::request::AdminRequest;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::Uri;
use axum::routing::{get, post, put};
use serde::Deserialize;
use strandline::Fields;

/// An example policy body, for error messages.
const POLICY_EXAMPLE: &str = "`{\"fields\": {\"retention.max_age_ms\": 3600000}}`";

/// The body that sets the global values.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PolicyBody {
    fields: Fields,
}

/// The body that defines or previews a named policy.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DefinitionBody {
    fields: Fields,
    /// Further fields, spelled as on the command line.
    #[serde(default)]
    typed: Fields,
    /// The stored version on which the fields are based.
    version: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BindingBody {
    policy: String,
    /// The version that the preview returned.
    version: Option<String>,
}

/// The policy must be given, and is `null` for none.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ProposedBinding {
    #[serde(deserialize_with = "Option::deserialize")]
    policy: Option<String>,
}

/// The parameters that delete a policy or a binding.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Removal {
    #[serde(default)]
    force: bool,
    version: Option<String>,
}

pub(super) fn all() -> Router<HttpApi> {
    Router::new()
        .route("/topics/{topic}/policy", get(topic_policy).put(bind).delete(unbind))
        .route("/topics/{topic}/policy/preview", get(preview).post(preview_binding))
        .route("/policies", get(|session: Session| session.execute(AdminRequest::Policies {})))
        .route("/policies/{name}", get(stored_policy).put(define).delete(delete_policy))
        .route("/policies/{name}/preview", post(preview_definition))
        .route("/global", put(set_global))
}

async fn topic_policy(session: Session, PathName(topic): PathName) -> ApiResult {
    session.execute(AdminRequest::TopicPolicy { topic }).await
}

async fn preview(session: Session, PathName(topic): PathName, uri: Uri) -> ApiResult {
    let PolicyParam { policy } = query(&uri)?;
    session.execute(AdminRequest::PreviewPolicy { topic, policy }).await
}

async fn preview_binding(State(api): State<HttpApi>, PathName(topic): PathName, request: Request) -> ApiResult {
    let ProposedBinding { policy } = json_body(request, "`{\"policy\": \"NAME\"}` or `{\"policy\": null}`").await?;
    api.call(move |service| service.preview_binding(&topic, policy.as_deref())).await
}

async fn bind(session: Session, PathName(topic): PathName, mut request: Request) -> ApiResult {
    let Force { force } = query(&std::mem::take(request.uri_mut()))?;
    let BindingBody { policy, version } = session.body(request, "`{\"policy\": \"NAME\"}`").await?;
    let Session(api, caller) = session;
    api.change(caller, move |service, actor| service.bind(&topic, Some(&policy), version.as_deref(), force, actor))
        .await
}

async fn unbind(
    Session(api, caller): Session,
    PathName(topic): PathName,
    Params(removal): Params<Removal>,
) -> ApiResult {
    let Removal { force, version } = removal;
    api.change(caller, move |service, actor| service.bind(&topic, None, version.as_deref(), force, actor)).await
}

async fn stored_policy(State(api): State<HttpApi>, PathName(name): PathName) -> ApiResult {
    api.call(move |service| service.stored_policy(&name)).await
}

async fn preview_definition(State(api): State<HttpApi>, PathName(name): PathName, request: Request) -> ApiResult {
    let DefinitionBody { fields, typed, version } = json_body(request, POLICY_EXAMPLE).await?;
    let fields = with_typed(fields, &typed)?;
    let fields = api.run_blocking(move |service| check_fields(service, &fields).map(|()| fields)).await??;
    api.call(move |service| service.preview_definition(&name, &fields, version.as_deref())).await
}

async fn define(session: Session, PathName(name): PathName, mut request: Request) -> ApiResult {
    let Force { force } = query(&std::mem::take(request.uri_mut()))?;
    let DefinitionBody { fields, typed, version } = session.body(request, POLICY_EXAMPLE).await?;
    let fields = with_typed(fields, &typed)?;
    let request = match version {
        Some(version) => AdminRequest::ReplacePolicy { name, fields, version, force },
        None => AdminRequest::DefinePolicy { name, fields, force },
    };
    session.execute(request).await
}

async fn set_global(session: Session, mut request: Request) -> ApiResult {
    let Force { force } = query(&std::mem::take(request.uri_mut()))?;
    let PolicyBody { fields } = session.body(request, POLICY_EXAMPLE).await?;
    session.execute(AdminRequest::SetGlobal { fields, force }).await
}

async fn delete_policy(
    Session(api, caller): Session,
    PathName(name): PathName,
    Params(removal): Params<Removal>,
) -> ApiResult {
    let Removal { force, version } = removal;
    api.change(caller, move |service, actor| service.delete_policy(&name, version.as_deref(), force, actor)).await
}
