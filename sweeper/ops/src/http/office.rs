//! The routers and their shared state. An application mounts them, or `strandline serve` serves them.

use super::access::{Access, Tokens};
use super::guard::{self, Caller};
use super::refusal::{Refused, json};
use super::routes;
use super::scrape::Scrape;
use crate::ask::Role;
use crate::dashboard::{Overview, page};
use crate::desk::{Desk, Operation};
use axum::Router;
use axum::body::Bytes;
use axum::http::StatusCode;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::Response;
use axum::routing::get;
use std::sync::Arc;
use std::time::Duration;
use strandline_sweeper::node::{Drive, Problem};
use strandline_sweeper::series::EVERY;
use tokio::sync::Semaphore;

/// The limit on concurrent requests. Each occupies a thread, and some add load to the store.
const AT_WORK_MAX: usize = 8;

/// How long a request waits for a permit.
const TURN_WAIT: Duration = Duration::from_secs(10);

/// Names the drive of a response that covers only one of several.
const DRIVE_HEADER: axum::http::HeaderName = axum::http::HeaderName::from_static("strandline-drive");

/// The HTTP service for one store. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Office(Arc<Behind>, Arc<Desk>);

#[derive(Debug)]
struct Behind {
    access: Arc<Tokens>,
    turns: Arc<Semaphore>,
    overview: Overview,
    scrape: Scrape,
}

impl Office {
    /// Creates the service and starts sampling commit latency.
    ///
    /// # Errors
    /// The sampling thread could not be started.
    pub fn open(desk: Desk, access: Access) -> std::io::Result<Office> {
        Office::open_with_pulse(desk, access, EVERY)
    }

    /// Like [`Office::open`], with a custom sampling interval.
    ///
    /// # Errors
    /// See [`Office::open`].
    pub fn open_with_pulse(desk: Desk, access: Access, every: Duration) -> std::io::Result<Office> {
        let application = desk.application.clone();
        let pulse = Arc::new(desk.node().pulse(every, move || application.as_ref()?.bytes_out())?);
        let (overview, scrape) = (Overview::new(pulse.clone()), Scrape::new(pulse));
        let turns = Arc::new(Semaphore::new(AT_WORK_MAX));
        Ok(Office(Arc::new(Behind { access: Arc::new(Tokens::new(access)), turns, overview, scrape }), Arc::new(desk)))
    }

    /// The service for the socket of one drive.
    pub(super) fn on(&self, drive: &Drive) -> Office {
        Office(self.0.clone(), Arc::new(self.1.on(drive)))
    }

    /// Replaces the set of accepted tokens.
    pub fn take_tokens(&self, access: Access) {
        self.0.access.exchange(access);
    }

    /// Returns the token-authenticated API and the dashboard. Mount it under any prefix with `nest_service`, which also
    /// matches a trailing slash.
    pub fn router(&self) -> Router {
        let guarded = routes::all().layer(from_fn_with_state(self.0.access.clone(), guard::by_token));
        let open = Router::new().route("/", get(page)).route("/health", get(routes::health));
        let open = open.method_not_allowed_fallback(routes::another_method);
        guarded.merge(open).fallback(routes::nothing_here).with_state(self.clone())
    }

    /// Returns the routes for the admin socket. They require no token: never serve them over TCP.
    pub fn socket_router(&self) -> Router {
        let all = routes::all().merge(routes::of_the_socket()).layer(from_fn(guard::by_socket));
        all.route("/health", get(routes::health)).fallback(routes::nothing_here).with_state(self.clone())
    }

    /// Runs `work` on a blocking thread and responds with its result.
    pub(super) async fn call<T: serde::Serialize + Send + 'static>(
        &self,
        work: impl FnOnce(&Desk) -> Result<T, crate::error::OpsError> + Send + 'static,
    ) -> Result<Response, Refused> {
        Ok(json(StatusCode::OK, &self.at_work(work).await??))
    }

    /// Executes an operation if the caller's role allows it.
    pub(super) async fn perform(&self, caller: Caller, operation: Operation) -> Result<Response, Refused> {
        caller.check(operation.needs())?;
        let changes = operation.needs() > Role::Reader && !matches!(operation, Operation::ReadRecords(_));
        let perform = move |desk: &Desk| {
            let drive = Some(desk.node().home()).filter(|drive| operation.covers_one_drive() && drive.goes_offline());
            (drive.map(Drive::number), desk.perform(operation, &caller.actor).and_then(|done| crate::desk::json(&done)))
        };
        let (drive, result) = self.at_work(perform).await?;
        if changes {
            self.0.overview.forget();
        }
        let mut response = json(StatusCode::OK, &result?);
        response.headers_mut().extend(drive.map(|number| (DRIVE_HEADER, number.into())));
        Ok(response)
    }

    /// The dashboard's data, as JSON.
    pub(super) async fn overview(&self) -> Result<Bytes, Refused> {
        let behind = self.0.clone();
        Ok(self.at_work(move |desk| behind.overview.read(desk)).await??)
    }

    /// The metrics, in Prometheus text format.
    pub(super) async fn scrape(&self) -> Result<Bytes, Refused> {
        let behind = self.0.clone();
        self.at_work(move |desk| behind.scrape.read(desk)).await
    }

    /// Does not block, so that health checks succeed in responding even if the store hangs.
    pub(super) fn failures(&self) -> Vec<Problem> {
        self.1.node().failures()
    }

    /// Runs `work` on a blocking thread, within the concurrency limit. Once started, it runs to completion even if the
    /// client disconnects.
    async fn at_work<T: Send + 'static>(&self, work: impl FnOnce(&Desk) -> T + Send + 'static) -> Result<T, Refused> {
        let busy = || {
            let message =
                format!("{AT_WORK_MAX} requests are in progress and none finished within {TURN_WAIT:?}: retry later");
            Refused::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", message).again_after(TURN_WAIT)
        };
        let turn = tokio::time::timeout(TURN_WAIT, self.0.turns.clone().acquire_owned()).await;
        let turn = turn.map_err(|_| busy())?.map_err(|_| busy())?;
        let desk = self.1.serving();
        let worked = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            work(&desk)
        });
        worked.await.map_err(|error| {
            tracing::error!(%error, "admin request handler failed");
            Refused::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                "broke_down",
                "internal error: see the server log and report this bug",
            )
        })
    }
}
