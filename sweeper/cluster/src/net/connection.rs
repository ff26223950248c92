//! Requests in MessagePack over TLS, one at a time on each connection.

use super::protocol::{Request, decode_response};
use super::tls::Tls;
use crate::address::Address;
use crate::error::{invalid, unavailable};
use anyhow::{Context, Result};
use futures_util::{FutureExt, SinkExt, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;
use strandline_embed::{Error, ErrorKind};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::client::TlsStream;
use tokio_util::bytes::Bytes;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const FRAME_BYTES_MAX: usize = 64 << 20;

type Stream = Framed<TlsStream<TcpStream>, LengthDelimitedCodec>;

/// Each message follows its length, which has four big-endian bytes.
pub(crate) fn frames<S: AsyncRead + AsyncWrite>(stream: S) -> Framed<S, LengthDelimitedCodec> {
    LengthDelimitedCodec::builder().max_frame_length(FRAME_BYTES_MAX).new_framed(stream)
}

/// Connects when it is first used, and again after a failure or a cancellation.
pub(crate) struct Connection {
    pub address: Address,
    tls: Tls,
    stream: Option<Stream>,
}

async fn connect(address: &Address, tls: &Tls) -> Result<Stream> {
    let connector = tls.connector().await;
    let handshake = async {
        let stream = TcpStream::connect(&address.endpoint).await?;
        stream.set_nodelay(true)?;
        Ok(frames(connector.connect(address.name.clone().try_into()?, stream).await?))
    };
    timeout(CONNECT_TIMEOUT, handshake).await.context("cannot connect in time")?
}

impl Connection {
    pub(crate) fn new(address: Address, tls: Tls) -> Connection {
        Connection { address, tls, stream: None }
    }

    /// Whether its last call had a response.
    pub(crate) fn is_open(&self) -> bool {
        self.stream.is_some()
    }

    pub(crate) async fn call<T: DeserializeOwned>(&mut self, request: &Request, limit: Duration) -> Result<T, Error> {
        self.call_with(request, limit).await
    }

    /// Like `call`, for a request that may be of the application's protocol.
    pub(crate) async fn call_with<T: DeserializeOwned>(
        &mut self,
        request: &Request<impl Serialize>,
        limit: Duration,
    ) -> Result<T, Error> {
        let bytes = rmp_serde::to_vec_named(request).map_err(invalid)?;
        if bytes.len() > FRAME_BYTES_MAX {
            return Err(Error::new(ErrorKind::TooLarge, format!("a request has at most {FRAME_BYTES_MAX} bytes")));
        }
        let deadline = Instant::now() + limit;
        let stream = timeout_at(deadline, self.take_stream()).await.context("cannot connect in time");
        let stream = stream.flatten().map_err(unavailable)?;
        let response = timeout_at(deadline, self.exchange(stream, bytes)).await.context("no response in time");
        response.flatten().map_err(|error| unavailable(error).in_doubt())?
    }

    async fn take_stream(&mut self) -> Result<Stream> {
        // Between two calls, the other end sends nothing but the end of the connection.
        match self.stream.take_if(|stream| stream.next().now_or_never().is_none()) {
            Some(stream) => Ok(stream),
            None => {
                self.stream = None;
                connect(&self.address, &self.tls).await
            }
        }
    }

    /// Keeps the stream only once it has a response.
    async fn exchange<T: DeserializeOwned>(
        &mut self,
        mut stream: Stream,
        request: Vec<u8>,
    ) -> Result<Result<T, Error>> {
        stream.send(Bytes::from(request)).await?;
        let response = decode_response(&stream.next().await.context("it has closed the connection")??)?;
        self.stream = Some(stream);
        Ok(response)
    }
}
