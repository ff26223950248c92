//! A pooled HTTP client that posts and receives JSON.

use axum::BoxError;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// Clones share the connection pool.
#[derive(Clone, Debug)]
pub(crate) struct Http(Client<HttpConnector, Body>);

impl Default for Http {
    fn default() -> Http {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        Http(Client::builder(TokioExecutor::new()).build(connector))
    }
}

impl Http {
    /// Posts `body` and decodes the response.
    pub(crate) async fn post<R: DeserializeOwned>(
        &self,
        url: String,
        body: &impl Serialize,
        timeout: Duration,
    ) -> Result<R, BoxError> {
        let request = Request::post(url).header("content-type", "application/json");
        let response = self.0.request(request.body(serde_json::to_vec(body)?.into())?);
        let read = async { Ok::<_, BoxError>(to_bytes(Body::new(response.await?.into_body()), usize::MAX).await?) };
        Ok(serde_json::from_slice(&tokio::time::timeout(timeout, read).await??)?)
    }
}
