//! Requests in MessagePack over TLS, one at a time on each connection.

use super::protocol::Request;
use super::tls::Tls;
use crate::address::Address;
use crate::failure::Failure;
use anyhow::{Context, Result};
use futures_util::{SinkExt, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tokio_util::bytes::Bytes;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
pub const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const FRAME_BYTES_MAX: usize = 64 << 20;

/// A stream of messages, each after its length in four big-endian bytes.
pub type Frames<S> = Framed<S, LengthDelimitedCodec>;

pub fn frames<S: AsyncRead + AsyncWrite>(stream: S) -> Frames<S> {
    LengthDelimitedCodec::builder().max_frame_length(FRAME_BYTES_MAX).new_framed(stream)
}

/// Connects when it is first used, and again after a failure or a cancellation.
pub struct Connection {
    pub address: Address,
    tls: Tls,
    stream: Option<Frames<TlsStream<TcpStream>>>,
    /// A task of its own, since openraft cancels a call sooner than a handshake may take.
    connecting: Option<JoinHandle<Result<TlsStream<TcpStream>>>>,
}

async fn connect(address: Address, tls: Tls) -> Result<TlsStream<TcpStream>> {
    let handshake = async {
        let stream = TcpStream::connect(&address.endpoint).await?;
        stream.set_nodelay(true)?;
        Ok(tls.connector().connect(address.name.clone().try_into()?, stream).await?)
    };
    timeout(CONNECT_TIMEOUT, handshake).await.context("cannot connect in time")?
}

impl Connection {
    pub fn new(address: Address, tls: Tls) -> Connection {
        Connection { address, tls, stream: None, connecting: None }
    }

    /// Whether its last call had a response.
    pub fn is_open(&self) -> bool {
        self.stream.is_some()
    }

    pub async fn call<T: DeserializeOwned>(&mut self, request: &Request, limit: Duration) -> Result<T, Failure> {
        self.call_with(request, limit).await
    }

    /// Like `call`, for a request that may be of the application's protocol.
    pub async fn call_with<T: DeserializeOwned>(
        &mut self,
        request: &Request<impl Serialize>,
        limit: Duration,
    ) -> Result<T, Failure> {
        let bytes = rmp_serde::to_vec_named(request).map_err(Failure::refused)?;
        if bytes.len() > FRAME_BYTES_MAX {
            return Err(Failure::Refused(format!("a request has at most {FRAME_BYTES_MAX} bytes")));
        }
        let exchanged = timeout(limit, self.exchange(bytes)).await.context("no response in time");
        exchanged.flatten().unwrap_or_else(|error| Err(Failure::unavailable(error)))
    }

    async fn exchange<T: DeserializeOwned>(&mut self, request: Vec<u8>) -> Result<T> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => {
                let start = || tokio::spawn(connect(self.address.clone(), self.tls.clone()));
                let connected = self.connecting.get_or_insert_with(start).await;
                self.connecting = None;
                frames(connected??)
            }
        };
        stream.send(Bytes::from(request)).await?;
        let response = rmp_serde::from_slice(&stream.next().await.context("it has closed the connection")??)?;
        self.stream = Some(stream);
        Ok(response)
    }
}
