//! The HTTP client for the admin socket. Each request uses its own connection.

use crate::admin::{ACTOR_HEADER, socket_path};
use crate::error::{Exit, OpsError, exit_of};
use crate::wire::Refusal;
use axum::BoxError;
use axum::body::{Body, Bytes, to_bytes};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

/// The limit on one request. A pass over a large store takes minutes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The maximum response size.
const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// A client of the process that has a store open.
#[derive(Debug)]
pub(crate) struct Client {
    root: File,
}

impl Client {
    /// Returns a client for the store at `root`, or `None` if no process listens on its admin socket.
    #[must_use]
    pub(crate) fn find(root: &Path) -> Option<Client> {
        let root = File::open(root).ok()?;
        UnixStream::connect(socket_path(&root)).is_ok().then_some(Client { root })
    }

    /// Calls a route, given as `METHOD /path`.
    pub(crate) fn call<T: DeserializeOwned>(&self, route: &str, body: &impl Serialize) -> Result<T, OpsError> {
        serde_json::from_str(&self.text(route, body)?).map_err(failed)
    }

    /// Like `call`, but returns the response body as text.
    pub(crate) fn text(&self, route: &str, body: &impl Serialize) -> Result<String, OpsError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let response =
            runtime.block_on(async { tokio::time::timeout(RESPONSE_TIMEOUT, self.exchange(route, body)).await });
        let (status, body) = response.map_err(failed)?.map_err(failed)?;
        if status == StatusCode::OK {
            return Ok(String::from_utf8_lossy(&body).into_owned());
        }
        match serde_json::from_slice(&body) {
            Ok(Refusal { error, message }) => Err(OpsError::new(exit_of(&error), &error, message)),
            Err(_) => Err(failed(status)),
        }
    }

    async fn exchange(&self, route: &str, body: &impl Serialize) -> Result<(StatusCode, Bytes), BoxError> {
        let (method, path) = route.split_once(' ').expect("a method and a path");
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "localhost")
            .header("content-type", "application/json")
            .header(ACTOR_HEADER, crate::service::actor("cli").replace(char::is_control, "").into_bytes())
            .body(if method == "GET" { String::new() } else { serde_json::to_string(body)? })?;
        let stream = tokio::net::UnixStream::connect(socket_path(&self.root)).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let response = sender.send_request(request).await?;
        Ok((response.status(), to_bytes(Body::new(response.into_body()), RESPONSE_BYTES_MAX).await?))
    }
}

fn failed(error: impl std::fmt::Display) -> OpsError {
    let message = format!("no response from the server ({error}): check its log, or stop it and retry");
    OpsError::new(Exit::Failed, "no_answer", message)
}
