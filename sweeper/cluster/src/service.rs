//! The application's own protocol, served on the cluster's port.

use crate::cluster::Cluster;
use crate::error::unknown_request;
use crate::net::protocol::{Request, reply};
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use strandline_embed::Error;
use tokio_util::bytes::Bytes;

/// Responds to [`Client::call`](crate::Client::call). An application with a listener of its own needs none.
pub trait Service: Send + Sync + 'static {
    /// What its clients send.
    type Request: DeserializeOwned + Send;

    /// The client gets an error's kind and message. After `NotLeader`, `Unavailable` and [the like](crate::Client), it
    /// tries the next member. So the calls of this `cluster` handle fail at once, instead of waiting for an election.
    /// [`Error::new`] creates an error of the application's own.
    ///
    /// Any certificate of the cluster's authority can send a request. [`Cluster::caller`] says whose it is.
    fn respond(
        &self,
        cluster: &Cluster,
        request: Self::Request,
    ) -> impl Future<Output = Result<Response, Error>> + Send;
}

/// The encoded result of a request.
#[derive(Debug)]
pub struct Response(Vec<u8>);

impl Response {
    /// Encodes the value that [`Client::call`](crate::Client::call) returns.
    ///
    /// # Errors
    ///
    /// The value fails to serialize.
    pub fn new(value: impl Serialize) -> Result<Response, Error> {
        reply(value).map(Response)
    }
}

/// Takes a whole request, and returns its response.
pub(crate) type Handler = Arc<dyn Fn(Cluster, Bytes) -> BoxFuture<'static, Result<Vec<u8>, Error>> + Send + Sync>;

pub(crate) fn handler<S: Service>(service: S) -> Handler {
    let service = Arc::new(service);
    Arc::new(move |cluster, frame| {
        let service = service.clone();
        Box::pin(async move {
            let decoded = rmp_serde::from_slice(&frame).map_err(unknown_request)?;
            let Request::Client(_, request) = decoded else { unreachable!("the server has checked its kind") };
            Ok(service.respond(&cluster, request).await?.0)
        })
    })
}
