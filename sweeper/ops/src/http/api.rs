//! The routers and their shared state. An application mounts them, or `strandline serve` serves them.

use super::access::{Access, Token, Tokens};
use super::guard::{self, Caller};
use super::refusal::{HttpError, json};
use super::routes;
use super::scrape::Scrape;
use crate::dashboard::{Overview, page};
use crate::request::{AdminRequest, Effect, Role};
use crate::service::AdminService;
use crate::wire::Done;
use axum::Router;
use axum::body::Bytes;
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::{from_fn, from_fn_with_state, map_response};
use axum::response::Response;
use axum::routing::get;
use std::sync::Arc;
use std::time::Duration;
use strandline_sweeper::node::{Drive, Problem};
use tokio::sync::Semaphore;

/// The limit on concurrent requests. Each occupies a thread, and some add load to the store.
const CONCURRENT_MAX: usize = 8;

/// How long a request waits for a permit.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Names the drive of a response that covers only one of several.
const DRIVE_HEADER: axum::http::HeaderName = axum::http::HeaderName::from_static("strandline-drive");

/// Differs after each start, so that a client whose token is refused can tell a restart from a revocation.
const INSTANCE_HEADER: &str = "strandline-instance";

/// The HTTP service for one store. Cheap to clone.
#[derive(Clone, Debug)]
pub struct HttpApi(Arc<ApiState>, Arc<AdminService>);

#[derive(Debug)]
struct ApiState {
    access: Arc<Tokens>,
    instance: HeaderValue,
    permits: Arc<Semaphore>,
    overview: Overview,
    scrape: Scrape,
}

impl HttpApi {
    /// Creates the service and starts sampling commit latency.
    ///
    /// # Errors
    /// The sampling thread could not be started, or the system has no random numbers.
    pub fn open(service: AdminService, access: Access) -> std::io::Result<HttpApi> {
        let application = service.application.clone();
        let pulse =
            Arc::new(service.node().pulse(service.sampling_interval, move || application.as_ref()?.bytes_out())?);
        let (overview, scrape) = (Overview::new(pulse.clone()), Scrape::new(pulse));
        let permits = Arc::new(Semaphore::new(CONCURRENT_MAX));
        let instance = HeaderValue::from_str(Token::random()?.reveal()).map_err(std::io::Error::other)?;
        Ok(HttpApi(
            Arc::new(ApiState { access: Arc::new(Tokens::new(access)), instance, permits, overview, scrape }),
            Arc::new(service),
        ))
    }

    /// The service for the socket of one drive.
    pub(super) fn on(&self, drive: &Drive) -> HttpApi {
        HttpApi(self.0.clone(), Arc::new(self.1.on(drive)))
    }

    /// Replaces the set of accepted tokens.
    pub fn take_tokens(&self, access: Access) {
        self.0.access.replace(access);
    }

    /// Returns the token-authenticated API and the dashboard. Mount it under any prefix with `nest_service`, which also
    /// matches a trailing slash.
    pub fn router(&self) -> Router {
        let guarded = routes::all().layer(from_fn_with_state(self.0.access.clone(), guard::by_token));
        let open = Router::new().route("/", get(page)).route("/health", get(routes::health));
        let open = open.method_not_allowed_fallback(routes::method_not_allowed);
        let instance = self.0.instance.clone();
        let name_instance = map_response(move |mut response: Response| {
            response.headers_mut().insert(INSTANCE_HEADER, instance.clone());
            std::future::ready(response)
        });
        guarded.merge(open).fallback(routes::not_found).layer(name_instance).with_state(self.clone())
    }

    /// Returns the routes for the admin socket. They require no token: never serve them over TCP.
    pub fn socket_router(&self) -> Router {
        let all = routes::all().merge(routes::socket_only()).layer(from_fn(guard::by_socket));
        all.route("/health", get(routes::health)).fallback(routes::not_found).with_state(self.clone())
    }

