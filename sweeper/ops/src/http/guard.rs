//! Authentication middleware for every route that reads or changes the store.

use super::access::{Tokens, role_name};
use super::refusal::HttpError;
use crate::admin::ACTOR_HEADER;
use crate::request::Role;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use std::sync::Arc;
use std::time::Instant;

/// The maximum length of the actor header, in bytes.
const ACTOR_BYTES_MAX: usize = 255;

/// An authenticated caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// Name recorded in the audit log.
    pub actor: String,
    /// Permission level.
    pub role: Role,
}

impl Caller {
    /// Fails unless the caller has at least the role `needs`.
    pub(super) fn check(&self, needs: Role) -> Result<(), HttpError> {
        if self.role >= needs {
            return Ok(());
        }
        let (has, needs) = (role_name(self.role), role_name(needs));
        let message = format!("token {} has the {has} role; this request requires {needs}", self.actor);
        Err(HttpError::new(StatusCode::FORBIDDEN, "not_allowed", message))
    }
}

/// Admits a request that has a valid token and is within its rate limit.
pub(super) async fn by_token(
    State(access): State<Arc<Tokens>>,
    mut request: Request,
    next: Next,
) -> Result<Response, HttpError> {
    let token = bearer(request.headers());
    let holder = token.and_then(|token| access.holder_of(token)).ok_or_else(|| {
        let message = "missing or unknown token: send `Authorization: Bearer TOKEN`; `strandline serve --new-token NAME` creates one";
        HttpError::new(StatusCode::UNAUTHORIZED, "no_token", message)
    })?;
    holder.charge(Instant::now()).map_err(|wait| {
        let message = format!("rate limit exceeded for token {}: retry in {} ms", holder.name, wait.as_millis() + 1);
        HttpError::new(StatusCode::TOO_MANY_REQUESTS, "budget_spent", message).retry_after(wait)
    })?;
    let caller = Caller { actor: holder.name.clone(), role: holder.role };
    request.extensions_mut().insert(caller);
    Ok(next.run(request).await)
}

/// Treats every client of the admin socket as an administrator. The actor header supplies its name.
pub(super) async fn by_socket(mut request: Request, next: Next) -> Response {
    let named = request.headers().get(ACTOR_HEADER).and_then(|actor| actor.to_str().ok());
    let actor =
        named.filter(|actor| !actor.is_empty() && actor.len() <= ACTOR_BYTES_MAX).unwrap_or("socket").to_owned();
    request.extensions_mut().insert(Caller { actor, role: Role::Administrator });
    next.run(request).await
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
}
