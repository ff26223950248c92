//! Requests in MessagePack over TLS, one at a time on each connection.

use super::protocol::Request;
use super::tls::{Tls, parse_name};
use crate::failure::Failure;
use anyhow::{Context, Result, ensure};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
pub const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const FRAME_BYTES_MAX: usize = 64 << 20;
const ENDPOINT_BYTES_MAX: usize = 260;

/// A member's name and where it listens, as `NAME=HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub(crate) name: String,
    pub(crate) endpoint: String,
}

impl Address {
    /// The member's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Where it listens, as `HOST:PORT`.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.endpoint)
    }
}

impl FromStr for Address {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Address> {
        let (name, endpoint) = text.split_once('=').context("expected NAME=HOST:PORT")?;
        let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"=,;/".contains(&byte);
        ensure!(
            endpoint.len() <= ENDPOINT_BYTES_MAX && endpoint.bytes().all(is_allowed),
            "expected one NAME=HOST:PORT, with only commas between members"
        );
        let has_port = |(host, port): (&str, &str)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0);
        ensure!(endpoint.rsplit_once(':').is_some_and(has_port), "expected NAME=HOST:PORT");
        Ok(Address { name: parse_name(name)?, endpoint: endpoint.to_owned() })
    }
}

pub async fn write_frame(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Result<()> {
    stream.write_all(&[&u32::try_from(bytes.len())?.to_be_bytes(), bytes].concat()).await?;
    Ok(stream.flush().await?)
}

pub async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> Result<Vec<u8>> {
    let length = stream.read_u32().await? as usize;
    ensure!(length <= FRAME_BYTES_MAX, "a message of {length} bytes is too large");
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

/// Connects when it is first used, and again after a failure or a cancellation.
pub struct Connection {
    pub address: Address,
    tls: Tls,
    stream: Option<TlsStream<TcpStream>>,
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
        let exchanged = timeout(limit, self.exchange(&bytes)).await.context("no response in time");
        exchanged.flatten().unwrap_or_else(|error| Err(Failure::unavailable(error)))
    }

    async fn exchange<T: DeserializeOwned>(&mut self, request: &[u8]) -> Result<T> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => {
                let start = || tokio::spawn(connect(self.address.clone(), self.tls.clone()));
                let connected = self.connecting.get_or_insert_with(start).await;
                self.connecting = None;
                connected??
            }
        };
        write_frame(&mut stream, request).await?;
        let response = rmp_serde::from_slice(&read_frame(&mut stream).await?)?;
        self.stream = Some(stream);
        Ok(response)
    }
}