    /// Runs `work` on a blocking thread and responds with its result.
    pub(super) async fn call<T: serde::Serialize + Send + 'static>(
        &self,
        work: impl FnOnce(&AdminService) -> Result<T, crate::error::OpsError> + Send + 'static,
    ) -> Result<Response, HttpError> {
        Ok(json(StatusCode::OK, &self.run_blocking(work).await??))
    }

    /// Executes a request if the caller's role allows it.
    pub(super) async fn execute(&self, caller: Caller, request: AdminRequest) -> Result<Response, HttpError> {
        caller.check(request.needs())?;
        let changes = request.effect() != Effect::Reads;
        let execute = move |service: &AdminService| {
            let drive =
                Some(service.node().home()).filter(|drive| request.covers_one_drive() && drive.can_go_offline());
            // Only a drive's own socket selects one drive.
            let (drive, request) = match drive {
                Some(_) if !service.is_pinned_to_drive() => (None, AdminRequest::OnEachDrive(Box::new(request))),
                drive => (drive.map(Drive::number), request),
            };
            (drive, service.execute(request, &caller.actor).and_then(|done| crate::service::json(&done)))
        };
        let (drive, result) = self.run_blocking(execute).await?;
        if changes {
            self.0.overview.forget();
        }
        let mut response = json(StatusCode::OK, &result?);
        response.headers_mut().extend(drive.map(|number| (DRIVE_HEADER, number.into())));
        Ok(response)
    }

    /// Makes a change on behalf of an administrator. `work` gets the caller's name for the audit log.
    pub(super) async fn change(
        &self,
        caller: Caller,
        work: impl FnOnce(&AdminService, &str) -> Result<Done, crate::error::OpsError> + Send + 'static,
    ) -> Result<Response, HttpError> {
        caller.check(Role::Administrator)?;
        let response = self.call(move |service| work(service, &caller.actor)).await;
        self.0.overview.forget();
        response
    }

    /// The dashboard's data, as JSON, and its age.
    pub(super) async fn overview(&self) -> Result<(Bytes, Duration), HttpError> {
        let state = self.0.clone();
        Ok(self.run_blocking(move |service| state.overview.read_with_age(service)).await??)
    }

    /// The metrics, in Prometheus text format.
    pub(super) async fn scrape(&self) -> Result<Bytes, HttpError> {
        let state = self.0.clone();
        self.run_blocking(move |service| state.scrape.read(service)).await
    }

    /// Does not block, so that a health check gets a response even if the store hangs.
    pub(super) fn failures(&self) -> Vec<Problem> {
        self.1.node().failures()
    }

    /// Runs `work` on a blocking thread, within the concurrency limit. Once started, it runs to completion even if the
    /// client disconnects.
    pub(super) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&AdminService) -> T + Send + 'static,
    ) -> Result<T, HttpError> {
        let busy = || {
            let message = format!(
                "{CONCURRENT_MAX} requests are in progress and none finished within {PERMIT_TIMEOUT:?}: retry later"
            );
            HttpError::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", message).retry_after(PERMIT_TIMEOUT)
        };
        let permit = tokio::time::timeout(PERMIT_TIMEOUT, self.0.permits.clone().acquire_owned()).await;
        let permit = permit.map_err(|_| busy())?.map_err(|_| busy())?;
        let service = self.1.serving();
        let no_thread = |_| {
            let message = "the process is at its limit on threads: retry later";
            HttpError::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", message).retry_after(PERMIT_TIMEOUT)
        };
        let running = strandline::pending::try_unblock(move || {
            let _permit = permit;
            work(&service)
        });
        // As a task, so that a panic becomes an error.
        tokio::spawn(running.map_err(no_thread)?).await.map_err(|error| {
            tracing::error!(%error, "admin request handler failed");
            HttpError::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                "broke_down",
                "internal error: see the server log and report this bug",
            )
        })
    }
}
